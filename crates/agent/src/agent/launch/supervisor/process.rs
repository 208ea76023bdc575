//! Supervises one launched process on a thread of its own, from its start until its whole tree is gone.
//!
//! The process is reaped last. Until then its id, which is also the id of its session, cannot be reused.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};
use slotkeeper_api::attempts::TERMINATION_MESSAGE_BYTES_MAX;
use slotkeeper_api::attempts::{LEFT_PROCESSES, StoppedBy};
use slotkeeper_api::launch::Exit;
use slotkeeper_api::launch_terms::LaunchTerms;
use slotkeeper_api::stop::StopNotice;

use super::super::results::export::export;
use super::Supervisor;
use super::exec::Commands;
use super::output::{Output, Pipes, open_pipes};
use super::slot::Slot;
use super::watch::Watch;
use crate::agent::launch::cgroup::Cgroup;
use crate::agent::launch::protocol::{End, EndDetails, Notice, Plan};
use crate::agent::launch::tree::{KILL_TIMEOUT, Tree};
use crate::agent::launch::user::remove_owned;
use crate::agent::launch::work_dir::{AllocationDir, Processes, TERMINATION_MESSAGE_FILE, boot_id};

const STDERR_WITHHELD: &str = "slotkeeper: this launcher has secrets; see `slotkeeper logs --stderr`\n";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Exited { is_success: bool },
    OutOfMemory,
    Notice(Option<StopNotice>),
    Signal(Signal),
    Terminate(StoppedBy),
    Kill(StoppedBy),
    Expire,
}

pub(super) struct Job {
    pub(super) plan: Arc<Plan>,
    pub(super) commands: Commands,
    pub(super) dir: AllocationDir,
    /// It does not exist yet.
    pub(super) cgroup: Option<Cgroup>,
    pub(super) supervisor: Supervisor,
    pub(super) events: Sender<Event>,
    pub(super) inbox: Receiver<Event>,
}

impl Job {
    pub(super) fn run(self) {
        let (end, details) =
            self.supervise().unwrap_or_else(|problem| (End::NotStarted(problem), EndDetails::default()));
        if let Some(Err(error)) = self.cgroup.as_ref().map(Cgroup::remove) {
            self.warn(format!("its cgroup cannot be removed: {error}"));
        }
        // On a full disk the scratch files may be what stands in the way. The agent removes them too.
        let record = || self.dir.mark_exited(end.clone(), details.clone());
        if let Err(error) = record().or_else(|_| remove_owned(&self.dir.scratch()).and_then(|()| record())) {
            self.warn(format!("its end cannot be recorded: {error}"));
        }
        self.supervisor.ended(self.plan.id, end, details);
    }

    fn warn(&self, text: String) {
        self.supervisor.notify(Notice::Warning { id: self.plan.id, text });
    }

    /// Runs the process to its end.
    fn supervise(&self) -> Result<(End, EndDetails), String> {
        let mut record = Processes { cgroup: self.cgroup.clone(), leader: None, boot_id: boot_id() };
        let (slot, pid, pipes) = self.spawn(&record)?;
        let mut tree = Tree::of_child(pid, &self.dir.0, self.cgroup.clone());
        record.leader = tree.leader();
        // A cgroup lists the processes without the first one's id, and replacing a file makes ext4 write it.
        let recorded = if self.cgroup.is_some() { Ok(()) } else { self.dir.mark_running(&record) };
        let watched = recorded.and_then(|()| {
            notify_on_exit(pid, self.events.clone())?;
            let supervisor = self.supervisor.clone();
            let id = self.plan.id;
            let warn = move |text| supervisor.notify(Notice::Warning { id, text });
            Output::capture(pipes, &self.dir, &self.plan, warn)
        });
        let mut watch = Watch {
            plan: &self.plan,
            pid,
            tree: &mut tree,
            cgroup: self.cgroup.as_ref(),
            inbox: &self.inbox,
            commands: &self.commands,
            details: EndDetails::default(),
            has_expired: false,
            ending_signal: None,
        };
        if watched.is_ok() {
            self.commands.open(Arc::clone(&slot));
            self.supervisor.notify(Notice::Started { id: self.plan.id, cgroup: self.cgroup.clone() });
        }
        let may_have_processes = watched.is_err() || watch.run();
        let Watch { mut details, has_expired, ending_signal, .. } = watch;
        // A process that keeps forking can escape a search, but not a signal to its group.
        let _ = rustix::process::kill_process_group(pid, Signal::KILL);
        while may_have_processes && let Err(left) = tree.kill() {
            let problem = format!("{left} processes still run {KILL_TIMEOUT:?} after SIGKILL");
            self.supervisor.notify(Notice::Stuck { id: self.plan.id, problem });
        }
        let reaped = reap(pid);
        let status = reaped.map(|reaped| reaped.status);
        details.memory_peak_bytes =
            details.memory_peak_bytes.max(reaped.map_or(0, |own| self.peak_bytes(own)));
        // A cgroup also counts the processes that no parent has waited for.
        let cpu_time = self.cgroup.as_ref().and_then(Cgroup::cpu_time);
        let cpu_time = cpu_time.max(reaped.map(|reaped| reaped.cpu_time));
        details.cpu_ms = cpu_time.and_then(|time| u64::try_from(time.as_millis()).ok());
        details.termination_message = self.termination_message();
        self.export_results(&slot);
        let output = watched.map_err(|error| format!("the process cannot be supervised: {error}"))?;
        let mut exit = self.exit(status, ending_signal, output.finish());
        if details.left_processes && exit.code == Some(0) {
            exit.stderr_tail.push_str(LEFT_PROCESSES);
        }
        let end = match details.stopped_by {
            _ if has_expired => End::Expired,
            Some(_) => End::Stopped(exit),
            None => End::Exited(exit),
        };
        Ok((end, details))
    }

