//! Supervises one launched process on a thread of its own, from its start until its whole tree is gone.
//!
//! The process is reaped last. Until then its id, which is also the id of its session, cannot be reused.

use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};
use tokio::sync::watch;
use tracing::{info, warn};

use super::cgroup::Cgroup;
use super::config::LaunchConfig;
use super::output::Output;
use super::tree::{KILL_TIMEOUT, Pauses, Tree};
use super::work_dir::{Record, WorkDir};
use crate::api::launch::Exit;
use crate::api::resources::Profile;

/// Everything needed to run one process.
pub(super) struct Plan {
    pub(super) command: Command,
    /// The directory of the allocation.
    pub(super) dir: PathBuf,
    pub(super) profile: Profile,
    pub(super) stop_grace: Duration,
    pub(super) config: Arc<LaunchConfig>,
    pub(super) work_dir: Arc<WorkDir>,
    /// It does not exist yet.
    pub(super) cgroup: Option<Cgroup>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Exited,
    Terminate,
    Kill,
}

#[derive(Debug, Clone)]
enum Progress {
    Starting,
    NotStarted(String),
    Running,
    /// Processes have survived SIGKILL so far.
    Stuck(String),
    Ended,
}

/// A handle of a supervised process.
#[derive(Debug, Clone)]
pub(super) struct Process {
    events: Sender<Event>,
    progress: watch::Receiver<Progress>,
}

impl Process {
    /// Starts the process. Calls `exited` if it ends without being told to, once its tree is gone.
    pub(super) fn start(plan: Plan, exited: impl FnOnce(Exit) + Send + 'static) -> io::Result<Self> {
        let (events, inbox) = mpsc::channel();
        let (report, progress) = watch::channel(Progress::Starting);
        let exits = events.clone();
        thread::Builder::new().name("launch".to_owned()).spawn(move || {
            let (work_dir, dir) = (Arc::clone(&plan.work_dir), plan.dir.clone());
            let outcome = supervise(plan, exits, &inbox, &report);
            work_dir.mark_ended(&dir);
            match outcome {
                Ok(exit) => {
                    report.send_replace(Progress::Ended);
                    if let Some(exit) = exit {
                        exited(exit);
                    }
                }
                Err(problem) => drop(report.send_replace(Progress::NotStarted(problem))),
            }
            work_dir.remove_old();
        })?;
        Ok(Self { events, progress })
    }

    /// Sends SIGTERM to the tree, and SIGKILL after the grace.
    pub(super) fn terminate(&self) {
        // A closed channel means that the tree is gone.
        let _ = self.events.send(Event::Terminate);
    }

    /// Sends SIGKILL to the tree.
    pub(super) fn kill(&self) {
        let _ = self.events.send(Event::Kill);
    }

    pub(super) async fn started(mut self) -> Result<(), String> {
        match self.progress.wait_for(|progress| !matches!(progress, Progress::Starting)).await.as_deref() {
            Ok(Progress::NotStarted(problem)) => Err(problem.clone()),
            Ok(_) => Ok(()),
            Err(_) => Err(SUPERVISOR_FAILED.to_owned()),
        }
    }

    /// Waits until the tree is gone, or has survived SIGKILL.
    pub(super) async fn ended(mut self) -> Result<(), String> {
        let is_over = |progress: &Progress| !matches!(progress, Progress::Starting | Progress::Running);
        match self.progress.wait_for(is_over).await.as_deref() {
            Ok(Progress::Stuck(problem)) => Err(problem.clone()),
            Ok(_) => Ok(()),
            Err(_) => Err(SUPERVISOR_FAILED.to_owned()),
        }
    }
}

const SUPERVISOR_FAILED: &str = "the thread that supervises the process has failed";

