//! Waits for a child process, and reaps it.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, WaitId, WaitIdOptions};

/// Runs `work` on a thread, so that a slow disk does not delay the event loop.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("the work does not panic")
}

/// Waits for the exit without reaping the process. Returns whether its status is 0.
pub(super) async fn exited(pid: Pid) -> bool {
    #[cfg(target_os = "linux")]
    if let Ok(pidfd) = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty())
        // SAFETY: an `OwnedFd` keeps its descriptor until it is dropped.
        && let Ok(pidfd) = unsafe { tokio::io::unix::AsyncFd::register(pidfd) }
        && pidfd.readable().await.is_ok()
        && let Some(is_success) = wait(pid, WaitIdOptions::NOHANG)
    {
        return is_success;
    }

    // An old kernel or a seccomp filter has no pidfds, and a debugger can hold the status back.
    blocking(move || wait(pid, WaitIdOptions::empty())).await.unwrap_or(false)
}

/// As [`exited`], but it blocks unless `options` forbid that. `None` if there is no status.
pub(super) fn wait(pid: Pid, options: WaitIdOptions) -> Option<bool> {
    let options = options | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    let status = rustix::io::retry_on_intr(|| rustix::process::waitid(WaitId::Pid(pid), options));
    Some(status.ok()??.exit_status() == Some(0))
}

/// An ended process. The amounts include the children that it has waited for.
#[derive(Clone, Copy)]
pub(super) struct Reaped {
    pub(super) status: ExitStatus,
    resident_peak_bytes: u64,
    pub(super) cpu_time: Duration,
}

impl Reaped {
    /// The peak of its largest process. The kernel's figure starts at the supervisor's, from the moment
    /// before the program ran, so a lower peak is not known.
    pub(super) fn own_peak_bytes(self) -> Option<u64> {
        /// The kernel's counters are not exact.
        const MARGIN_BYTES: u64 = 1 << 20;

        // SAFETY: all zeros are a valid `rusage`.
        let mut supervisor: libc::rusage = unsafe { std::mem::zeroed() };
        // SAFETY: the pointer is valid during the call.
        unsafe { libc::getrusage(libc::RUSAGE_SELF, &raw mut supervisor) };
        Some(self.resident_peak_bytes).filter(|peak| *peak > resident_peak_bytes(&supervisor) + MARGIN_BYTES)
    }
}

/// Waits for the process.
pub(super) fn reap(pid: Pid) -> Option<Reaped> {
    let mut status = 0;
    // SAFETY: all zeros are a valid `rusage`.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are valid during the call.
    while unsafe { libc::wait4(pid.as_raw_pid(), &raw mut status, 0, &raw mut usage) } < 0 {
        if io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return None;
        }
    }
    let micros = |time: libc::timeval| {
        u64::try_from(time.tv_sec).unwrap_or(0) * 1_000_000 + u64::try_from(time.tv_usec).unwrap_or(0)
    };
    Some(Reaped {
        status: ExitStatus::from_raw(status),
        resident_peak_bytes: resident_peak_bytes(&usage),
        cpu_time: Duration::from_micros(micros(usage.ru_utime) + micros(usage.ru_stime)),
    })
}

fn resident_peak_bytes(usage: &libc::rusage) -> u64 {
    let unit_bytes = if cfg!(target_os = "macos") { 1 } else { 1024 };
    u64::try_from(usage.ru_maxrss).unwrap_or(0) * unit_bytes
}
