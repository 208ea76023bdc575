//! Passes the standard input that a client sends to the first process of a slot.
//!
//! The supervisor holds the pipe and counts its bytes, and the agent connects to it for each piece. So a
//! piece can be repeated after any failure, and the process sees the end of its input only if the client has
//! sent it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use slotkeeper_api::workload::launch_terms::submitted_files;
use slotkeeper_api::workload::output::{StdinPiece, StdinProgress};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::launch::process::protocol::Plan;
use crate::launch::process::socket_path::with_socket;
use crate::launch::process::tree::Pauses;
use crate::launch::work_dir::AllocationDir;

const SOCKET: &str = "input";
/// How long a piece waits for the process to start, and then to read. The leader waits longer than both.
const PIECE_WAIT: Duration = Duration::from_secs(1);

/// The supervisor's end. Dropping it closes the pipe.
pub(crate) struct Feeder {
    _task: Option<AbortOnDropHandle<()>>,
}

impl Feeder {
    /// Also returns the standard input of the process. Blocks.
    pub(crate) fn open(dir: &AllocationDir, plan: &Plan) -> io::Result<(Self, OwnedFd)> {
        if !submitted_files(&plan.allocation).is_ok_and(|files| files.stdin) {
            return Ok((Self { _task: None }, File::open("/dev/null")?.into()));
        }

        let (reader, writer) = io::pipe()?;
        if let Some(user) = &plan.user {
            // Only the owner of a pipe can open it again, as `/dev/stdin`.
            std::os::unix::fs::fchown(&reader, Some(user.uid), Some(user.gid))?;
        }
        let listener = with_socket(&dir.0, Path::new(SOCKET), UnixListener::bind)?;
        fs::set_permissions(dir.0.join(SOCKET), Permissions::from_mode(0o600))?;

        let pipe = Pipe { sender: Some(pipe::Sender::from_owned_fd(writer.into())?), written: 0 };
        Ok((Self { _task: Some(AbortOnDropHandle::new(tokio::spawn(pipe.serve(listener)))) }, reader.into()))
    }
}

struct Pipe {
    /// `None` once either side has closed it.
    sender: Option<pipe::Sender>,
    written: u64,
}

impl Pipe {
    async fn serve(mut self, listener: UnixListener) {
        loop {
            // After any failure the client sends the piece again.
            if self.answer(&listener).await.is_err() {
                tokio::time::sleep(PIECE_WAIT).await;
            }
        }
    }

    async fn answer(&mut self, listener: &UnixListener) -> io::Result<()> {
        let (mut agent, _) = listener.accept().await?;
        let mut request = Vec::new();
        timeout(PIECE_WAIT, agent.read_to_end(&mut request)).await??;

        self.write(&serde_json::from_slice(&request)?).await;
        let progress = StdinProgress { next_offset: self.written, is_closed: self.sender.is_none() };
        agent.write_all(&serde_json::to_vec(&progress)?).await
    }

    async fn write(&mut self, piece: &StdinPiece) {
        let deadline = Instant::now() + PIECE_WAIT;
        while let Some(sender) = &mut self.sender {
            let done = self.written.checked_sub(piece.offset).and_then(|done| usize::try_from(done).ok());
            let Some(rest) = done.and_then(|done| piece.data.get(done..)) else { return };
            if rest.is_empty() {
                self.sender.take_if(|_| piece.is_last);
                return;
            }

            match timeout_at(deadline, sender.write(rest)).await {
                Ok(Ok(count)) => self.written += count as u64,
                Ok(Err(_)) => self.sender = None,
                Err(_elapsed) => return,
            }
        }
    }
}

/// The agent's end: passes `piece` to the supervisor of `dir`.
pub(crate) async fn pass(dir: &AllocationDir, piece: &StdinPiece) -> io::Result<StdinProgress> {
    let unchanged = StdinProgress { next_offset: piece.offset, is_closed: false };
    let deadline = Instant::now() + PIECE_WAIT;
    let mut pauses = Pauses::default();
    loop {
        match exchange(dir, piece).await {
            Ok(progress) => return Ok(progress),
            Err(_) if dir.has_exited() => return Ok(StdinProgress::closed_at(piece.offset)),
            Err(_) if Instant::now() >= deadline => return Ok(unchanged),
            Err(_) => tokio::time::sleep(pauses.advance()).await,
        }
    }
}

async fn exchange(dir: &AllocationDir, piece: &StdinPiece) -> io::Result<StdinProgress> {
    let path = dir.0.clone();
    let connect = move || with_socket(&path, Path::new(SOCKET), std::os::unix::net::UnixStream::connect);
    let connection = tokio::task::spawn_blocking(connect).await??;
    connection.set_nonblocking(true)?;

    let mut supervisor = UnixStream::from_std(connection)?;
    supervisor.write_all(&serde_json::to_vec(piece)?).await?;
    supervisor.shutdown().await?;
    let mut answer = Vec::new();
    supervisor.read_to_end(&mut answer).await?;
    Ok(serde_json::from_slice(&answer)?)
}
