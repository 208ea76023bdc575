//! The system calls for containers, overlays and terminals that only Linux has.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal};
use rustix::pty::OpenptFlags;
use rustix::thread::LinkNameSpaceType;

use super::user::drop_capabilities;

/// Opens `path` as if `root` were the root directory, so that no link and no `..` leads out of it.
pub(super) fn open_in(root: BorrowedFd<'_>, path: &Path, flags: OFlags) -> io::Result<File> {
    let mode = if flags.contains(OFlags::CREATE) { Mode::from_raw_mode(0o666) } else { Mode::empty() };
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let open =
        || rustix::fs::openat2(root, Path::new(".").join(path), flags | OFlags::CLOEXEC, mode, resolve);
    // Any rename or mount on the machine can make the kernel ask for another try.
    let opened = (0..100).map(|_| open()).find(|opened| !matches!(opened, Err(Errno::AGAIN)));
    Ok(opened.unwrap_or(Err(Errno::AGAIN))?.into())
}

/// Creates a named pipe, or with `is_whiteout` the node by which an overlay hides a name of lower layers.
pub(super) fn create_node(dir: &File, name: &Path, is_whiteout: bool) -> io::Result<()> {
    let kind = if is_whiteout { FileType::CharacterDevice } else { FileType::Fifo };
    Ok(rustix::fs::mknodat(dir, name, kind, Mode::from_raw_mode(0o644), 0)?)
}

/// The type of an entry, without following a link. `None` if it does not exist.
pub(super) fn type_of(dir: &File, name: &Path) -> io::Result<Option<FileType>> {
    match rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        found => Ok(Some(FileType::from_raw_mode(found?.st_mode))),
    }
}

/// Makes an overlay hide what lower layers have in this directory.
pub(super) fn make_opaque(dir: &File) -> io::Result<()> {
    Ok(rustix::fs::fsetxattr(dir, "user.overlay.opaque", b"y", rustix::fs::XattrFlags::empty())?)
}

pub(super) fn sync_file_system(dir: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(dir)?)
}

/// The other side of a new pseudo-terminal.
pub(super) fn terminal_peer(master: &File) -> io::Result<OwnedFd> {
    rustix::pty::unlockpt(master)?;
    Ok(rustix::pty::ioctl_tiocgptpeer(
        master,
        OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC,
    )?)
}

/// A process, whose id cannot come to mean another one.
pub(super) struct ProcessHandle(OwnedFd);

impl ProcessHandle {
    pub(super) fn open(pid: Pid) -> io::Result<Self> {
        Ok(Self(rustix::process::pidfd_open(pid, PidfdFlags::empty())?))
    }

    pub(super) fn kill(&self) -> io::Result<()> {
        Ok(rustix::process::pidfd_send_signal(&self.0, Signal::KILL)?)
    }

    pub(super) fn wait(&self, timeout: Duration) -> io::Result<()> {
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        let poll = || rustix::event::poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timeout));
        if rustix::io::retry_on_intr(poll)? == 0 { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }
}

/// Enters the namespaces of a `Container`, and gives up the capabilities that this brings.
/// Only makes system calls.
pub(super) fn enter_namespaces(namespaces: &[File], with_cgroup: bool) -> io::Result<()> {
    // systemd's `RestrictNamespaces=` refuses a call that does not name the type.
    let types = [
        LinkNameSpaceType::User,
        LinkNameSpaceType::Mount,
        LinkNameSpaceType::InterProcessCommunication,
        LinkNameSpaceType::User,
    ];
    for (namespace, kind) in namespaces.iter().zip(types) {
        rustix::thread::move_into_link_name_space(namespace.as_fd(), Some(kind))?;
    }
    if with_cgroup {
        // SAFETY: this flag does not concern the table of open files.
        unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWCGROUP) }?;
    }
    drop_capabilities()?;
    Ok(rustix::thread::set_no_new_privs(true)?)
}

pub(super) fn may_mount() -> bool {
    let needed = rustix::thread::CapabilitySet::SYS_ADMIN;
    rustix::thread::capabilities(None).is_ok_and(|sets| sets.effective.contains(needed))
}

/// Shows the files of `lower` in the directory `upper`, which takes all changes. `state` is an empty
/// directory beside `upper`.
pub(super) fn mount_overlay(lower: &Path, upper: &Path, state: &Path) -> io::Result<()> {
    // The options would need escapes for some characters of a path.
    let opened = [File::open(lower)?, File::open(upper)?, File::open(state)?];
    let [lower, upper, state] = opened.each_ref().map(|dir| format!("/proc/self/fd/{}", dir.as_raw_fd()));
    // Without `redirect_dir`, no uploaded directory could be renamed. Without `volatile`, the end of each
    // task would wait for a sync of the whole file system.
    let features = "redirect_dir=on,metacopy=off,index=off,volatile";
    let options = CString::new(format!("lowerdir={lower},upperdir={upper},workdir={state},{features}"))?;
    let (kind, target) = (c"overlay".as_ptr(), CString::new(upper)?);

    let flags = libc::MS_NOSUID | libc::MS_NODEV;
    // SAFETY: the strings live during the call.
    let status = unsafe { libc::mount(kind, target.as_ptr(), kind, flags, options.as_ptr().cast()) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Gives this process a mount namespace in which `dir` is read-only. Only makes system calls.
pub(super) fn make_read_only(dir: &CStr) -> io::Result<()> {
    let mount = |path: &CStr, flags| {
        // SAFETY: the string lives during the call.
        let status =
            unsafe { libc::mount(path.as_ptr(), path.as_ptr(), std::ptr::null(), flags, std::ptr::null()) };
        if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };

    // SAFETY: this flag does not concern the table of open files.
    unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNS) }?;
    // The machine's later mounts still arrive, as those of an automounter must.
    mount(c"/", libc::MS_REC | libc::MS_SLAVE)?;
    mount(dir, libc::MS_BIND)?;
    mount(dir, libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY | libc::MS_NOSUID | libc::MS_NODEV)
}

/// A directory without a mount is no error.
pub(super) fn unmount(path: &Path) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_encoded_bytes())?;
    // SAFETY: the string lives during the call.
    if unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH | libc::UMOUNT_NOFOLLOW) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if error.kind() == io::ErrorKind::InvalidInput { Ok(()) } else { Err(error) }
}
