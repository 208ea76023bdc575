//! The supervisor: the parent of launched processes, which outlives the agent.
//!
//! - It stores their output and their exit status, whether or not an agent is connected.
//! - It freezes or kills each process when the last lease that it was told of, and the process's `keep_for`,
//!   are over (`deadlines`).
//! - It serves one agent at a time, and ends when it has neither an agent nor a process.
//! - It kills all processes when its socket is removed, because no agent could adopt them. It also
//!   does so when the agent of a pool's worker has gone.
//!
//! One event loop waits for requests, exits, output and deadlines. Another thread starts and reaps the
//! processes, and does all that touches the disk (`turns`).
//!
//! Each agent gets a new supervisor for new work, so an upgrade replaces supervisors as their work ends.

mod child;
mod connection;
pub(super) mod deadlines;
pub(super) mod exec;
pub(super) mod failure;
mod files;
mod job_paths;
mod leftovers;
mod memory;
mod output;
mod process;
mod reuse;
mod slot;
mod turns;
pub(super) mod unpack;
#[cfg(target_os = "linux")]
mod vfork;
pub(super) mod warnings;
mod watch;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::OptionFuture;
use slotkeeper_api::workload::attempts::StoppedBy;
use slotkeeper_api::workload::streams::ExecRequest;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use self::connection::{Agent, Socket};
use self::deadlines::{Deadlines, Lease};
use self::exec::Commands;
use self::leftovers::SupervisorLock;
use self::process::SupervisedProcess;
use self::reuse::{IdleParts, Parts};
use self::turns::Turns;
use self::watch::Event;
use super::container::runtime;
use super::plan::temp_dir::TempDir;
use super::process::cgroup;
use super::process::protocol::{
    self, End, EndDetails, Hello, Notice, Open, Plan, Reader, Request, Running, VERSION, boot_clock,
};
use super::process::socket_path::with_socket;
use super::shared_folder::SharedFolders;
use super::work_dir::WorkDir;

/// The longest time between two checks of the deadlines. Timers do not count a suspension of the machine.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the parts of a short task, and a shared folder, wait for another task.
const PARTS_IDLE_MAX: Duration = Duration::from_secs(1);
const FOLDER_IDLE_MAX: Duration = Duration::from_secs(10);
/// Far more than all slots can block at once, so that no step waits for another one's thread.
const THREADS_MAX: usize = 1 << 16;

/// A handle of a supervisor.
#[derive(Clone, Default)]
pub struct Supervisor(CancellationToken);

impl Supervisor {
    /// Serves the agent on `stream` and then its successors, until there is nothing left to supervise.
    /// Blocks.
    pub fn run(&self, stream: &UnixStream) -> io::Result<()> {
        self.serve(stream, false)
    }

    /// An embedded supervisor serves one agent of the same process, and kills all processes when it has gone.
    pub(super) fn serve(&self, stream: &UnixStream, is_embedded: bool) -> io::Result<()> {
        let Some(open) = Reader::new(stream)?.expect::<Open>()? else { return Ok(()) };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("launch")
            .max_blocking_threads(THREADS_MAX)
            // The kernel kills a launched process when the thread that started it ends.
            .thread_keep_alive(Duration::MAX)
            .build()?;

        let served = runtime.block_on(async {
            let mut event_loop = EventLoop::new(&open);
            let socket = match (!is_embedded).then(|| Socket::open(&open)).transpose() {
                Ok(socket) => socket,
                Err(error) => {
                    return protocol::write(
                        stream,
                        &Hello { failure: Some(error.to_string()), ..event_loop.hello },
                    );
                }
            };
            event_loop.connect(stream.try_clone()?)?;
            event_loop.run(socket.as_ref(), &self.0).await;
            Ok(())
        });
        runtime.shutdown_timeout(CHECK_INTERVAL);
        served
    }

    /// Stops all processes with their grace. [`Self::run`] returns when they have ended.
    pub fn shut_down(&self) {
        self.0.cancel();
    }
}

