//! A directory whose content comes from an image, and out of which no path leads.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

use super::kernel;

pub(super) struct RootDir(pub(super) File);

impl RootDir {
    pub(super) fn open(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        kernel::open_in(self.0.as_fd(), path, flags)
    }

    pub(super) fn dir(&self, path: &Path) -> io::Result<File> {
        self.open(path, OFlags::RDONLY | OFlags::DIRECTORY)
    }

    /// Opens a directory, after creating it and its parents if they are missing.
    pub(super) fn create_dir_all(&self, path: &Path) -> io::Result<File> {
        match (self.dir(path), path.parent().zip(path.file_name())) {
            (Err(error), Some((parent, name))) if error.kind() == io::ErrorKind::NotFound => {
                match rustix::fs::mkdirat(self.create_dir_all(parent)?, name, Mode::from_raw_mode(0o755)) {
                    Ok(()) | Err(rustix::io::Errno::EXIST) => self.dir(path),
                    Err(error) => Err(error.into()),
                }
            }
            (opened, _) => opened,
        }
    }
}
