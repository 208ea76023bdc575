//! Closes a built environment to writes, and finds out whether a task has changed it anyway.
//!
//! A task runs as the user who owns the files, so only a read-only mount stops it for certain. An agent under
//! systemd may not mount.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use crate::launch::images::LAYER_TREE;
use crate::launch::user::as_owner;

const FINGERPRINT: &str = "fingerprint";
/// Python adds to these folders if it runs as root, whom no permissions stop.
const BYTECODE: &str = "__pycache__";

/// Removes all permissions to write from the tree of this cache entry, and records its state. Blocks.
pub(super) fn seal(entry: &Path) -> io::Result<()> {
    let tree = entry.join(LAYER_TREE);
    let close = |path: &Path, found: &Metadata| {
        let needed = if found.is_dir() { 0o500 } else { 0 };
        if !found.is_symlink() {
            fs::set_permissions(path, Permissions::from_mode(found.mode() & 0o555 | needed))?;
        }
        Ok(true)
    };

    let state = as_owner(&tree, || {
        fs::set_permissions(&tree, Permissions::from_mode(0o500))?;
        walk(&tree, close)?;
        fingerprint(&tree)
    })?;
    fs::write(entry.join(FINGERPRINT), state.to_le_bytes())
}

/// Whether the tree is as it was sealed. Blocks.
pub(super) fn is_intact(entry: &Path) -> bool {
    let tree = entry.join(LAYER_TREE);
    let sealed = fs::read(entry.join(FINGERPRINT)).unwrap_or_default();
    as_owner(&tree, || fingerprint(&tree)).is_ok_and(|state| sealed == state.to_le_bytes())
}

/// A sum, so that the order of a directory's entries does not matter.
fn fingerprint(tree: &Path) -> io::Result<u64> {
    let is_of_root = tree.metadata()?.uid() == 0;
    let mut sum = 0_u64;
    walk(tree, |path, found| {
        if is_of_root && path.ends_with(BYTECODE) {
            return Ok(false);
        }

        let mut hasher = blake3::Hasher::new();
        hasher.update(path.as_os_str().as_encoded_bytes()).update(&found.mode().to_le_bytes());
        if !found.is_dir() {
            hasher.update(&found.len().to_le_bytes());
            hasher.update(&found.mtime().to_le_bytes()).update(&found.mtime_nsec().to_le_bytes());
        }
        // An upgrade of the machine can replace the Python of a virtual environment.
        if found.is_symlink() {
            hasher.update(path.canonicalize().unwrap_or_default().as_os_str().as_encoded_bytes());
        }
        let mut part = [0; 8];
        hasher.finalize_xof().fill(&mut part);
        sum = sum.wrapping_add(u64::from_le_bytes(part));
        Ok(true)
    })?;
    Ok(sum)
}

/// Enters the directories for which `visit` returns true.
fn walk(top: &Path, mut visit: impl FnMut(&Path, &Metadata) -> io::Result<bool>) -> io::Result<()> {
    let mut open = vec![top.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let path = entry.path();
            let found = entry.metadata()?;
            if visit(&path, &found)? && found.is_dir() {
                open.push(path);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_change_is_found_except_for_the_bytecode_of_root() {
        let is_intact_after = |script: &str| {
            let entry = tempfile::tempdir().unwrap();
            let run = |script: &str| {
                let mut shell = std::process::Command::new("sh");
                assert!(shell.args(["-ec", script]).current_dir(entry.path()).status().unwrap().success());
            };
            run(
                "mkdir -p tree/lib; echo 1 >tree/lib/a; touch -t 202001010000 tree/lib/a; ln -s a tree/lib/b",
            );
            seal(entry.path()).unwrap();
            run(&format!("cd tree/lib; chmod u+w . a; {script}; chmod u-w .; chmod u-w a || true"));
            let is_intact = is_intact(entry.path());
            slotkeeper_base::files::remove_tree(entry.path()).unwrap();
            is_intact
        };

        assert!(is_intact_after("true"));
        let is_root = rustix::process::geteuid().is_root();
        assert_eq!(is_intact_after("mkdir __pycache__; echo 1 >__pycache__/a.pyc"), is_root);
        for change in ["echo 2 >a", "rm a", "touch c", "mv a c", "chmod u+x a", "ln -sf cc b", "mkdir d"] {
            assert!(!is_intact_after(change), "{change}");
        }
    }
}
