//! Heartbeat schedule of an agent.
//!
//! - Three heartbeats fit into the current lease, even if it differs from the lease given at registration.
//! - A new leader answers all waiting agents at once. Each then shifts its phase, to avoid a thundering herd.
//! - A cluster that is always slow gets no extra heartbeats.
//! - The pause never exceeds the interval, which the leader may change. After a slow answer it is short
//!   enough for the next one to arrive within the lease.

use std::time::Duration;

use slotkeeper_api::capacity::task_managers::HeartbeatAnswer;

/// Most of the interval passes between two heartbeats.
const USUAL_PERCENT: u32 = 90;
/// A failed heartbeat is repeated with more jitter.
const AFTER_FAILURE_PERCENT: u32 = 50;
/// An answer counts as delayed if it takes longer than the interval divided by this number.
const WAITED_PARTS: u32 = 10;
/// The number of heartbeats that fit into a lease, as the cluster's settings guarantee.
const HEARTBEATS_OF_A_LEASE: u32 = 3;

/// When the next heartbeat is due.
#[derive(Debug)]
pub(crate) struct Beat {
    /// What the registration asked for.
    registered: Duration,
    interval: Duration,
    lease: Duration,
    /// The longest pause that the last answer's lease allows.
    pause_max: Duration,
    least_percent: u32,
    was_late: bool,
}

impl Beat {
    /// The beat that the registration asks for.
    pub(crate) fn new(interval: Duration, lease: Duration) -> Self {
        Self {
            registered: interval,
            interval,
            lease,
            pause_max: interval,
            least_percent: USUAL_PERCENT,
            was_late: false,
        }
    }

    pub(crate) fn interval(&self) -> Duration {
        self.interval
    }

    pub(crate) fn lease(&self) -> Duration {
        self.lease
    }

    /// Notes an answer that took this long, or came `after_outage`.
    pub(crate) fn answered(&mut self, answer: &HeartbeatAnswer, took: Duration, after_outage: bool) {
        self.lease = Duration::from_millis(answer.deadline_ms);
        let asked = answer.interval_ms.map_or(self.registered, Duration::from_millis);
        self.interval = asked.min(self.lease / HEARTBEATS_OF_A_LEASE);

        // A pause of zero has shifted no phase.
        let owes_shift = self.pause_max.is_zero();
        let is_late = after_outage || took > self.interval / WAITED_PARTS;
        self.least_percent = if owes_shift || (is_late && !self.was_late) { 0 } else { USUAL_PERCENT };
        self.was_late = is_late;
        self.pause_max = self.lease.saturating_sub(took * 2) / 2;
    }

    pub(crate) fn failed(&mut self) {
        self.pause_max = self.interval;
        self.least_percent = AFTER_FAILURE_PERCENT;
    }

    /// The longest pause until the next heartbeat, and how much of it has to pass, in percent.
    pub(crate) fn pause(&self) -> (Duration, u32) {
        (self.interval.min(self.pause_max), self.least_percent)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);
    const LEASE: Duration = Duration::from_secs(5);

    fn answer(lease: Duration, interval_ms: Option<u64>) -> HeartbeatAnswer {
        let deadline_ms = u64::try_from(lease.as_millis()).unwrap();
        serde_json::from_value(
            json!({"generation": 1, "deadline_ms": deadline_ms, "interval_ms": interval_ms}),
        )
        .unwrap()
    }

    fn least_percents(answers: &[(u64, bool)]) -> Vec<u32> {
        let mut beat = Beat::new(INTERVAL, LEASE);
        let mut next = |(took_ms, after_outage): &(u64, bool)| {
            beat.answered(&answer(LEASE, None), Duration::from_millis(*took_ms), *after_outage);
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
    fn the_leader_lengthens_the_interval_within_the_lease() {
        let mut beat = Beat::new(INTERVAL, LEASE);
        for (asked_ms, pause) in [(1_500, Duration::from_millis(1_500)), (60_000, LEASE / 3)] {
            beat.answered(&answer(LEASE, Some(asked_ms)), Duration::ZERO, false);
            assert_eq!(beat.pause().0, pause);
        }
    }

    #[test]
    fn after_a_slow_answer_an_equally_slow_one_arrives_within_the_lease() {
        let mut beat = Beat::new(INTERVAL, LEASE);
        for took in [1_200, 2_000, 2_400].map(Duration::from_millis) {
            beat.answered(&answer(LEASE, None), took, false);
            assert!(took + beat.pause().0 + took < LEASE, "{took:?}");
        }
    }

    #[test]
    fn a_lease_that_became_shorter_has_time_for_three_heartbeats() {
        let mut beat = Beat::new(Duration::from_secs(10), LEASE);
        for (lease_seconds, interval_seconds) in [(60, 10), (6, 2), (60, 10)] {
            beat.answered(&answer(Duration::from_secs(lease_seconds), None), Duration::ZERO, false);
            assert_eq!(beat.pause().0, Duration::from_secs(interval_seconds));
        }
    }
}
