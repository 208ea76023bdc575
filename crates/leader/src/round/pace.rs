//! Adaptive batching delay between rounds.
//!
//! A round has a fixed cost (syncs, packets, wake-ups) of about ten requests, so many small rounds waste CPU.
//!
//! - After a round of one command the next starts at once, so a single client never waits.
//! - After a larger round there is a short, bounded pause that grows with the size of that round.
//! - The loop never waits for a batch to fill.
//!
//! The pause is measured on the same clock as the timers.

use std::time::Duration;

use tokio::time::Instant;

/// The pause per command. Rounds begin to grow at 4,000 commands a second.
const PAUSE_OF_A_COMMAND: Duration = Duration::from_micros(250);
/// Longer pauses would be felt, and save little more.
const PAUSE_MAX: Duration = Duration::from_millis(2);
/// Shorter pauses are skipped, because the timer would round them up.
const PAUSE_MIN: Duration = Duration::from_micros(500);

/// Remembers the last round.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    next_at: Option<Instant>,
}

impl Pace {
    /// Records a round of `commands`. The time `deciding` counts towards the pause, because submissions
    /// arrived during it too.
    pub(crate) fn note(&mut self, commands: usize, deciding: Duration) {
        let earned = PAUSE_OF_A_COMMAND * u32::try_from(commands).unwrap_or(u32::MAX).min(16);
        self.next_at =
            (earned >= PAUSE_MIN).then(|| Instant::now() + earned.min(PAUSE_MAX).saturating_sub(deciding));
    }

    /// How long the next round has to wait, if it has to.
    pub(crate) fn pause(&self) -> Option<Duration> {
        let left = self.next_at?.saturating_duration_since(Instant::now());
        (left >= PAUSE_MIN).then_some(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lone_client_never_waits_and_a_crowd_waits_a_little() {
        let mut pace = Pace::default();
        assert_eq!(pace.pause(), None);
        pace.note(1, Duration::ZERO);
        assert_eq!(pace.pause(), None);
        pace.note(4, Duration::ZERO);
        assert_eq!(pace.pause(), Some(Duration::from_millis(1)));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(pace.pause(), None);
        pace.note(usize::MAX, Duration::ZERO);
        assert_eq!(pace.pause(), Some(PAUSE_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_that_a_round_took_to_decide_is_part_of_the_pause() {
        let mut pace = Pace::default();
        pace.note(100, PAUSE_MAX / 2);
        assert_eq!(pace.pause(), Some(PAUSE_MAX / 2));
        pace.note(100, PAUSE_MAX * 2);
        assert_eq!(pace.pause(), None);
    }
}
