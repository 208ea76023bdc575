//! Supervises one launched process, from its start until its whole tree is gone.
//!
//! The process is reaped last. Until then its id, which is also the id of its session, cannot be reused.

use std::collections::VecDeque;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::Arc;

use rustix::process::{Pid, Signal};
use slotkeeper_api::workload::attempts::{LEFT_PROCESSES, TERMINATION_MESSAGE_BYTES_MAX};
use slotkeeper_api::workload::launch::Exit;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use super::super::results::export::export;
use super::super::results::writers::Writers;
use super::super::results::{survey, undeclared};
use super::child::{Reaped, blocking, reap};
use super::exec::Commands;
use super::memory::MemoryPeak;
use super::output::{Closed, Output};
use super::slot::Slot;
use super::watch::{Event, Outcome, Watch};
use crate::launch::inputs::stdin::Feeder;
use crate::launch::plan::temp_dir::TempDir;
use crate::launch::process::cgroup::reuse::{IdleCgroups, Peak};
use crate::launch::process::cgroup::{self, Cgroup};
use crate::launch::process::protocol::{End, EndDetails, Notice, Plan};
use crate::launch::process::tree::{KILL_TIMEOUT, Tree};
use crate::launch::user::remove_owned;
use crate::launch::work_dir::{AllocationDir, Processes, TERMINATION_MESSAGE_FILE, boot_id};

const STDERR_WITHHELD: &str = "slotkeeper: this work has secrets; see `slotkeeper logs --stderr`\n";

/// The status of a task that has exited with 0, but whose output or results are not whole: `EX_IOERR`.
const NOT_WHOLE: i32 = 74;
const OUTPUT_LOST: &str = "some of its output could not be written, as on a full disk";

struct Started {
    slot: Arc<Slot>,
    pid: Pid,
    tree: Tree,
    output: Output,
    stdin: Feeder,
    /// The events that arrived before the start.
    early: VecDeque<Event>,
}

/// How work has ended without a process.
struct Unstarted(End, EndDetails);

impl From<String> for Unstarted {
    fn from(problem: String) -> Self {
        Self(End::NotStarted(problem), EndDetails::default())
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
    /// Set if an earlier task had the cgroup. Otherwise the start creates it.
    pub(super) reused_peak: Option<Peak>,
    pub(super) temp_dir: Option<TempDir>,
    pub(super) idle_cgroups: IdleCgroups,
    pub(super) notices: UnboundedSender<Notice>,
}

impl SupervisedProcess {
    /// Runs on the event loop. Each step that touches the disk runs on a thread.
    pub(super) async fn run(self: Arc<Self>, mut inbox: UnboundedReceiver<Event>) {
        let (started, inbox) = self.on_thread(|process| (process.spawn(&mut inbox), inbox)).await;
        let Started { slot, pid, tree, mut output, stdin, early } = match started {
            Ok(started) => started,
            Err(Unstarted(end, details)) => {
                return self.on_thread(|process| process.finish(end, details)).await;
            }
        };

        let process = Arc::clone(&self);
        output.copy(move |text| process.warn(text));
        self.commands.open(Arc::clone(&slot));
        self.notify(Notice::Started { id: self.plan.id, cgroup: self.cgroup.clone() });

        // Watch the process until it has exited or was stopped.
        let new_peak = match &self.cgroup {
            Some(cgroup) if self.reused_peak.is_none() => cgroup.open_peak(),
            _ => None,
        };
        let peak = self.reused_peak.as_ref().or(new_peak.as_ref());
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
            self.on_thread(|process| process.kill(tree)).await;
        }

        drop(stdin);
        output.drain().await;
        self.on_thread(move |process| process.collect(slot, pid, outcome, output.close())).await;
    }

