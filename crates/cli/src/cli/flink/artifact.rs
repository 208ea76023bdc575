//! Copies a local jar, script or folder into the storage directory, under the hash of its content.
//!
//! A copy never changes, so a rebuild cannot alter a running version or the one that a rollback returns to.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::archive;
use crate::cli::exit::Exit;
use crate::cli::failure::Failure;

/// A zip archive ends with this record, and a comment of at most 64 KiB.
const ZIP_END: &[u8] = b"PK\x05\x06";
const ZIP_TAIL_BYTES: u64 = 22 + 65_535;

pub(super) struct Artifact {
    original: PathBuf,
    /// The content of the copy of a folder.
    packed: Option<Vec<u8>>,
    hash: blake3::Hash,
    pub(super) copy: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Jar,
    Script,
    /// A file or a folder that Python imports from.
    Modules,
}

/// The path of a storage directory that is in the file system.
pub(super) fn local_folder(storage: &str) -> Option<&str> {
    let folder = storage.strip_prefix("file://").or(storage.strip_prefix("file:")).unwrap_or(storage);
    folder.starts_with('/').then_some(folder)
}

impl Artifact {
    /// Reads the file and names its copy. The error is a sentence for the user.
    pub(super) fn plan(original: &Path, storage: &str, kind: Kind) -> Result<Self, String> {
        let Some(folder) = local_folder(storage) else {
            return Err(format!(
                "this command cannot write to `{storage}`; upload the file, and give its URI"
            ));
        };
        let unreadable = |error: io::Error| format!("`{}`: {error}", original.display());
        let metadata = fs::metadata(original).map_err(unreadable)?;
        if kind == Kind::Modules && metadata.is_dir() {
            let packed = archive::pack(original, Path::new(folder)).map_err(unreadable)?;
            let hash = blake3::hash(&packed);
            // Flink takes two files of one name for the same.
            let copy = copy_path(folder, hash, &format!("modules-{:.8}.zip", hash.to_hex()));
            return Ok(Self { original: original.to_owned(), packed: Some(packed), hash, copy });
        }
        if !metadata.is_file() {
            return Err(format!("`{}` is not a file", original.display()));
        }
        if kind == Kind::Jar && !is_zip(original).map_err(unreadable)? {
            return Err(format!("`{}` is not a jar, or only part of one", original.display()));
        }
        let hash = hash_of(original).map_err(unreadable)?;
        // Flink reads the path as a URI.
        let is_unsafe = |c: char| !c.is_ascii_alphanumeric() && !".-".contains(c);
        let name = original.file_name().unwrap_or_default().to_string_lossy().replace(is_unsafe, "_");
        Ok(Self { original: original.to_owned(), packed: None, hash, copy: copy_path(folder, hash, &name) })
    }

    /// Writes the copy, unless it is there and whole.
    pub(super) fn store(&self) -> Result<(), Failure> {
        if hash_of(&self.copy).is_ok_and(|found| found == self.hash) {
            return Ok(());
        }
        let partial = self.copy.with_extension(format!("{:016x}", rand::random::<u64>()));
        self.write(&partial).map_err(|error| {
            let _ = fs::remove_file(&partial);
            let (from, to) = (self.original.display(), self.copy.display());
            Failure::new(Exit::Refused, format!("`{from}` cannot be copied to `{to}`: {error}"))
                .with_hint("nothing has stopped; this machine must be able to write to the storage directory")
        })
    }

    fn write(&self, partial: &Path) -> io::Result<()> {
        let folder = partial.parent().unwrap_or(partial);
        fs::create_dir_all(folder)?;
        match &self.packed {
            Some(packed) => fs::write(partial, packed)?,
            None => drop(fs::copy(&self.original, partial)?),
        }
        // Flink may run as another user.
        fs::set_permissions(partial, Permissions::from_mode(0o644))?;
        if hash_of(partial)? != self.hash {
            return Err(io::Error::other("it has changed meanwhile"));
        }
        File::open(partial)?.sync_all()?;
        fs::rename(partial, &self.copy)?;
        File::open(folder)?.sync_all()
    }
}

fn copy_path(storage: &str, hash: blake3::Hash, name: &str) -> PathBuf {
    Path::new(storage).join("artifacts").join(&hash.to_hex()[..32]).join(name)
}

fn hash_of(path: &Path) -> io::Result<blake3::Hash> {
    Ok(blake3::Hasher::new().update_reader(File::open(path)?)?.finalize())
}

fn is_zip(path: &Path) -> io::Result<bool> {
    let (mut file, mut tail) = (File::open(path)?, Vec::new());
    file.seek(io::SeekFrom::Start(file.metadata()?.len().saturating_sub(ZIP_TAIL_BYTES)))?;
    file.read_to_end(&mut tail)?;
    Ok(tail.windows(ZIP_END.len()).any(|window| window == ZIP_END))
}
