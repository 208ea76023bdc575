//! The file that says which process is a worker, and the lock on it.
//!
//! Its lines are the machine's boot id, the process's `/proc/self/stat`, and later how it ended. The new
//! process writes the first two itself, between `fork` and `exec`, while it shares the server's lock. So
//! wherever the server dies, the next holder of the lock finds a record exactly if there is a process.

use std::fs::{self, File, TryLockError};
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt as _};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc;
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};
use slotkeeper_base::procfs::boot_id;

use super::identity::Identity;
use super::if_found;

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The right to start or remove one worker.
pub(super) struct Lock {
    file: File,
    path: PathBuf,
}

impl Lock {
    /// Polls, so that a dropped call leaves no thread waiting for a server that hangs.
    pub(super) async fn take(path: PathBuf, create: bool) -> io::Result<Self> {
        loop {
            let file = File::options().append(true).create(create).mode(0o600).open(&path)?;
            match file.try_lock() {
                Ok(()) if file.metadata()?.nlink() > 0 => return Ok(Self { file, path }),
                // Removed by the holder before.
                Ok(()) | Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_POLL_INTERVAL).await,
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Starts the process in a session of its own. After an error, no process runs.
    pub(super) fn spawn(&self, mut command: Command) -> io::Result<()> {
        self.file.set_len(0)?;
        let (file, first_line) = (self.file.try_clone()?, boot_id()? + "\n");
        let enter = move || {
            rustix::process::setsid()?;
            let mut stat = [0; 2048];
            let own = rustix::fs::open(c"/proc/self/stat", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
            let length = rustix::io::read(own, &mut stat)?;
            let lines = [IoSlice::new(first_line.as_bytes()), IoSlice::new(&stat[..length])];
            if rustix::io::writev(&file, &lines)? < first_line.len() + length {
                return Err(rustix::io::Errno::NOSPC.into());
            }
            Ok(())
        };
        // SAFETY: between `fork` and `exec` the closure only makes system calls; it neither allocates nor
        // locks.
        unsafe { command.pre_exec(enter) };
        slotkeeper_agent::restore_defaults(&mut command);

        // Opened again, because a copy of `self.file` would keep the lock.
        let record = File::options().append(true).open(&self.path)?;
        let (sender, receiver) = mpsc::channel();
        std::thread::Builder::new().name("worker-exit".to_owned()).spawn(move || {
            if let Ok(child) = receiver.recv() {
                reap(child, record);
            }
        })?;
        let _ = sender.send(command.spawn()?);
        Ok(())
    }
}

/// Until the child is reaped its id is not reused, and readers find its status in `/proc`.
fn reap(mut child: Child, mut record: File) {
    let pid = Pid::from_child(&child);
    let wait = || rustix::process::waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
    if let Ok(Some(status)) = rustix::io::retry_on_intr(wait) {
        let _ = rustix::process::kill_process_group(pid, Signal::KILL);
        let raw = status.exit_status().map(|code| code << 8).or(status.terminating_signal());
        let _ = record.write_all(format!("{}\n", raw.unwrap_or_default()).as_bytes());
    }
    let _ = child.wait();
}

pub(super) struct Record {
    path: PathBuf,
    /// `None` if the machine has restarted since.
    process: Option<Identity>,
}

impl Record {
    /// `None` if no process was started.
    pub(super) fn read(path: &Path) -> io::Result<Option<Self>> {
        let text = text(path)?;
        let Some((boot, rest)) = text.split_once('\n') else { return Ok(None) };
        let Some(process) = rest.split_once('\n').and_then(|(stat, _)| Identity::parse(stat)) else {
            return Ok(None);
        };
        Ok(Some(Self { path: path.to_owned(), process: (boot == boot_id()?).then_some(process) }))
    }

    /// How the process ended; `None` while it runs.
    pub(super) fn end(&self) -> io::Result<Option<String>> {
        let Some(process) = self.process else { return Ok(Some("the machine has restarted".to_owned())) };
        let raw = match process.stat()? {
            Some(stat) if !matches!(stat.state, 'Z' | 'X') => return Ok(None),
            Some(stat) => stat.exit_code,
            // The line is missing if the server that started the process has ended first.
            None => text(&self.path)?.lines().nth(2).and_then(|line| line.parse().ok()),
        };
        let status = raw.map(ExitStatus::from_raw);
        Ok(Some(match (status.and_then(|status| status.code()), status) {
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(status)) => status.to_string(),
            (None, None) => "the process has ended".to_owned(),
        }))
    }

    pub(super) fn terminate(&self) -> io::Result<()> {
        self.process.map_or(Ok(()), Identity::terminate)
    }
}

fn text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&if_found(fs::read(path))?.unwrap_or_default()).into_owned())
}