struct EventLoop {
    work_dir: WorkDir,
    cgroups: Option<&'static cgroup::Parent>,
    idle_parts: Arc<IdleParts>,
    shared_folders: Arc<SharedFolders>,
    turns: Turns,
    lock: SupervisorLock,
    /// Without the processes.
    hello: Hello,
    processes: BTreeMap<Uuid, Process>,
    agent: Option<Agent>,
    notices: UnboundedSender<Notice>,
    queued_notices: UnboundedReceiver<Notice>,
    lease: Option<Lease>,
    is_ending: bool,
    stops_with_agent: bool,
}

struct Process {
    job: Arc<SupervisedProcess>,
    events: UnboundedSender<Event>,
    started_at: Duration,
    deadlines: Deadlines,
}

impl Process {
    fn send(&self, event: Option<Event>) {
        if event == Some(Event::Freeze) {
            self.send(self.deadlines.stop_by().map(Event::StopBy));
        }
        let _its_tree_has_ended = event.map(|event| self.events.send(event));
    }
}

impl EventLoop {
    fn new(open: &Open) -> Self {
        let work_dir = WorkDir(open.work_dir.clone());
        let found = open.isolate.then(cgroup::Parent::of_this_process);
        let no_limits = found.and_then(|found| found.map_or_else(Some, cgroup::Parent::missing_limit));
        let cgroups = found.and_then(Result::ok);

        // The supervisor probes the runtime, because the work runs in its sandbox and not in the agent's.
        let probe = work_dir.streams().join(Uuid::new_v4().to_string());
        let hello = Hello {
            version: VERSION,
            failure: None,
            no_limits: no_limits.map(str::to_owned),
            denies_devices: cgroups.map(cgroup::Parent::denies_devices),
            runtime: (!open.runtimes.is_empty()).then(|| runtime::find(&open.runtimes, &probe)),
            takes_inputs: true,
            answers_pings: true,
            running: Vec::new(),
        };

        let (notices, queued_notices) = mpsc::unbounded_channel();
        Self {
            lock: SupervisorLock::take(&work_dir.locks(), cgroups),
            shared_folders: Arc::new(SharedFolders::open(work_dir.unpacked())),
            work_dir,
            cgroups,
            idle_parts: Arc::default(),
            turns: Turns::default(),
            hello,
            processes: BTreeMap::new(),
            agent: None,
            notices,
            queued_notices,
            lease: None,
            is_ending: false,
            stops_with_agent: open.stops_with_agent,
        }
    }

    async fn run(mut self, socket: Option<&Socket>, shutdown: &CancellationToken) {
        let mut removed = pin!(OptionFuture::from(socket.map(Socket::removed)).fuse());
        let mut shutdown = pin!(shutdown.cancelled().fuse());
        let mut check = pin!(sleep(CHECK_INTERVAL));

        while !self.processes.is_empty() || (self.agent.is_some() && !self.is_ending) {
            let has_agent = self.agent.is_some();
            tokio::select! {
                biased;
                () = &mut check => {
                    check.as_mut().reset(Instant::now() + self.enforce_deadlines());
                    self.remove_unused();
                }
                () = &mut shutdown => self.end_all(Event::Terminate(StoppedBy::Supervisor)),
                // Without the socket, no agent can adopt the processes.
                Some(()) = &mut removed => self.end_all(Event::Kill(StoppedBy::Supervisor)),
                Some(notice) = self.queued_notices.recv() => self.notify(notice),
                Some(request) = OptionFuture::from(self.agent.as_mut().map(Agent::next_request)) => match request {
                    Some(request) => self.serve(request),
                    None if socket.is_some() && !self.stops_with_agent => self.lose_agent(),
                    None => {
                        self.agent = None;
                        self.end_all(Event::Kill(StoppedBy::Supervisor));
                    }
                },
                Some(Ok(stream)) = OptionFuture::from(socket.map(Socket::accept)), if !has_agent => {
                    let _the_agent_has_gone_again = self.connect(stream);
                }
            }
        }

        self.idle_parts.take_older_than(Duration::ZERO).into_iter().for_each(Parts::remove);
        drop(self.shared_folders.take_unused(Duration::ZERO));
        if let Some(agent) = self.agent {
            agent.flush().await;
        }
    }

