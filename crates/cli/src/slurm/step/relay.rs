//! Carries input, output and signals between `srun` and the nodes of a step, until every task has ended.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::time::Duration;

use futures::StreamExt as _;
use rustix::process::Signal;
use slotkeeper_slurm_daemon::description::Variables;
use slotkeeper_slurm_daemon::link::Link;
use slotkeeper_slurm_daemon::node::STOPPING_FILE;
use slotkeeper_slurm_daemon::node::signals::{Signals, is_stop};
use slotkeeper_slurm_daemon::protocol::{Data, Message, Status, Step};
use slotkeeper_slurm_daemon::{node_folder, text};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::super::getopt::{ParsedOptions, unsupported};
use super::super::submit::working_directory;
use super::super::{refused, say};
use super::output::Output;
use super::variables::MPI_ADVICE;
use crate::failure::Failure;

pub(super) const CLOSE_WAIT: Duration = Duration::from_secs(2);
/// The time between SIGTERM and SIGKILL when `srun` ends a step.
const KILL_WAIT: Duration = Duration::from_secs(30);
const STOP_NOTICE_WAIT: Duration = Duration::from_millis(500);
const INPUT_BYTES: usize = 32 << 10;

pub(super) struct Relay<'a> {
    step: &'a Step,
    output: Output,
    /// `None` after its end.
    input: Option<Box<dyn AsyncRead + Unpin>>,
    /// The nodes that still run tasks, and whether each waits for input.
    nodes: BTreeMap<usize, (mpsc::Sender<Message>, bool)>,
    ended: BTreeMap<u32, Status>,
    kills_on_failure: bool,
    /// How long the other tasks may run after the first has ended.
    wait: Option<Duration>,
    /// When the tasks get SIGTERM, or SIGKILL if they have had that.
    stop_at: Option<Instant>,
    is_stopping: bool,
    /// The status of a task that exits with 0 after `srun` has told it to stop.
    stopped_by: Option<Signal>,
    /// Whether a task has printed the error of `MPI_Init`.
    has_tried_mpi: bool,
    /// Why the step has failed, whatever the tasks return.
    problem: Option<Failure>,
}

fn open_input(given: &ParsedOptions) -> Result<Box<dyn AsyncRead + Unpin>, Failure> {
    // Reading from a terminal would stop a process in the background.
    let is_in_background = io::stdin().is_terminal()
        && rustix::termios::tcgetpgrp(io::stdin()).is_ok_and(|group| group != rustix::process::getpgrp());
    Ok(match given.get("input") {
        Some("none") => Box::new(tokio::io::empty()),
        None | Some("all") if is_in_background => Box::new(tokio::io::empty()),
        None | Some("all") => Box::new(tokio::io::stdin()),
        Some(name) => {
            let file = std::fs::File::open(Path::new(&working_directory(given)?).join(name));
            Box::new(tokio::fs::File::from_std(
                file.map_err(|error| refused(format!("--input={name}: {error}")))?,
            ))
        }
    })
}

/// A second SIGTERM would interrupt a task that is saving its state.
async fn is_job_stopping() -> bool {
    let Some(folder) = node_folder() else { return false };
    // The node got its signal at the same moment.
    tokio::time::sleep(STOP_NOTICE_WAIT).await;
    folder.join(STOPPING_FILE).exists()
}

impl<'a> Relay<'a> {
    pub(super) fn new(
        given: &ParsedOptions,
        step: &'a Step,
        of_step: &Variables,
        has_limit: bool,
    ) -> Result<Self, Failure> {
        let seconds = |seconds: Option<u64>| seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs);
        let limit = seconds(given.read("time", text::time_limit)?);
        let limit = if has_limit { limit } else { None };

