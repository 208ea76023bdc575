//! Prints logs piece by piece, several at a time.

use std::cell::{Cell, RefCell};
use std::io;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::{choice, not_written};
use crate::api::ProblemCode;
use crate::api::allocations::AllocationDetails;
use crate::api::output::{LOG_WAIT_MS_MAX, LogPiece, Processes};
use crate::cli::context::Context;
use crate::cli::failure::Failure;
use crate::client::{ClientError, LogQuery, ProcessReader};

/// Requests under way. More logs than this take turns, each with a short wait.
const READS_MAX: usize = 64;
const SHORT_WAIT: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A line that is held back for its end is printed when it has this length.
const LINE_BYTES_MAX: usize = 64 << 10;

/// One stream of one process.
pub(super) struct Log {
    pub(super) reader: ProcessReader,
    pub(super) query: LogQuery,
    /// Stands before each line.
    pub(super) label: Option<String>,
    pub(super) to_stderr: bool,
}

/// What the logs of one command share.
pub(super) struct Session<'a> {
    pub(super) context: &'a Context,
    follows: bool,
    open_logs: Cell<usize>,
    reads: Semaphore,
    output_closed: CancellationToken,
    last_failure: RefCell<Option<Failure>>,
}

impl<'a> Session<'a> {
    pub(super) fn new(context: &'a Context, follows: bool) -> Self {
        let (open_logs, output_closed, last_failure) = Default::default();
        Self { context, follows, open_logs, reads: Semaphore::new(READS_MAX), output_closed, last_failure }
    }

    /// Runs `printing` until it ends or the output is closed. Fails if any log has failed.
    pub(super) async fn run(
        &self,
        printing: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        self.output_closed.run_until_cancelled(printing).await.transpose()?;
        self.last_failure.take().map_or(Ok(()), Err)
    }

    fn fail(&self, failure: Failure) {
        if let Some(earlier) = self.last_failure.replace(Some(failure)) {
            self.warn(&earlier.message);
        }
    }

    fn warn(&self, text: &str) {
        self.context.printer.talk(&format!("warning: {text}"));
    }

    pub(super) fn note_unreachable(&self, listed: &Processes, is_failure: bool) {
        match choice::unreachable(&listed.unreachable) {
            Some(failure) if is_failure => self.fail(failure),
            Some(failure) => self.warn(&failure.message),
            None => {}
        }
    }

    /// The failure of one log leaves the others going.
    pub(super) async fn print(&self, mut log: Log) {
        self.open_logs.update(|count| count + 1);
        let (id, mut held_back, mut size) = (log.reader.allocation_id, Vec::new(), None);
        loop {
            // Held while printing, so that a slow reader bounds the pieces in memory.
            let _turn = self.reads.acquire().await;
            let piece = self.next_piece(&log).await.unwrap_or_else(|error| {
                self.fail(choice::failure(error));
                LogPiece { ended: true, ..LogPiece::default() }
            });
            if piece.offset > log.query.offset && log.query.tail.is_none() {
                self.warn(&format!("rotation has removed {} bytes of {id}", piece.offset - log.query.offset));
            }
            (log.query.offset, log.query.tail) = (log.query.offset.max(piece.next_offset), None);
            let end = piece.size.min(*size.get_or_insert(piece.size));
            let is_last = piece.ended || (!self.follows && piece.next_offset >= end);
            held_back.extend(piece.data);
            if let Err(error) = self.write(&log, &mut held_back, is_last).await {
                if error.kind() != io::ErrorKind::BrokenPipe {
                    self.fail(not_written(&error));
                }
                return self.output_closed.cancel();
            }
            if is_last {
                return self.open_logs.update(|count| count - 1);
            }
        }
    }

    /// Following outlasts an outage of the servers, and one of the agent while the allocation lives.
    async fn next_piece(&self, log: &Log) -> Result<LogPiece, ClientError> {
        if !self.follows {
            return log.reader.log(log.query).await;
        }
        let is_crowded = self.open_logs.get() > READS_MAX;
        let wait = if is_crowded { SHORT_WAIT } else { Duration::from_millis(LOG_WAIT_MS_MAX) };
        let mut has_failed = false;
        loop {
            let error = match log.reader.log(LogQuery { wait, ..log.query }).await {
                Err(error @ ClientError::Unavailable { .. }) => error,
                Err(error) if error.code() == Some(ProblemCode::AgentUnreachable) => {
                    match self.context.client.allocation(&log.reader.allocation_id.to_string()).await {
                        Ok(AllocationDetails::Ended(_)) | Err(ClientError::Refused(_)) if has_failed => {
                            return Err(error);
                        }
                        _ => error,
                    }
                }
                other => return other,
            };
            if !std::mem::replace(&mut has_failed, true) {
                self.warn(&format!("{error}; still waiting"));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Prints `bytes`, except for an unfinished line that would mix with those of other processes.
    async fn write(&self, log: &Log, bytes: &mut Vec<u8>, is_last: bool) -> io::Result<()> {
        let printer = self.context.printer;
        let is_text = printer.is_for_people() || log.to_stderr;
        if is_text && log.label.is_none() {
            return printer.bytes(std::mem::take(bytes), log.to_stderr).await;
        }
        let finished = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let end = if is_last || bytes.len() - finished >= LINE_BYTES_MAX { bytes.len() } else { finished };
        let (prefix, mut text) = (format!("[{}] ", log.label.as_deref().unwrap_or_default()), Vec::new());
        for line in bytes[..end].split_inclusive(|byte| *byte == b'\n') {
            let line = line.strip_suffix(b"\n").unwrap_or(line);
            if is_text {
                text.extend([prefix.as_bytes(), line, b"\n"].concat());
            } else {
                let item = serde_json::json!({"allocation_id": log.reader.allocation_id, "line": String::from_utf8_lossy(line)});
                text.extend(printer.item(&item).into_bytes());
            }
        }
        *bytes = bytes.split_off(end);
        printer.bytes(text, log.to_stderr).await
    }
}