    fn remove_unused(&self) {
        let parts = self.idle_parts.take_older_than(PARTS_IDLE_MAX);
        let folders = self.shared_folders.take_unused(FOLDER_IDLE_MAX);
        if !parts.is_empty() || !folders.is_empty() {
            tokio::task::spawn_blocking(move || {
                parts.into_iter().for_each(Parts::remove);
                drop(folders);
            });
        }
    }

    /// Only the agent that has started a build can complete it.
    fn lose_agent(&mut self) {
        self.agent = None;
        for build in self.processes.values().filter(|process| process.job.plan.built_for().is_some()) {
            build.send(Some(Event::Kill(StoppedBy::Supervisor)));
        }
    }

    /// The agent either finds a process in the greeting, or finds its exit on disk.
    fn connect(&mut self, stream: UnixStream) -> io::Result<()> {
        let adoptable = self.processes.values().filter(|process| process.job.plan.built_for().is_none());
        let running = adoptable.map(|Process { job, started_at, .. }| Running {
            allocation: job.plan.allocation.clone(),
            cgroup: job.cgroup.clone(),
            started_at: *started_at,
        });
        self.agent
            .insert(Agent::new(stream, self.turns.clone())?)
            .send(&Hello { running: running.collect(), ..self.hello.clone() });
        Ok(())
    }

    fn notify(&mut self, notice: Notice) {
        if let Notice::Ended { id, .. } = &notice {
            self.processes.remove(id);
        }
        // Without an agent the notice is dropped. The next agent finds what it needs in `Hello` and on disk.
        if let Some(agent) = &self.agent {
            agent.send(&notice);
        }
    }

    fn serve(&mut self, request: Request) {
        match request {
            Request::Ping => self.notify(Notice::Pong),
            Request::Lease(ends_at) => {
                self.lease = Some(Lease { ends_at, length: ends_at.saturating_sub(boot_clock()) });
            }
            Request::Withdraw(id) => self.withdraw(id),
            Request::Freeze(id) => {
                if let Some(process) = self.processes.get_mut(&id) {
                    let event = process.deadlines.halt(self.lease, boot_clock());
                    process.send(event);
                }
            }
            Request::Thaw => {
                for process in self.processes.values_mut() {
                    let event = process.deadlines.thaw(self.lease, boot_clock());
                    process.send(event);
                }
            }
            Request::Terminate(id) => {
                self.withdraw(id);
                self.send_to(id, Event::Terminate(StoppedBy::Cluster));
            }
            Request::Kill(id) => self.send_to(id, Event::Kill(StoppedBy::Cluster)),
            Request::Release(id) => self.release(id),
            Request::Notice { id, notice } => self.send_to(id, Event::Notice(notice)),
            Request::TimeLimit { id, limit } => self.send_to(id, Event::TimeLimit(limit)),
            Request::Signal { id, name } => {
                if let Some(signal) = warnings::signal_named(&name) {
                    self.send_to(id, Event::Signal(signal));
                }
            }
            Request::Exec { id, socket, request } => self.exec(id, socket, request),
            Request::Start(plan) => {
                let id = plan.id;
                if let Err(end) = self.start(plan.into()) {
                    self.notify(Notice::Ended { id, end, details: EndDetails::default() });
                }
            }
        }
    }

