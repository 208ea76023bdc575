//! Fills the data directory of a restored or recovered server.
//!
//! - The directory itself stays, with its owner and its mode, so it can be a mount point.
//! - The files are written into its subfolder `unfinished`, and move up when they are complete.
//!   The store is written in place, because its folder can be a disk of its own.
//! - No server starts while that subfolder exists, so its removal commits all files at once.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::Access;

use crate::errors::RecoveryError;
use slotkeeper_raft_log::data_dir::UNFINISHED_FOLDER;
use slotkeeper_raft_log::data_dir::lock::{Lock, lock, lock_path};
use slotkeeper_raft_log::disk::{Disk as _, create_durably};
use slotkeeper_raft_log::{RealDisk, STORE_FOLDER, StorageError};

/// A new file system has it.
const LOST_AND_FOUND: &str = "lost+found";

/// A locked, empty data directory. Unless it is committed, dropping it removes all that was written.
pub struct NewDataDir {
    path: PathBuf,
    /// The folders that were missing, innermost first.
    created: Vec<PathBuf>,
    /// From the first move on, the files are worth keeping.
    keeps_files: bool,
    _lock: Lock,
}

impl NewDataDir {
    /// Creates the directory if it is missing. Blocks.
    pub fn claim(path: &Path) -> Result<Self, RecoveryError> {
        let path = std::path::absolute(path).map_err(failed("resolve", path))?;
        if path.exists() && !path.is_dir() {
            return Err(RecoveryError::Taken(path));
        }
        check_access(&path)?;
        let mut created = vec![path.join(STORE_FOLDER), path.clone()];
        created.retain(|folder| !folder.exists());

        // The first check keeps a lock file out of a foreign directory. The second one sees a rival's files.
        create_durably(&RealDisk, &path).map_err(RecoveryError::Target)?;
        check_empty(&path)?;
        let lock = lock(&path).map_err(RecoveryError::Target)?;
        check_empty(&path)?;

        let claimed = Self { path, created, keeps_files: false, _lock: lock };
        claimed.clear().map_err(failed("empty", &claimed.path))?;
        create_durably(&RealDisk, &claimed.workspace()).map_err(RecoveryError::Target)?;
        Ok(claimed)
    }

    /// Where the caller writes the files.
    pub fn workspace(&self) -> PathBuf {
        self.path.join(UNFINISHED_FOLDER)
    }

    /// Where the caller writes the objects of a replicated store.
    pub fn store_folder(&self) -> PathBuf {
        self.path.join(STORE_FOLDER)
    }

    /// Durably makes the workspace's files those of the directory. Blocks.
    pub fn commit(mut self) -> Result<(), RecoveryError> {
        self.keeps_files = true;
        self.move_up().map_err(failed("fill", &self.path))
    }

    fn move_up(&self) -> io::Result<()> {
        let workspace = self.workspace();
        fs::remove_file(lock_path(&workspace))?;

        for entry in entries(&workspace)? {
            // Other users can often enter a mount point, and the files contain secrets.
            let mode = entry.metadata()?.mode() & !0o077;
            fs::set_permissions(entry.path(), Permissions::from_mode(mode))?;
            fs::rename(entry.path(), self.path.join(entry.file_name()))?;
        }

        let directory = self.path.metadata()?;
        if rustix::process::geteuid().is_root() && directory.uid() != 0 {
            give_contents(&self.path, (directory.uid(), directory.gid()))?;
        }

        RealDisk.sync_directory(&self.path)?;
        fs::remove_dir(&workspace)?;
        RealDisk.sync_directory(&self.path)
    }

    /// Removes what this run or an interrupted one has written. The workspace goes last, because it shows
    /// that the store's files are not a user's.
    fn clear(&self) -> io::Result<()> {
        for entry in entries(&self.store_folder())? {
            fs::remove_dir_all(entry.path())?;
        }
        let workspace = self.workspace();
        if workspace.exists() { fs::remove_dir_all(workspace) } else { Ok(()) }
    }
}

impl Drop for NewDataDir {
    fn drop(&mut self) {
        if self.keeps_files {
            return;
        }

        // The next run removes whatever stays.
        let _ = self.clear();
        let _ = fs::remove_file(lock_path(&self.path));
        for folder in &self.created {
            let _ = fs::remove_dir(folder);
        }
    }
}

fn failed<'a>(operation: &'static str, path: &'a Path) -> impl Fn(io::Error) -> RecoveryError + 'a {
    move |error| RecoveryError::Target(StorageError::io(operation, path, &error))
}

fn check_access(path: &Path) -> Result<(), RecoveryError> {
    let nearest = path.ancestors().find_map(|folder| Some((folder, folder.metadata().ok()?.uid())));
    let Some((folder, owner)) = nearest else { return Ok(()) };
    let user = rustix::process::geteuid().as_raw();

    let is_denied =
        rustix::fs::access(folder, Access::WRITE_OK | Access::EXEC_OK) == Err(rustix::io::Errno::ACCESS);
    // Only root can give files away. A volume of root that others may write to is meant for them.
    let is_of_other_user = folder == path && user != 0 && owner != 0 && owner != user;
    if is_denied || is_of_other_user {
        return Err(RecoveryError::Forbidden { path: folder.to_owned(), owner, user });
    }
    Ok(())
}

/// The entries of a folder without `lost+found`. A missing folder has none.
fn entries(folder: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let mut found = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listing => listing?.collect::<io::Result<_>>()?,
    };
    found.retain(|entry| entry.file_name() != LOST_AND_FOUND);
    Ok(found)
}

/// Accepts an empty folder for the store, and what an interrupted run has left before its first move.
fn check_empty(path: &Path) -> Result<(), RecoveryError> {
    let workspace = path.join(UNFINISHED_FOLDER);
    for entry in entries(path).map_err(failed("read", path))? {
        let found = entry.path();
        let is_accepted = if entry.file_name() == STORE_FOLDER {
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            is_folder && (workspace.exists() || entries(&found).map_err(failed("read", &found))?.is_empty())
        } else {
            found == workspace || found == lock_path(path)
        };
        if !is_accepted {
            return Err(RecoveryError::Taken(path.to_owned()));
        }
    }
    Ok(())
}

/// Changes the owner of everything below `folder`.
fn give_contents(folder: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    for entry in entries(folder)? {
        if entry.file_type()?.is_dir() {
            give_contents(&entry.path(), (uid, gid))?;
        }
        lchown(entry.path(), Some(uid), Some(gid))?;
    }
    Ok(())
}
