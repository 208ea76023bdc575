//! A local jar, script or folder, whose copy is named by the hash of its content.
//!
//! A copy never changes, so a rebuild cannot alter a running version or the one that a rollback returns to.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::archive;
use crate::exit::Exit;
use crate::failure::Failure;
use slotkeeper_base::files;

/// A zip archive ends with this record, and a comment of at most 64 KiB.
const ZIP_END: &[u8] = b"PK\x05\x06";
const ZIP_TAIL_BYTES: u64 = 22 + 65_535;

pub(super) struct Artifact {
    original: PathBuf,
    /// The content of the copy of a folder.
    packed: Option<Vec<u8>>,
    hash: blake3::Hash,
    /// The copy's path below the storage directory, or below that of the upload.
    pub(super) copy: PathBuf,
    pub(super) bytes: u64,
    /// The key of the file that names it.
    pub(super) field: String,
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
    pub(super) fn plan(
        field: &str,
        original: &Path,
        storage: Option<&str>,
        kind: Kind,
    ) -> Result<Self, String> {
        let folder = storage.and_then(local_folder).unwrap_or_default();
        let field = field.to_owned();
        let unreadable = |error: io::Error| format!("`{}`: {error}", original.display());
        let metadata = fs::metadata(original).map_err(unreadable)?;
        if kind == Kind::Modules && metadata.is_dir() {
            let packed = archive::pack(original, Path::new(folder)).map_err(unreadable)?;
            let hash = blake3::hash(&packed);
            // Flink takes two files of one name for the same.
            let copy = copy_path(hash, &format!("modules-{:.8}.zip", hash.to_hex()));
            return Ok(Self {
                original: original.to_owned(),
                bytes: packed.len() as u64,
                packed: Some(packed),
                hash,
                copy,
                field,
            });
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
        Ok(Self {
            original: original.to_owned(),
            packed: None,
            hash,
            copy: copy_path(hash, &name),
            bytes: metadata.len(),
            field,
        })
    }

    pub(super) fn content(&self) -> Result<Vec<u8>, String> {
        let content = self.packed.clone().map_or_else(|| fs::read(&self.original), Ok);
        match content {
            Ok(content) if blake3::hash(&content) == self.hash => Ok(content),
            Ok(_) => Err(format!("`{}` has changed meanwhile", self.original.display())),
            Err(error) => Err(format!("`{}`: {error}", self.original.display())),
        }
    }

    /// Writes the copy into the storage directory, unless it is there and whole.
    pub(super) fn store(&self, storage: &Path) -> Result<(), Failure> {
        let copy = storage.join(&self.copy);
        if hash_of(&copy).is_ok_and(|found| found == self.hash) {
            return Ok(());
        }
        self.write(&copy).map_err(|error| {
            let (from, to) = (self.original.display(), copy.display());
            Failure::new(Exit::Refused, format!("`{from}` cannot be copied to `{to}`: {error}"))
                .with_hint("nothing has stopped; this machine must be able to write to the storage directory")
        })
    }

    fn write(&self, copy: &Path) -> io::Result<()> {
        fs::create_dir_all(copy.parent().unwrap_or(copy))?;
        let draft = files::draft_beside(copy, 0o644)?;
        match &self.packed {
            Some(packed) => fs::write(&draft, packed)?,
            None => drop(fs::copy(&self.original, &draft)?),
        }
        // Flink may run as another user.
        fs::set_permissions(&draft, Permissions::from_mode(0o644))?;
        if hash_of(draft.path())? != self.hash {
            return Err(io::Error::other("it has changed meanwhile"));
        }
        files::persist_durably(draft, copy)
    }
}

fn copy_path(hash: blake3::Hash, name: &str) -> PathBuf {
    Path::new("artifacts").join(&hash.to_hex()[..32]).join(name)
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
