//! The agent's table of launched processes, kept current from the notices of their supervisors.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::process::Signal;
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};
use uuid::Uuid;

use super::link::{Connected, Link};
use super::meter::Meters;
use super::protocol::{End, Notice, Plan, Reader, Request, boot_clock};
use super::work_dir::WorkDir;
use crate::agent::message::Message;
use crate::agent::work::Work;
use crate::api::launch::Exit;

#[derive(Debug, Clone)]
pub(super) enum Progress {
    Starting,
    NotStarted(String),
    Running,
    /// Processes have survived SIGKILL so far.
    Stuck(String),
    Ended,
}

/// Clones share the table.
#[derive(Clone)]
pub(super) struct Table {
    state: Arc<Mutex<State>>,
    work_dir: WorkDir,
    messages: mpsc::Sender<Message>,
    pub(super) meters: Arc<Meters>,
}

#[derive(Default)]
struct State {
    /// By a number that is never reused.
    links: BTreeMap<u64, Link>,
    last_link: u64,
    /// The link that gets new processes.
    own: Option<u64>,
    processes: BTreeMap<Uuid, Process>,
    lease_ends_at: Option<Duration>,
    is_closed: bool,
}

struct Process {
    link: u64,
    keep_for: Duration,
    progress: watch::Sender<Progress>,
    is_killed: bool,
}

