//! The signals that tell a task to save its work before it is stopped.
//!
//! - If the job names a signal, the task gets that signal before its time limit, and at each notice.
//! - Otherwise a preempted task gets SIGTERM one `stop_grace` after the notice. The task then has the whole
//!   `preemption_grace` to save, and SIGKILL comes no later than it would otherwise.
//!
//! The time limit and a notice each have one [`Progress`]: a signal is planned, then sent, and possibly
//! withdrawn.
//!
//! A task that was warned may exit with 0 without having finished, so its exit is no success.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use slotkeeper_api::workload::attempts::StoppedBy;
use slotkeeper_api::workload::stop::StopNotice;

use crate::launch::process::protocol::Plan;
use crate::work::time_limit_of;

/// What to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Warning {
    /// To the first process.
    Own(Signal),
    /// SIGTERM, as at a stop.
    Terminate,
}

/// The warning for one cause.
#[derive(Debug, Default)]
struct Progress {
    /// When the signal is to be sent.
    due_at: Option<Instant>,
    is_sent: bool,
    /// If the cause was withdrawn after the signal, the signal still explains an exit until this time.
    withdrawn_until: Option<Instant>,
}

impl Progress {
    /// Marks the signal as sent if it is due, and returns whether it was due.
    fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.due_at.take_if(|at| *at <= now).is_some();
        self.is_sent |= is_due;
        is_due
    }

    fn withdraw(&mut self, reacts_until: Option<Instant>) {
        self.due_at = None;
        if std::mem::take(&mut self.is_sent) {
            self.withdrawn_until = reacts_until;
        }
    }

    fn explains_exit(&self, now: Instant) -> bool {
        self.is_sent || self.withdrawn_until.is_some_and(|until| now < until)
    }
}

/// What the time of the signal before the time limit depends on.
#[derive(Debug, Clone, Copy)]
struct Timing {
    started_at: Instant,
    /// The part of the time limit that had passed at the start.
    passed: Duration,
    /// How long before the limit the job wants the signal.
    lead: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Warnings {
    /// The signal that the job names.
    signal: Option<Signal>,
    stop_grace: Duration,
    /// How long a task may take to react.
    reaction: Duration,
    timing: Option<Timing>,
    time_limit: Option<Duration>,
    for_limit: Progress,
    for_notice: Progress,
    /// A signal of the job's owner that asks the task to stop, and until when it explains an exit.
    owners_stop: Option<(Signal, Instant)>,
}

pub fn signal_named(name: &str) -> Option<Signal> {
    Some(match name {
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "QUIT" => Signal::QUIT,
        "USR1" => Signal::USR1,
        "USR2" => Signal::USR2,
        "ALRM" => Signal::ALARM,
        "TERM" => Signal::TERM,
        "URG" => Signal::URG,
        "XCPU" => Signal::XCPU,
        _ => return None,
    })
}

impl Warnings {
    pub(super) fn of(plan: &Plan, now: Instant) -> Self {
        let lead = plan.signal.as_ref().map(|signal| Duration::from_millis(signal.lead.ms));
        let limit = time_limit_of(&plan.allocation);
        let passed = limit.zip(plan.time_left).map(|(limit, left)| limit.saturating_sub(left));
        let mut warnings = Self {
            signal: plan.signal.as_ref().and_then(|signal| signal_named(&signal.name)),
            stop_grace: plan.stop_grace,
            reaction: plan.stop_grace.max(lead.unwrap_or_default()),
            timing: lead.map(|lead| Timing { started_at: now, passed: passed.unwrap_or_default(), lead }),
            ..Self::default()
        };
        warnings.note_time_limit(limit, now);
        warnings
    }

    /// Takes the task's time limit. After an extension, a task that was already warned is warned again.
    pub(super) fn note_time_limit(&mut self, limit: Option<Duration>, now: Instant) {
        let Some(Timing { started_at, passed, lead }) = self.timing else { return };
        if limit == self.time_limit {
            return;
        }

        self.time_limit = limit;
        let warn_at = limit.and_then(|limit| started_at.checked_add(limit.saturating_sub(passed + lead)));
        if self.for_limit.is_sent && warn_at.is_some_and(|at| at <= now) {
            return;
        }

        self.for_limit.withdraw(now.checked_add(self.reaction));
        self.for_limit.due_at = warn_at;
    }

    /// Takes a notice, or its withdrawal.
    pub(super) fn note(&mut self, notice: Option<StopNotice>, now: Instant) {
        match notice {
            None => self.for_notice.withdraw(now.checked_add(self.reaction)),
            Some(_) if self.for_notice.is_sent || self.for_notice.due_at.is_some() => {}
            Some(_) if self.signal.is_some() => self.for_notice.due_at = Some(now),
            Some(StopNotice::Preemption) => self.for_notice.due_at = now.checked_add(self.stop_grace),
            // A drain lets a task finish.
            Some(_) => {}
        }
    }

    /// Takes a signal of the job's owner.
    pub(super) fn note_signal(&mut self, signal: Signal, now: Instant) {
        if [Signal::TERM, Signal::INT, Signal::QUIT].contains(&signal) || self.signal == Some(signal) {
            self.owners_stop = now.checked_add(self.reaction).map(|until| (signal, until));
        }
    }