        Ok(Self {
            step,
            output: Output::open(given, step, of_step)?,
            input: Some(open_input(given)?),
            nodes: BTreeMap::new(),
            ended: BTreeMap::new(),
            kills_on_failure: given.get("kill-on-bad-exit").is_some_and(|value| value != "0"),
            wait: seconds(given.number::<u32>("wait")?.map(u64::from)),
            stop_at: limit.and_then(|limit| Instant::now().checked_add(limit)),
            is_stopping: false,
            stopped_by: None,
            has_tried_mpi: false,
            problem: None,
        })
    }

    /// Returns the worst status of the tasks.
    pub(super) async fn run(&mut self, links: Vec<Link>, signals: &mut Signals) -> Result<Status, Failure> {
        let mut sources = futures::stream::SelectAll::new();
        for (node, mut link) in links.into_iter().enumerate() {
            self.nodes.insert(node, (link.outgoing.clone(), false));
            let messages = futures::stream::poll_fn(move |context| link.incoming.poll_recv(context));
            sources.push(
                messages.map(Some).chain(futures::stream::iter([None])).map(move |message| (node, message)),
            );
        }

        while !self.nodes.is_empty() {
            let wants_input = self.input.is_some() && self.nodes.values().all(|(_, wants)| *wants);
            let mut bytes = Vec::with_capacity(if wants_input { INPUT_BYTES } else { 0 });
            let read =
                async { self.input.as_mut().ok_or(io::ErrorKind::NotFound)?.read_buf(&mut bytes).await };
            let stop_time = tokio::time::sleep_until(self.stop_at.unwrap_or_else(Instant::now));

            tokio::select! {
                Some((node, message)) = sources.next() => self.take(node, message).await,
                read = read, if wants_input => self.pass_input(read, bytes).await,
                signal = signals.next() => {
                    if is_stop(signal) && self.is_stopping && signal != Signal::TERM {
                        self.send(Message::Signal(Signal::KILL.as_raw())).await;
                        return Ok(Status::Signal(signal.as_raw()));
                    }
                    self.pass_signal(signal).await;
                }
                () = stop_time, if self.stop_at.is_some() => self.stop("the time for its tasks is over").await,
            }
        }

        if self.has_tried_mpi && self.worst() != Status::SUCCESS {
            return Err(unsupported("starting MPI ranks with srun; start the program with mpirun"));
        }
        self.problem.take().map_or_else(|| Ok(self.worst()), Err)
    }

    async fn pass_signal(&mut self, signal: Signal) {
        if is_stop(signal) {
            self.is_stopping = true;
            // Slurm answers SIGTERM with SIGKILL. Here the tasks first get the time to save.
            self.stopped_by.get_or_insert(if signal == Signal::TERM { Signal::KILL } else { signal });
        }
        if signal == Signal::TERM {
            if is_job_stopping().await {
                return;
            }
            self.stop_at = Some(Instant::now() + KILL_WAIT);
        }
        self.send(Message::Signal(signal.as_raw())).await;
    }

    fn worst(&self) -> Status {
        self.ended.values().copied().max_by_key(|status| status.code()).unwrap_or(Status::SUCCESS)
    }

    async fn send(&self, message: Message) {
        for (link, _) in self.nodes.values() {
            let _its_end_is_on_the_way = link.send(message.clone()).await;
        }
    }

    async fn stop(&mut self, cause: &str) {
        let has_asked = std::mem::replace(&mut self.is_stopping, true);
        if !has_asked {
            say(&format!("error: step {} is stopped: {cause}", self.step.id));
        }
        self.stopped_by.get_or_insert(Signal::TERM);
        self.stop_at = (!has_asked).then(|| Instant::now() + KILL_WAIT);
        self.send(Message::Signal(if has_asked { Signal::KILL } else { Signal::TERM }.as_raw())).await;
    }

    async fn fail(&mut self, problem: Failure) {
        if self.problem.is_none() {
            self.problem = Some(problem);
            self.send(Message::Signal(Signal::KILL.as_raw())).await;
        }
    }

    async fn pass_input(&mut self, read: io::Result<usize>, bytes: Vec<u8>) {
        if let Err(error) = read {
            // The tasks must not take it for the end of their input.
            self.input = None;
            return self.fail(refused(format!("the input has failed: {error}"))).await;
        }

        if bytes.is_empty() {
            self.input = None;
        }
        self.nodes.values_mut().for_each(|(_, wants)| *wants = false);
        self.send(Message::Input(Data(bytes))).await;
    }

    async fn write(&mut self, task: u32, is_stderr: bool, bytes: &[u8]) {
        if is_stderr && !self.has_tried_mpi {
            let text = String::from_utf8_lossy(bytes);
            // A task that prints its variables has `=` before it.
            self.has_tried_mpi = text.match_indices(MPI_ADVICE).any(|(at, _)| !text[..at].ends_with('='));
        }
        if let Err(error) = self.output.write(task, is_stderr, bytes).await {
            self.fail(refused(format!("the output cannot be written: {error}"))).await;
        }
    }

    /// `None` is the end of the node's link.
    async fn take(&mut self, node: usize, message: Option<Message>) {
        let part = &self.step.parts[node];
        match message {
            Some(Message::Output { task, is_stderr, data }) => self.write(task, is_stderr, &data.0).await,
            Some(Message::WantsInput) => {
                if let Some((_, wants_input)) = self.nodes.get_mut(&node) {
                    *wants_input = true;
                }
            }
            Some(Message::Exited { task, status }) => {
                self.write(task, false, &[]).await;
                self.write(task, true, &[]).await;
                self.note_end(&part.machine.id, task, status).await;
            }
            Some(Message::Refused(_)) | None
                if part.tasks.iter().all(|task| self.ended.contains_key(&task.rank)) =>
            {
                self.nodes.remove(&node);
            }
            Some(Message::Refused(problem)) => {
                self.fail(refused(format!("{}: {problem}", part.machine.id))).await
            }
            None => {
                self.nodes.remove(&node);
                self.fail(refused(format!("{}: the job has ended before its tasks", part.machine.id))).await;
            }
            Some(_) => {}
        }
    }

    async fn note_end(&mut self, machine: &str, task: u32, status: Status) {
        // A task that `srun` has stopped has not done its work.
        let recorded = match self.stopped_by {
            Some(signal) if status == Status::SUCCESS => Status::Signal(signal.as_raw()),
            _ => status,
        };
        self.ended.insert(task, recorded);
        match status {
            Status::SUCCESS => {}
            _ if self.problem.is_some() => {}
            Status::Code(code) => {
                say(&format!("error: {machine}: task {task}: Exited with exit code {code}"))
            }
            Status::Signal(signal) if signal == Signal::TERM.as_raw() => {
                say(&format!("error: {machine}: task {task}: Terminated"))
            }
            Status::Signal(signal) => {
                say(&format!("error: {machine}: task {task}: Killed by signal {signal}"))
            }
        }
        let tasks: usize = self.step.parts.iter().map(|part| part.tasks.len()).sum();
        if self.is_stopping || self.ended.len() == tasks {
            return;
        }
        if self.kills_on_failure && status != Status::SUCCESS {
            self.stop("a task has failed").await;
        } else if let Some(wait) = self.wait.take() {
            self.stop_at = self.stop_at.into_iter().chain([Instant::now() + wait]).min();
        }
    }
}
