//! Settings that Slotkeeper's processes have for themselves, and that the programs they start must not
//! inherit.
//!
//! A limit that the operator has put on the agent, such as a CPU affinity or a lower priority, also holds for
//! its work.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, OnceLock};

use rustix::fs::{Mode, OFlags};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use slotkeeper_base::logging::warn;

/// The pipes, logs, pidfd, folders and cgroup files of a running process, and one more while its log rotates.
const FILES_OF_A_SLOT: u64 = 16;
const FILES_BESIDE_SLOTS: u64 = 64;

/// The limit of open files with which this process started, once it has raised that limit.
static FIRST_LIMIT: OnceLock<Rlimit> = OnceLock::new();
/// Whether this process has switched off transparent huge pages, and started with them.
static HAS_DISABLED_HUGE_PAGES: AtomicBool = AtomicBool::new(false);

/// Switches off transparent huge pages for this process. Linux passes that on to all descendants, so this
/// process must start programs only after [`restore_defaults`] or [`restore_huge_pages`].
pub extern "C" fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if rustix::thread::transparent_huge_pages_are_disabled() == Ok(false)
        && rustix::thread::disable_transparent_huge_pages(true).is_ok()
    {
        HAS_DISABLED_HUGE_PAGES.store(true, Ordering::Relaxed);
    }
}

/// Undoes [`disable_huge_pages`]. The setting belongs to the memory, so a `vfork` child must not call it.
pub fn restore_huge_pages() {
    if HAS_DISABLED_HUGE_PAGES.swap(false, Ordering::Relaxed) {
        #[cfg(target_os = "linux")]
        let _it_worked_before = rustix::thread::disable_transparent_huge_pages(false);
    }
}

/// Raises the soft limit of open files to the hard one, and returns it; `None` if there is none.
pub fn raise_open_files() -> Option<u64> {
    let Rlimit { current, maximum } = *FIRST_LIMIT.get_or_init(|| getrlimit(Resource::Nofile));
    if current != maximum {
        // Kernels have a ceiling of their own (fs.nr_open); what was allowed before stays.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    }
    getrlimit(Resource::Nofile).current
}

/// Raises the limit of open files, and warns if it is still too low for so many `slots`.
pub fn raise_open_files_for(slots: u32) {
    let Some(limit) = raise_open_files() else { return };
    let fit = limit.saturating_sub(FILES_BESIDE_SLOTS) / FILES_OF_A_SLOT;
    if fit < u64::from(slots) {
        warn!(
            open_files_max = limit,
            "the limit of open files is enough for about {fit} busy slots; raise it \
             (`ulimit -Hn`, LimitNOFILE)"
        );
    }
}

/// Lets `command` start with the signals, open files and huge pages that a login shell would give it. Steps
/// that open a file before the program runs must be added earlier.
pub fn restore_defaults(command: &mut Command) {
    let restore = || {
        restore_huge_pages();
        reset_open_files();
        reset_signal_actions(u64::MAX);
        unblock_signals();
        Ok(())
    };
    // SAFETY: between fork and exec the closure only makes system calls.
    unsafe { command.pre_exec(restore) };
}

/// Lets the next program have only the three standard files, and the first limit of open files, because
/// programs that call `select` fail above 1,024. Only makes system calls.
pub(crate) fn reset_open_files() {
    // SAFETY: the flag closes no file before `exec`. Linux before 5.11 refuses it.
    #[cfg(target_os = "linux")]
    unsafe {
        libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC);
    }

    if let Some(&Rlimit { current, .. }) = FIRST_LIMIT.get() {
        // The hard limit may have been lowered from outside.
        let _ = setrlimit(Resource::Nofile, Rlimit { current, ..getrlimit(Resource::Nofile) });
    }
}

