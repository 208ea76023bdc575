//! Reaches a Unix socket in a folder whose path is too long for a socket address.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

/// The longest path of a Unix socket on any system.
const SOCKET_PATH_BYTES_MAX: usize = 100;

/// Calls `open` with a path of the socket `name` in `dir` that is short enough for the system.
pub fn with_socket<T>(dir: &Path, name: &Path, open: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let path = dir.join(name);
    if path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX {
        return open(path);
    }
    if cfg!(target_os = "linux") {
        let dir = File::open(dir)?;
        return open(Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name));
    }

    // Other systems have no `/proc`, and the `TMPDIR` of macOS is itself long.
    let link = Path::new("/tmp").join(format!("sk-{:016x}", rand::random::<u64>()));
    std::os::unix::fs::symlink(std::path::absolute(dir)?, &link)?;
    let opened = open(link.join(name));
    let _ = std::fs::remove_file(link);
    opened
}
