//! Starts a program without copying the supervisor's address space, as `posix_spawn` does.
//!
//! `std::process::Command` uses `fork` as soon as it has a step before `exec`. The copied page tables, and
//! the page faults in all other threads afterwards, then cost more than a short task does.
//!
//! `posix_spawn` itself can neither enter a cgroup nor set the signal for the parent's death.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, c_char, c_int, c_void};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI32, Ordering};

use rustix::process::Pid;

use crate::launch::process::inherited;

const STACK_BYTES: usize = 128 << 10;
/// The signals whose default action writes the memory to a file.
const DUMPING: [c_int; 10] = [
    libc::SIGQUIT,
    libc::SIGILL,
    libc::SIGTRAP,
    libc::SIGABRT,
    libc::SIGBUS,
    libc::SIGFPE,
    libc::SIGSEGV,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGSYS,
];

/// What the child reads. It shares this memory, and the calling thread is suspended until its `exec`.
struct Child<'a> {
    /// The places of the program, in the order of `PATH`.
    paths: &'a [CString],
    args: &'a [*const c_char],
    env: &'a [*const c_char],
    stdio: &'a [OwnedFd; 3],
    prepare: &'a dyn Fn() -> io::Result<()>,
    changed_signals: u64,
    error: AtomicI32,
}

/// Starts `program` with exactly the variables `env`, after `prepare` has run in the child.
///
/// # Safety
/// `prepare` may only make system calls. If it changes the user, it must keep the saved user id, or that
/// user could reach this memory.
pub(super) unsafe fn spawn(
    program: &Path,
    args: &[String],
    env: &BTreeMap<&OsStr, &OsStr>,
    stdio: &[OwnedFd; 3],
    prepare: &dyn Fn() -> io::Result<()>,
) -> io::Result<Pid> {
    let paths = search_paths(program, env.get(OsStr::new("PATH")).copied());
    let paths = c_strings(paths.iter().map(|path| path.as_os_str().as_bytes()))?;
    let args =
        c_strings([program.as_os_str().as_bytes()].into_iter().chain(args.iter().map(String::as_bytes)))?;
    let env = c_strings(env.iter().map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat()))?;
    // For a script without `#!`, `execvpe` copies the list of arguments to the stack.
    let mut stack = Box::<[u128]>::new_uninit_slice(STACK_BYTES / size_of::<u128>() + args.len());
    let child = Child {
        paths: &paths,
        args: &pointers(&args),
        env: &pointers(&env),
        stdio,
        prepare,
        changed_signals: inherited::changed_signals(),
        error: AtomicI32::new(0),
    };
    let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
    // SAFETY: `stack` and `child` outlive the child's use of them, because `clone` returns only after its
    // `exec` or its end. All signals are blocked, so no handler of this process runs in the child.
    let cloned = unsafe {
        let (mut all, mut earlier) = (MaybeUninit::uninit(), MaybeUninit::uninit());
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), earlier.as_mut_ptr());
        let top = stack.as_mut_ptr_range().end.cast();
        let pid = libc::clone(run_child, top, flags, (&raw const child).cast_mut().cast());
        let cloned = Pid::from_raw(pid.max(0)).ok_or_else(io::Error::last_os_error);
        libc::pthread_sigmask(libc::SIG_SETMASK, earlier.as_ptr(), std::ptr::null_mut());
        cloned
    };
    let pid = cloned?;
    match child.error.load(Ordering::Acquire) {
        0 => Ok(pid),
        code => {
            super::child::reap(pid);
            Err(io::Error::from_raw_os_error(code))
        }
    }
}

/// Each path has a slash, so that `execvpe` does not search the supervisor's own `PATH`.
fn search_paths(program: &Path, path: Option<&OsStr>) -> Vec<PathBuf> {
    if program.as_os_str().is_empty() || program.as_os_str().as_bytes().contains(&b'/') {
        return vec![program.to_owned()];
    }
    let dirs = path.into_iter().flat_map(std::env::split_paths);
    dirs.map(|dir| if dir.as_os_str().is_empty() { Path::new(".") } else { &dir }.join(program)).collect()
}

fn c_strings(texts: impl Iterator<Item = impl Into<Vec<u8>>>) -> io::Result<Vec<CString>> {
    texts.map(|text| Ok(CString::new(text)?)).collect()
}

fn pointers(texts: &[CString]) -> Vec<*const c_char> {
    texts.iter().map(|text| text.as_ptr()).chain([std::ptr::null()]).collect()
}

