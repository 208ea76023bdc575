//! The supervisor: the parent of launched processes, which outlives the agent.
//!
//! - It stores their output and their exit status, whether or not an agent is connected.
//! - It kills each process when the last lease that it was told of, and the process's `keep_for`, are over.
//! - It serves one agent at a time, and ends when it has neither an agent nor a process.
//! - It kills all processes when its socket is removed, because no agent could adopt them.
//!
//! Each agent gets a new supervisor for new work, so an upgrade replaces supervisors as their work ends.

pub(super) mod exec;
mod job_paths;
mod output;
mod process;
mod slot;
mod threads;
pub(super) mod unpack;
#[cfg(target_os = "linux")]
mod vfork;
pub(super) mod warnings;
mod watch;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use slotkeeper_api::attempts::StoppedBy;
use uuid::Uuid;

use self::exec::Commands;
use self::process::{Event, Job};
use super::cgroup;
use super::container::runtime;
use super::protocol::{
    self, End, EndDetails, Hello, Notice, Open, Plan, Reader, Request, Running, VERSION, boot_clock,
};
use super::user::peer_may_switch;
use super::work_dir::{WorkDir, with_socket};

/// The longest time between two checks of the deadlines, of the socket, and of whether the supervisor may
/// end.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A handle of a supervisor.
#[derive(Clone, Default)]
pub struct Supervisor(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    processes: BTreeMap<Uuid, Process>,
    agent: Option<Sender<Notice>>,
    lease_ends_at: Option<Duration>,
    is_ending: bool,
}

struct Process {
    events: Sender<Event>,
    commands: Commands,
    is_of_other_user: bool,
    keep_for: Duration,
    /// The description that a connecting agent gets in `Hello`.
    summary: Running,
    has_expired: bool,
}

/// The work directory, cgroups and container runtime that all processes of a supervisor share.
#[derive(Clone)]
struct Environment {
    work_dir: WorkDir,
    cgroups: Option<&'static cgroup::Parent>,
    /// See [`Hello::runtime`].
    runtime: Option<Result<PathBuf, String>>,
}

/// The socket through which later agents connect.
struct Socket {
    listener: UnixListener,
    path: PathBuf,
    inode: u64,
    /// A shared lock of the work directory, by which others can wait for the end of all work in it.
    _lock: File,
}

impl Supervisor {
    /// Serves the agent on `stream` and then its successors, until there is nothing left to supervise.
    /// Blocks.
    pub fn run(&self, stream: &UnixStream) -> io::Result<()> {
        let mut reader = Reader::new(stream)?;
        let Some(open) = reader.expect::<Open>()? else { return Ok(()) };
        let (environment, no_limits) = Environment::new(&open);
        let socket = match Socket::open(&open, &environment.work_dir) {
            Ok(socket) => socket,
            Err(error) => {
                let failure = Some(error.to_string());
                return protocol::write(
                    stream,
                    &Hello {
                        version: VERSION,
                        failure,
                        no_limits,
                        denies_devices: None,
                        runtime: None,
                        takes_job_files: true,
                        running: Vec::new(),
                    },
                );
            }
        };

        let this = self.clone();
        thread::Builder::new().name("deadlines".to_owned()).spawn(move || this.enforce_deadlines())?;

        let mut agent = Some(self.connect(stream, reader, &environment, no_limits)?);
        while !socket.is_removed() {
            let has_agent = agent.as_ref().is_some_and(|serving| !serving.is_finished());
            if self.may_end(has_agent) {
                return std::fs::remove_file(&socket.path);
            } else if has_agent {
                thread::sleep(CHECK_INTERVAL);
            } else if let Some(stream) = socket.accept() {
                // Ignore a failure: the agent has disconnected again, and needs no answer.
                agent = Reader::new(&stream)
                    .and_then(|reader| self.connect(&stream, reader, &environment, None))
                    .ok();
            }
        }

        // Without the socket, no agent can adopt the processes.
        self.end_all(Event::Kill(StoppedBy::Supervisor));
        while !self.state().processes.is_empty() {
            thread::sleep(CHECK_INTERVAL / 10);
        }
        Ok(())
    }

    /// Serves one agent of the same process, and kills all processes when it has gone. The agent enforces the
    /// lease.
    pub(super) fn run_embedded(&self, stream: &UnixStream) -> io::Result<()> {
        let mut reader = Reader::new(stream)?;
        let Some(open) = reader.expect::<Open>()? else { return Ok(()) };
        let (environment, no_limits) = Environment::new(&open);
        let _panicked = self.connect(stream, reader, &environment, no_limits)?.join();
        self.end_all(Event::Kill(StoppedBy::Supervisor));
        Ok(())
    }

