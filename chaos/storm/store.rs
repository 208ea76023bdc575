//! A shared store that single servers can lose. Each server reaches it through a symbolic link of its own,
//! which stands for a mount. The store and the links are in one folder.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// How the log line and the alarm of a server without its store begin.
pub const FAILURE: &str = "the store cannot be used";

pub fn mount_point(folder: &Path, number: usize) -> PathBuf {
    folder.join(format!("mount-{number}"))
}

pub fn mount(folder: &Path, number: usize) -> Result<(), String> {
    link(folder, number, "store")
}

pub fn mount_empty_folder(folder: &Path, number: usize) -> Result<(), String> {
    link(folder, number, "empty")
}

/// Whether the cluster has recorded the store, and a leader has written to it.
pub fn is_used(folder: &Path) -> bool {
    fs::metadata(folder.join("store/term")).is_ok_and(|file| file.len() > 0)
}

/// The link is relative, and its target is open to all users, so that it also works in a container.
fn link(folder: &Path, number: usize, target: &str) -> Result<(), String> {
    let draft = folder.join("mount.new");
    fs::create_dir_all(folder.join(target))
        .and_then(|()| fs::set_permissions(folder.join(target), Permissions::from_mode(0o777)))
        .and_then(|()| symlink(target, &draft))
        .and_then(|()| fs::rename(&draft, mount_point(folder, number)))
        .map_err(|error| format!("`{target}` cannot be mounted: {error}"))
}
