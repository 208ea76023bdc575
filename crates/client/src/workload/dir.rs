//! Lists a local folder without what its ignore files name, and writes it as a tar stream.
//!
//! The archive has no times and no owners, so equal content gives equal chunks. The times follow it.

mod credentials;
mod rules;

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use slotkeeper_api::cluster::store::{DIR_BYTES_MAX, DIR_ENTRIES_MAX, EntryAttributes};
use tar::{EntryType, Header};

pub use self::credentials::OwnCredentials;
use self::rules::Rules;
use crate::cluster::chunks::ChunkWriter;

const IGNORE_FILE: &str = ".slotkeeperignore";
/// A chunk ends after one in so many files, chosen by its name. So a changed file moves no later boundary.
const FILES_PER_CUT: u32 = 16;
const CHUNK_BYTES_MIN: usize = 768 << 10;
/// The coarsest clock of a file system. A file that has changed within it could change again unnoticed.
const CLOCK_STEP: Duration = Duration::from_secs(2);

/// A file, a directory or a symbolic link.
pub struct Entry {
    /// Relative to the folder.
    pub path: PathBuf,
    pub metadata: Metadata,
}

/// What is sent of a folder.
pub struct LocalDir {
    pub top: PathBuf,
    /// Each directory comes before its entries.
    pub entries: Vec<Entry>,
    /// Sockets, pipes and devices.
    pub skipped: Vec<PathBuf>,
    /// What ignore files name. A directory stands for all its entries.
    pub ignored: Vec<PathBuf>,
    /// Slotkeeper's own contexts, tokens and invitations.
    pub credentials: Vec<PathBuf>,
}

fn at(path: &Path, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("`{}`: {error}", path.display()))
}

impl Entry {
    pub fn bytes(&self) -> u64 {
        if self.metadata.is_file() { self.metadata.len() } else { 0 }
    }

    pub(crate) fn is_executable(&self) -> bool {
        self.metadata.mode() & 0o100 != 0
    }
}

/// The deepest part with more than half of all `amounts`, or else the largest, with its amount.
pub fn largest_part<'a>(amounts: impl Iterator<Item = (&'a Path, u64)>) -> (&'a Path, u64) {
    let mut parts: BTreeMap<&Path, u64> = BTreeMap::new();
    for (path, amount) in amounts {
        path.ancestors().for_each(|part| *parts.entry(part).or_default() += amount);
    }
    let total = parts.remove(Path::new("")).unwrap_or(0);
    let rank =
        |(part, amount): &(&Path, u64)| (if *amount > total / 2 { part.iter().count() } else { 0 }, *amount);
    parts.into_iter().max_by_key(rank).unwrap_or((Path::new(""), 0))
}

impl LocalDir {
    /// Blocks.
    pub fn list(folder: &Path, own: &OwnCredentials) -> io::Result<Self> {
        let top = folder.canonicalize().map_err(|error| at(folder, error))?;
        if !top.is_dir() {
            return Err(at(folder, "it is not a folder"));
        }

        if own.are_at(&top) {
            return Err(at(folder, "it holds Slotkeeper's credentials, which are never uploaded"));
        }

        let rules = Rules::above(&top)?;
        let mut dir = Self {
            top: top.clone(),
            entries: Vec::new(),
            skipped: Vec::new(),
            ignored: Vec::new(),
            credentials: Vec::new(),
        };
        dir.add_entries(&top, rules, own)?;
        dir.check_size().map_err(|problem| at(folder, problem)).map(|()| dir)
    }

    fn add_entries(&mut self, directory: &Path, mut rules: Rules, own: &OwnCredentials) -> io::Result<()> {
        rules.enter(directory)?;
        let listed = fs::read_dir(directory).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
        let mut sources: Vec<PathBuf> = listed.map_err(|error| at(directory, error))?;
        sources.sort();

        for source in sources.iter().filter(|source| !source.ends_with(".git")) {
            let path = source.strip_prefix(&self.top).unwrap_or(source).to_owned();
            let metadata = source.symlink_metadata().map_err(|error| at(source, error))?;
            if self.entries.len() > DIR_ENTRIES_MAX {
                break;
            } else if rules.leaves_out(source, metadata.is_dir()) {
                self.ignored.push(path);
            } else if own.include(source, &metadata) {
                self.credentials.push(path);
            } else if metadata.is_dir() {
                self.entries.push(Entry { path, metadata });
                self.add_entries(source, rules.for_child(source), own)?;
            } else if metadata.is_file() || metadata.is_symlink() {
                self.entries.push(Entry { path, metadata });
            } else {
                self.skipped.push(path);
            }
        }
        Ok(())
    }

    pub fn bytes(&self) -> u64 {
        self.entries.iter().map(Entry::bytes).sum()
    }

