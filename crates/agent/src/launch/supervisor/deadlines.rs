//! Decides when a launched process is frozen, thawed or killed for its lease.
//!
//! - A process is frozen shortly before the end of the lease and its `keep_for`. It must have stopped before
//!   that end, or it is killed.
//! - Only the agent thaws it, under a new lease.
//! - It is killed instead if the cluster has withdrawn it, and after `frozen_max`.

use std::time::Duration;

use super::watch::Event;
use crate::launch::process::protocol::Plan;

const HALT_LEAD_MIN: Duration = Duration::from_millis(100);
pub(in crate::launch) const HALT_LEAD_MAX: Duration = Duration::from_secs(1);

/// How long before its deadline work begins to be frozen or killed. A longer lead leaves less time for a
/// late heartbeat, and with a shorter one more work is killed for stopping too slowly.
pub(in crate::launch) fn halt_lead(lease_length: Duration, keep_for: Duration) -> Duration {
    (lease_length.saturating_add(keep_for) / 10).clamp(HALT_LEAD_MIN, HALT_LEAD_MAX)
}

/// The agent's lease.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    pub(super) ends_at: Duration,
    /// What was left of it when it arrived.
    pub(super) length: Duration,
}

/// The deadlines of one process. All times are on the boot clock.
#[derive(Debug)]
pub(super) struct Deadlines {
    keep_for: Duration,
    /// Zero if the process is never frozen.
    frozen_max: Duration,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Frozen { since: Duration, stop_by: Duration },
    Expired,
}

impl Deadlines {
    pub(super) fn new(plan: &Plan) -> Self {
        Self { keep_for: plan.keep_for, frozen_max: plan.frozen_max, state: State::Running }
    }

    pub(super) fn is_running(&self) -> bool {
        self.state == State::Running
    }

    /// The time by which a frozen process must have stopped.
    pub(super) fn stop_by(&self) -> Option<Duration> {
        if let State::Frozen { stop_by, .. } = self.state { Some(stop_by) } else { None }
    }

    /// An embedded supervisor knows no lease, and its agent says when to halt.
    fn lead(&self, lease: Option<Lease>) -> Duration {
        lease.map_or(HALT_LEAD_MAX / 2, |lease| halt_lead(lease.length, self.keep_for))
    }

    fn halt_at(&self, lease: Option<Lease>) -> Option<Duration> {
        Some((lease?.ends_at + self.keep_for).saturating_sub(self.lead(lease)))
    }

    /// The time of the next event, if there will be one.
    pub(super) fn next_at(&self, lease: Option<Lease>) -> Option<Duration> {
        match self.state {
            State::Running => self.halt_at(lease),
            State::Frozen { since, .. } => Some(since.saturating_add(self.frozen_max)),
            State::Expired => None,
        }
    }

    /// The event that is due at `now`.
    pub(super) fn take_due(&mut self, lease: Option<Lease>, now: Duration) -> Option<Event> {
        if now < self.next_at(lease)? {
            return None;
        }

        self.halt(lease, now).or_else(|| self.expire())
    }

    /// Freezes a running process, or expires one that may not be frozen. `None` if it does not run.
    pub(super) fn halt(&mut self, lease: Option<Lease>, now: Duration) -> Option<Event> {
        if self.state != State::Running {
            return None;
        }
        if self.frozen_max.is_zero() {
            return self.expire();
        }

        // The rest of the lead is for the kill.
        self.state = State::Frozen { since: now, stop_by: now + self.lead(lease) * 4 / 5 };
        Some(Event::Freeze)
    }

    fn expire(&mut self) -> Option<Event> {
        self.state = State::Expired;
        Some(Event::Expire)
    }

    /// `None` unless the process is frozen, and covered by the lease again.
    pub(super) fn thaw(&mut self, lease: Option<Lease>, now: Duration) -> Option<Event> {
        let is_covered = self.halt_at(lease).is_none_or(|halt_at| now < halt_at);
        if !matches!(self.state, State::Frozen { .. }) || !is_covered {
            return None;
        }
        self.state = State::Running;
        Some(Event::Thaw)
    }

    /// From now on the process is neither frozen nor thawed. Returns whether it is frozen, so that the caller
    /// must kill it: its replacement may be running already.
    pub(super) fn withdraw(&mut self) -> bool {
        self.frozen_max = Duration::ZERO;
        let is_frozen = matches!(self.state, State::Frozen { .. });
        if is_frozen {
            self.state = State::Expired;
        }
        is_frozen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const LEASE: Option<Lease> = lease_until(5);
    const NEW_LEASE: Option<Lease> = lease_until(20);

    const fn lease_until(second: u64) -> Option<Lease> {
        Some(Lease { ends_at: Duration::from_secs(second), length: Duration::from_secs(5) })
    }

    fn running(keep_for: Duration, frozen_max: Duration) -> Deadlines {
        Deadlines { keep_for, frozen_max, state: State::Running }
    }

    fn frozen() -> Deadlines {
        let mut deadlines = running(Duration::ZERO, 120 * SECOND);
        assert_eq!(deadlines.take_due(LEASE, 5 * SECOND), Some(Event::Freeze));
        deadlines
    }

    #[test]
    fn work_is_frozen_before_its_keep_for_ends_and_killed_after_frozen_max() {
        let mut deadlines = running(10 * SECOND, 120 * SECOND);
        assert_eq!(deadlines.take_due(LEASE, 13 * SECOND), None);
        assert_eq!(deadlines.take_due(LEASE, 14 * SECOND), Some(Event::Freeze));
        assert_eq!(deadlines.stop_by(), Some(15 * SECOND - SECOND / 5));
        assert_eq!(deadlines.take_due(LEASE, 133 * SECOND), None);
        assert_eq!(deadlines.take_due(LEASE, 134 * SECOND), Some(Event::Expire));
        assert_eq!(deadlines.thaw(lease_until(200), 136 * SECOND), None);
    }

    #[test]
    fn without_frozen_max_work_is_killed_before_its_deadline() {
        let mut deadlines = running(Duration::ZERO, Duration::ZERO);
        assert_eq!(deadlines.take_due(LEASE, 4 * SECOND), None);
        assert_eq!(deadlines.take_due(LEASE, 5 * SECOND - SECOND / 2), Some(Event::Expire));
    }

    #[test]
    fn only_a_request_under_a_lease_that_holds_thaws_work() {
        let mut deadlines = frozen();
        assert_eq!(deadlines.take_due(NEW_LEASE, 16 * SECOND), None);
        assert_eq!(deadlines.thaw(NEW_LEASE, 20 * SECOND), None);
        assert_eq!(deadlines.thaw(NEW_LEASE, 16 * SECOND), Some(Event::Thaw));
        assert_eq!(deadlines.take_due(NEW_LEASE, 20 * SECOND), Some(Event::Freeze));
    }

    #[test]
    fn withdrawn_work_is_neither_thawed_nor_frozen() {
        let mut deadlines = frozen();
        assert!(deadlines.withdraw());
        assert_eq!(deadlines.thaw(NEW_LEASE, 16 * SECOND), None);

        let mut deadlines = running(Duration::ZERO, 120 * SECOND);
        assert!(!deadlines.withdraw());
        assert_eq!(deadlines.take_due(LEASE, 5 * SECOND), Some(Event::Expire));
    }
}
