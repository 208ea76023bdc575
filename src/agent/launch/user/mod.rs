//! Work that runs as another user than its agent.
//!
//! That user owns `work/`, `scratch/` and the start files. The rest of the allocation's directory stays the
//! agent's. The agent reads and removes the work's files as their owner, so the work cannot make it reach
//! anything that the work itself cannot.

#[cfg_attr(not(target_os = "linux"), path = "unsupported.rs")]
mod rights;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use serde::{Deserialize, Serialize};

pub(in crate::agent) use self::rights::withhold_capabilities;
pub(super) use self::rights::{becoming, peer_may_switch};
use crate::files::{remove_tree, tree_bytes};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    groups: Vec<u32>,
}

fn is_own(uid: u32) -> bool {
    uid == rustix::process::geteuid().as_raw()
}

impl User {
    /// Finds a name or `UID:GID`. `None` is the agent's own user. Blocks.
    pub(super) fn find(text: &str) -> Result<Option<Self>, String> {
        let numbers = text.split_once(':').and_then(|(uid, gid)| uid.parse().ok().zip(gid.parse().ok()));
        let user = match numbers {
            Some((uid, gid)) => Self { uid, gid, groups: Vec::new() },
            None => Self { uid: ids("-u", text)?[0], gid: ids("-g", text)?[0], groups: ids("-G", text)? },
        };
        if is_own(user.uid) {
            Ok(None)
        } else if !user.is_ordinary() {
            Err(format!("the user `{text}` is root, is in its group, or has a reserved id"))
        } else if !rights::may_switch() {
            Err(format!(
                "to run work as `{text}`, the agent needs Linux, and root or CAP_SETUID and CAP_SETGID"
            ))
        } else {
            Ok(Some(user))
        }
    }

    /// To the kernel, the highest id means "unchanged".
    pub(super) fn is_ordinary(&self) -> bool {
        [self.uid, self.gid].iter().chain(&self.groups).all(|id| ![0, u32::MAX].contains(id))
    }
}

/// At least one id. Unlike a statically linked program, `id` also knows the users of a directory service.
fn ids(option: &str, name: &str) -> Result<Vec<u32>, String> {
    let output = Command::new("id").args([option, "--", name]).output();
    let output =
        output.map_err(|error| format!("`id` does not run ({error}); give the user as `UID:GID`"))?;
    let ids: Vec<u32> =
        String::from_utf8_lossy(&output.stdout).split_whitespace().flat_map(str::parse).collect();
    if ids.is_empty() || name.is_empty() { Err(format!("the user `{name}` does not exist")) } else { Ok(ids) }
}

/// Runs `act` with the file permissions of the owner of `dir`.
pub(super) fn as_owner<T: Send>(dir: &Path, act: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    // Work of a root agent can also change the owner, as `tar` does, but that owner cannot reach the files.
    let is_handed_over = || {
        dir.parent().and_then(|parent| parent.metadata().ok()).is_none_or(|parent| parent.mode() & 0o001 != 0)
    };
    match dir
        .symlink_metadata()
        .ok()
        .filter(|found| !is_own(found.uid()) && rights::may_switch() && is_handed_over())
    {
        Some(found) => rights::acting_as(found.uid(), found.gid(), act),
        None => act(),
    }
}

/// Removes a tree that may belong to the work's user.
pub(super) fn remove_owned(top: &Path) -> io::Result<()> {
    // Another user can only empty it, because its parent is the agent's.
    as_owner(top, || remove_tree(top)).or_else(|_| fs::remove_dir(top)).or_else(|_| remove_tree(top))
}

/// The disk space of a tree that may belong to the work's user.
pub(super) fn owned_bytes(top: &Path) -> u64 {
    as_owner(top, || Ok(tree_bytes(top))).unwrap_or(0)
}
