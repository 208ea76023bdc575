//! Logical clock that timestamps the leader's records.
//!
//! - It runs at the rate of the monotonic clock. The state notes the date apart.
//! - Stamps never decrease, because all callers share one reading.
//! - A new leader continues from the moment at which it applied the last record, so a fail-over loses no
//!   time.
//!
//! `apply` accepts these stamps unchanged; its own clamp guards against a faulty leader.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use slotkeeper_base::clock::Clock;
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use slotkeeper_state::{Command, Dates, LogicalTime, Revision, State, limits};

use slotkeeper_raft::replica::Replica;

/// The clock of one leadership session.
#[derive(Debug)]
pub(crate) struct StateClock {
    clock: Arc<dyn Clock>,
    last: Mutex<Reading>,
}

/// A stamp and when it was given. Finer than what is stamped, so that many stamps in one millisecond do not
/// hold time up.
#[derive(Debug, Clone, Copy)]
struct Reading {
    at: Instant,
    since_epoch: Duration,
}

impl StateClock {
    /// Goes on from `reached`, the time of the state in which the session begins. It was stamped before this
    /// call, so counting from now can only be late.
    pub(crate) fn begin(clock: Arc<dyn Clock>, reached: LogicalTime) -> Self {
        let at = clock.now();
        Self::since(clock, reached, at)
    }

    /// Goes on from `reached`, which was stamped before `at`.
    fn since(clock: Arc<dyn Clock>, reached: LogicalTime, at: Instant) -> Self {
        let last = Reading { at, since_epoch: Duration::from_millis(reached.0) };
        Self { clock, last: Mutex::new(last) }
    }

    pub(crate) fn stamp_for(&self, state: &State) -> LogicalTime {
        self.stamp(state.now())
    }

    /// The stamp for a round on a state at `recorded`. Never more than one step of `apply` beyond that: the
    /// rest would not be taken, and the next rounds would make up for it at once.
    fn stamp(&self, recorded: LogicalTime) -> LogicalTime {
        let mut last = locked(&self.last);
        // Read under the lock, so that readings follow each other as the stamps do.
        let at = self.clock.now();
        let elapsed = at.saturating_duration_since(last.at);
        let acceptable = Duration::from_millis(recorded.after(limits::TIME_STEP_MAX_MS).0);
        *last =
            Reading { at, since_epoch: (last.since_epoch + elapsed).min(acceptable).max(last.since_epoch) };
        LogicalTime(u64::try_from(last.since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    /// How far the wall clock is ahead of the date of `stamp`, in seconds.
    pub(crate) fn offset_seconds(&self, stamp: LogicalTime, dates: &Dates) -> f64 {
        let date_ms = dates.of(stamp);
        let wall_ms = self.clock.wall_ms();
        let ahead = Duration::from_millis(wall_ms.saturating_sub(date_ms));
        let behind = Duration::from_millis(date_ms.saturating_sub(wall_ms));
        ahead.as_secs_f64() - behind.as_secs_f64()
    }
}

/// Corrects the dates from the time `from` on, if the date of `now` is not that of the wall clock.
pub(crate) fn date_correction(
    clock: &dyn Clock,
    state: &State,
    now: LogicalTime,
    from: LogicalTime,
) -> Option<Command> {
    let offset_ms = state.dates().corrected_offset_ms(now, clock.wall_ms())?;

    let step_ms = offset_ms.saturating_sub(state.dates().offset_ms());
    if step_ms.unsigned_abs() > limits::TIME_STEP_MAX_MS {
        logging::warn!(step_ms, "the date jumps; unless the cluster was down, check this server's clock");
    }
    Some(Command::CorrectDate { from, offset_ms })
}

/// When this node last saw its replica change, on the monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct LastApplied(Mutex<Option<(Revision, Instant)>>);

impl LastApplied {
    /// Follows `replica` until it is dropped.
    pub(crate) async fn follow(&self, replica: &Replica, clock: &dyn Clock) {
        let mut revisions = replica.watch();
        loop {
            let revision = *revisions.borrow_and_update();
            *locked(&self.0) = Some((revision, clock.now()));
            revisions.changed().await.expect("the replica outlives this loop");
        }
    }

    /// The stamp that begins a session on `state`. Its time was
    /// stamped before this node applied it, so the clock's rate stays within its upper bound across leaders.
    pub(crate) fn stamp(&self, clock: Arc<dyn Clock>, state: &State) -> LogicalTime {
        match *locked(&self.0) {
            Some((seen, at)) if seen == state.revision() => {
                StateClock::since(clock, state.now(), at).stamp_for(state)
            }
            _ => state.now(),
        }
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_base::clock::ManualClock;

    use super::*;

    const START_MS: u64 = 1_700_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    /// A wall clock that reads `wall_ms` when the state is at `START_MS`, and the time that was recorded
    /// last.
    struct Rig {
        clock: Arc<ManualClock>,
        state: StateClock,
        recorded: LogicalTime,
    }

    impl Rig {
        fn new(wall_ms: u64) -> Self {
            let clock = Arc::new(ManualClock::new(wall_ms));
            let recorded = LogicalTime(START_MS);
            Self { state: StateClock::begin(clock.clone(), recorded), clock, recorded }
        }

        /// How far logical time is after `steps` of `step`, each with a round.
        fn run(&mut self, steps: u32, step: Duration) -> u64 {
            for _ in 0..steps {
                self.clock.advance(step);
                let stamp = self.state.stamp(self.recorded);
                assert!(stamp >= self.recorded, "time fell");
                self.recorded = stamp;
            }
            self.recorded.0 - START_MS
        }
    }

    #[test]
    fn time_runs_at_the_rate_of_the_monotonic_clock_whatever_the_wall_clock_says() {
        for wall_ms in [START_MS, START_MS + HOUR_MS, START_MS - HOUR_MS] {
            assert_eq!(Rig::new(wall_ms).run(100, Duration::from_millis(100)), 10_000);
        }
    }

    #[test]
    fn many_stamps_in_one_millisecond_do_not_hold_time_up() {
        assert_eq!(Rig::new(START_MS).run(100_000, Duration::from_micros(10)), 1_000);
    }

    #[test]
    fn no_stamp_is_beyond_what_the_state_accepts() {
        let mut rig = Rig::new(START_MS);
        assert_eq!(rig.run(1, Duration::from_secs(3_600)), limits::TIME_STEP_MAX_MS);
        assert_eq!(rig.run(1, Duration::from_secs(1)), limits::TIME_STEP_MAX_MS + 1_000, "no burst");
    }

    #[test]
    fn the_offset_has_a_sign() {
        let rig = Rig::new(START_MS - 1_500);
        assert!((rig.state.offset_seconds(LogicalTime(START_MS), &Dates::default()) + 1.5).abs() < 1e-9);
        assert!(
            (rig.state.offset_seconds(LogicalTime(START_MS - 3_000), &Dates::default()) - 1.5).abs() < 1e-9
        );
    }
}