extern "C" fn run_child(child: *mut c_void) -> c_int {
    // SAFETY: `spawn` has passed a `Child`, which it keeps until this process has ended or run its program.
    let child = unsafe { &*child.cast::<Child<'_>>() };
    let error = child.set_up().map_or_else(|error| error.raw_os_error(), |()| child.exec());
    child.error.store(error.unwrap_or(libc::EINVAL), Ordering::Release);
    127
}

/// Handles `DUMPING` until `exec`. The work's user can send such a signal, and must not get this memory.
extern "C" fn exit_without_dump(signal: c_int) {
    // SAFETY: it only ends the child.
    unsafe { libc::_exit(128 + signal) }
}

impl Child<'_> {
    fn set_up(&self) -> io::Result<()> {
        for (target, file) in (0..).zip(self.stdio) {
            // SAFETY: the child has its own table of open files.
            if unsafe { libc::dup2(file.as_raw_fd(), target) } < 0 {
                return Err(io::Error::last_os_error());
            }
        }
        (self.prepare)()?;

        inherited::reset_signal_actions(self.changed_signals);
        for signal in DUMPING {
            // SAFETY: the child has its own table of handlers.
            unsafe { libc::signal(signal, exit_without_dump as *const () as libc::sighandler_t) };
        }
        inherited::unblock_signals();
        Ok(())
    }

    /// Returns only after a failure. Like a shell, it passes over a file that it may not run.
    fn exec(&self) -> Option<c_int> {
        let mut cause = libc::ENOENT;
        for path in self.paths {
            // SAFETY: both lists end with a null pointer, and their strings live in `spawn`.
            unsafe { libc::execvpe(path.as_ptr(), self.args.as_ptr(), self.env.as_ptr()) };
            match io::Error::last_os_error().raw_os_error()? {
                libc::EACCES => cause = libc::EACCES,
                libc::ENOENT | libc::ENOTDIR | libc::ESTALE | libc::ENODEV | libc::ETIMEDOUT => {}
                other => return Some(other),
            }
        }
        Some(cause)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn output(
        program: &str,
        args: &[&str],
        path: &str,
        prepare: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<String> {
        let (printed, stdout) = io::pipe()?;
        let stdio = [File::open("/dev/null")?.into(), stdout.try_clone()?.into(), stdout.into()];
        let args: Vec<_> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let env = BTreeMap::from([(OsStr::new("PATH"), OsStr::new(path))]);
        // SAFETY: the steps of these tests make no call at all.
        let pid = unsafe { spawn(Path::new(program), &args, &env, &stdio, prepare) }?;
        drop(stdio);
        let printed = io::read_to_string(printed);
        assert!(super::super::child::reap(pid).unwrap().status.success());
        printed
    }

    #[test]
    fn a_program_is_found_as_a_shell_finds_it_and_gets_only_its_own_variables() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("env"), "").unwrap();
        let path = format!("/missing:{}:/usr/bin", dir.path().display());
        assert_eq!(output("env", &[], &path, &|| Ok(())).unwrap(), format!("PATH={path}\n"));
        let failure = |program, path| output(program, &[], path, &|| Ok(())).unwrap_err().kind();
        assert_eq!(failure("env", dir.path().to_str().unwrap()), io::ErrorKind::PermissionDenied);
        assert_eq!(failure("env", "/missing"), io::ErrorKind::NotFound);
        assert_eq!(failure("", "/usr/bin"), io::ErrorKind::NotFound);
        assert_eq!(failure("e\0nv", "/usr/bin"), io::ErrorKind::InvalidInput);
    }

    #[test]
    fn a_script_without_its_first_line_runs_with_very_many_arguments() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("script");
        // Another process writes it, because a concurrent child could keep it open for writing.
        output("sh", &["-c", "echo 'echo $#' >$0", script.to_str().unwrap()], "/bin", &|| Ok(())).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(output(script.to_str().unwrap(), &["a"; 50_000], "", &|| Ok(())).unwrap(), "50000\n");
    }

    #[test]
    fn a_signal_before_the_program_dumps_no_core() {
        let stdio = [(); 3].map(|()| File::open("/dev/null").unwrap().into());
        let signal =
            || Ok(rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::ABORT)?);
        // SAFETY: the step only makes system calls.
        let pid = unsafe { spawn(Path::new("/bin/true"), &[], &BTreeMap::new(), &stdio, &signal) }.unwrap();
        assert_eq!(super::super::child::reap(pid).unwrap().status.code(), Some(128 + libc::SIGABRT));
    }

    #[test]
    fn a_failed_step_is_the_error_and_the_program_does_not_run() {
        let refuse = || Err(io::Error::from_raw_os_error(libc::EPERM));
        assert_eq!(output("/bin/true", &[], "", &refuse).unwrap_err().raw_os_error(), Some(libc::EPERM));
    }

    #[test]
    fn the_program_has_no_blocked_or_ignored_signal() {
        let args = ["-E", "Sig(Blk|Ign)", "/proc/self/status"];
        let expected = "SigBlk:\t0000000000000000\nSigIgn:\t0000000000000000\n";
        assert_eq!(output("grep", &args, "/bin:/usr/bin", &|| Ok(())).unwrap(), expected);
    }
}
