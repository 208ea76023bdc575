//! Supervises one launched process, from its start until its whole tree is gone.
//!
//! The process is reaped last. Until then its id, which is also the id of its session, cannot be reused.

use std::collections::VecDeque;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use slotkeeper_api::workload::attempts::{LEFT_PROCESSES, TERMINATION_MESSAGE_BYTES_MAX};
use slotkeeper_api::workload::launch::Exit;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use super::super::results::export::export;
use super::super::results::survey;
use super::super::results::writers::Writers;
use super::child::{Reaped, blocking, reap};
use super::exec::Commands;
use super::failure::SpawnError;
use super::memory::MemoryPeak;
use super::output::{Closed, Output};
use super::reuse::{CgroupFiles, IdleParts, Parts};
use super::slot::Slot;
use super::turns::Turns;
use super::watch::{Event, Outcome, Watch};
use crate::launch::inputs::stdin::Feeder;
use crate::launch::plan::temp_dir::TempDir;
use crate::launch::process::cgroup::{self, Cgroup};
use crate::launch::process::protocol::{End, EndDetails, Notice, Plan};
use crate::launch::process::tree::{KILL_TIMEOUT, Tree};
use crate::launch::shared_folder::SharedFolders;
use crate::launch::shared_folder::unmount::unmount;
use crate::launch::user::remove_owned;
use crate::launch::work_dir::{AllocationDir, TERMINATION_MESSAGE_FILE};

const STDERR_WITHHELD: &str = "slotkeeper: this work has secrets; see `slotkeeper logs --stderr`\n";

/// The status of a task that has exited with 0, but whose output or results are not whole: `EX_IOERR`.
const NOT_WHOLE: i32 = 74;
const OUTPUT_LOST: &str = "some of its output could not be written, as on a full disk";

struct Started {
    slot: Arc<Slot>,
    parts: Parts,
    pid: Pid,
    tree: Tree,
    output: Output,
    stdin: Feeder,
    /// The events that arrived before the start.
    early: VecDeque<Event>,
}

/// How work has ended without a process.
struct Unstarted(End, EndDetails);

impl From<SpawnError> for Unstarted {
    fn from(error: SpawnError) -> Self {
        Self(End::NotStarted(error.to_string()), EndDetails::default())
    }
}

/// Returns once the process may start: no stop has arrived, and it is not frozen. Blocks.
fn await_clearance(inbox: &mut UnboundedReceiver<Event>) -> Result<VecDeque<Event>, Unstarted> {
    let mut early = VecDeque::new();
    let mut is_frozen = false;
    loop {
        let event =
            if is_frozen { inbox.blocking_recv().or(Some(Event::Expire)) } else { inbox.try_recv().ok() };
        match event {
            None => return Ok(early),
            Some(Event::StopBy(_) | Event::Freeze) => is_frozen = true,
            Some(Event::Thaw) => is_frozen = false,
            Some(Event::Expire) => return Err(Unstarted(End::Expired, EndDetails::default())),
            Some(Event::Terminate(cause) | Event::Kill(cause)) => {
                let exit = Exit {
                    signal: Some(Signal::TERM.as_raw()),
                    code: None,
                    out_of_memory: false,
                    stderr_tail: String::new(),
                };
                let details = EndDetails { stopped_by: Some(cause), ..EndDetails::default() };
                return Err(Unstarted(End::Stopped(exit), details));
            }
            Some(event) => early.push_back(event),
        }
    }
}

pub(super) struct SupervisedProcess {
    pub(super) plan: Arc<Plan>,
    pub(super) commands: Commands,
    pub(super) dir: AllocationDir,
    pub(super) cgroup: Option<Cgroup>,
    pub(super) temp_dir: Option<TempDir>,
    /// `None` if it passes nothing on to later tasks.
    pub(super) reuse_key: Option<String>,
    pub(super) idle_parts: Arc<IdleParts>,
    pub(super) shared_folders: Arc<SharedFolders>,
    pub(super) turns: Turns,
    pub(super) notices: UnboundedSender<Notice>,
}

