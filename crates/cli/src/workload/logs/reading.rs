//! Prints logs piece by piece, several at a time.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::framework::allocations::AllocationDetails;
use slotkeeper_api::workload::bulk_reads::{ProcessPart, ProcessRead};
use slotkeeper_api::workload::output::{LOG_PIECE_BYTES, LOG_WAIT_MS_MAX, LogPiece, LostOutput, Processes};
use slotkeeper_client::workload::bulk_reads::{BulkReader, Found};
use slotkeeper_client::{ClientError, LogQuery, ProcessReader};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::gaps::Missing;
use super::lines::{self, BAR_INTERVAL, Held, Splitter};
use super::{choice, not_written};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::runs;

/// Pieces under way. More logs than this take turns, each with a short wait.
const READS_MAX: usize = 64;
/// The most pieces of one log in one request.
const WINDOW_MAX: usize = 16;
const SHORT_WAIT: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// One stream of one process.
pub(super) struct Log {
    pub(super) reader: ProcessReader,
    pub(super) query: LogQuery,
    /// Stands before each line.
    pub(super) label: Option<String>,
    pub(super) to_stderr: bool,
    pub(super) task: Option<u32>,
    /// Whether the other stream of the process goes to the same place.
    pub(super) is_one_of_both: bool,
}

/// How far the printing of one log has come.
#[derive(Default)]
struct Progress {
    has_tail: bool,
    held: Held,
    splitter: Splitter,
    /// Where the output ended at the first piece.
    first_size: Option<u64>,
    /// Where the output that is to be printed is known to end.
    known_end: u64,
    told_loss: Option<LostOutput>,
}

impl Log {
    fn read_at(&self, offset: u64) -> ProcessRead {
        let LogQuery { stderr, setup, tail, .. } = self.query;
        ProcessRead { stderr, setup, offset, tail, ..self.reader.read_for(ProcessPart::Logs) }
    }

    fn process(&self) -> String {
        let id = self.reader.allocation_id;
        self.task.map_or_else(|| id.to_string(), |task| format!("task {task} ({id})"))
    }

    fn of_task(&self, message: &str) -> String {
        self.task.map_or_else(|| message.to_owned(), |task| format!("task {task}: {message}"))
    }
}

fn stream_name(stderr: bool) -> &'static str {
    if stderr { "standard error" } else { "standard output" }
}

/// What the logs of one job share.
pub(super) struct Session<'a> {
    pub(super) context: &'a Context,
    /// Marks each line and each message, if the job is a stage of the run that was named.
    stage: Option<&'a str>,
    follows: bool,
    /// Whether it has still to say that the stream which it does not print has output.
    owes_hint: Cell<bool>,
    open_logs: Cell<usize>,
    reads: Semaphore,
    bulk: BulkReader,
    output_closed: CancellationToken,
    last_failure: RefCell<Option<Failure>>,
    has_gap: Cell<bool>,
    is_pipe_broken: Cell<bool>,
}

impl<'a> Session<'a> {
    pub(super) fn new(context: &'a Context, follows: bool, prints_both: bool) -> Self {
        let (open_logs, output_closed, last_failure) = Default::default();
        let owes_hint = Cell::new(!prints_both);
        Self {
            context,
            stage: None,
            follows,
            owes_hint,
            open_logs,
            reads: Semaphore::new(READS_MAX),
            bulk: BulkReader::new(&context.client),
            output_closed,
            last_failure,
            has_gap: Cell::new(false),
            is_pipe_broken: Cell::new(false),
        }
    }

    pub(super) fn for_stage(self, stage: &'a str) -> Self {
        Self { stage: Some(stage), ..self }
    }

    pub(super) fn is_for_stage(&self) -> bool {
        self.stage.is_some()
    }

    /// Runs `printing` until it ends or the output is closed. Fails if any log has failed or has a gap.
    pub(super) async fn run(
        &self,
        printing: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        self.output_closed.run_until_cancelled(printing).await.transpose()?;
        let gap = self.has_gap.get().then(|| Failure::new(Exit::Refused, "the output is not whole"));
        self.last_failure.take().or(gap).map_or(Ok(()), Err)
    }

