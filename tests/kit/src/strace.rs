//! System call tracing and fault injection (errors and delays) with `strace`.
//!
//! The tracer is attached to all threads when `attach` returns. It is gone after `detach`, which completes
//! the trace, or after a drop. The traced servers keep running.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

const ATTACH_MAX: Duration = Duration::from_secs(30);

/// A running tracer.
pub struct Strace {
    child: Child,
    said: PathBuf,
}

impl Strace {
    /// Attaches to these processes and all their threads. Files for its messages are made in `folder`.
    pub fn attach(pids: &[u32], options: &[&str], folder: &Path) -> Result<Self, String> {
        let said = folder.join(format!("strace-{}.err", pids[0]));
        let messages =
            std::fs::File::create(&said).map_err(|error| format!("{}: {error}", said.display()))?;
        let mut command = Command::new("strace");
        command.arg("-f").args(options);
        for pid in pids {
            command.args(["-p", &pid.to_string()]);
        }
        let child = command.stdin(Stdio::null()).stderr(messages).spawn();
        let child = child.map_err(|error| format!("strace does not start: {error}"))?;
        let mut tracer = Self { child, said };
        let deadline = Instant::now() + ATTACH_MAX;
        while !pids.iter().all(|pid| is_traced(*pid)) {
            if tracer.has_ended() || Instant::now() > deadline {
                return Err(format!("strace does not attach: {}", tracer.messages()));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(tracer)
    }

    /// What it wrote on standard error.
    pub fn messages(&self) -> String {
        std::fs::read_to_string(&self.said).unwrap_or_default()
    }

    /// Lets go of the servers and waits until the trace is written.
    pub fn detach(mut self) -> Result<(), String> {
        self.signal(Signal::INT);
        let deadline = Instant::now() + ATTACH_MAX;
        while !self.has_ended() {
            if Instant::now() > deadline {
                return Err(format!("strace does not let go: {}", self.messages()));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("the child is ours").is_some()
    }

    fn signal(&mut self, signal: Signal) {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).expect("a process id");
        if !self.has_ended() {
            // It may end by itself at this moment, with the last process that it traces.
            let _gone = kill_process(pid, signal);
        }
    }
}

impl Drop for Strace {
    fn drop(&mut self) {
        // SIGINT can hang while strace delays a thread. After SIGKILL, the kernel resumes the traced threads.
        self.signal(Signal::KILL);
        let _status = self.child.wait();
    }
}

/// Whether every thread of a process has a tracer, or the process is gone.
fn is_traced(pid: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return true };
    threads.flatten().all(|thread| {
        let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
        tracer.is_none_or(|tracer| tracer.trim() != "0")
    })
}

/// Whether the main thread of a traced process has exited. The parent may not see the exit until the tracer
/// is gone, because the tracer can hold another thread.
pub fn has_exited(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    !status.lines().any(|line| line.starts_with("State:") && !line.contains('Z'))
}