    /// Kills the process if its deadline is over. Otherwise it may use its grace until the deadline.
    fn withdraw(&mut self, id: Uuid) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        let is_frozen = process.deadlines.withdraw();
        let is_overdue = process.deadlines.take_due(self.lease, boot_clock()).is_some();
        process.send((is_frozen || is_overdue).then_some(Event::Kill(StoppedBy::Cluster)));
    }

    fn release(&self, id: Uuid) {
        if !self.idle_parts.release(id) && !self.processes.contains_key(&id) {
            let dir = self.work_dir.allocation_dir(id);
            tokio::task::spawn_blocking(move || dir.remove());
        }
    }

    fn may_run(&self, plan: &Plan) -> bool {
        let may_switch_user = self.agent.as_ref().is_some_and(|agent| agent.may_switch_user);
        plan.user.as_ref().is_none_or(|user| may_switch_user && user.is_ordinary())
    }

    fn start(&mut self, plan: Arc<Plan>) -> Result<(), End> {
        if !self.may_run(&plan) {
            return Err(End::NotStarted("this agent may not run work as that user".to_owned()));
        }
        if self.is_ending {
            return Err(End::NotStarted("the supervisor is shutting down".to_owned()));
        }
        if self.lease.is_some_and(|lease| lease.ends_at + plan.keep_for <= boot_clock()) {
            return Err(End::Expired);
        }

        let dir = self.work_dir.allocation_dir(plan.id);
        self.idle_parts.forget(&dir);
        let reuse_key = self.cgroups.and_then(|_| plan.reuse_key());
        let take = |key| self.idle_parts.take(key, plan.wants_temp_dir, plan.may_stay_empty());
        let reused = reuse_key.as_deref().map(take).unwrap_or_default();
        let cgroup = reused.cgroup.as_ref().map(|(cgroup, _)| cgroup.clone());
        let temp_dir = reused.temp_dir.as_ref().map(|(temp_dir, _)| temp_dir.clone());

        let job = Arc::new(SupervisedProcess {
            dir,
            cgroup: cgroup.or_else(|| self.cgroups.map(|parent| parent.child(self.lock.id))),
            temp_dir: temp_dir
                .or_else(|| plan.wants_temp_dir.then(|| TempDir::new(plan.user.clone(), self.lock.id))),
            plan,
            commands: Commands::default(),
            reuse_key,
            idle_parts: Arc::clone(&self.idle_parts),
            shared_folders: Arc::clone(&self.shared_folders),
            turns: self.turns.clone(),
            notices: self.notices.clone(),
        });
        let (events, inbox) = mpsc::unbounded_channel();
        tokio::spawn(Arc::clone(&job).run(inbox, reused));

        let mut deadlines = Deadlines::new(&job.plan);
        let due = deadlines.take_due(self.lease, boot_clock());
        let process = Process { job, events, started_at: boot_clock(), deadlines };
        process.send(due);
        self.processes.insert(process.job.plan.id, process);
        Ok(())
    }

    fn exec(&self, id: Uuid, socket: PathBuf, request: ExecRequest) {
        // An agent that may not switch users is treated as if another user's process did not exist.
        let job = self
            .processes
            .get(&id)
            // A new command would run beside its frozen slot.
            .filter(|process| process.deadlines.is_running())
            .map(|process| &process.job)
            .filter(|job| self.may_run(&job.plan))
            .cloned();
        let streams = self.work_dir.streams();

        tokio::task::spawn_blocking(move || {
            // Without a job the connection closes at once, which tells the agent.
            let agent = with_socket(&streams, &socket, UnixStream::connect);
            if let Some(job) = job
                && let Err(error) = agent.and_then(|agent| job.commands.start(agent, request))
            {
                job.warn(format!("a command cannot be started: {error}"));
            }
        });
    }

    fn send_to(&self, id: Uuid, event: Event) {
        if let Some(process) = self.processes.get(&id) {
            process.send(Some(event));
        }
    }

    fn end_all(&mut self, event: Event) {
        self.is_ending = true;
        self.processes.keys().for_each(|id| self.send_to(*id, event));
    }

    /// Freezes or expires each process that is due. Returns the time until the next check.
    fn enforce_deadlines(&mut self) -> Duration {
        let now = boot_clock();
        let mut pause = CHECK_INTERVAL;
        for process in self.processes.values_mut() {
            let event = process.deadlines.take_due(self.lease, now);
            process.send(event);
            if let Some(next_at) = process.deadlines.next_at(self.lease) {
                pause = pause.min(next_at.saturating_sub(now));
            }
        }
        pause
    }
}