    /// A frozen task cannot react, so a signal explains its exit for that much longer.
    pub(super) fn note_freeze(&mut self, length: Duration) {
        let withdrawn = [&mut self.for_limit.withdrawn_until, &mut self.for_notice.withdrawn_until];
        let of_owner = self.owners_stop.as_mut().map(|(_, until)| until);
        for until in withdrawn.into_iter().flatten().chain(of_owner) {
            *until = until.checked_add(length).unwrap_or(*until);
        }
    }

    /// The owner's signal, if a task that ends at `now` has probably stopped for it.
    pub(super) fn owners_stop(&self, now: Instant) -> Option<Signal> {
        self.owners_stop.filter(|(_, until)| now < *until).map(|(signal, _)| signal)
    }

    pub(super) fn next_at(&self) -> Option<Instant> {
        self.for_limit.due_at.into_iter().chain(self.for_notice.due_at).min()
    }

    /// A warning that is due, which the caller must send.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Warning> {
        let is_limit_due = self.for_limit.take_due(now);
        let is_notice_due = self.for_notice.take_due(now);
        (is_limit_due || is_notice_due).then(|| self.signal.map_or(Warning::Terminate, Warning::Own))
    }

    /// The task's own signal, and how long the task may take to react to it.
    pub(super) fn own_signal(&self) -> Option<(Signal, Duration)> {
        self.signal.map(|signal| (signal, self.reaction))
    }

    /// Whether the task is already acting on a SIGTERM.
    pub(super) fn has_terminated(&self) -> bool {
        self.for_notice.is_sent && self.signal.is_none()
    }

    /// What has told the task to stop, if it ends at `now`.
    pub(super) fn cause(&self, now: Instant) -> Option<StoppedBy> {
        if self.for_notice.explains_exit(now) {
            return Some(StoppedBy::Notice);
        }
        self.for_limit.explains_exit(now).then_some(StoppedBy::TimeLimit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(10);

    #[test]
    fn a_notice_that_is_withdrawn_in_time_leaves_the_task_alone() {
        let now = Instant::now();
        let mut warnings = Warnings { stop_grace: GRACE, reaction: GRACE, ..Warnings::default() };
        warnings.note(Some(StopNotice::Preemption), now);
        assert_eq!(warnings.take_due(now + GRACE / 2), None);
        warnings.note(None, now + GRACE / 2);
        assert_eq!((warnings.take_due(now + GRACE), warnings.cause(now + GRACE)), (None, None));
    }

    #[test]
    fn the_signal_follows_a_changed_time_limit_and_an_extended_task_can_still_succeed() {
        let (start, minutes) = (Instant::now(), |count: u64| Duration::from_secs(60 * count));
        let timing = Some(Timing { started_at: start, passed: Duration::ZERO, lead: minutes(1) });
        let mut warnings =
            Warnings { signal: Some(Signal::USR1), reaction: GRACE, timing, ..Warnings::default() };
        warnings.note_time_limit(Some(minutes(10)), start);
        assert!(warnings.take_due(start + minutes(9)).is_some());
        warnings.note_time_limit(Some(minutes(10)), start + minutes(9));
        assert_eq!(warnings.next_at(), None, "a restarted agent repeats the limit");

        warnings.note_time_limit(Some(minutes(20)), start + minutes(9));
        assert_eq!(warnings.next_at(), Some(start + minutes(19)));
        assert_eq!(warnings.cause(start + minutes(9)), Some(StoppedBy::TimeLimit), "it may be saving");
        assert_eq!(warnings.cause(start + minutes(10)), None);
        warnings.note_time_limit(None, start + minutes(11));
        assert_eq!(warnings.next_at(), None);
    }

    #[test]
    fn a_withdrawn_notice_explains_an_exit_only_while_the_task_may_be_saving() {
        let now = Instant::now();
        let mut warnings = Warnings { signal: Some(Signal::USR1), reaction: GRACE, ..Warnings::default() };
        warnings.note(Some(StopNotice::Drain), now);
        assert_eq!(warnings.take_due(now), Some(Warning::Own(Signal::USR1)));
        warnings.note(None, now);
        assert_eq!(warnings.cause(now + GRACE / 2), Some(StoppedBy::Notice));
        assert_eq!(warnings.cause(now + GRACE), None);
    }

    #[test]
    fn a_task_that_is_frozen_while_it_saves_does_not_succeed() {
        let now = Instant::now();
        let mut warnings = Warnings { signal: Some(Signal::USR1), reaction: GRACE, ..Warnings::default() };
        warnings.note(Some(StopNotice::Drain), now);
        warnings.take_due(now);
        warnings.note(None, now);
        warnings.note_signal(Signal::TERM, now);

        warnings.note_freeze(5 * GRACE);
        assert_eq!(warnings.cause(now + 5 * GRACE), Some(StoppedBy::Notice));
        assert_eq!(warnings.owners_stop(now + 5 * GRACE), Some(Signal::TERM));
        assert_eq!((warnings.cause(now + 6 * GRACE), warnings.owners_stop(now + 6 * GRACE)), (None, None));
    }
}