    /// Whether the reader has closed the output, as `head` does.
    pub(super) fn has_lost_its_reader(&self) -> bool {
        self.is_pipe_broken.get()
    }

    /// Whether the output takes nothing more, for any reason.
    pub(super) fn is_output_closed(&self) -> bool {
        self.output_closed.is_cancelled()
    }

    pub(super) fn fail(&self, failure: Failure) {
        if let Some(earlier) = self.last_failure.replace(Some(failure)) {
            self.warn(&earlier.message);
        }
    }

    pub(super) fn talk(&self, text: &str) {
        self.context.printer.talk(&runs::about(self.stage, text));
    }

    pub(super) fn warn(&self, text: &str) {
        self.talk(&format!("warning: {text}"));
    }

    /// Names a gap now, and fails the command after the rest of the output.
    pub(super) fn note_gap(&self, text: String) {
        self.has_gap.set(true);
        self.warn(&text);
    }

    /// Names what is `missing`, and once the agents that did not answer.
    pub(super) fn note_gaps(&self, missing: &Missing, listed: &Processes, is_failure: bool) {
        let outage = choice::unreachable(&listed.unreachable);
        let is_outage = |gap: &&String| outage.as_ref().is_some_and(|outage| outage.message == **gap);
        missing.notes.iter().for_each(|note| self.warn(note));
        missing.gaps.iter().filter(|gap| !is_outage(gap)).for_each(|gap| self.note_gap(gap.clone()));
        match outage {
            Some(failure) if is_failure => self.fail(failure),
            Some(failure) => self.warn(&failure.message),
            None => {}
        }
    }

    /// Prints logs of one job: side by side when following, and else in their order.
    pub(super) async fn print_all(&self, logs: Vec<Log>) {
        if self.follows {
            logs.into_iter().map(|log| self.print(log)).collect::<FuturesUnordered<_>>().count().await;
        } else {
            self.print_in_order(logs).await;
        }
    }

    /// Prints one log of a job after the other. One request fetches the first pieces of many.
    pub(super) async fn print_in_order(&self, logs: Vec<Log>) {
        // Only one of these logs is open at a time, so it takes no turns with the followed logs.
        let turns = Semaphore::new(WINDOW_MAX);
        let mut logs = VecDeque::from(logs);
        while let Some(next) = logs.front() {
            let reads = logs.iter().map(|log| log.read_at(log.query.offset));
            let first_pieces = match self.bulk.read(&next.reader.job_id, reads).await {
                Ok(answers) => answers.into_iter().map(Found::into_log).collect(),
                Err(error) => vec![Err(error)],
            };

            for (log, first) in logs.drain(..first_pieces.len()).zip(first_pieces) {
                // Following outlasts an outage, so it reads again.
                let first = if self.follows && first.is_err() { None } else { Some(first) };
                self.print_from(log, first, &turns).await;
                if self.is_output_closed() {
                    return;
                }
            }
        }
    }

    pub(super) async fn print(&self, log: Log) {
        self.print_from(log, None, &self.reads).await;
    }

    /// The failure of one log leaves the others going.
    async fn print_from(
        &self,
        mut log: Log,
        mut first: Option<Result<LogPiece, ClientError>>,
        turns: &Semaphore,
    ) {
        self.open_logs.update(|count| count + 1);
        let mut progress = Progress { has_tail: log.query.tail.is_some(), ..Progress::default() };
        let mut window = 1;
        loop {
            // Held while printing, so that a slow reader bounds the pieces in memory.
            let _turn = turns.acquire().await;
            let backlog = progress.known_end.saturating_sub(log.query.offset).div_ceil(LOG_PIECE_BYTES);
            let count = backlog.min(window.min(turns.available_permits() + 1) as u64) as u32;
            let _further_turns = turns.try_acquire_many(count.saturating_sub(1));

            let pieces = match first.take() {
                Some(first) => first.map(|piece| vec![piece]),
                None => self.next_pieces(&log, count, &progress).await,
            };
            let pieces = pieces.unwrap_or_else(|error| vec![self.end_after(error, &log)]);
            // A small window wastes little if rotation has cut the log into short pieces.
            window = (2 * pieces.len()).min(WINDOW_MAX);

            for piece in pieces {
                if self.print_piece(&mut log, &piece, &mut progress).await.is_break() {
                    return self.open_logs.update(|count| count - 1);
                }
            }
        }
    }

