//! Follows a started process until it ends or must stop, and tells which of the two came first.
//!
//! While the process is frozen, its signals wait, and the time does not count towards a grace.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Fuse};
use rustix::process::{Pid, Signal};
use slotkeeper_api::workload::attempts::StoppedBy;
use slotkeeper_api::workload::stop::StopNotice;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use super::child::{blocking, exited};
use super::exec::Commands;
use super::memory::{MemoryPeak, sample_interval};
use super::slot::Slot;
use super::warnings::{Warning, Warnings};
use crate::launch::process::cgroup::Cgroup;
use crate::launch::process::cgroup::reuse::Peak;
use crate::launch::process::protocol::{EndDetails, Plan, boot_clock};
use crate::launch::process::tree::{Pauses, Stopped, Tree};
use crate::launch::results::writers::Writers;

/// In cgroups v1 the kernel kills only one process for lack of memory, and the supervisor kills the others.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the processes that a first process leaves behind may go on: after its success, and after the
/// failure of a task.
const LINGER_AFTER_SUCCESS: Duration = Duration::from_secs(5);
const LINGER_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// A shutdown signals all processes at once, and a task may exit before its supervisor sees the signal. So
/// the supervisor waits for one twentieth of the task's time, up to this.
const SHUTDOWN_RACE_MAX: Duration = Duration::from_millis(200);
/// How often a frozen tree is frozen again, because another program may have sent SIGCONT.
const REFREEZE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two steps of a freeze.
const FREEZE_STEP_PAUSE: Duration = Duration::from_millis(5);
/// The least time that a process gets to stop, even if it is found late.
const STOP_TIME_MIN: Duration = Duration::from_millis(80);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Exited {
        is_success: bool,
    },
    OutOfMemory,
    Notice(Option<StopNotice>),
    TimeLimit(Option<Duration>),
    Signal(Signal),
    Terminate(StoppedBy),
    Kill(StoppedBy),
    /// Precedes `Freeze`: a tree that has not stopped by this time of the boot clock must be killed.
    StopBy(Duration),
    Freeze,
    Thaw,
    Expire,
}

#[derive(Default)]
pub(super) struct Outcome {
    pub(super) details: EndDetails,
    pub(super) memory: MemoryPeak,
    pub(super) has_expired: bool,
    /// The signal of the job's owner for which the process has ended.
    pub(super) ending_signal: Option<Signal>,
    /// The processes that had to be killed after the first one had exited.
    pub(super) killed: Option<Writers>,
}

pub(super) struct Watch<'a> {
    plan: &'a Plan,
    pid: Pid,
    tree: Tree,
    cgroup: Option<&'a Cgroup>,
    peak: Option<&'a Peak>,
    inbox: UnboundedReceiver<Event>,
    exit: Fuse<BoxFuture<'static, bool>>,
    outcome: Outcome,
    /// The events that arrived before the start, or while the tree was frozen.
    deferred: VecDeque<Event>,
    frozen_for: Duration,
    stop_by: Duration,
    /// Tells the user and the operator of a freeze.
    tell: &'a (dyn Fn(String) + Sync),
}

impl<'a> Watch<'a> {
    /// Also returns the tree if processes may be left, which the caller must kill.
    pub(super) async fn run(
        slot: &'a Slot,
        peak: Option<&'a Peak>,
        pid: Pid,
        tree: Tree,
        (deferred, inbox): (VecDeque<Event>, UnboundedReceiver<Event>),
        commands: &Commands,
        tell: &'a (dyn Fn(String) + Sync),
    ) -> (Outcome, Option<Tree>) {
        let exit = exited(pid).boxed().fuse();
        let cgroup = slot.cgroup.as_ref();
        let mut watch = Self {
            plan: &slot.plan,
            pid,
            tree,
            cgroup,
            peak,
            inbox,
            exit,
            outcome: Outcome::default(),
            deferred,
            frozen_for: Duration::ZERO,
            stop_by: Duration::ZERO,
            tell,
        };

        let may_have_left = watch.follow(commands).await;
        let closing = commands.close(false);
        if may_have_left {
            watch.kill().await;
        }
        closing.await;
        (watch.outcome, may_have_left.then_some(watch.tree))
    }

