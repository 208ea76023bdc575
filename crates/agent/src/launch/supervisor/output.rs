//! Copies the output of a launched process to rotated files, and keeps the end of its stderr.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::turns::Turns;
use crate::launch::process::log_files::LogWriter;
use crate::launch::process::protocol::Plan;
use crate::launch::work_dir::AllocationDir;
use crate::tail::Tail;

/// As much of stderr as the cluster keeps.
const STDERR_TAIL_BYTES_MAX: usize = 2048;
/// How long the pipes may stay open after the tree is gone. Only a process that escaped it keeps them open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a task waits for room on a full disk before it loses output, and so fails.
const TASK_PATIENCE: Duration = Duration::from_secs(5);
const CHUNK_BYTES: usize = 64 << 10;

/// Where standard output or standard error goes.
pub(super) enum Destination {
    Log,
    File(File),
    /// Where the other one goes.
    OtherStream,
}

pub(super) struct Output {
    stderr: Tail,
    /// Where the process writes its standard error, until the tree is gone.
    stderr_writer: Option<Arc<OwnedFd>>,
    /// Before and after their copying.
    streams: Vec<Stream>,
    copying: Vec<JoinHandle<Stream>>,
    tree_is_gone: CancellationToken,
}

/// What is left of the output once it is copied.
pub(super) struct Closed {
    pub(super) stderr_tail: String,
    pub(super) has_lost_output: bool,
    /// Whether both logs are as they were at the start.
    pub(super) is_empty: bool,
}

struct Stream {
    pipe: pipe::Receiver,
    path: PathBuf,
    log: LogWriter,
    tail: Option<Tail>,
    patience: Duration,
}

impl Output {
    /// Also returns the standard output and error of the process. Blocks.
    pub(super) fn open(
        [stdout, stderr]: [Destination; 2],
        dir: &AllocationDir,
        plan: &Plan,
    ) -> io::Result<(Self, [OwnedFd; 2])> {
        let mut output = Self {
            stderr: Tail::new(STDERR_TAIL_BYTES_MAX),
            stderr_writer: None,
            streams: Vec::new(),
            copying: Vec::new(),
            tree_is_gone: CancellationToken::new(),
        };
        let mut open = |destination, is_stderr| match destination {
            Destination::OtherStream => Ok(None),
            Destination::File(file) => Ok(Some(file.into())),
            Destination::Log => output.add_stream(is_stderr, dir, plan).map(Some),
        };

        let (stdout, stderr) = match (open(stdout, false)?, open(stderr, true)?) {
            (Some(stdout), Some(stderr)) => (stdout, stderr),
            (Some(both), None) | (None, Some(both)) => (both.try_clone()?, both),
            (None, None) => return Err(io::Error::other("`stdout` and `stderr` name each other")),
        };
        if let Some(warning) = &plan.warning {
            rustix::io::write(&stderr, format!("slotkeeper: warning: {warning}\n").as_bytes())?;
        }
        output.stderr_writer = Some(Arc::new(stderr.try_clone()?));
        Ok((output, [stdout, stderr]))
    }

    fn add_stream(&mut self, is_stderr: bool, dir: &AllocationDir, plan: &Plan) -> io::Result<OwnedFd> {
        let (reader, writer) = io::pipe()?;
        if let Some(user) = &plan.user {
            // Only the owner of a pipe can open it again, as `/dev/stdout`.
            std::os::unix::fs::fchown(&writer, Some(user.uid), Some(user.gid))?;
        }

        let path = dir.log(is_stderr);
        self.streams.push(Stream {
            pipe: pipe::Receiver::from_owned_fd(reader.into())?,
            log: LogWriter::create(path.clone(), plan.output_file_bytes, plan.output_files_kept)?,
            path,
            tail: is_stderr.then(|| self.stderr.clone()),
            patience: if plan.is_task { TASK_PATIENCE } else { Duration::ZERO },
        });
        Ok(writer.into())
    }

    pub(super) fn copy(&mut self, turns: &Turns, warn: impl Fn(String) + Clone + Send + 'static) {
        let copy = |stream: Stream| {
            tokio::spawn(stream.copy(turns.clone(), self.tree_is_gone.clone(), warn.clone()))
        };
        self.copying = self.streams.drain(..).map(copy).collect();
    }

    /// Adds a line to the standard error of the process. A thread writes it, because the pipe may be full.
    pub(super) fn add_note(&self, text: &str) {
        let Some(writer) = self.stderr_writer.clone() else { return };
        let line = format!("slotkeeper: {text}\n");
        tokio::task::spawn_blocking(move || rustix::io::write(&writer, line.as_bytes()));
    }

    /// Waits for the rest of the output, however slow the disk is.
    pub(super) async fn drain(&mut self) {
        self.stderr_writer = None;
        self.tree_is_gone.cancel();
        for copying in self.copying.drain(..) {
            self.streams.extend(copying.await);
        }
    }

    /// Blocks.
    pub(super) fn close(mut self) -> Closed {
        for stream in &mut self.streams {
            // The log may have been deleted since the last write, or a loss not be recorded yet.
            let _ = stream.log.append(&[], Duration::ZERO);
        }
        let has_lost_output = self.streams.iter().any(|stream| stream.log.has_lost_output());
        let is_empty = self.streams.iter().filter(|stream| stream.log.is_empty()).count() == 2;
        Closed { stderr_tail: self.stderr.text(), has_lost_output, is_empty }
    }
}

impl Stream {
    async fn copy(mut self, turns: Turns, tree_is_gone: CancellationToken, warn: impl Fn(String)) -> Self {
        let mut has_warned = false;
        let mut deadline =
            std::pin::pin!(tree_is_gone.cancelled().then(|()| tokio::time::sleep(DRAIN_TIMEOUT)));
        let mut is_last = false;
        while !is_last {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            tokio::select! {
                biased;
                () = &mut deadline => {
                    chunk = self.unread().unwrap_or_default();
                    is_last = true;
                }
                read = self.pipe.read_buf(&mut chunk) => if !matches!(read, Ok(1..)) { break },
            }

            let written;
            (written, self) = turns
                .run(move || {
                    self.tail.iter().for_each(|tail| tail.push(&chunk));
                    (self.log.append(&chunk, self.patience), self)
                })
                .await;
            // A full disk loses output, but must not close the pipe: the process may still save its work.
            if let Err(error) = written
                && !std::mem::replace(&mut has_warned, true)
            {
                warn(format!("output for `{}` is lost: {error}", self.path.display()));
            }
        }
        self
    }

    /// All that the pipe holds now.
    fn unread(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(rustix::io::ioctl_fionread(&self.pipe)?).unwrap_or(0)];
        let count = rustix::io::read(&self.pipe, &mut bytes[..])?;
        bytes.truncate(count);
        Ok(bytes)
    }
}
