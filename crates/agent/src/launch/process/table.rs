//! The agent's table of launched processes, kept current from the notices of their supervisors.

mod watchdog;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustix::process::Signal;
use slotkeeper_api::ids::Name;
use slotkeeper_api::workload::attempts::StoppedBy;
use slotkeeper_api::workload::launch::Exit;
use slotkeeper_base::logging::{info, warn};
use slotkeeper_base::sync::locked;
use tokio::sync::{Notify, mpsc, watch};
use uuid::Uuid;

use self::watchdog::Check;
use super::link::{Connected, Link};
use super::meter::Meters;
use super::protocol::{End, EndDetails, Notice, Plan, Reader, Request, boot_clock};
use crate::launch::work_dir::WorkDir;
use crate::message::Message;
use crate::work::{StopTerms, Work};

#[derive(Debug, Clone)]
pub(crate) enum Progress {
    Starting,
    NotStarted(String),
    Running,
    /// Processes have survived SIGKILL so far.
    Stuck(String),
    Ended {
        is_empty: bool,
    },
}

/// Clones share the table.
#[derive(Clone)]
pub(crate) struct Table {
    state: Arc<Mutex<State>>,
    work_dir: WorkDir,
    messages: mpsc::Sender<Message>,
    pub(crate) meters: Arc<Meters>,
    /// Notified when a process fails.
    pub(crate) failures: Arc<Notify>,
    /// For how long the lease has been over.
    overdue: watch::Sender<Option<Duration>>,
}

#[derive(Default)]
struct State {
    /// By a number that is never reused.
    links: BTreeMap<u64, Link>,
    last_link: u64,
    /// The link that gets new processes.
    own: Option<u64>,
    processes: BTreeMap<Uuid, Process>,
    /// The notices and time limits that the supervisors have.
    notices: BTreeMap<Uuid, StopTerms>,
    /// Adopted processes, whose supervisors may have any notice.
    unsure: Vec<Uuid>,
    lease_ends_at: Option<Duration>,
    /// What was left of the lease when it arrived.
    lease_length: Duration,
    is_closed: bool,
}

struct Process {
    link: u64,
    /// The allocation on whose lease it runs, if it is the build of a set-up.
    built_for: Option<Uuid>,
    launcher: Option<Name>,
    keep_for: Duration,
    progress: watch::Sender<Progress>,
    hold: Hold,
    check: Check,
}

impl Process {
    fn new(link: u64, launcher: Option<Name>, keep_for: Duration, progress: watch::Sender<Progress>) -> Self {
        Self { link, built_for: None, launcher, keep_for, progress, hold: Hold::Leased, check: Check::NotDue }
    }
}

/// What the agent has last told the supervisor about a process and its lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hold {
    Leased,
    Frozen,
    Withdrawn,
    Killed,
    /// The agent has killed it at its deadline, so its exit status means nothing.
    Expired,
}

impl Table {
    pub(crate) fn new(work_dir: WorkDir, messages: mpsc::Sender<Message>) -> Self {
        Self {
            state: Arc::default(),
            work_dir,
            messages,
            meters: Arc::default(),
            failures: Arc::default(),
            overdue: watch::Sender::new(None),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Takes a new supervisor for all later starts.
    pub(crate) fn use_own(&self, Connected { link, notices, .. }: Connected) -> io::Result<()> {
        let mut state = self.state();
        if let Some(ends_at) = state.lease_ends_at.filter(|_| link.is_process) {
            link.send(Request::Lease(ends_at));
        }
        state.own = Some(self.follow(&mut state, link, notices)?);
        Ok(())
    }

    pub(crate) fn has_own(&self) -> bool {
        self.state().own.is_some()
    }

    pub(crate) fn has(&self, id: Uuid) -> bool {
        self.state().processes.contains_key(&id)
    }

    /// Returns how many of these processes run.
    pub(crate) fn signal(&self, ids: impl Iterator<Item = Uuid>, name: &str) -> u32 {
        let state = self.state();
        let mut count = 0;
        for (id, process) in ids.filter_map(|id| Some((id, state.processes.get(&id)?))) {
            let is_running = matches!(*process.progress.borrow(), Progress::Running);
            if let Some(link) = state.links.get(&process.link).filter(|_| is_running) {
                link.send(Request::Signal { id, name: name.to_owned() });
                count += 1;
            }
        }
        count
    }

    /// Takes over the processes of an earlier agent's supervisor.
    pub(crate) fn adopt(&self, Connected { link, hello, notices }: Connected) -> io::Result<Vec<Work>> {
        if hello.running.is_empty() {
            return Ok(Vec::new());
        }
        let (mut state, mut adopted) = (self.state(), Vec::new());
        let link = self.follow(&mut state, link, notices)?;
        for running in hello.running {
            let work = Work::from(&serde_json::from_value(running.allocation)?);
            let (id, progress) = (work.allocation_id, watch::Sender::new(Progress::Running));
            let launcher = work.launch().map(|launch| launch.launcher);
            state.processes.insert(id, Process::new(link, launcher, work.keep_for(), progress));
            running.cgroup.into_iter().for_each(|cgroup| self.meters.start(id, cgroup, running.started_at));
            state.unsure.push(id);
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
                this.note(number, notice);
            }
            this.link_closed(number);
        })?;
        state.links.insert(number, link);
        Ok(number)
    }

