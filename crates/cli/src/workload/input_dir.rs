//! Sends the folder of `--dir` to the store, or without one as input files.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use indicatif::HumanBytes;
use slotkeeper_api::cluster::store::{ContentId, DIR_CHUNKS_MAX};
use slotkeeper_api::ids::{JobId, QueueName};
use slotkeeper_api::workload::batches::{INPUT_BYTES_MAX, INPUT_FILES_MAX, InputFile};
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::sweeps::{SCRIPT_BYTES_MAX, Scripts};
use slotkeeper_base::files;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::workload::dir::{LocalDir, OwnCredentials};

use super::input_files;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::printer::{Printer, progress_bar};

/// A warning names so many paths, and counts the others.
const NAMED_MAX: usize = 8;

/// Returns the `dir_id`. Without a store it adds the folder to `files`. If `job` exists, its owner owns the
/// folder. It leaves out `secret_files` and the file `spec`.
pub(crate) async fn send(
    folder: &Path,
    (secret_files, spec): (&[PathBuf], Option<&Path>),
    (launch, files): (&Launch, &mut Vec<InputFile>),
    (queue, job): (Option<&QueueName>, Option<&JobId>),
    context: &Context,
) -> Result<Option<String>, Failure> {
    let listed_at = SystemTime::now();
    let own = OwnCredentials::of(context.client.credentials());
    let mut dir = list(folder, context)?;
    leave_out(secret_files, &mut dir, context.printer);
    if let Some(spec) = spec.and_then(|path| path.canonicalize().ok()) {
        dir.entries.retain(|entry| spec.strip_prefix(&dir.top) != Ok(&entry.path));
    }
    let has_store = context.client.store().await?.configured;
    warn(&dir, (launch, files), has_store, context.printer);
    if !has_store {
        return add_as_files(&dir, &own, files).map(|()| None);
    }
    let memo = dir.fingerprint(listed_at).and_then(|fingerprint| Memo::of(&dir.top, fingerprint));
    if let Some(chunk_ids) = memo.as_ref().and_then(Memo::read)
        && let Ok(stored) = context.client.put_dir(chunk_ids, queue, job).await
    {
        return Ok(Some(stored.dir_id.to_string()));
    }
    let bytes = dir.bytes();
    let bar = progress_bar();
    bar.set_length(bytes);
    let on_progress = |count| {
        bar.inc(count);
        bar.set_message(format!(
            "sending {} of {}",
            HumanBytes(bar.position().min(bytes)),
            HumanBytes(bytes)
        ));
    };
    let stored = context.client.upload_listed(Arc::new(dir), queue, job, &on_progress).await;
    bar.finish_and_clear();
    let stored = stored?;
    memo.iter().for_each(|memo| memo.write(&stored.chunk_ids));
    Ok(Some(stored.dir_id.to_string()))
}

/// Refuses a folder beyond the limits.
pub(crate) fn list(folder: &Path, context: &Context) -> Result<LocalDir, Failure> {
    let own = OwnCredentials::of(context.client.credentials());
    LocalDir::list(folder, &own).map_err(|error| Failure::usage(format!("`--dir`: {error}")))
}

/// A secret goes only into its variable, and never onto a worker's disk.
fn leave_out(secret_files: &[PathBuf], dir: &mut LocalDir, printer: Printer) {
    let inside: Vec<_> = secret_files.iter().filter_map(|path| path.strip_prefix(&dir.top).ok()).collect();
    let found: Vec<_> = dir.entries.extract_if(.., |entry| inside.contains(&entry.path.as_path())).collect();
    if !found.is_empty() {
        let paths: Vec<_> = found.iter().map(|entry| entry.path.as_path()).collect();
        printer.talk(&format!("note: `--dir` leaves out the files of secrets: {}", named(&paths)));
    }
}

fn add_as_files(dir: &LocalDir, own: &OwnCredentials, files: &mut Vec<InputFile>) -> Result<(), Failure> {
    if dir.bytes() > INPUT_BYTES_MAX as u64 || dir.entries.len() > INPUT_FILES_MAX {
        let size = format!("{} in {} files", HumanBytes(dir.bytes()), dir.entries.len());
        let limit = format!("without a store, a folder has at most 1 MiB in {INPUT_FILES_MAX} files");
        return Err(Failure::usage(format!("`--dir` has {size}, and {limit}")).with_hint(
            "give all servers the option `store`: a folder that they share, or `s3://BUCKET/PREFIX`",
        ));
    }
    let named: Vec<PathBuf> = files.iter().map(|file| PathBuf::from(&file.path)).collect();
    for (number, entry) in dir.entries.iter().enumerate().filter(|(_, entry)| !named.contains(&entry.path)) {
        let has_entries = dir.entries.get(number + 1).is_some_and(|next| next.path.starts_with(&entry.path));
        if !entry.metadata.is_dir() {
            input_files::add_entry(&dir.top.join(&entry.path), &entry.path, own, files)?;
        } else if !has_entries {
            files.push(InputFile::new(entry.path.join(".keep").display().to_string(), []));
        }
    }

    // The agent gives the files their times in this order, which is what `make` compares.
    files.sort_by_cached_key(|file| {
        dir.top.join(&file.path).metadata().and_then(|found| found.modified()).ok()
    });
    Ok(())
}

fn named(paths: &[&Path]) -> String {
    let named: Vec<_> = paths.iter().take(NAMED_MAX).map(|path| format!("`{}`", path.display())).collect();
    let more = paths.len().checked_sub(NAMED_MAX + 1).map(|more| format!(" and {} more", more + 1));
    printable(&(named.join(", ") + &more.unwrap_or_default()))
}

