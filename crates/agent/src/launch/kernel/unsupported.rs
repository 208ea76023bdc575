//! Outside Linux, there are no containers, and a command of `exec` gets no terminal.

use std::fs::File;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FileType, OFlags};
use rustix::process::Pid;

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this needs Linux"))
}

pub(super) fn open_in(_: BorrowedFd<'_>, _: &Path, _: OFlags) -> io::Result<File> {
    unsupported()
}

pub(super) fn create_node(_: &File, _: &Path, _: bool) -> io::Result<()> {
    unsupported()
}

pub(super) fn type_of(_: &File, _: &Path) -> io::Result<Option<FileType>> {
    unsupported()
}

pub(super) fn make_opaque(_: &File) -> io::Result<()> {
    unsupported()
}

pub(super) fn sync_file_system(_: &File) -> io::Result<()> {
    unsupported()
}

pub(super) fn terminal_peer(_: &File) -> io::Result<OwnedFd> {
    unsupported()
}

pub(super) struct ProcessHandle;

impl ProcessHandle {
    pub(super) fn open(_: Pid) -> io::Result<Self> {
        unsupported()
    }

    pub(super) fn kill(&self) -> io::Result<()> {
        unsupported()
    }

    pub(super) fn wait(&self, _: Duration) -> io::Result<()> {
        unsupported()
    }
}

pub(super) fn enter_namespaces(_: &[File], _: bool) -> io::Result<()> {
    unsupported()
}

pub(super) fn may_mount() -> bool {
    false
}

pub(super) fn mount_overlay(_: &Path, _: &Path, _: &Path) -> io::Result<()> {
    unsupported()
}

pub(super) fn make_read_only(_: &std::ffi::CStr) -> io::Result<()> {
    unsupported()
}

pub(super) fn unmount(_: &Path) -> io::Result<()> {
    unsupported()
}
