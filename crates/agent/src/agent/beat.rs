//! Heartbeat schedule of an agent.
//!
//! - Three heartbeats fit into the current lease, even if it differs from the lease given at registration.
//! - A new leader answers all waiting agents at once. Each then shifts its phase, to avoid a thundering herd.
//! - A cluster that is always slow gets no extra heartbeats.
//! - The gap between two heartbeats never exceeds the interval.

use std::time::Duration;

/// Most of the interval passes between two heartbeats.
const USUAL_PERCENT: u32 = 90;
/// An answer counts as delayed if it takes longer than the interval divided by this number.
const WAITED_PARTS: u32 = 10;
/// The number of heartbeats that fit into a lease, as the cluster's settings guarantee.
const HEARTBEATS_OF_A_LEASE: u32 = 3;

/// When the next heartbeat is due.
#[derive(Debug)]
pub(super) struct Beat {
    /// What the registration asked for.
    registered: Duration,
    interval: Duration,
    was_late: bool,
    is_new: bool,
}

impl Beat {
    /// The beat that the registration asks for.
    pub(super) fn new(interval: Duration) -> Self {
        Self { registered: interval, interval, was_late: false, is_new: false }
    }

    /// Notes an answer that gives a `lease`, and took this long or came `after_outage`.
    pub(super) fn answered(&mut self, lease: Duration, took: Duration, after_outage: bool) {
        self.interval = self.registered.min(lease / HEARTBEATS_OF_A_LEASE);
        let is_late = after_outage || took > self.interval / WAITED_PARTS;
        self.is_new = is_late && !self.was_late;
        self.was_late = is_late;
    }

    /// The longest pause until the next heartbeat, and how much of it has to pass, in percent.
    pub(super) fn pause(&self) -> (Duration, u32) {
        (self.interval, if self.is_new { 0 } else { USUAL_PERCENT })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);
    const LEASE: Duration = Duration::from_secs(5);

    fn least_percents(answers: &[(u64, bool)]) -> Vec<u32> {
        let mut beat = Beat::new(INTERVAL);
        let mut next = |(took_ms, after_outage): &(u64, bool)| {
            beat.answered(LEASE, Duration::from_millis(*took_ms), *after_outage);
            beat.pause().1
        };
        answers.iter().map(&mut next).collect()
    }

    #[test]
    fn who_waited_for_a_leader_finds_a_beat_of_its_own() {
        assert_eq!(least_percents(&[(1, false), (300, false), (1, false)]), [90, 0, 90]);
        assert_eq!(least_percents(&[(1, false), (1, true), (1, false)]), [90, 0, 90]);
    }

    #[test]
    fn a_cluster_that_is_always_slow_is_asked_no_more_often() {
        assert_eq!(least_percents(&[(300, false), (300, false), (400, false)]), [0, 90, 90]);
    }

    #[test]
    fn a_lease_that_became_shorter_has_time_for_three_heartbeats() {
        let mut beat = Beat::new(Duration::from_secs(10));
        for (lease_seconds, interval_seconds) in [(60, 10), (6, 2), (60, 10)] {
            beat.answered(Duration::from_secs(lease_seconds), Duration::ZERO, false);
            assert_eq!(beat.pause().0, Duration::from_secs(interval_seconds));
        }
    }
}