impl SupervisedProcess {
    /// Runs on the event loop. `reused` has what earlier tasks have passed on.
    pub(super) async fn run(self: Arc<Self>, mut inbox: UnboundedReceiver<Event>, reused: Parts) {
        let (started, inbox) = self.in_turn(|process| (process.spawn(&mut inbox, reused), inbox)).await;
        let Started { slot, parts, pid, tree, mut output, stdin, early } = match started {
            Ok(started) => started,
            Err(Unstarted(end, details)) => {
                let finish = |process: &Self| {
                    let _it_has_no_results = unmount(&process.dir, &[]);
                    process.finish(end, details, Parts::default());
                };
                return self.in_turn(finish).await;
            }
        };

        let process = Arc::clone(&self);
        output.copy(&self.turns, move |text| process.warn(text));
        self.commands.open(Arc::clone(&slot));
        // The cluster knows no allocation to which it could charge a build.
        let metered = if self.plan.built_for().is_none() { self.cgroup.clone() } else { None };
        self.notify(Notice::Started { id: self.plan.id, cgroup: metered });

        // Watch the process until it has exited or was stopped.
        let peak = parts.peak();
        let tell = |text: String| {
            output.add_note(&text);
            self.warn(text);
        };
        let (mut outcome, remaining_tree) =
            Watch::run(&slot, peak, pid, tree, (early, inbox), &self.commands, &tell).await;
        if let Some(cgroup) = &self.cgroup {
            outcome.memory.sample(cgroup, peak);
        }

        // A process that keeps forking can escape a search, but not a signal to its group.
        let _ = rustix::process::kill_process_group(pid, Signal::KILL);
        if let Some(tree) = remaining_tree {
            let process = Arc::clone(&self);
            blocking(move || process.kill(tree)).await;
        }

        drop(stdin);
        output.drain().await;
        self.in_turn(move |process| process.collect(slot, parts, pid, outcome, output.close())).await;
    }

