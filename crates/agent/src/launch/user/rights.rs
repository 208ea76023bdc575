//! Changes of user and capabilities. In Linux these belong to a thread, not to its process.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::{LazyLock, OnceLock};

use rustix::fs::Mode;
use rustix::process::{self, DumpableBehavior, Gid, Pid, Uid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use super::User;

const SWITCHING: CapabilitySet = CapabilitySet::SETUID.union(CapabilitySet::SETGID);
const DENYING_DEVICES: CapabilitySet = CapabilitySet::BPF.union(CapabilitySet::NET_ADMIN);

fn can_switch(process: Option<Pid>) -> bool {
    thread::capabilities(process).is_ok_and(|sets| sets.effective.contains(SWITCHING))
}

pub(super) fn may_switch() -> bool {
    // Root in a user namespace with a single id has the capabilities, but no other user to become.
    static HAS_OTHER_IDS: LazyLock<bool> = LazyLock::new(|| {
        !std::fs::read_to_string("/proc/self/setgroups").is_ok_and(|text| text.trim() == "deny")
    });
    can_switch(None) && *HAS_OTHER_IDS
}

/// Hooks and work of the agent's own user can reach a supervisor's socket too, but lack the capabilities.
pub(crate) fn peer_may_switch(stream: &UnixStream) -> bool {
    rustix::net::sockopt::socket_peercred(stream).is_ok_and(|peer| can_switch(Some(peer.pid)))
}

/// Keeps the capabilities that serve `user` and restrict GPUs from the next program. Only makes system calls.
pub(crate) fn withhold_capabilities() -> io::Result<()> {
    let sets = thread::capabilities(None)?;
    let mut ours = SWITCHING | CapabilitySet::CHOWN | CapabilitySet::KILL;
    // One of the two alone is of no use to the agent, so its owner has meant it for the work.
    if sets.inheritable.contains(DENYING_DEVICES) {
        ours |= DENYING_DEVICES;
    }
    if sets.inheritable.intersects(ours) {
        // The kernel also removes them from the ambient set.
        thread::set_capabilities(None, CapabilitySets { inheritable: sets.inheritable - ours, ..sets })?;
    }
    Ok(())
}

pub(in crate::launch) fn drop_capabilities() -> io::Result<()> {
    let none = CapabilitySet::empty();
    Ok(thread::set_capabilities(
        None,
        CapabilitySets { effective: none, permitted: none, inheritable: none },
    )?)
}

/// A step between fork and exec that changes to `user` for good. It only makes system calls.
///
/// A child that `shares_memory` keeps its saved id, which `exec` replaces. Until then the kernel lets `user`
/// neither trace it nor read that memory.
pub(in crate::launch) fn becoming(user: &User, shares_memory: bool) -> impl Fn() -> io::Result<()> + use<> {
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    let groups: Vec<Gid> = user.groups.iter().copied().map(Gid::from_raw).collect();
    let has_private_umask = user.has_private_umask;
    move || {
        if has_private_umask {
            process::umask(Mode::RWXG | Mode::RWXO);
        }
        thread::set_thread_groups(&groups)?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, (!shares_memory).then_some(uid))?;
        // Only a change from root clears them by itself.
        drop_capabilities()?;
        Ok(thread::set_no_new_privs(true)?)
    }
}

/// Whether this process was dumpable before any change of user.
pub(in crate::launch) fn was_dumpable() -> bool {
    static WAS_DUMPABLE: OnceLock<bool> = OnceLock::new();
    *WAS_DUMPABLE.get_or_init(|| process::dumpable_behavior() == Ok(DumpableBehavior::Dumpable))
}

/// A change of user gives the files in `/proc/self` to root, and a starting process writes one.
pub(in crate::launch) fn restore_dumpable(was_dumpable: bool) -> io::Result<()> {
    if was_dumpable {
        process::set_dumpable_behavior(DumpableBehavior::Dumpable)?;
    }
    Ok(())
}

/// Runs `act` with the effective ids and the groups of `user`, and without effective capabilities. The real
/// ids stay, so that user cannot signal this thread. `act` must start no thread and no program.
pub(super) fn acting_as<T: Send>(user: &User, act: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let was_dumpable = was_dumpable();
    let groups = process::getgroups()?;
    let capabilities = thread::capabilities(None)?;

    thread::set_thread_groups(&user.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
    let _own = OwnRights { uid: process::geteuid(), gid: process::getegid(), groups, capabilities };
    thread::set_thread_res_gid(None::<Gid>, Gid::from_raw(user.gid), None::<Gid>)?;
    thread::set_thread_res_uid(None::<Uid>, Uid::from_raw(user.uid), None::<Uid>)?;
    thread::set_capabilities(None, CapabilitySets { effective: CapabilitySet::empty(), ..capabilities })?;
    restore_dumpable(was_dumpable)?;
    act()
}

/// Dropping it gives this thread its own rights back.
struct OwnRights {
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
    capabilities: CapabilitySets,
}

impl OwnRights {
    fn restore(&self) -> io::Result<()> {
        thread::set_capabilities(None, self.capabilities)?;
        thread::set_thread_res_uid(None::<Uid>, self.uid, None::<Uid>)?;
        thread::set_thread_res_gid(None::<Gid>, self.gid, None::<Gid>)?;
        // In a user namespace, a process can have groups that it cannot name.
        thread::set_thread_groups(&self.groups).or_else(|_| thread::set_thread_groups(&[]))?;
        restore_dumpable(was_dumpable())
    }
}

impl Drop for OwnRights {
    fn drop(&mut self) {
        // The thread would otherwise serve other work as this user.
        if self.restore().is_err() {
            std::process::abort();
        }
    }
}