    async fn on_thread<T: Send + 'static>(
        self: &Arc<Self>,
        step: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let process = Arc::clone(self);
        blocking(move || step(&process)).await
    }

    fn notify(&self, notice: Notice) {
        let _the_supervisor_has_ended = self.notices.send(notice);
    }

    pub(super) fn warn(&self, text: String) {
        self.notify(Notice::Warning { id: self.plan.id, text });
    }

    /// Prepares the slot and starts its first process. Blocks.
    fn spawn(&self, inbox: &mut UnboundedReceiver<Event>) -> Result<Started, Unstarted> {
        let mut record = Processes {
            cgroup: self.cgroup.clone(),
            leader: None,
            boot_id: boot_id(),
            temp_dir: self.temp_dir.clone(),
        };
        let (slot, cgroup_files) =
            Slot::prepare(Arc::clone(&self.plan), self.dir.clone(), &record, self.reused_peak.is_some())?;
        if self.plan.is_task && self.plan.has_upload() && self.plan.results.is_empty() {
            undeclared::note_unpacked(&self.dir)
                .map_err(|error| format!("its start cannot be recorded: {error}"))?;
        }

        let no_pipe = |error| format!("no pipe or log for the process: {error}");
        let (stdin, reader) = Feeder::open(&self.dir, &self.plan).map_err(no_pipe)?;
        let (output, [stdout, stderr]) =
            Output::open(super::job_paths::open(&slot)?, &self.dir, &self.plan).map_err(no_pipe)?;

        // The preparation can take long, and the work may have been cancelled meanwhile.
        let early = await_clearance(inbox)?;
        let pid = slot.spawn_first([reader, stdout, stderr], &cgroup_files)?;

        let tree = Tree::of_child(pid, &self.dir.0, self.cgroup.clone());
        record.leader = tree.leader();
        // A cgroup lists the processes without the first one's id, and replacing a file makes ext4 write it.
        if self.cgroup.is_none()
            && let Err(error) = self.dir.mark_running(&record)
        {
            self.kill(tree);
            reap(pid);
            return Err(format!("the process cannot be supervised: {error}").into());
        }
        Ok(Started { slot: Arc::new(slot), pid, tree, output, stdin, early })
    }

    /// Blocks until the whole tree is gone, and reports the slot as stuck while it is not.
    fn kill(&self, mut tree: Tree) {
        while let Err(left) = tree.kill() {
            let problem = format!("{left} processes still run {KILL_TIMEOUT:?} after SIGKILL");
            self.notify(Notice::Stuck { id: self.plan.id, problem });
        }
    }

    /// Collects the status, the use of resources and the results of a tree that has ended.
    fn collect(&self, slot: Arc<Slot>, pid: Pid, outcome: Outcome, output: Closed) {
        let Outcome { mut details, memory, has_expired, ending_signal, killed } = outcome;
        let reaped = reap(pid);
        // A cgroup also counts the processes that no parent has waited for.
        let cpu_time = self.cgroup.as_ref().and_then(Cgroup::cpu_time);
        let cpu_time = cpu_time.max(reaped.map(|reaped| reaped.cpu_time));
        details.cpu_ms = cpu_time.and_then(|time| u64::try_from(time.as_millis()).ok());

        details.termination_message = self.termination_message();
        self.export_results(&slot);
        // The container must be gone before the agent removes its files.
        drop(slot);

        let mut exit = self.exit(reaped.map(|reaped| reaped.status), ending_signal, output.stderr_tail);
        details.memory_peak_bytes = self.peak_bytes(&memory, reaped, exit.out_of_memory);

        // A success counts only if its output and results are complete.
        if exit.code == Some(0)
            && details.stopped_by.is_none()
            && let Some(problem) = self.what_is_not_whole(output.has_lost_output, killed.as_ref())
        {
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
        self.finish(end, details);
    }

    fn what_is_not_whole(&self, has_lost_output: bool, killed: Option<&Writers>) -> Option<String> {
        if self.plan.is_task && has_lost_output {
            return Some(OUTPUT_LOST.to_owned());
        }
        if self.plan.results.is_empty() {
            return None;
        }
        survey::cut_results(&self.dir, &self.plan.results, killed)
    }

    /// Records the end, frees what the slot still has, and tells the agent.
    fn finish(&self, end: End, details: EndDetails) {
        if let Some(Err(error)) = self.temp_dir.as_ref().map(TempDir::remove) {
            self.warn(format!("its `TMPDIR` cannot be removed: {error}"));
        }

        // On a full disk the scratch files may be what stands in the way. The agent removes them too.
        let record = || self.dir.mark_exited(end.clone(), details.clone());
        let recorded = record().or_else(|_| remove_owned(&self.dir.scratch()).and_then(|()| record()));
        if let Err(error) = &recorded {
            self.warn(format!("its end cannot be recorded: {error}"));
        }

        // Without the record, the next agent would kill whatever runs in this cgroup.
        let is_reusable = recorded.is_ok() && matches!(end, End::Exited(Exit { code: Some(0), .. }));
        let keep = |cgroup| self.plan.cgroup_key().is_some_and(|key| self.idle_cgroups.keep(&key, cgroup));
        if let Some(cgroup) = &self.cgroup
            && !(is_reusable && keep(cgroup))
            && let Err(error) = cgroup.remove()
        {
            self.warn(format!("its cgroup cannot be removed: {error}"));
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
