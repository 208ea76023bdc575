//! Follows a started process until it ends or must stop, and tells which of the two came first.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use slotkeeper_api::attempts::StoppedBy;

use super::exec::Commands;
use super::process::Event;
use super::warnings::{Warning, Warnings};
use crate::agent::launch::cgroup::Cgroup;
use crate::agent::launch::protocol::{EndDetails, Plan};
use crate::agent::launch::tree::{Pauses, Tree};

/// In cgroups v1 the kernel kills only one process for lack of memory, and the supervisor kills the others.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the processes that a first process leaves behind may go on: after its success, and after the
/// failure of a task.
const LINGER_AFTER_SUCCESS: Duration = Duration::from_secs(5);
const LINGER_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// A shutdown signals all processes at once, and a task may exit before its supervisor sees the signal. So
/// the supervisor waits for one twentieth of the task's time, up to this.
const SHUTDOWN_RACE_MAX: Duration = Duration::from_millis(200);

pub(super) struct Watch<'a> {
    pub(super) plan: &'a Plan,
    pub(super) pid: Pid,
    pub(super) tree: &'a mut Tree,
    pub(super) cgroup: Option<&'a Cgroup>,
    pub(super) inbox: &'a Receiver<Event>,
    pub(super) commands: &'a Commands,
    pub(super) details: EndDetails,
    pub(super) has_expired: bool,
    /// The signal of the job's owner for which the process has ended.
    pub(super) ending_signal: Option<Signal>,
}

