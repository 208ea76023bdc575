//! Tells a server's current folder `store` from an older copy of it, and from an empty mount point.
//!
//! The folder and the data directory both hold a number, which grows after each write. The folder gets it
//! first. So a folder with a lower number has been replaced by an earlier state of itself.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use slotkeeper_base::clock::{Clock as _, SystemClock};

const IN_FOLDER: &str = "generation";
const IN_DATA_DIR: &str = "store-generation";
/// Exists in the data directory while the folder is a disk of its own.
const MOUNT_NOTE: &str = "store-is-mounted";

/// All methods block.
pub(crate) struct Generation {
    folder: PathBuf,
    data_dir: PathBuf,
    number: AtomicU64,
    is_changed: AtomicBool,
    advancing: Mutex<()>,
}

/// 0 if the file is missing or damaged.
fn read_number(path: &Path) -> io::Result<u64> {
    match fs::read(path) {
        Ok(text) => Ok(String::from_utf8_lossy(&text).trim().parse().unwrap_or(0)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

/// In place, so that it also works on a full disk.
fn write_number(path: &Path, number: u64) -> io::Result<File> {
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.write_all_at(format!("{number:020}\n").as_bytes(), 0).map(|()| file)
}

impl Generation {
    pub(crate) fn new(folder: &Path, data_dir: &Path) -> io::Result<Self> {
        Ok(Self {
            folder: folder.to_owned(),
            data_dir: data_dir.to_owned(),
            number: read_number(&data_dir.join(IN_DATA_DIR))?.into(),
            // The last process may have ended right after a write.
            is_changed: AtomicBool::new(true),
            advancing: Mutex::default(),
        })
    }

    pub(crate) fn is_current(&self) -> io::Result<bool> {
        let number = self.number.load(Ordering::SeqCst);
        if read_number(&self.folder.join(IN_FOLDER))? >= number {
            return Ok(true);
        }

        // That read may have seen half of a new number.
        let _guard = self.advancing.lock();
        Ok(read_number(&self.folder.join(IN_FOLDER))? >= number)
    }

    pub(crate) fn note_change(&self) {
        self.is_changed.store(true, Ordering::SeqCst);
    }

    /// A full disk is no error: the folder then takes no object either.
    pub(crate) fn advance_if_changed(&self) -> io::Result<()> {
        if !self.is_changed.swap(false, Ordering::SeqCst) {
            return Ok(());
        }
        match self.advance().inspect_err(|_| self.note_change()) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            outcome => outcome,
        }
    }

    pub(crate) fn advance(&self) -> io::Result<()> {
        let _guard = self.advancing.lock();
        let earlier = self.number.load(Ordering::SeqCst);
        // With the time, an old copy from another server also has a lower number.
        let number = SystemClock.wall_ms().max(earlier + 1);

        let path = self.folder.join(IN_FOLDER);
        let is_new = !path.exists();
        write_number(&path, number)?.sync_data()?;
        if is_new {
            File::open(&self.folder)?.sync_all()?;
        }
        write_number(&self.data_dir.join(IN_DATA_DIR), number)?;
        self.number.store(number, Ordering::SeqCst);

        let note = self.data_dir.join(MOUNT_NOTE);
        match (self.is_mounted(), note.exists()) {
            (true, false) => File::create(note).map(drop),
            (false, true) => fs::remove_file(note),
            _ => Ok(()),
        }
    }

    /// Fails if a refill would go below the mount point of the folder's disk.
    pub(crate) fn check_mount(&self) -> io::Result<()> {
        let note = self.data_dir.join(MOUNT_NOTE);
        if note.exists() && !self.is_mounted() {
            return Err(io::Error::other(format!(
                "`{}` was a disk of its own, and is not mounted; mount it, or delete `{}` to refill the \
                 folder on the disk of the data directory",
                self.folder.display(),
                note.display()
            )));
        }
        Ok(())
    }

    fn is_mounted(&self) -> bool {
        let device_of = |path: &Path| path.metadata().map(|found| found.dev()).ok();
        let is_other_device =
            device_of(&self.folder).is_some_and(|own| Some(own) != device_of(&self.data_dir));
        is_other_device || is_bind_mount(&self.folder)
    }
}

#[cfg(target_os = "linux")]
fn is_bind_mount(path: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};
    let found = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_bind_mount(_: &Path) -> bool {
    false
}