    /// Returns whether processes may be left.
    async fn follow(&mut self, commands: &Commands) -> bool {
        let started_at = Instant::now();
        let mut warnings = Warnings::of(self.plan, started_at);
        let event = self.next_end(&mut warnings).await;
        self.outcome.details.stopped_by = warnings.cause(Instant::now());
        self.outcome.ending_signal = warnings.owners_stop(Instant::now());

        // A shell ignores SIGTERM, and would count as a process that the work has left behind.
        if matches!(event, Event::Exited { .. } | Event::Terminate(_)) {
            commands.close(matches!(event, Event::Terminate(_))).await;
        }
        match event {
            Event::Exited { is_success } if self.outcome.details.stopped_by.is_some() => {
                match warnings.own_signal() {
                    Some((signal, reaction)) if !is_success => self.pass_on(signal, reaction).await,
                    _ => self.wait_for_stop(true, self.plan.stop_first || !warnings.has_terminated()).await,
                }
            }
            Event::Exited { is_success } => self.linger(is_success, started_at.elapsed()).await,
            Event::Terminate(cause) => {
                self.note_stop(cause);
                if !warnings.has_terminated() {
                    self.terminate().await;
                }
                self.wait_for_stop(false, self.plan.stop_first).await
            }
            other => self.note_kill(other),
        }
    }

    /// `None` after `wait`. A stop comes first, because the process may have exited for the same cause.
    async fn next_event(&mut self, wait: Duration) -> Option<Event> {
        if let Some(event) = self.deferred.pop_front() {
            return Some(event);
        }

        loop {
            let event = tokio::select! {
                biased;
                Some(event) = self.inbox.recv() => event,
                is_success = &mut self.exit => Event::Exited { is_success },
                () = tokio::time::sleep(wait) => return None,
            };
            match event {
                Event::StopBy(time) => self.stop_by = time,
                Event::Freeze => return self.stay_frozen().await,
                _ => return Some(event),
            }
        }
    }

    /// Freezes the tree. Returns `None` once it is thawed, or the event for which it has been killed.
    async fn stay_frozen(&mut self) -> Option<Event> {
        let began = boot_clock();
        let held = self.keep_stopped().await;
        let end = *held.as_ref().unwrap_or(&Some(Event::Expire));
        if end.is_some() {
            self.kill().await;
        }

        let took = boot_clock().saturating_sub(began);
        self.frozen_for += took;
        let outcome = match end {
            Some(_) => "was then killed: its slot had ended, or the agent's `frozen_max` had passed",
            None => "goes on",
        };
        (self.tell)(match held {
            Ok(_) => format!(
                "this work was frozen for {:.1} s, because its worker had lost contact with the servers, and {outcome}",
                took.as_secs_f64()
            ),
            Err(error) => format!(
                "this work is killed, because its worker has lost contact with the servers and cannot freeze it: {error}"
            ),
        });

        if end.is_none() {
            self.on_tree(Tree::thaw).await;
        }
        end
    }

    /// Stops the tree, and keeps it stopped. Returns `None` when it may go on, or the event for which it must
    /// be killed.
    async fn keep_stopped(&mut self) -> io::Result<Option<Event>> {
        let too_slow = || io::Error::other("a process has not stopped in time, as during a slow write");
        let mut stopped = Stopped::NotAll;
        loop {
            if stopped == Stopped::NotAll {
                let left = self.stop_by.checked_sub(boot_clock()).ok_or_else(too_slow)?;
                stopped = timeout(left, self.on_thread(Tree::freeze)).await.map_err(|_| too_slow())??;
            } else {
                stopped = self.on_thread(Tree::freeze).await?;
                self.stop_by = self.stop_by.max(boot_clock() + STOP_TIME_MIN);
            }

            let pause = if stopped == Stopped::All { REFREEZE_INTERVAL } else { FREEZE_STEP_PAUSE };
            match timeout(pause, self.inbox.recv()).await {
                // The last step finds out whether another program has continued a parent meanwhile.
                Ok(Some(Event::Thaw)) => return self.on_thread(Tree::freeze).await.map(|_| None),
                // A grace would let it run beside its replacement.
                Ok(Some(Event::Terminate(cause) | Event::Kill(cause))) => {
                    return Ok(Some(Event::Kill(cause)));
                }
                Ok(Some(Event::Expire) | None) => return Ok(Some(Event::Expire)),
                Ok(Some(event)) => self.deferred.push_back(event),
                Err(_elapsed) => {}
            }
        }
    }