/// Runs the process to its end. Returns its exit if it ended by itself.
fn supervise(
    mut plan: Plan,
    exits: Sender<Event>,
    inbox: &Receiver<Event>,
    report: &watch::Sender<Progress>,
) -> Result<Option<Exit>, String> {
    let cgroup = plan.cgroup.clone();
    let mut record = Record { cgroup: cgroup.clone(), leader: None };
    let mut child =
        spawn(&mut plan, &record).inspect_err(|_| cgroup.iter().for_each(|cgroup| drop(cgroup.remove())))?;
    let pid = Pid::from_child(&child);
    let mut tree = Tree::of_child(pid, &plan.dir, cgroup.clone());
    record.leader = tree.leader();
    let watched = plan.work_dir.mark_running(&plan.dir, &record).and_then(|()| {
        notify_on_exit(pid, exits)?;
        Output::capture(&mut child, &plan.dir, &plan.config)
    });
    let mut cause = Event::Kill;
    if watched.is_ok() {
        info!(pid = child.id(), dir = %plan.dir.display(), "process started");
        report.send_replace(Progress::Running);
        cause = inbox.recv().unwrap_or(Event::Kill);
    }
    if cause == Event::Terminate {
        terminate(&mut tree, plan.stop_grace, inbox);
    }
    while let Err(left) = tree.kill() {
        let problem = format!("{left} processes still run {KILL_TIMEOUT:?} after SIGKILL");
        warn!(dir = %plan.dir.display(), "{problem}");
        report.send_replace(Progress::Stuck(problem));
    }
    let status = child.wait();
    let was_out_of_memory = cgroup.as_ref().is_some_and(Cgroup::was_out_of_memory);
    cgroup.iter().for_each(|cgroup| drop(cgroup.remove()));
    let output = watched.map_err(|error| format!("the process cannot be supervised: {error}"))?;
    let status = status.ok();
    let exit = Exit {
        code: status.and_then(|status| status.code()),
        signal: status.and_then(|status| status.signal()),
        out_of_memory: was_out_of_memory && !status.is_some_and(|status| status.success()),
        stderr_tail: output.finish(),
    };
    let (code, signal, out_of_memory) = (exit.code, exit.signal, exit.out_of_memory);
    info!(pid = child.id(), code, signal, out_of_memory, "process ended");
    Ok((cause == Event::Exited).then_some(exit))
}

fn spawn(plan: &mut Plan, record: &Record) -> Result<Child, String> {
    // The record comes first, so that a restarted agent finds whatever follows it.
    let cwd = plan.work_dir.create(&plan.dir, record);
    let cwd = cwd.map_err(|error| format!("`{}` cannot be created: {error}", plan.dir.display()))?;
    let entries = record.cgroup.as_ref().map(|cgroup| cgroup.create(&plan.profile)).transpose();
    let entries = entries.map_err(|error| format!("the cgroup cannot be created: {error}"))?;
    let command = &mut plan.command;
    command.current_dir(cwd).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    confine(command, entries.unwrap_or_default());
    command.spawn().map_err(|error| format!("`{}` did not start: {error}", command.get_program().display()))
}

/// Puts the process into its own session and its cgroups before it runs, so that no child of it can miss them.
fn confine(command: &mut Command, cgroup_entries: Vec<File>) {
    let enter = move || -> io::Result<()> {
        rustix::process::setsid()?;
        // A killed agent cannot stop its work when the lease ends. The kernel sends this signal when the
        // spawning thread ends, and that thread outlives the process otherwise.
        #[cfg(target_os = "linux")]
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        for entry in &cgroup_entries {
            rustix::io::write(entry, b"0")?;
        }
        Ok(())
    };
    // SAFETY: between fork and exec the closure only makes system calls. It takes no lock and does not allocate.
    unsafe { command.pre_exec(enter) };
}

/// Sends `Exited` when the process ends, without reaping it.
fn notify_on_exit(pid: Pid, exits: Sender<Event>) -> io::Result<()> {
    let wait = move || {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        // Any other error means that the supervisor has reaped the process already.
        let _ = rustix::io::retry_on_intr(|| rustix::process::waitid(WaitId::Pid(pid), options));
        let _ = exits.send(Event::Exited);
    };
    thread::Builder::new().name("launch-wait".to_owned()).spawn(wait).map(drop)
}

/// Sends SIGTERM and waits until the tree is gone, the grace is over, or `Kill` arrives.
fn terminate(tree: &mut Tree, grace: Duration, inbox: &Receiver<Event>) {
    tree.signal(Signal::TERM);
    let (began, mut pauses, mut has_exited) = (Instant::now(), Pauses::default(), false);
    while let Some(left) = grace.checked_sub(began.elapsed()) {
        match inbox.recv_timeout(pauses.advance().min(left)) {
            Ok(Event::Kill) => return,
            Ok(Event::Exited) => has_exited = true,
            Ok(Event::Terminate) | Err(_) => {}
        }
        if has_exited && tree.members().is_empty() {
            return;
        }
    }
}