    /// `None` if the own supervisor has gone.
    pub(crate) fn start(&self, plan: Plan, launcher: Name) -> Option<watch::Receiver<Progress>> {
        let mut state = self.state();
        let (link, id, keep_for) = (state.own?, plan.id, plan.keep_for);
        let built_for = plan.built_for();
        state.links.get(&link)?.send(Request::Start(Box::new(plan)));
        let (progress, seen) = watch::channel(Progress::Starting);
        state
            .processes
            .insert(id, Process { built_for, ..Process::new(link, Some(launcher), keep_for, progress) });
        Some(seen)
    }

    /// Sends a request to the supervisor of the process `id`. `None` if there is no such process.
    pub(crate) fn send(&self, id: Uuid, request: Request) -> Option<watch::Receiver<Progress>> {
        let state = self.state();
        let process = state.processes.get(&id)?;
        let has_ended = matches!(*process.progress.borrow(), Progress::Ended { .. });
        if !has_ended && let Some(link) = state.links.get(&process.link) {
            link.send(request);
        }
        Some(process.progress.subscribe())
    }

    /// Gives the directory of an empty task to the own supervisor. False if there is none.
    pub(crate) fn release(&self, id: Uuid) -> bool {
        let state = self.state();
        state
            .own
            .and_then(|own| state.links.get(&own))
            .inspect(|link| link.send(Request::Release(id)))
            .is_some()
    }

