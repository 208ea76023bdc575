//! The file by which a store differs from an empty mount point, and from other stores.
//!
//! It holds the store's id. It is empty until the cluster has recorded the store, as in release 0.5.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use slotkeeper_base::files::write_private;
use uuid::Uuid;

pub(crate) const MARKER: &str = "slotkeeper-store";
/// The file in the data directory that names the folder which this server has used as its store.
const KNOWN_FOLDER: &str = "store-path";

pub(crate) fn id_in(marker: &[u8]) -> Option<Uuid> {
    Uuid::try_parse_ascii(marker.trim_ascii()).ok()
}

/// `None` if the folder has no marker.
pub(crate) fn read(folder: &Path) -> io::Result<Option<Vec<u8>>> {
    let path = folder.join(MARKER);
    match fs::read(&path) {
        Ok(marker) => Ok(Some(marker)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(format!("`{}`: {error}", path.display()))),
    }
}

pub(crate) fn create(folder: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    File::options().append(true).create(true).open(folder.join(MARKER))?.sync_all()?;
    File::open(folder)?.sync_all()
}

/// A folder that this server has used is never created again, because a missing mount would become an empty
/// store.
pub(crate) fn create_once(folder: &Path, data_dir: &Path) -> io::Result<()> {
    let note = data_dir.join(KNOWN_FOLDER);
    if fs::read_to_string(&note).is_ok_and(|known| Path::new(&known) == folder) {
        return Ok(());
    }
    create(folder)?;
    write_private(&note, &*folder.to_string_lossy())
}