    /// The first node of a Slurm job leaves its steps in a file, so that they outlast a kill. Such a job asks
    /// for a token, so other work is spared the look.
    fn termination_message(&self) -> Option<String> {
        if !LaunchTerms(&self.plan.env).wants_token() || self.plan.container.is_some() {
            return None;
        }
        self.dir.read_scratch(TERMINATION_MESSAGE_FILE, TERMINATION_MESSAGE_BYTES_MAX)
    }

    fn export_results(&self, slot: &Slot) {
        if let Some(container) = &slot.container
            && self.plan.is_task
            && let Err(error) = export(&self.dir, &container.root, &slot.start_dir(), &self.plan.results)
        {
            self.warn(format!("its files cannot be copied out of its container: {error}"));
        }
    }

    /// The kernel's peak of a process includes the supervisor's, from the moment before its program ran.
    fn peak_bytes(&self, reaped: Reaped) -> u64 {
        // SAFETY: all zeros are a valid `rusage`.
        let mut own: libc::rusage = unsafe { std::mem::zeroed() };
        // SAFETY: the pointer is valid during the call.
        unsafe { libc::getrusage(libc::RUSAGE_SELF, &raw mut own) };
        let may_be_inherited = reaped.resident_peak_bytes <= resident_peak_bytes(&own);
        let of_cgroup = self.cgroup.as_ref().filter(|_| may_be_inherited).and_then(Cgroup::memory_peak_bytes);
        reaped.resident_peak_bytes.min(of_cgroup.unwrap_or(u64::MAX))
    }

    fn was_out_of_memory(&self) -> bool {
        self.cgroup.as_ref().is_some_and(Cgroup::was_out_of_memory)
    }

    fn exit(&self, status: Option<ExitStatus>, ending_signal: Option<Signal>, stderr_tail: String) -> Exit {
        let out_of_memory = self.was_out_of_memory();
        // Work that has lost a process, or was told to stop, has not succeeded, whatever its first process
        // says.
        let cause = out_of_memory.then_some(Signal::KILL).or(ending_signal);
        let (code, signal) = match status {
            Some(status) if cause.is_some() && status.success() => (None, cause.map(Signal::as_raw)),
            Some(status) => (status.code(), status.signal()),
            None => (None, None),
        };
        // The tail enters the replicated state, and a program can print a secret in any form.
        let is_withheld = self.plan.has_secrets && !stderr_tail.is_empty();
        let stderr_tail = if is_withheld { STDERR_WITHHELD.to_owned() } else { stderr_tail };
        Exit { code, signal, out_of_memory, stderr_tail }
    }

    fn spawn(&self, record: &Processes) -> Result<(Arc<Slot>, Pid, Pipes), String> {
        let (slot, entries) = Slot::prepare(Arc::clone(&self.plan), self.dir.clone(), record)?;
        let opened = open_pipes(super::job_paths::open(&slot)?, &self.plan);
        let (pipes, stdio) = opened.map_err(|error| format!("no pipe for the process: {error}"))?;
        let pid = slot.spawn_first(stdio, &entries)?;
        Ok((Arc::new(slot), pid, pipes))
    }
}

/// Sends `Exited` when the process ends, without reaping it.
pub(super) fn notify_on_exit(pid: Pid, exits: Sender<Event>) -> io::Result<()> {
    let wait = move || {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        // Any other error means that the supervisor has reaped the process already.
        let status = rustix::io::retry_on_intr(|| rustix::process::waitid(WaitId::Pid(pid), options));
        let is_success = status.ok().flatten().is_some_and(|status| status.exit_status() == Some(0));
        let _ = exits.send(Event::Exited { is_success });
    };
    super::threads::run(wait)
}

/// An ended process. The amounts include the children that it has waited for.
#[derive(Clone, Copy)]
pub(super) struct Reaped {
    pub(super) status: ExitStatus,
    resident_peak_bytes: u64,
    cpu_time: std::time::Duration,
}

/// Waits for the process.
pub(super) fn reap(pid: Pid) -> Option<Reaped> {
    let mut status = 0;
    // SAFETY: all zeros are a valid `rusage`.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are valid during the call.
    while unsafe { libc::wait4(pid.as_raw_pid(), &raw mut status, 0, &raw mut usage) } < 0 {
        if io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return None;
        }
    }
    let micros = |time: libc::timeval| {
        u64::try_from(time.tv_sec).unwrap_or(0) * 1_000_000 + u64::try_from(time.tv_usec).unwrap_or(0)
    };
    Some(Reaped {
        status: ExitStatus::from_raw(status),
        resident_peak_bytes: resident_peak_bytes(&usage),
        cpu_time: std::time::Duration::from_micros(micros(usage.ru_utime) + micros(usage.ru_stime)),
    })
}

fn resident_peak_bytes(usage: &libc::rusage) -> u64 {
    let unit_bytes = if cfg!(target_os = "macos") { 1 } else { 1024 };
    u64::try_from(usage.ru_maxrss).unwrap_or(0) * unit_bytes
}