    fn check_size(&self) -> Result<(), String> {
        let largest = |amount: fn(&Entry) -> u64| {
            largest_part(self.entries.iter().map(|entry| (entry.path.as_path(), amount(entry))))
        };
        let problem = if self.entries.len() > DIR_ENTRIES_MAX {
            let (part, count) = largest(|_| 1);
            format!("{DIR_ENTRIES_MAX} files, and `{}` has at least {count}", part.display())
        } else if self.bytes() > DIR_BYTES_MAX {
            let (part, bytes) = largest(Entry::bytes);
            format!("512 MiB, and `{}` has {} MiB", part.display(), bytes >> 20)
        } else if self.entries.is_empty() {
            return Err("it has nothing to send: it is empty, or its ignore files name everything".to_owned());
        } else {
            return Ok(());
        };
        Err(format!("a folder has at most {problem}; name what the job does not need in `{IGNORE_FILE}`"))
    }

    /// Differs whenever the content may differ. `None` if a file is too new to tell.
    pub fn fingerprint(&self, listed_at: SystemTime) -> Option<blake3::Hash> {
        let settled = listed_at.checked_sub(CLOCK_STEP)?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        let mut hasher = blake3::Hasher::new();
        for Entry { path, metadata: found } in &self.entries {
            hasher
                .update(path.as_os_str().as_encoded_bytes())
                .update(&[0])
                .update(&found.mode().to_le_bytes())
                .update(&found.mtime().to_le_bytes());
            // A directory also changes with its ignored entries.
            if !found.is_dir() {
                let times = [found.ctime(), found.ctime_nsec(), found.mtime(), found.mtime_nsec()];
                if u64::try_from(found.ctime()).ok()? >= settled.as_secs() {
                    return None;
                }
                hasher.update(times.map(i64::to_le_bytes).as_flattened());
                hasher.update([found.dev(), found.ino(), found.len()].map(u64::to_le_bytes).as_flattened());
            }
        }
        Some(hasher.finalize())
    }

    /// Blocks.
    pub(crate) fn write(&self, stream: &mut ChunkWriter) -> io::Result<()> {
        let mut archive = tar::Builder::new(stream);
        for entry in &self.entries {
            let source = self.top.join(&entry.path);
            append(&mut archive, entry, &source).map_err(|error| at(&source, error))?;
            let is_boundary =
                crc32c::crc32c(entry.path.as_os_str().as_encoded_bytes()).is_multiple_of(FILES_PER_CUT);
            if is_boundary && archive.get_ref().buffered_bytes() >= CHUNK_BYTES_MIN {
                archive.get_mut().cut()?;
            }
        }

        let stream = archive.into_inner()?;
        stream.cut()?;
        let found = self.entries.iter().map(|entry| &entry.metadata);
        let attributes: Vec<EntryAttributes> =
            found.map(|found| (found.mode() & 0o777, found.mtime(), found.mtime_nsec())).collect();
        Ok(serde_json::to_writer(stream, &attributes)?)
    }
}