    /// Stops all processes with their grace. [`Self::run`] returns when they have ended.
    pub fn shut_down(&self) {
        self.end_all(Event::Terminate(StoppedBy::Supervisor));
    }

    fn end_all(&self, event: Event) {
        let mut state = self.state();
        state.is_ending = true;
        for process in state.processes.values() {
            process.send(event);
        }
    }

    fn may_end(&self, has_agent: bool) -> bool {
        let state = self.state();
        state.processes.is_empty() && (state.is_ending || !has_agent)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Greets an agent, and starts the thread that serves it.
    fn connect(
        &self,
        stream: &UnixStream,
        mut reader: Reader,
        environment: &Environment,
        no_limits: Option<String>,
    ) -> io::Result<thread::JoinHandle<()>> {
        let (notices, queued) = mpsc::channel();
        let may_switch_user = peer_may_switch(stream);
        let denies_devices = environment.cgroups.map(cgroup::Parent::denies_devices);

        // Under one lock, so that the agent either finds a process in this list or finds its exit on disk.
        let running = {
            let mut state = self.state();
            state.agent = Some(notices);
            state.processes.values().map(|process| process.summary.clone()).collect()
        };

        let hello = Hello {
            version: VERSION,
            failure: None,
            no_limits,
            denies_devices,
            runtime: environment.runtime.clone(),
            takes_job_files: true,
            running,
        };
        let stream = stream.try_clone()?;
        thread::Builder::new().name("notices".to_owned()).spawn(move || {
            protocol::write(&stream, &hello)?;
            queued.iter().try_for_each(|notice: Notice| protocol::write(&stream, &notice))
        })?;

        let this = self.clone();
        let environment = environment.clone();
        thread::Builder::new().name("requests".to_owned()).spawn(move || {
            while let Some(request) = reader.next() {
                this.serve(request, &environment, may_switch_user);
            }
            this.state().agent = None;
        })
    }

    /// Sends an event to the thread of a process, unless the process has ended.
    fn send_to(&self, id: Uuid, event: Event) {
        if let Some(process) = self.state().processes.get(&id) {
            process.send(event);
        }
    }

    /// Handles one request of the agent.
    fn serve(&self, request: Request, environment: &Environment, may_switch_user: bool) {
        match request {
            Request::Lease(ends_at) => self.state().lease_ends_at = Some(ends_at),
            Request::Terminate(id) => self.send_to(id, Event::Terminate(StoppedBy::Cluster)),
            Request::Kill(id) => self.send_to(id, Event::Kill(StoppedBy::Cluster)),
            Request::Notice { id, notice } => self.send_to(id, Event::Notice(notice)),
            Request::Signal { id, name } => {
                if let Some(signal) = warnings::signal_named(&name) {
                    self.send_to(id, Event::Signal(signal));
                }
            }
            Request::Exec { id, socket, request } => {
                // An agent that may not switch users is treated as if another user's process did not exist.
                let commands = match self.state().processes.get(&id) {
                    Some(process) if may_switch_user || !process.is_of_other_user => process.commands.clone(),
                    _ => Commands::default(),
                };

                let agent = with_socket(&environment.work_dir.streams(), &socket, UnixStream::connect);
                if let Err(error) = agent.and_then(|agent| commands.start(agent, request)) {
                    self.notify(Notice::Warning {
                        id,
                        text: format!("a command cannot be started: {error}"),
                    });
                }
            }
            Request::Start(plan)
                if plan.user.as_ref().is_some_and(|user| !(may_switch_user && user.is_ordinary())) =>
            {
                let end = End::NotStarted("this agent may not run work as that user".to_owned());
                self.ended(plan.id, end, EndDetails::default());
            }
            Request::Start(plan) => {
                let id = plan.id;
                if let Err(end) = self.start(*plan, environment) {
                    self.ended(id, end, EndDetails::default());
                }
            }
        }
    }

    /// Starts the thread that runs and watches the process of `plan`.
    fn start(&self, plan: Plan, environment: &Environment) -> Result<(), End> {
        let mut state = self.state();
        if state.is_ending {
            return Err(End::NotStarted("the supervisor is shutting down".to_owned()));
        }
        if state.lease_ends_at.is_some_and(|end| end + plan.keep_for <= boot_clock()) {
            return Err(End::Expired);
        }

        let (events, inbox) = mpsc::channel();
        let cgroup = environment.cgroups.map(cgroup::Parent::child);
        let summary =
            Running { allocation: plan.allocation.clone(), cgroup: cgroup.clone(), started_at: boot_clock() };
        let id = plan.id;
        let keep_for = plan.keep_for;
        let dir = environment.work_dir.of(plan.id);
        let commands = Commands::default();
        let is_of_other_user = plan.user.is_some();
        let job = Job {
            plan: Arc::new(plan),
            commands: commands.clone(),
            dir,
            cgroup,
            supervisor: self.clone(),
            events: events.clone(),
            inbox,
        };

        let spawned = threads::run(|| job.run());
        spawned.map_err(|error| End::NotStarted(format!("no thread for the process: {error}")))?;
        state.processes.insert(
            id,
            Process { events, commands, is_of_other_user, keep_for, summary, has_expired: false },
        );
        Ok(())
    }

    fn notify(&self, notice: Notice) {
        // Without an agent the notice is dropped. The next agent finds what it needs in `Hello` and on disk.
        if let Some(agent) = &self.state().agent {
            let _ = agent.send(notice);
        }
    }

    fn ended(&self, id: Uuid, end: End, details: EndDetails) {
        let mut state = self.state();
        state.processes.remove(&id);
        if let Some(agent) = &state.agent {
            let _ = agent.send(Notice::Ended { id, end, details });
        }
    }

    /// Expires each process whose lease and `keep_for` are over. Touches no file, so that a hanging disk
    /// cannot delay it.
    fn enforce_deadlines(&self) {
        loop {
            let mut pause = CHECK_INTERVAL;
            let mut state = self.state();
            let now = boot_clock();
            let lease_ends_at = state.lease_ends_at;
            for process in state.processes.values_mut().filter(|process| !process.has_expired) {
                let Some(deadline) = lease_ends_at.map(|end| end + process.keep_for) else { continue };
                process.has_expired = deadline <= now;
                if process.has_expired {
                    process.send(Event::Expire);
                } else {
                    pause = pause.min(deadline - now);
                }
            }

            drop(state);
            thread::sleep(pause);
        }
    }
}

impl Process {
    fn send(&self, event: Event) {
        // A closed channel means that the process tree has ended.
        let _ = self.events.send(event);
    }
}

impl Environment {
    /// Also returns why there are no cgroups, if the agent wants them.
    fn new(open: &Open) -> (Self, Option<String>) {
        let found = open.isolate.then(cgroup::Parent::of_this_process);
        let no_limits = found.and_then(|found| found.map_or_else(Some, cgroup::Parent::missing_limit));
        let no_limits = no_limits.map(str::to_owned);

        let work_dir = WorkDir(open.work_dir.clone());
        // The supervisor probes the runtime, because the work runs in its sandbox and not in the agent's.
        let probe = work_dir.streams().join(Uuid::new_v4().to_string());
        let runtime = (!open.runtimes.is_empty()).then(|| runtime::find(&open.runtimes, &probe));
        (Self { work_dir, cgroups: found.and_then(Result::ok), runtime }, no_limits)
    }
}

impl Socket {
    fn open(open: &Open, work_dir: &WorkDir) -> io::Result<Self> {
        if open.version != VERSION {
            return Err(io::Error::other(format!(
                "it has version {VERSION}, and the agent {}",
                open.version
            )));
        }

        let lock = File::open(&work_dir.0)?;
        // On a file system without locks, other programs only lose the ability to wait for the work.
        let _ = lock.try_lock_shared();

        let name = format!("{:08x}", Uuid::new_v4().as_fields().0);
        let listener = with_socket(&work_dir.sockets(), Path::new(&name), UnixListener::bind)?;
        let path = work_dir.sockets().join(name);
        Ok(Self { listener, inode: path.metadata()?.ino(), path, _lock: lock })
    }

    fn is_removed(&self) -> bool {
        match self.path.metadata() {
            Ok(found) => found.ino() != self.inode,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Waits for a connection, for one check interval.
    fn accept(&self) -> Option<UnixStream> {
        let timeout = Timespec::try_from(CHECK_INTERVAL).ok()?;
        let ready = rustix::event::poll(&mut [PollFd::new(&self.listener, PollFlags::IN)], Some(&timeout));
        if ready.ok()? == 0 {
            return None;
        }

        self.listener.accept().ok().map(|(stream, _)| stream)
    }
}
