//! Work that runs as another user than its agent.
//!
//! That user owns `work/`, `scratch/` and the start files. The rest of the allocation's directory stays the
//! agent's. The agent reads and removes the work's files as their owner, so the work cannot make it reach
//! anything that the work itself cannot.

#[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
mod name_service;
pub(super) mod range;
#[cfg_attr(not(target_os = "linux"), path = "unsupported.rs")]
mod rights;

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use serde::{Deserialize, Serialize};
use slotkeeper_base::files::{remove_tree, tree_bytes};

pub(crate) use self::rights::withhold_capabilities;
pub(super) use self::rights::{becoming, peer_may_switch};
#[cfg(target_os = "linux")]
pub(super) use self::rights::{drop_capabilities, restore_dumpable, was_dumpable};
use super::plan::account::Account;
use super::work_dir::AllocationDir;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    groups: Vec<u32>,
    /// Whether its new files are closed to its group, which it shares with other owners.
    #[serde(default)]
    pub(super) has_private_umask: bool,
}

/// A user without files or groups, which can reach only what every user can.
const ANY_USER: User = User::new(65_534, 65_534, Vec::new());

/// Whether this process can run work as another user.
pub fn may_switch_users() -> bool {
    rights::may_switch()
}

/// Whether this process can run work as the user whom `text` names. Blocks.
pub fn may_run_work_as(text: &str) -> bool {
    User::find(text).is_ok()
}

fn is_own(uid: u32) -> bool {
    uid == rustix::process::geteuid().as_raw()
}

impl User {
    const fn new(uid: u32, gid: u32, groups: Vec<u32>) -> Self {
        Self { uid, gid, groups, has_private_umask: false }
    }

    /// Without its further groups.
    pub(super) fn owner_of(file: &fs::Metadata) -> Self {
        Self::new(file.uid(), file.gid(), Vec::new())
    }

    /// Finds a name, or `UID:GID` with any more groups after commas. `None` is the agent's own user.
    /// Blocks.
    pub(super) fn find(text: &str) -> Result<Option<Self>, String> {
        let user = match Self::of_numbers(text) {
            Some(user) => user,
            None => Self::of_name(text)?.0,
        };
        user.unless_own(text)
    }

    /// Blocks.
    pub(super) fn of_name(name: &str) -> Result<(Self, Account), String> {
        #[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
        if let Some(found) = name_service::find(name) {
            return Ok(found);
        }

        let user = Self::new(ids("-u", name)?[0], ids("-g", name)?[0], ids("-G", name)?);
        let account = Account::of(Some(&user));
        Ok((user, account))
    }

    /// Checks that the agent may run work as this user, whom `text` names.
    pub(super) fn unless_own(self, text: &str) -> Result<Option<Self>, String> {
        if is_own(self.uid) {
            Ok(None)
        } else if !self.is_ordinary() {
            Err(format!("the user `{text}` is root, is in its group, or has a reserved id"))
        } else if !rights::may_switch() {
            Err(format!(
                "to run work as `{text}`, the agent needs Linux, and root or CAP_SETUID and CAP_SETGID"
            ))
        } else {
            Ok(Some(self))
        }
    }

    fn of_numbers(text: &str) -> Option<Self> {
        let (uid, groups) = text.split_once(':')?;
        let groups: Vec<u32> = groups.split(',').map(|group| group.parse().ok()).collect::<Option<_>>()?;
        let (gid, groups) = groups.split_first()?;
        Some(Self::new(uid.parse().ok()?, *gid, groups.to_vec()))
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

/// The other user to whom `dir` was handed, if this process can act as that user.
fn other_owner(dir: &Path) -> Option<User> {
    other_owner_by(dir, |parent| AllocationDir(parent.to_owned()).events().ok()?.user)
}

/// `recorded` finds the work's user for the allocation's directory. The work's files can need its groups.
fn other_owner_by(dir: &Path, recorded: impl FnOnce(&Path) -> Option<User>) -> Option<User> {
    let found = dir.symlink_metadata().ok().filter(|found| !is_own(found.uid()) && rights::may_switch())?;
    let parent = dir.parent()?;
    // Work of a root agent can also change the owner, as `tar` does, but that owner cannot reach the files.
    if parent.metadata().is_ok_and(|parent| parent.mode() & 0o001 == 0) {
        return None;
    }
    let recorded = recorded(parent).filter(|user| user.uid == found.uid() && user.is_ordinary());
    // The work directories of release 0.3 have no record.
    recorded.or(Some(User::owner_of(&found)))
}

/// Runs `act` with the file permissions of the owner of `dir`.
pub(super) fn as_owner<T: Send>(dir: &Path, act: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    as_user(other_owner(dir).as_ref(), act)
}

/// As [`as_owner`], for a caller that knows the work's user, and so spares a read of the journal.
pub(super) fn as_known_owner<T: Send>(
    dir: &Path,
    user: Option<&User>,
    act: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    as_user(other_owner_by(dir, |_| user.cloned()).as_ref(), act)
}

/// Runs `act` with the file permissions of `user`. `None` is this process's own.
pub(super) fn as_user<T: Send>(
    user: Option<&User>,
    act: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    match user {
        Some(user) => rights::acting_as(user, act),
        None => act(),
    }
}

/// Runs `act` as the owner of `dir`, if that is another user.
pub(super) fn as_other_owner<T: Send>(dir: &Path, act: impl FnOnce() -> T + Send) -> Option<T> {
    rights::acting_as(&other_owner(dir)?, || Ok(act())).ok()
}

/// Whether the permissions of a file keep `user` from reading or writing it. `None` is the agent's own user.
pub(super) fn is_closed_to(user: Option<&User>, path: &Path) -> bool {
    let try_access = || Ok(accessat(CWD, path, Access::READ_OK | Access::WRITE_OK, AtFlags::EACCESS));
    let tried = user.map_or_else(try_access, |user| rights::acting_as(user, try_access));
    matches!(tried, Ok(Err(rustix::io::Errno::ACCESS)))
}

/// Takes the permissions of other users from a file that every user can read. Blocks.
pub(super) fn close_to_others(path: &Path) -> io::Result<()> {
    let Ok(found) = path.metadata() else { return Ok(()) };
    let is_readable = || rights::acting_as(&ANY_USER, || fs::File::open(path)).is_ok();
    if found.is_file() && found.mode() & 0o004 != 0 && is_readable() {
        fs::set_permissions(path, fs::Permissions::from_mode(found.mode() & 0o770))?;
    }
    Ok(())
}

/// The highest of the folders above `path` that `user` cannot pass through. Blocks.
pub(super) fn closed_folder_above<'a>(path: &'a Path, user: &User) -> Option<&'a Path> {
    let is_closed = |folder: &&Path| accessat(CWD, *folder, Access::EXEC_OK, AtFlags::EACCESS).is_err();
    rights::acting_as(user, || Ok(path.ancestors().skip(1).filter(is_closed).last())).ok()?
}

/// Removes a tree that may belong to the work's user.
pub(super) fn remove_owned(top: &Path) -> io::Result<()> {
    // Most are empty or missing, and need no change of user.
    if fs::remove_dir(top).err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound) {
        return Ok(());
    }

    // Another user can only empty it, because its parent is the agent's.
    as_owner(top, || remove_tree(top)).or_else(|_| fs::remove_dir(top)).or_else(|_| remove_tree(top))
}

/// The disk space of a tree that may belong to the work's user.
pub(super) fn owned_bytes(top: &Path) -> u64 {
    as_owner(top, || Ok(tree_bytes(top))).unwrap_or(0)
}