impl Table {
    pub(super) fn new(work_dir: WorkDir, messages: mpsc::Sender<Message>) -> Self {
        Self { state: Arc::default(), work_dir, messages, meters: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a new supervisor for all later starts.
    pub(super) fn use_own(&self, Connected { link, notices, .. }: Connected) -> io::Result<()> {
        let mut state = self.state();
        if let Some(ends_at) = state.lease_ends_at.filter(|_| link.is_process) {
            link.send(Request::Lease(ends_at));
        }
        state.own = Some(self.follow(&mut state, link, notices)?);
        Ok(())
    }

    pub(super) fn has_own(&self) -> bool {
        self.state().own.is_some()
    }

    /// Takes over the processes of an earlier agent's supervisor.
    pub(super) fn adopt(&self, Connected { link, hello, notices }: Connected) -> io::Result<Vec<Work>> {
        if hello.running.is_empty() {
            return Ok(Vec::new());
        }
        let (mut state, mut adopted) = (self.state(), Vec::new());
        let link = self.follow(&mut state, link, notices)?;
        for running in hello.running {
            let work = Work::from(&serde_json::from_value(running.allocation)?);
            let (id, progress) = (work.allocation_id, watch::Sender::new(Progress::Running));
            state
                .processes
                .insert(id, Process { link, keep_for: work.keep_for(), progress, is_killed: false });
            running.cgroup.into_iter().for_each(|cgroup| self.meters.start(id, cgroup, running.started_at));
            adopted.push(work);
        }
        Ok(adopted)
    }

    fn follow(&self, state: &mut State, link: Link, mut notices: Reader) -> io::Result<u64> {
        if state.is_closed {
            return Err(io::Error::other("the agent has ended"));
        }
        state.last_link += 1;
        let (this, number) = (self.clone(), state.last_link);
        std::thread::Builder::new().name("launch-read".to_owned()).spawn(move || {
            while let Some(notice) = notices.next() {
                this.note(notice);
            }
            this.link_closed(number);
        })?;
        state.links.insert(number, link);
        Ok(number)
    }

    /// `None` if the own supervisor has gone.
    pub(super) fn start(&self, plan: Plan) -> Option<watch::Receiver<Progress>> {
        let mut state = self.state();
        let (link, id, keep_for) = (state.own?, plan.id, plan.keep_for);
        state.links.get(&link)?.send(Request::Start(Box::new(plan)));
        let (progress, seen) = watch::channel(Progress::Starting);
        state.processes.insert(id, Process { link, keep_for, progress, is_killed: false });
        Some(seen)
    }

    /// Sends a request that stops the process `id`. `None` if there is no such process.
    pub(super) fn stop(&self, id: Uuid, request: Request) -> Option<watch::Receiver<Progress>> {
        let state = self.state();
        let process = state.processes.get(&id)?;
        if let Some(link) = state.links.get(&process.link) {
            link.send(request);
        }
        Some(process.progress.subscribe())
    }

    /// Kills the processes whose `keep_for` is at most `overdue`, also within their grace.
    pub(super) fn kill_overdue(&self, overdue: Duration) {
        let State { links, processes, .. } = &mut *self.state();
        for (id, process) in processes.iter_mut().filter(|(_, process)| process.keep_for <= overdue) {
            if let Some(link) = links.get(&process.link).filter(|_| !process.is_killed) {
                link.send(Request::Kill(*id));
                process.is_killed = true;
            }
        }
    }

    /// Forgets a process that has ended. The supervisor of an earlier agent is released with its last one.
    pub(super) fn remove(&self, id: Uuid) {
        self.meters.stop(id);
        let mut state = self.state();
        let Some(Process { link, .. }) = state.processes.remove(&id) else { return };
        if state.own != Some(link) && state.processes.values().all(|other| other.link != link) {
            state.links.remove(&link);
        }
    }

    pub(super) fn set_lease(&self, ends_at: Duration) {
        let mut state = self.state();
        state.lease_ends_at = Some(ends_at);
        state
            .links
            .values()
            .filter(|link| link.is_process)
            .for_each(|link| link.send(Request::Lease(ends_at)));
    }

    /// Closes all links. Supervisors that are processes keep their work.
    pub(super) fn close(&self) {
        *self.state() = State { is_closed: true, ..State::default() };
    }

    fn set_progress(&self, id: Uuid, progress: Progress) {
        if let Some(process) = self.state().processes.get(&id) {
            process.progress.send_replace(progress);
        }
    }

    fn note(&self, notice: Notice) {
        match notice {
            Notice::Started { id, cgroup } => {
                info!(allocation = %id, "process started");
                cgroup.into_iter().for_each(|cgroup| self.meters.start(id, cgroup, boot_clock()));
                self.set_progress(id, Progress::Running);
            }
            Notice::Stuck { id, problem } => self.set_progress(id, Progress::Stuck(problem)),
            Notice::Warning { id, text } => warn!(allocation = %id, "{text}"),
            Notice::Ended { id, end } => self.ended(id, end),
        }
    }

    fn ended(&self, id: Uuid, end: End) {
        let message = match end {
            End::NotStarted(problem) => return self.set_progress(id, Progress::NotStarted(problem)),
            End::Exited(exit) | End::Stopped(exit) => {
                info!(allocation = %id, exit.code, exit.signal, exit.out_of_memory, "process ended");
                Message::Exited { id, exit }
            }
            End::Expired => Message::Expired { id },
        };
        // First, so that the agent never reports a process as started that did not start.
        // A closed channel means that the agent has ended.
        let _ = self.messages.blocking_send(message);
        self.set_progress(id, Progress::Ended);
    }

    /// A supervisor has died, or was released. The kernel has killed its children, but not their descendants.
    fn link_closed(&self, link: u64) {
        let orphans: Vec<Uuid> = {
            let mut state = self.state();
            state.links.remove(&link);
            state.own.take_if(|own| *own == link);
            let is_open = |process: &Process| {
                process.link == link
                    && !matches!(*process.progress.borrow(), Progress::Ended | Progress::NotStarted(_))
            };
            state.processes.iter().filter(|(_, process)| is_open(process)).map(|(id, _)| *id).collect()
        };
        for id in orphans {
            let dir = self.work_dir.of(id);
            while let Err(error) = dir.kill_abandoned() {
                self.set_progress(id, Progress::Stuck(error.to_string()));
            }
            let killed = || {
                let stderr_tail = "slotkeeper: the supervisor of this process has ended\n".to_owned();
                End::Stopped(Exit { signal: Some(Signal::KILL.as_raw()), stderr_tail, ..Exit::default() })
            };
            self.ended(id, dir.end().ok().flatten().unwrap_or_else(killed));
        }
    }
}