    /// The launcher and the progress of a running process, or why a stream cannot enter its slot.
    pub(crate) fn running(
        &self,
        id: Uuid,
    ) -> Result<(Option<Name>, watch::Receiver<Progress>), &'static str> {
        let state = self.state();
        let process = state
            .processes
            .get(&id)
            .filter(|process| matches!(*process.progress.borrow(), Progress::Running));
        let process = process.ok_or(crate::launch::supervisor::exec::SLOT_ENDED)?;
        Ok((process.launcher.clone(), process.progress.subscribe()))
    }

    /// Tells the supervisors how `wanted` differs from the notices that they have. A process that is no
    /// longer listed is being stopped, and keeps its notice.
    pub(crate) fn pass_notices(&self, wanted: &BTreeMap<Uuid, StopTerms>, is_listed: impl Fn(Uuid) -> bool) {
        let State { links, processes, notices, unsure, .. } = &mut *self.state();
        let named = notices.keys().chain(wanted.keys()).copied();
        let changed = named.filter(|id| notices.get(id) != wanted.get(id)).chain(std::mem::take(unsure));
        let changed: Vec<_> = changed.filter(|id| is_listed(*id)).collect();
        for id in changed {
            let Some(link) = processes.get(&id).and_then(|process| links.get(&process.link)) else {
                continue;
            };
            let StopTerms { notice, time_limit } = wanted.get(&id).copied().unwrap_or_default();
            link.send(Request::Notice { id, notice });
            link.send(Request::TimeLimit { id, limit: time_limit });
            match wanted.get(&id) {
                Some(terms) => notices.insert(id, *terms),
                None => notices.remove(&id),
            };
        }
    }

    /// Returns when work with this `keep_for` may run.
    pub(crate) async fn wait_for_lease(&self, keep_for: Duration) {
        let mut overdue = self.overdue.subscribe();
        let _never_closed = overdue.wait_for(|overdue| overdue.is_none_or(|time| time < keep_for)).await;
    }

    /// Forgets a process that has ended. The supervisor of an earlier agent is released with its last one.
    pub(crate) fn remove(&self, id: Uuid) {
        self.meters.stop(id);
        let mut state = self.state();
        state.notices.remove(&id);
        let Some(Process { link, .. }) = state.processes.remove(&id) else { return };
        if state.own != Some(link) && state.processes.values().all(|other| other.link != link) {
            state.links.remove(&link);
        }
    }

    /// Passes on a new lease, and thaws the processes that `is_listed`.
    pub(crate) fn set_lease(&self, ends_at: Duration, is_listed: impl Fn(Uuid) -> bool) {
        let State { links, processes, lease_ends_at, lease_length, .. } = &mut *self.state();
        *lease_ends_at = Some(ends_at);
        *lease_length = ends_at.saturating_sub(boot_clock());

        // First, so that the new lease never covers work that may already run elsewhere.
        for (id, process) in processes.iter_mut() {
            process.check = Check::NotDue;
            if !matches!(process.hold, Hold::Leased | Hold::Frozen) {
                continue;
            }
            process.hold =
                if is_listed(process.built_for.unwrap_or(*id)) { Hold::Leased } else { Hold::Withdrawn };
            if let (Hold::Withdrawn, Some(link)) = (process.hold, links.get(&process.link)) {
                link.send(Request::Withdraw(*id));
            }
        }

        for link in links.values_mut() {
            link.ping();
            if link.is_process {
                link.send(Request::Lease(ends_at));
            }
            // A supervisor may have frozen work that the agent has not found overdue.
            if !processes.is_empty() {
                link.send(Request::Thaw);
            }
        }
        self.overdue.send_if_modified(|overdue| overdue.take().is_some());
    }

    /// Closes all links. Supervisors that are processes keep their work.
    pub(crate) fn close(&self) {
        *self.state() = State { is_closed: true, ..State::default() };
    }

    fn set_progress(&self, id: Uuid, progress: Progress) {
        if let Some(process) = self.state().processes.get(&id) {
            process.progress.send_replace(progress);
        }
    }

    fn note(&self, link: u64, notice: Notice) {
        match notice {
            Notice::Pong => self.state().links.get_mut(&link).into_iter().for_each(Link::note_pong),
            Notice::Started { id, cgroup } => {
                info!(allocation = %id, "process started");
                cgroup.into_iter().for_each(|cgroup| self.meters.start(id, cgroup, boot_clock()));
                self.set_progress(id, Progress::Running);
            }
            Notice::Stuck { id, problem } => self.set_progress(id, Progress::Stuck(problem)),
            Notice::Warning { id, text } => warn!(allocation = %id, "{text}"),
            Notice::Ended { id, end, details } => self.ended(id, end, details),
        }
    }

    fn ended(&self, id: Uuid, end: End, details: EndDetails) {
        let has_expired =
            self.state().processes.get(&id).is_some_and(|process| process.hold == Hold::Expired);
        let is_empty = details.is_empty;
        let message = match end {
            End::NotStarted(problem) => return self.set_progress(id, Progress::NotStarted(problem)),
            _ if has_expired => Message::Expired { id },
            End::Exited(exit) => {
                info!(allocation = %id, exit.code, exit.signal, exit.out_of_memory, "process ended");
                if exit.code != Some(0) {
                    self.failures.notify_one();
                }
                Message::Ended { id, exit, details }
            }
            End::Stopped(exit) => {
                info!(allocation = %id, exit.code, exit.signal, "process ended after a stop");
                Message::Ended { id, exit, details: details.stopped() }
            }
            End::Expired => Message::Expired { id },
        };
        // First, so that the agent never reports a process as started that did not start.
        // A closed channel means that the agent has ended.
        let _ = self.messages.blocking_send(message);
        self.set_progress(id, Progress::Ended { is_empty });
    }

    /// A supervisor has died, or was released. The kernel has killed its children, but not their descendants.
    fn link_closed(&self, link: u64) {
        let orphans: Vec<Uuid> = {
            let mut state = self.state();
            state.links.remove(&link);
            state.own.take_if(|own| *own == link);
            let is_open = |process: &Process| {
                process.link == link
                    && !matches!(*process.progress.borrow(), Progress::Ended { .. } | Progress::NotStarted(_))
            };
            state.processes.iter().filter(|(_, process)| is_open(process)).map(|(id, _)| *id).collect()
        };
        for id in orphans {
            self.end_without_supervisor(id, StoppedBy::SupervisorLoss, "has ended");
        }
    }

    /// Kills what is left of a process, and reports its end. `fault` says what its supervisor does. Blocks.
    fn end_without_supervisor(&self, id: Uuid, cause: StoppedBy, fault: &str) {
        let dir = self.work_dir.allocation_dir(id);
        while let Err(error) = dir.kill_abandoned() {
            self.set_progress(id, Progress::Stuck(error.to_string()));
        }

        let killed = || {
            let stderr_tail = format!("slotkeeper: the supervisor of this process {fault}\n");
            let exit = Exit { signal: Some(Signal::KILL.as_raw()), stderr_tail, ..Exit::default() };
            (End::Stopped(exit), EndDetails { stopped_by: Some(cause), ..EndDetails::default() })
        };
        let (end, details) = dir.record().ok().and_then(|record| record.end).unwrap_or_else(killed);
        self.ended(id, end, details);
    }
}