/// The words of a command that could be relative paths, and are not among `files`.
fn paths_in<'a>(launch: &'a Launch, files: &'a [InputFile]) -> impl Iterator<Item = &'a Path> {
    relative_paths(launch).filter(|word| !files.iter().any(|file| Path::new(&file.path).starts_with(word)))
}

fn relative_paths(launch: &Launch) -> impl Iterator<Item = &Path> {
    let words = launch.args.iter().flat_map(|argument| argument.split([' ', '\t', '\n', '=', ';']));
    let words =
        words.map(|word| word.trim_start_matches("./")).filter(|word| !word.is_empty()).map(Path::new);
    words.filter(|word| word.components().all(|part| matches!(part, Component::Normal(_))))
}

/// The small text files that the command names, from `files` or else from the folder in which it starts.
pub(crate) fn scripts(launch: &Launch, files: &[InputFile], start: Option<&Path>) -> Scripts {
    let from_folder = |word: &Path| {
        let path = start?.join(word);
        path.metadata().ok().filter(|found| found.is_file() && found.len() < SCRIPT_BYTES_MAX as u64)?;
        fs::read(path).ok()
    };
    let script = |word: &Path| {
        let sent = files.iter().find(|file| word == &file.path).map(|file| file.content.clone());
        let bytes = sent.or_else(|| from_folder(word))?;
        // The worker runs these very bytes, and the checks look only for ASCII and a byte-order mark.
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if text.contains('\0') { None } else { Some((word.to_str()?.to_owned(), text)) }
    };
    relative_paths(launch).filter_map(script).collect()
}

/// For a job without `--dir`.
pub(crate) fn hint_if_forgotten(launch: &Launch, files: &[InputFile], printer: Printer) {
    if let Some(path) = paths_in(launch, files).find(|word| word.is_file()) {
        printer.talk(&format!(
            "hint: the task does not get your {}; `--dir .` sends this folder",
            named(&[path])
        ));
    }
}

fn warn(dir: &LocalDir, (launch, files): (&Launch, &[InputFile]), has_store: bool, printer: Printer) {
    let tell = |what: &str, paths: Vec<&Path>| {
        if !paths.is_empty() {
            printer.talk(&format!("warning: {what}: {}", named(&paths)));
        }
    };
    tell("`--dir` leaves out sockets, pipes and devices", dir.skipped.iter().map(PathBuf::as_path).collect());
    let links =
        dir.entries.iter().filter(|entry| entry.metadata.is_symlink()).map(|entry| entry.path.as_path());
    let leads_out = |path: &&Path| {
        let link = dir.top.join(path);
        fs::read_link(&link).is_ok_and(|target| target.is_absolute() || climbs_out(path, &target))
            || link.canonicalize().is_ok_and(|target| !target.starts_with(&dir.top))
    };
    let of_links = if has_store {
        "`--dir` sends links without the targets that are outside it"
    } else {
        "without a store, `--dir` sends copies of what these links name outside it"
    };
    tell(of_links, links.clone().filter(leads_out).collect());
    let sent: BTreeSet<&Path> = dir.entries.iter().map(|entry| entry.path.as_path()).collect();
    let is_broken = |path: &&Path| {
        let Ok(target) = dir.top.join(path).canonicalize() else { return false };
        target.strip_prefix(&dir.top).is_ok_and(|inside| inside != Path::new("") && !sent.contains(inside))
    };
    tell(
        "an ignore file keeps the targets of these links from being sent",
        links.filter(is_broken).collect(),
    );

    if !dir.credentials.is_empty() {
        let credentials: Vec<_> = dir.credentials.iter().map(PathBuf::as_path).collect();
        printer.talk(&format!("note: `--dir` leaves out Slotkeeper's credentials: {}", named(&credentials)));
    }
    if !dir.ignored.is_empty() {
        let ignored: Vec<_> = dir.ignored.iter().map(PathBuf::as_path).collect();
        printer.talk(&format!("note: `--dir` leaves out what is ignored: {}", named(&ignored)));
    }
    let ignored = paths_in(launch, files).filter(|word| {
        dir.top.join(word).exists() && dir.ignored.iter().any(|ignored| word.starts_with(ignored))
    });
    tell("the command names what an ignore file keeps from being sent", ignored.collect());
}

/// Whether the relative `target` of `link` starts above the uploaded folder. The target need not exist.
fn climbs_out(link: &Path, target: &Path) -> bool {
    let steps_up =
        target.components().take_while(|part| matches!(part, Component::ParentDir | Component::CurDir));
    steps_up.filter(|part| *part == Component::ParentDir).count() >= link.components().count()
}

/// The chunks of a folder's last upload, so that an unchanged folder is not read again.
struct Memo {
    path: PathBuf,
    fingerprint: String,
}

impl Memo {
    fn of(top: &Path, fingerprint: blake3::Hash) -> Option<Self> {
        let name = blake3::hash(top.as_os_str().as_encoded_bytes()).to_hex();
        Some(Self {
            path: files::cache_dir()?.join("dirs").join(name.as_str()),
            fingerprint: fingerprint.to_string(),
        })
    }

    fn read(&self) -> Option<Vec<ContentId>> {
        let (fingerprint, chunk_ids): (String, Vec<_>) =
            serde_json::from_slice(&fs::read(&self.path).ok()?).ok()?;
        (fingerprint == self.fingerprint && chunk_ids.len() <= DIR_CHUNKS_MAX).then_some(chunk_ids)
    }

    /// A failure only costs the next submission some time.
    fn write(&self, chunk_ids: &[ContentId]) {
        let text = serde_json::to_vec(&(&self.fingerprint, chunk_ids)).expect("ids are plain data");
        let _ = fs::create_dir_all(self.path.parent().unwrap_or(&self.path))
            .and_then(|()| files::replace(&self.path, text, 0o600));
    }
}
