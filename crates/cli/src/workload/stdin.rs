//! Forwards the standard input of `run` to its process.

use std::io::{self, BufRead as _, IsTerminal as _};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::framework::allocations::Allocation;
use slotkeeper_api::workload::output::{LOG_PIECE_BYTES, StdinPiece};
use slotkeeper_client::{Client, ClientError};

use super::streams::terminal;
use crate::exit::Exit;
use crate::failure::Failure;

/// A piece grows from this size while the link and the process keep up.
const PIECE_BYTES_MIN: usize = 16 << 10;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const CLOSES_AT_ONCE: usize = 32;

fn unreadable(error: &io::Error) -> Failure {
    Failure::new(Exit::Refused, format!("the standard input cannot be read: {error}"))
}

fn only_for_one() -> Failure {
    Failure::new(Exit::Refused, "standard input has arrived, but only a single process can get it")
        .with_hint("send the data with `--file`, or add `</dev/null`")
}

/// Whether input may still arrive. Refuses input that is there already, if it is for several `slots`.
pub(super) fn is_open(slots: u32) -> Result<bool, Failure> {
    let stdin = io::stdin();
    if stdin.is_terminal() {
        // Reading from a terminal would stop a process in the background.
        let is_in_front =
            rustix::termios::tcgetpgrp(&stdin).is_ok_and(|group| group == rustix::process::getpgrp());
        return Ok(slots == 1 && is_in_front);
    }

    let is_ready = poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&Timespec::default())) == Ok(1);
    if !is_ready {
        return Ok(true);
    }
    let has_data = !stdin.lock().fill_buf().map_err(|error| unreadable(&error))?.is_empty();
    if has_data && slots > 1 { Err(only_for_one()) } else { Ok(has_data) }
}

/// Returns when the input has ended, or is not wanted any more.
pub(super) async fn forward(granted: &[Allocation], client: &Client) -> Result<(), Failure> {
    let mut chunks = terminal::read_stdin().map_err(|error| unreadable(&error))?;
    let [slot] = granted else {
        // Until the input ends, a process that reads it waits. So none takes late input for an empty one.
        if let Some(chunk) = chunks.recv().await {
            return Err(chunk.map_or_else(|error| unreadable(&error), |_| only_for_one()));
        }
        let closes = granted.iter().map(async |slot| Feed::new(slot, client).close().await);
        return futures::stream::iter(closes)
            .buffer_unordered(CLOSES_AT_ONCE)
            .fold(Ok(()), async |all, one| all.and(one))
            .await;
    };

    let mut feed = Feed::new(slot, client);
    while let Some(chunk) = chunks.recv().await {
        let mut bytes = Vec::from(chunk.map_err(|error| unreadable(&error))?);
        while (bytes.len() as u64) < LOG_PIECE_BYTES
            && let Ok(chunk) = chunks.try_recv()
        {
            bytes.extend_from_slice(&chunk.map_err(|error| unreadable(&error))?);
        }
        if !feed.send(bytes.into(), false).await? {
            return Ok(());
        }
    }
    feed.close().await
}

struct Feed<'a> {
    slot: &'a Allocation,
    client: &'a Client,
    offset: u64,
    piece_bytes: usize,
}

impl<'a> Feed<'a> {
    fn new(slot: &'a Allocation, client: &'a Client) -> Self {
        Self { slot, client, offset: 0, piece_bytes: PIECE_BYTES_MIN }
    }

    async fn close(mut self) -> Result<(), Failure> {
        match self.send(Bytes::new(), true).await {
            // An agent that takes no input has given the process an empty one, which is then right.
            Err(_) if self.offset == 0 => Ok(()),
            sent => sent.map(drop),
        }
    }

    /// Outlasts any outage. Returns whether the process takes more.
    async fn send(&mut self, mut bytes: Bytes, is_last: bool) -> Result<bool, Failure> {
        while is_last || !bytes.is_empty() {
            let data = bytes[..bytes.len().min(self.piece_bytes)].to_vec();
            let piece = StdinPiece { offset: self.offset, data, is_last };
            let progress = match self
                .client
                .send_stdin(self.slot.job_id.as_str(), self.slot.allocation_id, &piece)
                .await
            {
                Ok(progress) if progress.is_closed => return Ok(false),
                Ok(progress) => progress,
                Err(error) if is_outage(&error) => {
                    self.piece_bytes = PIECE_BYTES_MIN;
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) => {
                    let failure = Failure::from(error);
                    let message = format!("the standard input cannot be forwarded: {}", failure.message);
                    return Err(Failure { message, ..failure });
                }
            };

            // A larger piece whose answer was lost can have arrived, so this may exceed the piece.
            let taken =
                usize::try_from(progress.next_offset.saturating_sub(self.offset)).unwrap_or(usize::MAX);
            bytes = bytes.slice(taken.min(bytes.len())..);
            self.offset = self.offset.max(progress.next_offset);
            self.piece_bytes = taken.saturating_mul(2).clamp(PIECE_BYTES_MIN, LOG_PIECE_BYTES as usize);
        }
        Ok(true)
    }
}

fn is_outage(error: &ClientError) -> bool {
    matches!(error, ClientError::Unavailable { .. } | ClientError::OutcomeUnknown { .. })
        || error.code() == Some(ProblemCode::AgentUnreachable)
}