    async fn kill(&mut self) {
        // All due trees get this one call before any slower step, for which busy work may leave no time.
        // SIGKILL would hide the children that only their parents identify.
        let _it_has_ended = rustix::process::kill_process_group(self.pid, Signal::STOP);
        tokio::task::yield_now().await;
        self.on_tree(Tree::send_kill).await;
    }

    /// A clock that stands still while the tree is frozen.
    fn running_time(&self) -> Duration {
        boot_clock().saturating_sub(self.frozen_for)
    }

    /// The kernel lists a cgroup at once, but a search of `/proc` can be slow.
    async fn on_tree<T: Send + 'static>(&mut self, act: impl FnOnce(&mut Tree) -> T + Send + 'static) -> T {
        if self.cgroup.is_some() {
            return act(&mut self.tree);
        }
        self.on_thread(act).await
    }

    async fn on_thread<T: Send + 'static>(&mut self, act: impl FnOnce(&mut Tree) -> T + Send + 'static) -> T {
        let mut tree = self.tree.clone();
        let (result, tree) = blocking(move || (act(&mut tree), tree)).await;
        self.tree = tree;
        result
    }

    async fn has_members(&mut self) -> bool {
        !self.on_tree(Tree::members).await.is_empty()
    }

    fn note_stop(&mut self, cause: StoppedBy) {
        self.outcome.details.stopped_by.get_or_insert(cause);
    }

    fn note_kill(&mut self, event: Event) -> bool {
        match event {
            Event::Kill(cause) | Event::Terminate(cause) => self.note_stop(cause),
            Event::Expire => self.outcome.has_expired = true,
            Event::Exited { .. }
            | Event::OutOfMemory
            | Event::Notice(_)
            | Event::TimeLimit(_)
            | Event::Signal(_)
            | Event::Freeze
            | Event::StopBy(_)
            | Event::Thaw => {}
        }
        true
    }

    /// Sends the warnings, until the first process has ended or must stop.
    async fn next_end(&mut self, warnings: &mut Warnings) -> Event {
        let began = Instant::now();
        let is_measured = self.plan.is_task && self.cgroup.is_some();
        loop {
            let interval = if is_measured { sample_interval(began.elapsed()) } else { MEMORY_CHECK_INTERVAL };
            let until_warning = warnings.next_at().map(|at| at.saturating_duration_since(Instant::now()));
            let frozen_before = self.frozen_for;
            let event = self.next_event(until_warning.unwrap_or(Duration::MAX).min(interval)).await;
            warnings.note_freeze(self.frozen_for - frozen_before);

            match event {
                Some(Event::Notice(notice)) => warnings.note(notice, Instant::now()),
                Some(Event::TimeLimit(limit)) => warnings.note_time_limit(limit, Instant::now()),
                Some(Event::Signal(signal)) => {
                    warnings.note_signal(signal, Instant::now());
                    self.signal_first(signal);
                }
                Some(event) => return event,
                None if self.cgroup.is_some_and(Cgroup::was_out_of_memory) => {
                    return Event::OutOfMemory;
                }
                None => {
                    if let Some(cgroup) = self.cgroup {
                        self.outcome.memory.sample(cgroup, self.peak);
                    }
                }
            }

            // An order that waits, as after a freeze, may withdraw the cause of a warning.
            if !self.deferred.is_empty() || !self.inbox.is_empty() {
                continue;
            }
            match warnings.take_due(Instant::now()) {
                Some(Warning::Own(signal)) => self.signal_first(signal),
                Some(Warning::Terminate) => self.terminate().await,
                None => {}
            }
        }
    }

    fn signal_first(&self, signal: Signal) {
        // An error means that it has just ended.
        let _ = rustix::process::kill_process(self.pid, signal);
    }

    async fn terminate(&mut self) {
        if self.plan.stop_first {
            self.signal_first(Signal::TERM);
        } else {
            self.on_tree(|tree| tree.signal(Signal::TERM)).await;
        }
    }

    /// A shell without a trap dies of the signal. Its children then get the signal, and the time to save.
    async fn pass_on(&mut self, signal: Signal, reaction: Duration) -> bool {
        self.on_tree(move |tree| tree.signal_orphans(signal)).await;
        let began = self.running_time();
        let mut pauses = Pauses::default();
        while self.running_time() - began < reaction && self.has_members().await {
            match self.next_event(pauses.advance()).await {
                Some(Event::Notice(_) | Event::TimeLimit(_) | Event::Signal(_)) | None => {}
                Some(Event::Terminate(_)) => break,
                Some(event) => return self.note_kill(event),
            }
        }
        self.outcome.details.left_processes = self.wait_for_stop(true, true).await;
        self.outcome.details.left_processes
    }

    /// Waits until the tree is gone, the grace is over, or a kill is due. With `terminates_rest`, the other
    /// processes get SIGTERM once the first has ended.
    async fn wait_for_stop(&mut self, mut has_exited: bool, mut terminates_rest: bool) -> bool {
        let began = self.running_time();
        let mut pauses = Pauses::default();
        while let Some(left) = self.plan.stop_grace.checked_sub(self.running_time() - began) {
            if has_exited && !self.has_members().await {
                return false;
            }
            if has_exited && std::mem::take(&mut terminates_rest) {
                self.on_tree(|tree| tree.signal(Signal::TERM)).await;
            }
            match self.next_event(pauses.advance().min(left)).await {
                Some(Event::Kill(_) | Event::Expire) => break,
                Some(Event::Exited { .. }) => has_exited = true,
                _ => {}
            }
        }
        true
    }

    /// Gives the processes that the first has left behind a moment to finish, as a pipe to `gzip` needs.
    async fn linger(&mut self, is_success: bool, ran_for: Duration) -> bool {
        let (patience, race) = match (self.plan.is_task, is_success) {
            (true, true) => (LINGER_AFTER_SUCCESS, SHUTDOWN_RACE_MAX.min(ran_for / 20)),
            (true, false) => (LINGER_AFTER_FAILURE, SHUTDOWN_RACE_MAX.min(ran_for / 20)),
            (false, true) => (LINGER_AFTER_SUCCESS, Duration::ZERO),
            // A service starts again as soon as possible.
            (false, false) => return true,
        };
        let began = self.running_time();
        let mut pauses = Pauses::default();
        loop {
            let has_members = self.has_members().await;
            let wait =
                if has_members { pauses.advance() } else { race.saturating_sub(self.running_time() - began) };
            // A timer takes at least a millisecond, which would keep the slot of a short task idle.
            let event =
                if wait.as_millis() == 0 { self.inbox.try_recv().ok() } else { self.next_event(wait).await };
            match event {
                Some(
                    Event::Notice(_)
                    | Event::TimeLimit(_)
                    | Event::Signal(_)
                    | Event::Freeze
                    | Event::StopBy(_)
                    | Event::Thaw,
                ) => continue,
                // The work was done before the cluster's stop arrived.
                Some(Event::Terminate(StoppedBy::Cluster) | Event::Kill(StoppedBy::Cluster))
                    if !has_members => {}
                Some(event) => return self.note_kill(event),
                None => {}
            }
            if !has_members {
                return false;
            }
            if self.running_time() - began >= patience {
                let user = self.plan.user.clone();
                // Files that the first process wrote just before its exit must not count.
                let find =
                    move |tree: &mut Tree| Writers::find(&tree.members(), user.as_ref(), patience * 9 / 10);
                self.outcome.killed = Some(self.on_thread(find).await);
                self.outcome.details.left_processes = true;
                return true;
            }
        }
    }
}