fn append(archive: &mut tar::Builder<&mut ChunkWriter>, entry: &Entry, source: &Path) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_mode(if entry.is_executable() { 0o755 } else { 0o644 });
    header.set_size(entry.bytes());
    header.set_uid(0);
    header.set_gid(0);
    if entry.metadata.is_symlink() {
        header.set_entry_type(EntryType::Symlink);
        return archive.append_link(&mut header, &entry.path, fs::read_link(source)?);
    }
    if entry.metadata.is_dir() {
        header.set_entry_type(EntryType::Directory);
        return archive.append_data(&mut header, &entry.path, io::empty());
    }
    // A large file gets chunks of its own, which stay as they are when its neighbours change.
    let is_large = entry.bytes() >= CHUNK_BYTES_MIN as u64;
    if is_large {
        archive.get_mut().cut()?;
    }
    let mut content = File::open(source)?.take(entry.bytes());
    header.set_entry_type(EntryType::Regular);
    archive.append_data(&mut header, &entry.path, &mut content)?;
    if content.limit() > 0 {
        return Err(io::Error::other("it has shrunk while it was read"));
    }
    if is_large { archive.get_mut().cut() } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
        let top = tempfile::tempdir().unwrap();
        for (path, content) in files {
            fs::create_dir_all(top.path().join(path).parent().unwrap()).unwrap();
            fs::write(top.path().join(path), content).unwrap();
        }
        top
    }

    fn list(top: &Path) -> io::Result<LocalDir> {
        LocalDir::list(top, &OwnCredentials::of(&crate::Credentials::default()))
    }

    fn files(top: &Path) -> Vec<String> {
        let entries = list(top).unwrap().entries.into_iter().filter(|entry| entry.metadata.is_file());
        entries.map(|entry| entry.path.display().to_string()).collect()
    }

    #[test]
    fn our_ignore_file_overrides_gits_and_a_parent_counts_only_in_a_repository() {
        let top = folder(&[
            (".gitignore", "*.key\n"),
            ("job/.gitignore", "*.csv\r\n.env\r\n"),
            ("job/.slotkeeperignore", "!needed.csv\ndocs/\n"),
            ("job/.env", ""),
            ("job/a.key", ""),
            ("job/big.csv", ""),
            ("job/needed.csv", ""),
            ("job/docs/a", ""),
        ]);
        let job = top.path().join("job");
        assert_eq!(files(&job), [".gitignore", ".slotkeeperignore", "a.key", "needed.csv"]);
        fs::create_dir(top.path().join(".git")).unwrap();
        fs::write(top.path().join(".git/config"), "").unwrap();
        assert_eq!(files(&job), [".gitignore", ".slotkeeperignore", "needed.csv"]);
        assert!(files(top.path()).iter().all(|path| !path.starts_with(".git/")));
    }

    #[test]
    fn a_repository_sends_what_git_lists_and_names_the_rest() {
        let top = folder(&[
            (".gitignore", "data/\n"),
            ("mine", "/*.pem\n"),
            (".env", ""),
            ("a.pem", ""),
            ("b/c.pem", ""),
            ("data/kept", ""),
            ("data/raw", ""),
        ]);
        let script = "git init -q; echo .env >.git/info/exclude; git config core.excludesFile mine; \
                      git add -f data/kept; git add .; git ls-files";
        let git =
            std::process::Command::new("sh").args(["-ec", script]).current_dir(top.path()).output().unwrap();

        assert_eq!(files(top.path()), str::from_utf8(&git.stdout).unwrap().lines().collect::<Vec<_>>());
        assert_eq!(list(top.path()).unwrap().ignored, [".env", "a.pem", "data/raw"].map(PathBuf::from));
    }

    #[test]
    fn no_ignore_file_brings_a_login_or_a_token_back() {
        let token = format!("{}\n", slotkeeper_api::access::tokens::Secret::generate().expose());
        let own_token = "0123456789abcdef0123456789abcdef";
        let top = folder(&[
            (".slotkeeperignore", "!*\n"),
            ("backup/.config/slotkeeper/contexts/a/servers", "a:1"),
            ("ci.token", &token),
            ("admin.token", own_token),
            ("bob.invite", "sk-invite-1/user/a:1/f/s/c\r\n"),
            ("w1/agent.lock", ""),
            ("w1/credentials/key-1", "key"),
            ("s1/identity", ""),
            ("s1/tls/ca-key.pem", "key"),
            ("app/credentials/db", "the job needs this"),
            ("app/tls/ca-key.pem", "and this"),
            ("payments.key", "sk_test_0123456789abcdef0123456789abcdef"),
        ]);
        let credentials = crate::Credentials::default().with_token(own_token.parse().unwrap());
        let dir = LocalDir::list(top.path(), &OwnCredentials::of(&credentials)).unwrap();

        let left_out = [
            "admin.token",
            "backup/.config/slotkeeper",
            "bob.invite",
            "ci.token",
            "s1/tls",
            "w1/credentials",
        ];
        assert_eq!(dir.credentials, left_out.map(PathBuf::from));
        assert_eq!(dir.entries.iter().filter(|entry| entry.metadata.is_file()).count(), 6);
        assert!(list(&top.path().join("backup/.config/slotkeeper/contexts")).is_err());
    }

    #[test]
    fn an_ignore_file_that_cannot_be_read_whole_is_refused() {
        let top = folder(&[(".git/config", ""), ("job/sub/.env", "")]);
        for name in [".gitignore", "job/.slotkeeperignore", "job/sub/.gitignore"] {
            for bytes in [&b"# caf\xe9\n.env\n"[..], b".\0e\0n\0v\0"] {
                fs::write(top.path().join(name), bytes).unwrap();
                let problem = list(&top.path().join("job")).err().unwrap().to_string();
                assert!(problem.contains(name) && problem.contains("UTF-8"), "{problem}");
            }
            fs::write(top.path().join(name), "\u{feff}.env").unwrap();
            assert!(files(&top.path().join("job")).iter().all(|path| path != "sub/.env"), "{name}");
            fs::remove_file(top.path().join(name)).unwrap();
        }
    }

    #[test]
    fn a_folder_that_is_too_large_or_has_nothing_says_why() {
        let top = folder(&[("data/raw/a", ""), ("train.py", "")]);
        File::options().write(true).open(top.path().join("data/raw/a")).unwrap().set_len(600 << 20).unwrap();
        let problem = || list(top.path()).err().unwrap().to_string();
        assert!(problem().contains("`data/raw/a` has 600 MiB"), "{}", problem());
        fs::write(top.path().join(".gitignore"), "*").unwrap();
        assert!(problem().contains("nothing to send"));
    }

    #[test]
    fn the_fingerprint_sees_a_change_that_keeps_the_size_and_the_time() {
        let top = folder(&[("a", "1")]);
        let later = SystemTime::now() + 2 * CLOCK_STEP;
        let before = list(top.path()).unwrap();
        assert_eq!(before.fingerprint(SystemTime::now()), None);
        let mut draft = File::create(top.path().join("b")).unwrap();
        io::Write::write_all(&mut draft, b"2").unwrap();
        draft.set_modified(before.entries[0].metadata.modified().unwrap()).unwrap();
        fs::rename(top.path().join("b"), top.path().join("a")).unwrap();
        assert_ne!(before.fingerprint(later), list(top.path()).unwrap().fingerprint(later));
    }
}
