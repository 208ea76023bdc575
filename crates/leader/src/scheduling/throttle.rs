//! Keeps tries without a result out of the way of callers, while the pass is behind with a large backlog.
//!
//! - The pass uses the time in which no caller waits, one try at a time.
//! - After it has delayed a caller, it pauses for twice as long as its longest try.
//! - If callers never cease, it gets a turn every few milliseconds, which is as long as its wait.

use std::time::{Duration, Instant};

/// How long tries without a result may delay a round, if no request waits for them.
const FRUITLESS_MAX: Duration = Duration::from_micros(100);
/// The length of a turn while no caller waits.
const IDLE_TURN: Duration = Duration::from_millis(1);
const BUSY_TURN_MAX: Duration = Duration::from_millis(5);
/// How long the pass waits for a moment without callers.
const PATIENCE: Duration = Duration::from_millis(3);
const PAUSE_PER_TRY: u32 = 2;
/// A try in which the process stood still must not stop the pass for long.
const PAUSE_MAX: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// Set while the pass is behind.
    resumes_at: Option<Instant>,
}

impl Throttle {
    pub(super) fn is_behind(&self) -> bool {
        self.resumes_at.is_some()
    }

    /// How long the pass may go on without a result. `None` if it may try nothing now.
    pub(super) fn turn(&self, now: Instant, has_callers: bool) -> Option<Duration> {
        match self.resumes_at {
            None => Some(FRUITLESS_MAX),
            Some(at) if has_callers => {
                let waited = now.saturating_duration_since(at);
                (waited >= PATIENCE).then_some(waited.min(BUSY_TURN_MAX))
            }
            Some(at) => (now >= at).then_some(IDLE_TURN),
        }
    }

    /// The shortest sleep between two rounds. A pass that is behind waits for time to pass, and a sleep of
    /// zero ends at once if the clock is exactly on a tick of the timer.
    pub(crate) fn sleep_min(&self) -> Duration {
        if self.is_behind() { Duration::from_micros(1) } else { Duration::ZERO }
    }

    /// A turn has ended before the pass did. `delay` is its longest try, if a caller had to wait.
    pub(super) fn note_unfinished(&mut self, now: Instant, delay: Option<Duration>) {
        self.resumes_at = Some(now + (delay.unwrap_or_default() * PAUSE_PER_TRY).min(PAUSE_MAX));
    }

    pub(super) fn note_finished(&mut self) {
        self.resumes_at = None;
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_base::clock::{Clock as _, SystemClock};

    use super::*;

    #[test]
    fn a_pass_that_is_behind_gives_way_to_callers_but_does_not_starve() {
        let began = SystemClock.now();
        let at = |ms| began + Duration::from_millis(ms);
        let mut throttle = Throttle::default();
        assert!(throttle.turn(began, true).is_some());
        throttle.note_unfinished(began, Some(Duration::from_millis(3)));
        let turns = |now| [false, true].map(|has_callers| throttle.turn(now, has_callers).is_some());
        assert_eq!(
            [turns(at(5)), turns(at(6)), turns(at(10))],
            [[false, false], [true, false], [true, true]]
        );
        throttle.note_unfinished(began, Some(Duration::from_secs(60)));
        assert!(throttle.turn(at(300), true).is_some());
        throttle.note_finished();
        assert!(throttle.turn(began, true).is_some());
    }
}
