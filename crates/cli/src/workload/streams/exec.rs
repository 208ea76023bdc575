//! `slotkeeper exec`: runs a command in a slot of a job, and exits with its status.

use std::cell::Cell;
use std::io::{self, IsTerminal as _};
use std::process::ExitCode;
use std::time::Duration;

use slotkeeper_api::ids::JobId;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::streams::{Control, ExecRequest, Frame, StreamEnd};
use slotkeeper_base::terminal::printable;
use slotkeeper_base::terminal::status_of_process;
use slotkeeper_client::ClientError;
use slotkeeper_client::workload::stream::{Receiver, Sender, Stream};
use slotkeeper_server::signals::StopSignals;
use tokio::io::AsyncWriteExt as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use super::terminal::{self, RawMode};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::runs::{self, Named};

pub(super) const TASK_HELP: &str =
    "Task or rank; outside a batch, the slot, counted from 0 [default: the only one that runs]";

const UNWANTED_INPUT: &str = "standard input has arrived; pass it on with `-i`, or add `</dev/null`";

/// Run a command in a running job, as its user and within its limits
#[derive(Debug, clap::Args)]
pub(crate) struct Exec {
    /// Id of a job, or of a pipeline in which one stage runs
    #[arg(value_name = "JOB")]
    job: JobId,
    #[arg(long, value_name = "N", help = TASK_HELP)]
    task: Option<u32>,
    /// Pass standard input on
    #[arg(short = 'i', long = "stdin", alias = "interactive")]
    passes_input: bool,
    /// Give the command a terminal; implies `-i`
    #[arg(short = 't', long = "tty")]
    has_terminal: bool,
    /// The program and its arguments; no shell is involved
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// How this program takes part in a command.
#[derive(Clone, Copy)]
pub(crate) struct Attachment {
    pub(crate) passes_input: bool,
    pub(crate) has_terminal: bool,
    /// Ends the command after this time without input, output and computation.
    pub(crate) idle_timeout: Option<DurationText>,
}

pub(crate) async fn run(verb: &Exec, context: &Context) -> Result<ExitCode, Failure> {
    let Exec { job, task, passes_input, has_terminal, command } = verb;
    let request = ExecRequest {
        outlasts_stop: false,
        task: *task,
        command: command.clone(),
        terminal: has_terminal.then(terminal::describe),
    };
    let attachment = Attachment {
        passes_input: *passes_input || *has_terminal,
        has_terminal: *has_terminal,
        idle_timeout: None,
    };
    if !attachment.passes_input && terminal::has_unread_input() {
        return Err(Failure::new(Exit::Refused, UNWANTED_INPUT));
    }

    let stream = match runs::resolve(job.as_str(), open(job, &request, context).await, context).await? {
        Named::Job(stream) => stream,
        Named::Run(run) => open(&runs::running_job(&run, context)?, &request, context).await?,
    };
    attach(stream, attachment, context).await.map(ExitCode::from)
}

/// Waits for a task that is about to start, for at most `--timeout`.
async fn open(job: &JobId, request: &ExecRequest, context: &Context) -> Result<Stream, ClientError> {
    let deadline = Instant::now() + context.deadline;
    loop {
        let opened = context.client.exec(job.as_str(), request).await;
        let Err(ClientError::Refused(problem)) = &opened else { return opened };
        let Some(pause_ms) = problem.retry_after_ms.filter(|_| Instant::now() < deadline) else {
            return opened;
        };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// Only the agent's last frame gives a status of 0, and it comes after all output.
pub(crate) async fn attach(
    mut stream: Stream,
    attachment: Attachment,
    context: &Context,
) -> Result<u8, Failure> {
    let raw_mode = attachment.has_terminal.then(RawMode::enter);
    let active_at = Cell::new(Instant::now());
    let ended = tokio::select! {
        ended = print(&mut stream.receiver, &active_at) => ended,
        failed = send_input(&stream.sender, attachment.passes_input, &active_at) => failed,
        stopped = send_signals(&stream.sender) => stopped,
        idle = until_idle(attachment.idle_timeout, &stream.sender, &active_at) => Ok(idle),
    };
    drop(raw_mode);
    let end = match ended {
        // As a local program would end.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => by_signal(SignalKind::pipe()),
        ended => ended.unwrap_or_else(|error| {
            StreamEnd::failed(format!("the input or the output has failed: {error}"))
        }),
    };
    let problem = end.problem.as_deref().map(printable);
    if end.code.is_none() && end.signal.is_none() {
        let message = format!("the command was stopped: {}", problem.unwrap_or_default());
        return Err(Failure::new(Exit::Unavailable, message));
    }
    problem.iter().for_each(|problem| context.printer.talk(problem));
    Ok(status_of_process(end.code, end.signal))
}

fn by_signal(kind: SignalKind) -> StreamEnd {
    StreamEnd { signal: Some(kind.as_raw_value()), ..StreamEnd::default() }
}

async fn print(receiver: &mut Receiver, active_at: &Cell<Instant>) -> io::Result<StreamEnd> {
    let mut stdout = tokio::io::stdout();
    let mut stderr = tokio::io::stderr();
    loop {
        let (sink, bytes): (&mut (dyn tokio::io::AsyncWrite + Unpin), _) = match receiver.next().await {
            Ok(Frame::Data(bytes)) => (&mut stdout, bytes),
            Ok(Frame::Stderr(bytes)) => (&mut stderr, bytes),
            Ok(Frame::Control(_)) => continue,
            Err(end) => return Ok(end),
        };
        sink.write_all(&bytes).await?;
        sink.flush().await?;
        active_at.set(Instant::now());
    }
}

/// Returns only a failure. The command must not take that for the end of its input.
async fn send_input(sender: &Sender, passes_input: bool, active_at: &Cell<Instant>) -> io::Result<StreamEnd> {
    if passes_input {
        let mut chunks = terminal::read_stdin()?;
        while let Some(chunk) = chunks.recv().await {
            sender.send(Frame::Data(chunk?)).await;
            active_at.set(Instant::now());
        }
    } else if !io::stdin().is_terminal() && matches!(terminal::read_stdin()?.recv().await, Some(Ok(_))) {
        return Ok(StreamEnd::failed(UNWANTED_INPUT));
    }
    sender.control(Control::Eof);
    std::future::pending().await
}

/// Returns at SIGTERM or SIGHUP, so that a command which ignores signals cannot keep this program.
async fn send_signals(sender: &Sender) -> io::Result<StreamEnd> {
    let mut stops = StopSignals::listen()?;
    let mut resized = signal(SignalKind::window_change())?;
    let mut quit = signal(SignalKind::quit())?;
    let mut first = signal(SignalKind::user_defined1())?;
    let mut second = signal(SignalKind::user_defined2())?;
    let named = |name: &str| Control::Signal(name.to_owned());
    loop {
        sender.control(tokio::select! {
            stop = stops.next() => match stop {
                "SIGTERM" => return Ok(by_signal(SignalKind::terminate())),
                "SIGHUP" => return Ok(by_signal(SignalKind::hangup())),
                _ => named("INT"),
            },
            _ = quit.recv() => named("QUIT"),
            _ = first.recv() => named("USR1"),
            _ = second.recv() => named("USR2"),
            _ = resized.recv() => {
                let size = terminal::describe();
                Control::Resize { rows: size.rows, columns: size.columns }
            }
        });
    }
}

async fn until_idle(timeout: Option<DurationText>, sender: &Sender, active_at: &Cell<Instant>) -> StreamEnd {
    let Some(timeout) = timeout else { return std::future::pending().await };
    let limit = Duration::from_millis(timeout.ms);
    while let Some(left) = limit.checked_sub(active_at.get().elapsed()) {
        // A busy slot answers with empty output.
        sender.control(Control::IsBusy);
        tokio::time::sleep(left.min(limit / 4)).await;
    }
    StreamEnd::failed(format!(
        "there was no input, output or computation for {timeout}; see `--idle-timeout`"
    ))
}
