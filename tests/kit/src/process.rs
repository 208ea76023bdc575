//! A process of the program under test.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::program;
use crate::wait::DEADLINE;

/// A command for the program, without inherited `SLOTKEEPER_*` variables.
pub fn slotkeeper(arguments: &[&str]) -> Command {
    apart(program::word(), arguments)
}

/// The value of `--work-user` that lets an agent with a token run work as the user of the tests.
pub fn own_user() -> String {
    format!("{}:{}", rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw())
}

/// A command for any program, without the `SLOTKEEPER_*` variables, proxies and logins of the user who runs
/// the tests.
pub fn apart(program: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).env("XDG_CONFIG_HOME", "/nonexistent");
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("SLOTKEEPER_") || name.to_lowercase().ends_with("_proxy") {
            command.env_remove(name);
        }
    }

    // A killed `dev` leaves its sockets in the temporary folder, and only root can replace another user's.
    let user = rustix::process::geteuid();
    if !user.is_root() {
        let own = std::env::temp_dir().join(format!("slotkeeper-tests-{}", user.as_raw()));
        std::fs::create_dir_all(&own).unwrap();
        command.env("TMPDIR", own);
    }
    command
}

/// Resets the signals that the test run may have inherited as ignored: SIGHUP under `nohup`, and SIGINT and
/// SIGQUIT in the background of a script. The program would go on ignoring them.
pub fn with_default_signals(mut command: Command) -> Command {
    // SAFETY: `signal` is async-signal-safe, and the closure allocates nothing.
    unsafe {
        command.pre_exec(|| {
            for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT] {
                libc::signal(signal, libc::SIG_DFL);
            }
            Ok(())
        });
    }
    command
}

/// Runs a command that ends by itself.
pub fn run(arguments: &[&str]) -> Output {
    slotkeeper(arguments).output().unwrap()
}

/// Runs a command that the system kills when it begins to write the first of its files.
pub fn run_until_it_writes(arguments: &[&str]) -> Output {
    limited("-f 0", arguments).output().unwrap()
}

/// A command of the program that has a limit of the shell's `ulimit`.
fn limited(limit: &str, arguments: &[&str]) -> Command {
    let script = format!("ulimit {limit} && exec \"$0\" \"$@\"");
    apart("sh", &[["-c", &script, program::word()].as_slice(), arguments].concat())
}

/// A running process, killed when the test is done with it.
pub struct Running {
    child: Child,
    /// Its standard error, for failure reports.
    errors: File,
}

impl Running {
    pub fn start(arguments: &[&str]) -> Self {
        Self::start_heard(slotkeeper(arguments))
    }

    /// Starts the program with a limit of `count` open files.
    pub fn start_with_files(count: u32, arguments: &[&str]) -> Self {
        Self::start_heard(limited(&format!("-n {count}"), arguments))
    }

    pub fn start_heard(command: Command) -> Self {
        let errors = tempfile::tempfile().unwrap();
        Self::start_with(command, errors.try_clone().unwrap().into(), errors)
    }

    /// Starts the program with standard error on an unread pipe, which eventually fills.
    pub fn start_unread(arguments: &[&str]) -> Self {
        Self::start_with(slotkeeper(arguments), Stdio::piped(), tempfile::tempfile().unwrap())
    }

    fn start_with(mut command: Command, says_to: Stdio, errors: File) -> Self {
        let child = command.stdout(Stdio::piped()).stderr(says_to).spawn().unwrap();
        Self { child, errors }
    }

    /// Its standard error so far. Does not move the file offset, which the process shares.
    pub fn said(&self) -> String {
        let mut text = vec![0; usize::try_from(self.errors.metadata().unwrap().len()).unwrap()];
        self.errors.read_exact_at(&mut text, 0).unwrap();
        String::from_utf8_lossy(&text).into_owned()
    }

    /// The first lines of standard output, up to the one that is just `last`.
    pub fn lines_until(&mut self, last: &str) -> String {
        let out = self.child.stdout.take().expect("standard output is read once");
        let (told, lines) = mpsc::channel();
        let read =
            move || BufReader::new(out).lines().map_while(Result::ok).try_for_each(|line| told.send(line));
        std::thread::spawn(read);
        let (deadline, mut text) = (Instant::now() + DEADLINE, String::new());
        while let Ok(line) = lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            text.push_str(&line);
            text.push('\n');
            if line == last {
                return text;
            }
        }
        panic!("the process did not print `{last}`: {}", self.errors());
    }

    pub fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_raw(i32::try_from(self.child.id()).unwrap()).unwrap();
        rustix::process::kill_process(pid, signal).unwrap();
    }

    /// Waits for the end and gives the exit status.
    pub fn status(&mut self) -> Option<i32> {
        let deadline = Instant::now() + DEADLINE;
        while Instant::now() < deadline {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("the process does not end: {}", self.errors());
    }

    fn errors(&mut self) -> String {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let mut text = String::new();
        self.errors.rewind().and_then(|()| self.errors.read_to_string(&mut text)).unwrap();
        text
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.said());
        }
    }
}