    /// Notes the failure, and returns a piece that ends the log.
    fn end_after(&self, error: ClientError, log: &Log) -> LogPiece {
        let failure = choice::failure(error);
        self.fail(Failure { message: log.of_task(&failure.message), ..failure });

        let mut piece = LogPiece::default();
        piece.ended = true;
        piece
    }

    /// Breaks after the last piece, and when the output is closed.
    async fn print_piece(&self, log: &mut Log, piece: &LogPiece, progress: &mut Progress) -> ControlFlow<()> {
        let Progress { has_tail, held, splitter, first_size, known_end, told_loss } = progress;
        let backlog_end = piece.size.min(*first_size.get_or_insert(piece.size));
        let has_backlog = piece.next_offset < backlog_end;
        let is_last = piece.ended || (!self.follows && !has_backlog);
        *known_end = if self.follows { piece.size } else { backlog_end };
        self.tell_gaps(log, piece, *has_tail, told_loss, is_last);
        (log.query.offset, log.query.tail) = (log.query.offset.max(piece.next_offset), None);

        held.push(&piece.data);
        // For `--tail` a progress bar is one line, of which only the last state counts.
        if *has_tail && piece.offset < backlog_end {
            held.keep_last_states();
        }
        let is_unchanged = self.is_text(log) && self.prefix(log).is_empty() && !log.is_one_of_both;
        let is_due =
            if is_unchanged { !(*has_tail && has_backlog) } else { !has_backlog && held.is_bar_due() };
        let bytes = if is_last || is_due { held.take_all() } else { held.take_lines() };
        let bytes = if is_unchanged { bytes } else { self.formatted(log, splitter.split(&bytes)) };

        if let Err(error) = self.context.printer.bytes(bytes, log.to_stderr).await {
            if error.kind() == io::ErrorKind::BrokenPipe {
                self.is_pipe_broken.set(true);
            } else {
                self.fail(not_written(&error));
            }
            self.output_closed.cancel();
            return ControlFlow::Break(());
        }
        if is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// A loss that grows is told twice: when it first shows, and in full at the end.
    fn tell_gaps(
        &self,
        log: &Log,
        piece: &LogPiece,
        has_tail: bool,
        told_loss: &mut Option<LostOutput>,
        is_last: bool,
    ) {
        let stream = if log.query.setup { "set-up's output" } else { stream_name(log.query.stderr) };
        let name = format!("the {stream} of {}", log.process());
        // `--tail` needs no earlier bytes, and a service's log is not expected to be whole.
        let tell = |is_before_tail: bool, text: String| {
            if is_before_tail || piece.of_service { self.warn(&text) } else { self.note_gap(text) }
        };

        let removed = piece.removed_bytes;
        if removed > 0 {
            let text = format!("rotation has removed {removed} bytes of {name}, or a file of it was deleted");
            tell(log.query.tail.is_some(), text);
        }
        if let Some(lost) = piece.lost.filter(|lost| told_loss.is_none_or(|told| is_last && told != *lost)) {
            let LostOutput { bytes, first_offset } = lost;
            tell(
                has_tail,
                format!(
                    "{bytes} bytes of {name} are lost, the first at byte {first_offset}: \
                 they could not be written, as on a full disk"
                ),
            );
            *told_loss = Some(lost);
        }
        if piece.file_missing && piece.ended {
            tell(false, format!("{name} is missing: no process has started, or its file was deleted"));
        }
        if piece.unsynced && piece.ended {
            tell(false, format!("{name} may be cut short: the machine restarted before it was synced"));
        }
        if piece.other_stream_has_output && self.owes_hint.replace(false) {
            let options = if log.query.stderr { "`--all-streams`" } else { "`--stderr` or `--all-streams`" };
            let other = stream_name(!log.query.stderr);
            self.talk(&format!("note: {} has written to {other}; {options} prints it", log.process()));
        }
    }

    /// How long the agent may wait for more output.
    fn wait(&self, is_first: bool, has_bar: bool) -> Duration {
        if is_first && self.owes_hint.get() {
            Duration::ZERO
        } else if self.open_logs.get() > READS_MAX {
            SHORT_WAIT
        } else if has_bar {
            BAR_INTERVAL
        } else {
            Duration::from_millis(LOG_WAIT_MS_MAX)
        }
    }

    /// At least one piece. `count` pieces are known to exist, so they need no wait.
    async fn next_pieces(
        &self,
        log: &Log,
        count: u32,
        progress: &Progress,
    ) -> Result<Vec<LogPiece>, ClientError> {
        if count > 0 {
            let pieces = self.successive_pieces(log, count).await;
            if pieces.is_ok() || !self.follows {
                return pieces;
            }
        }

        let wait = self.wait(progress.first_size.is_none(), progress.held.has_bar());
        Ok(vec![self.next_piece(log, wait).await?])
    }

    /// Up to `count` pieces in one request. It guesses that each piece is full, and drops those after a wrong
    /// guess.
    async fn successive_pieces(&self, log: &Log, count: u32) -> Result<Vec<LogPiece>, ClientError> {
        let offsets = (0..u64::from(count)).map(|number| log.query.offset + number * LOG_PIECE_BYTES);
        let reads = offsets.clone().map(|offset| log.read_at(offset));
        let answers = self.bulk.read(&log.reader.job_id, reads).await?;

        let mut pieces = Vec::<LogPiece>::new();
        for (offset, answer) in offsets.zip(answers) {
            match (pieces.last(), answer.into_log()) {
                (None, first) => pieces.push(first?),
                (Some(last), Ok(piece)) if last.next_offset == offset => pieces.push(piece),
                _ => break,
            }
        }
        Ok(pieces)
    }

    /// Following outlasts an outage of the servers, and one of the agent while the allocation lives.
    async fn next_piece(&self, log: &Log, wait: Duration) -> Result<LogPiece, ClientError> {
        if !self.follows {
            return log.reader.log(log.query).await;
        }
        let mut has_failed = false;
        loop {
            let mut query = log.query;
            query.wait = wait;
            let error = match log.reader.log(query).await {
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

    fn is_text(&self, log: &Log) -> bool {
        self.context.printer.is_for_people() || log.to_stderr
    }

    /// `[3] `, `[train] ` or `[train 3] `.
    fn prefix(&self, log: &Log) -> String {
        let labels: Vec<_> = self.stage.into_iter().chain(log.label.as_deref()).collect();
        if labels.is_empty() { String::new() } else { format!("[{}] ", labels.join(" ")) }
    }

    fn formatted<'b>(&self, log: &Log, lines: impl Iterator<Item = &'b [u8]>) -> Vec<u8> {
        if self.is_text(log) {
            let prefix = self.prefix(log);
            return lines.map(|line| lines::prefixed(&prefix, line)).collect::<Vec<_>>().concat();
        }
        let item = |line| {
            let line = String::from_utf8_lossy(line);
            let mut item = serde_json::json!({"allocation_id": log.reader.allocation_id, "line": line});
            if let Some(stage) = self.stage {
                item["stage"] = stage.into();
            }
            if log.is_one_of_both {
                item["stream"] = if log.query.stderr { "stderr" } else { "stdout" }.into();
            }
            self.context.printer.item(&item)
        };
        lines.map(item).collect::<String>().into_bytes()
    }
}