/// The signals that this process ignored or handled at the first call, as bits. Resetting the others too
/// would be a tenth of a short task's start.
#[cfg(target_os = "linux")]
pub(crate) fn changed_signals() -> u64 {
    static CHANGED: LazyLock<Option<u64>> = LazyLock::new(|| {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let bits = |key| {
            u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix(key))?.trim(), 16).ok()
        };
        Some(bits("SigIgn:")? | bits("SigCgt:")?)
    });
    CHANGED.unwrap_or(u64::MAX)
}

/// `nohup` and a script's `&` ignore signals, and a shell cannot trap a signal that it finds ignored.
/// `signals` has a bit for each. Only makes system calls.
pub(crate) fn reset_signal_actions(signals: u64) {
    for signal in (1..=64).filter(|signal| signals >> (signal - 1) & 1 == 1) {
        // The C library refuses to reset two signals of its own, which `posix_spawn` leaves ignored.
        // SAFETY: all zeros are the default action, and the array is as large as the kernel's structure.
        #[cfg(target_os = "linux")]
        unsafe {
            libc::syscall(libc::SYS_rt_sigaction, signal, [0_u64; 4].as_ptr(), 0_usize, size_of::<u64>());
        }
        // SAFETY: no handler is installed.
        #[cfg(not(target_os = "linux"))]
        unsafe {
            libc::signal(signal, libc::SIG_DFL);
        }
    }
}

/// Only makes a system call.
pub(crate) fn unblock_signals() {
    // SAFETY: all zeros are the empty set.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &std::mem::zeroed(), std::ptr::null_mut()) };
}

/// Keeps this process's raised priorities, and its protection against the out-of-memory killer, from
/// `command`.
pub(crate) fn drop_protection(command: &mut Command) {
    let has_oom_protection = has_oom_protection();
    // SAFETY: between fork and exec the function only makes system calls.
    unsafe { command.pre_exec(move || reset_protection(has_oom_protection)) };
}

/// The step of [`drop_protection`]. Only makes system calls.
pub(crate) fn reset_protection(has_oom_protection: bool) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    leave_real_time();
    if rustix::process::getpriority_process(None).is_ok_and(|nice| nice < 0) {
        let _a_sandbox_may_refuse = rustix::process::setpriority_process(None, 0);
    }
    if has_oom_protection { reset_oom_score() } else { Ok(()) }
}

/// Returns to the normal classes of the schedulers for processors and disks.
#[cfg(target_os = "linux")]
fn leave_real_time() {
    // From ioprio_set(2).
    const PROCESS: libc::c_int = 1;
    const CLASS_SHIFT: u32 = 13;
    const REAL_TIME: libc::c_long = 1;

    // SAFETY: the calls only change this thread, and the pointer is valid during its call.
    unsafe {
        let policy = libc::syscall(libc::SYS_sched_getscheduler, 0);
        if [libc::SCHED_FIFO, libc::SCHED_RR].map(libc::c_long::from).contains(&policy) {
            libc::syscall(libc::SYS_sched_setscheduler, 0, libc::SCHED_OTHER, [0_i32].as_ptr());
        }
        if libc::syscall(libc::SYS_ioprio_get, PROCESS, 0) >> CLASS_SHIFT == REAL_TIME {
            libc::syscall(libc::SYS_ioprio_set, PROCESS, 0, 0);
        }
    }
}

pub(crate) fn has_oom_protection() -> bool {
    static SCORE: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/oom_score_adj").ok());

    let mut first = [0];
    SCORE.as_ref().is_some_and(|score| score.read_at(&mut first, 0).is_ok()) && first == *b"-"
}

fn reset_oom_score() -> io::Result<()> {
    let open = || {
        // A change of user in the same memory gives the files in `/proc/self` to root, also just after this.
        #[cfg(target_os = "linux")]
        rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable)?;
        rustix::fs::open(c"/proc/self/oom_score_adj", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())
    };
    let file = (0..100).find_map(|_| open().ok()).map_or_else(open, Ok)?;
    rustix::io::write(file, b"0")?;
    Ok(())
}
