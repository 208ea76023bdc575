//! Copies the output of a launched process to rotated files, and keeps the end of its stderr.

use std::fs::File;
use std::io::{self, PipeReader, Read as _};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use crate::agent::launch::log_files::LogWriter;
use crate::agent::launch::protocol::Plan;
use crate::agent::launch::work_dir::AllocationDir;
use crate::agent::tail::Tail;

/// As much of stderr as the cluster keeps.
const STDERR_TAIL_BYTES_MAX: usize = 2048;
/// How long the pipes may stay open after the tree is gone. Only a process that escaped it keeps them open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The ends at which the supervisor reads standard output and standard error, unless they go to files.
pub(super) type Pipes = [Option<PipeReader>; 2];

/// Where standard output or standard error goes.
pub(super) enum Destination {
    Log,
    File(File),
    /// Where the other one goes.
    OtherStream,
}

/// Also returns the standard input, output and error of the process.
pub(super) fn open_pipes(
    [stdout, stderr]: [Destination; 2],
    plan: &Plan,
) -> io::Result<(Pipes, [OwnedFd; 3])> {
    let open = |destination| -> io::Result<(_, Option<OwnedFd>)> {
        match destination {
            Destination::OtherStream => Ok((None, None)),
            Destination::File(file) => Ok((None, Some(file.into()))),
            Destination::Log => {
                let (reader, writer) = io::pipe()?;
                if let Some(user) = &plan.user {
                    // Only the owner of a pipe can open it again, as `/dev/stdout`.
                    std::os::unix::fs::fchown(&writer, Some(user.uid), Some(user.gid))?;
                }
                Ok((Some(reader), Some(writer.into())))
            }
        }
    };
    let (from_stdout, stdout) = open(stdout)?;
    let (from_stderr, stderr) = open(stderr)?;

    let (stdout, stderr) = match (stdout, stderr) {
        (Some(stdout), Some(stderr)) => (stdout, stderr),
        (Some(both), None) | (None, Some(both)) => (both.try_clone()?, both),
        (None, None) => return Err(io::Error::other("`stdout` and `stderr` name each other")),
    };
    if let Some(warning) = &plan.warning {
        rustix::io::write(&stderr, format!("slotkeeper: warning: {warning}\n").as_bytes())?;
    }
    Ok(([from_stdout, from_stderr], [File::open("/dev/null")?.into(), stdout, stderr]))
}

/// The two threads that copy a process's output.
pub(super) struct Output {
    stderr: Tail,
    /// Closes when both threads have ended.
    copying: Receiver<()>,
}

impl Output {
    pub(super) fn capture(
        [from_stdout, from_stderr]: Pipes,
        dir: &AllocationDir,
        plan: &Plan,
        warn: impl Fn(String) + Clone + Send + 'static,
    ) -> io::Result<Self> {
        let (alive, copying) = mpsc::channel();
        let stderr = Tail::new(STDERR_TAIL_BYTES_MAX);
        if let Some(pipe) = from_stdout {
            copy(pipe, dir.log(false), plan, None, alive.clone(), warn.clone())?;
        }
        if let Some(pipe) = from_stderr {
            copy(pipe, dir.log(true), plan, Some(stderr.clone()), alive, warn)?;
        }
        Ok(Self { stderr, copying })
    }

    /// Waits for the rest of the output, and returns the end of stderr.
    pub(super) fn finish(self) -> String {
        let _closed_or_late = self.copying.recv_timeout(DRAIN_TIMEOUT);
        self.stderr.text()
    }
}

fn copy(
    mut pipe: PipeReader,
    path: PathBuf,
    plan: &Plan,
    tail: Option<Tail>,
    alive: Sender<()>,
    warn: impl Fn(String) + Send + 'static,
) -> io::Result<()> {
    let mut file = LogWriter::create(path.clone(), plan.output_file_bytes, plan.output_files_kept)?;
    let run = move || {
        let _alive = alive;
        let mut buffer = vec![0; 64 << 10];
        let mut has_warned = false;
        loop {
            let chunk = match pipe.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                // The log may have been deleted since the last write, or a loss not be recorded yet.
                Ok(0) | Err(_) => return drop(file.append(&[])),
                Ok(length) => &buffer[..length],
            };
            tail.iter().for_each(|tail| tail.push(chunk));
            // A full disk loses output, but must not block the process or close its pipe.
            if let Err(error) = file.append(chunk)
                && !std::mem::replace(&mut has_warned, true)
            {
                warn(format!("output for `{}` is lost: {error}", path.display()));
            }
        }
    };
    super::threads::run(run)
}