impl Watch<'_> {
    /// Returns whether processes may be left, which the caller must kill.
    pub(super) fn run(&mut self) -> bool {
        let started_at = Instant::now();
        let mut warnings = Warnings::of(self.plan, started_at);
        let event = self.next_end(&mut warnings);
        self.details.stopped_by = warnings.cause(Instant::now());
        self.ending_signal = warnings.owners_stop(Instant::now());
        // A shell ignores SIGTERM, and would count as a process that the work has left behind.
        self.commands.close(matches!(event, Event::Terminate(_)));
        let may_have_left = match event {
            Event::Exited { is_success } if self.details.stopped_by.is_some() => {
                match warnings.own_signal().filter(|_| !is_success) {
                    Some((signal, reaction)) => self.pass_on(signal, reaction),
                    None => self.wait_for_stop(true, self.plan.stop_first || !warnings.has_terminated()),
                }
            }
            Event::Exited { is_success } => self.linger(is_success, started_at.elapsed()),
            Event::Terminate(cause) => {
                self.note_stop(cause);
                if !warnings.has_terminated() {
                    self.terminate();
                }
                self.wait_for_stop(false, self.plan.stop_first)
            }
            other => self.note_kill(other),
        };
        self.commands.close(false);
        may_have_left
    }

    fn note_stop(&mut self, cause: StoppedBy) {
        self.details.stopped_by.get_or_insert(cause);
    }

    fn note_kill(&mut self, event: Event) -> bool {
        match event {
            Event::Kill(cause) | Event::Terminate(cause) => self.note_stop(cause),
            Event::Expire => self.has_expired = true,
            Event::Exited { .. } | Event::OutOfMemory | Event::Notice(_) | Event::Signal(_) => {}
        }
        true
    }

    /// Sends the warnings, until the first process has ended or must stop.
    fn next_end(&mut self, warnings: &mut Warnings) -> Event {
        loop {
            let until_warning = warnings.next_at().map(|at| at.saturating_duration_since(Instant::now()));
            match self.inbox.recv_timeout(until_warning.unwrap_or(Duration::MAX).min(MEMORY_CHECK_INTERVAL)) {
                Ok(Event::Notice(notice)) => warnings.note(notice, Instant::now()),
                Ok(Event::Signal(signal)) => {
                    warnings.note_signal(signal, Instant::now());
                    self.signal_first(signal);
                }
                Ok(event) => return event,
                Err(RecvTimeoutError::Disconnected) => return Event::Kill(StoppedBy::Supervisor),
                Err(RecvTimeoutError::Timeout) if self.cgroup.is_some_and(Cgroup::was_out_of_memory) => {
                    return Event::OutOfMemory;
                }
                Err(RecvTimeoutError::Timeout) => {
                    let used = self.cgroup.and_then(Cgroup::measure).map_or(0, |(_, bytes)| bytes);
                    self.details.memory_peak_bytes = self.details.memory_peak_bytes.max(used);
                }
            }
            match warnings.take_due(Instant::now()) {
                Some(Warning::Own(signal)) => self.signal_first(signal),
                Some(Warning::Terminate) => self.terminate(),
                None => {}
            }
        }
    }

    fn signal_first(&self, signal: Signal) {
        // An error means that it has just ended.
        let _ = rustix::process::kill_process(self.pid, signal);
    }

    fn terminate(&mut self) {
        if self.plan.stop_first {
            self.signal_first(Signal::TERM);
        } else {
            self.tree.signal(Signal::TERM);
        }
    }

    /// A shell without a trap dies of the signal. Its children then get the signal, and the time to save.
    fn pass_on(&mut self, signal: Signal, reaction: Duration) -> bool {
        self.tree.signal_orphans(signal);
        let began = Instant::now();
        let mut pauses = Pauses::default();
        while began.elapsed() < reaction && !self.tree.members().is_empty() {
            match self.inbox.recv_timeout(pauses.advance()) {
                Ok(Event::Notice(_) | Event::Signal(_)) | Err(RecvTimeoutError::Timeout) => {}
                Ok(Event::Terminate(_)) | Err(RecvTimeoutError::Disconnected) => break,
                Ok(event) => return self.note_kill(event),
            }
        }
        self.details.left_processes = self.wait_for_stop(true, true);
        self.details.left_processes
    }

    /// Waits until the tree is gone, the grace is over, or a kill is due. With `terminates_rest`, the other
    /// processes get SIGTERM once the first has ended.
    fn wait_for_stop(&mut self, mut has_exited: bool, mut terminates_rest: bool) -> bool {
        let began = Instant::now();
        let mut pauses = Pauses::default();
        while let Some(left) = self.plan.stop_grace.checked_sub(began.elapsed()) {
            if has_exited && self.tree.members().is_empty() {
                return false;
            }
            if has_exited && std::mem::take(&mut terminates_rest) {
                self.tree.signal(Signal::TERM);
            }
            match self.inbox.recv_timeout(pauses.advance().min(left)) {
                Ok(Event::Kill(_) | Event::Expire) => break,
                Ok(Event::Exited { .. }) => has_exited = true,
                _ => {}
            }
        }
        true
    }

    /// Gives the processes that the first has left behind a moment to finish, as a pipe to `gzip` needs.
    fn linger(&mut self, is_success: bool, ran_for: Duration) -> bool {
        let (patience, race) = match (self.plan.is_task, is_success) {
            (true, true) => (LINGER_AFTER_SUCCESS, SHUTDOWN_RACE_MAX.min(ran_for / 20)),
            (true, false) => (LINGER_AFTER_FAILURE, SHUTDOWN_RACE_MAX.min(ran_for / 20)),
            (false, true) => (LINGER_AFTER_SUCCESS, Duration::ZERO),
            // A service starts again as soon as possible.
            (false, false) => return true,
        };
        let began = Instant::now();
        let mut pauses = Pauses::default();
        loop {
            let has_members = !self.tree.members().is_empty();
            let wait = if has_members { pauses.advance() } else { race.saturating_sub(began.elapsed()) };
            match self.inbox.recv_timeout(wait) {
                Ok(Event::Notice(_) | Event::Signal(_)) => continue,
                // The work was done before the cluster's stop arrived.
                Ok(Event::Terminate(StoppedBy::Cluster) | Event::Kill(StoppedBy::Cluster))
                    if !has_members => {}
                Ok(event) => return self.note_kill(event),
                Err(_) => {}
            }
            if !has_members {
                return false;
            }
            if began.elapsed() >= patience {
                self.details.left_processes = true;
                return true;
            }
        }
    }
}