    async fn in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        step: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let process = Arc::clone(self);
        self.turns.run(move || step(&process)).await
    }

    fn notify(&self, notice: Notice) {
        let _the_supervisor_has_ended = self.notices.send(notice);
    }

    pub(super) fn warn(&self, text: String) {
        self.notify(Notice::Warning { id: self.plan.id, text });
    }

    /// Prepares the slot and starts its first process. Blocks.
    fn spawn(&self, inbox: &mut UnboundedReceiver<Event>, mut parts: Parts) -> Result<Started, Unstarted> {
        let slot = Slot::prepare(self, &mut parts)?;

        let (stdin, reader) = Feeder::open(&self.dir, &self.plan).map_err(SpawnError::Streams)?;
        let (output, [stdout, stderr]) = Output::open(super::job_paths::open(&slot)?, &self.dir, &self.plan)
            .map_err(SpawnError::Streams)?;

        // The preparation can take long, and the work may have been cancelled meanwhile.
        let early = await_clearance(inbox)?;
        let pid = slot.spawn_first([reader, stdout, stderr], &parts.cgroup_entries())?;
        if self.reuse_key.is_none() {
            parts.close_unshared();
        }

        let tree = Tree::of_child(pid, &self.dir.0, self.cgroup.clone());
        // A cgroup lists the processes without the first one's id.
        if self.cgroup.is_none()
            && let Err(error) = self.dir.mark_started(tree.leader())
        {
            self.kill(tree);
            reap(pid);
            return Err(SpawnError::Supervision(error).into());
        }
        Ok(Started { slot: Arc::new(slot), parts, pid, tree, output, stdin, early })
    }

    /// Blocks until the whole tree is gone, and reports the slot as stuck while it is not.
    fn kill(&self, mut tree: Tree) {
        while let Err(left) = tree.kill() {
            let problem = format!("{left} processes still run {KILL_TIMEOUT:?} after SIGKILL");
            self.notify(Notice::Stuck { id: self.plan.id, problem });
        }
    }

    /// Collects the status, the use of resources and the results of a tree that has ended.
    fn collect(&self, slot: Arc<Slot>, parts: Parts, pid: Pid, outcome: Outcome, output: Closed) {
        let Outcome { mut details, memory, has_expired, ending_signal, killed } = outcome;
        let reaped = reap(pid);
        // A cgroup also counts the processes that no parent has waited for.
        let cgroup_time = self.cgroup.as_ref().and_then(Cgroup::cpu_time);
        let cpu_time = cgroup_time.max(reaped.map(|reaped| reaped.cpu_time));
        details.cpu_ms = cpu_time.and_then(|time| u64::try_from(time.as_millis()).ok());

        details.termination_message = self.termination_message();
        self.export_results(&slot);

        let mut exit =
            self.exit(reaped.map(|reaped| reaped.status), ending_signal, output.stderr_tail.clone());
        details.memory_peak_bytes = self.peak_bytes(&memory, reaped, exit.out_of_memory);

        // A success counts only if its output and results are complete.
        let is_success = exit.code == Some(0) && details.stopped_by.is_none();
        let problem = is_success.then(|| self.what_is_not_whole(output.has_lost_output, killed.as_ref()));
        let problem = problem.flatten().or(self.unmount(&slot));
        // The container must be gone before the agent removes its files.
        drop(slot);
        if is_success && let Some(problem) = problem {
            exit.code = Some(NOT_WHOLE);
            exit.stderr_tail += &format!("\nslotkeeper: the task exited with 0, but {problem}\n");
        }
        if details.left_processes && exit.code == Some(0) {
            exit.stderr_tail.push_str(LEFT_PROCESSES);
        }

        let end = match details.stopped_by {
            _ if has_expired => End::Expired,
            Some(_) => End::Stopped(exit),
            None => End::Exited(exit),
        };
        let may_pass_on = self.reuse_key.is_some() && matches!(end, End::Exited(Exit { code: Some(0), .. }));
        let reusable =
            if may_pass_on { Self::reusable(parts, cgroup_time, &output) } else { Parts::default() };
        self.finish(end, details, reusable);
    }

    /// Ends the overlay on a shared folder. Returns why results may be missing afterwards.
    fn unmount(&self, slot: &Slot) -> Option<String> {
        let error = unmount(&self.dir, slot.shared_folder.as_ref()?.links()).err()?;
        Some(format!("its files cannot be copied out of the job's shared folder: {error}"))
    }

    fn what_is_not_whole(&self, has_lost_output: bool, killed: Option<&Writers>) -> Option<String> {
        if self.plan.is_task && has_lost_output {
            return Some(OUTPUT_LOST.to_owned());
        }
        if self.plan.results.is_empty() {
            return None;
        }
        survey::cut_results(&self.dir, &self.plan, killed)
    }

    /// Those of `parts` that the next task can have, after a success that has used `cpu_time`.
    fn reusable(mut parts: Parts, cpu_time: Option<Duration>, output: &Closed) -> Parts {
        let reset = |(cgroup, files): (Cgroup, CgroupFiles)| {
            Some((cgroup.reset(cpu_time?, files.peak.as_ref()?)?, files))
        };
        Parts {
            cgroup: parts.cgroup.and_then(reset),
            temp_dir: parts.temp_dir.take_if(|(temp_dir, folder)| folder.is_as_new(temp_dir.path())),
            directory: parts.directory.take_if(|directory| output.is_empty && directory.is_as_new()),
        }
    }

    /// Records the end, keeps `reusable` for later tasks, frees all else, and tells the agent.
    fn finish(&self, end: End, mut details: EndDetails, mut reusable: Parts) {
        if reusable.temp_dir.is_none()
            && let Some(Err(error)) = self.temp_dir.as_ref().map(TempDir::remove)
        {
            self.warn(format!("its `TMPDIR` cannot be removed: {error}"));
        }

        // On a full disk the scratch files may be what stands in the way. The agent removes them too.
        let record = || self.dir.mark_exited(end.clone(), details.clone());
        if record().is_err() {
            // Without the record, the next agent would kill whatever runs in this cgroup.
            (reusable.cgroup, reusable.directory) = (None, None);
            if let Err(error) = remove_owned(&self.dir.scratch()).and_then(|()| record()) {
                self.warn(format!("its end cannot be recorded: {error}"));
            }
        }

        if reusable.cgroup.is_none()
            && let Some(Err(error)) = self.cgroup.as_ref().map(Cgroup::remove)
        {
            self.warn(format!("its cgroup cannot be removed: {error}"));
        }

        details.is_empty = reusable.directory.is_some();
        if let Some(key) = &self.reuse_key {
            self.idle_parts.keep(key.clone(), self.plan.id, reusable);
        }
        self.notify(Notice::Ended { id: self.plan.id, end, details });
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

    /// 0 if it cannot be measured.
    fn peak_bytes(&self, memory: &MemoryPeak, reaped: Option<Reaped>, was_killed: bool) -> u64 {
        let limit = cgroup::memory_bytes(&self.plan.profile);
        match memory.with_cache_bytes {
            0 if was_killed && limit > 0 => limit,
            0 => memory.needed_bytes.max(reaped.and_then(Reaped::own_peak_bytes).unwrap_or(0)),
            // The kernel drops the cache before it kills.
            peak if was_killed && limit > 0 => peak.min(limit),
            _ => memory.needed_bytes,
        }
    }

    fn was_out_of_memory(&self) -> bool {
        self.cgroup.as_ref().is_some_and(Cgroup::was_out_of_memory)
    }

    fn exit(&self, status: Option<ExitStatus>, ending_signal: Option<Signal>, stderr_tail: String) -> Exit {
        let out_of_memory = self.was_out_of_memory();

        // Work that has lost a process, or was told to stop, has not succeeded, whatever its first process
        // says.
        let cause = if out_of_memory { Some(Signal::KILL) } else { ending_signal };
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
}
