//! Per-queue throttle on repeated allocation refusals.
//!
//! A refusal costs the leader nearly as much as a grant, and a client that retries in a tight loop gets
//! hundreds a second per connection. So the first refusals of a queue in each 100 ms window return at once,
//! and the rest at the end of the window. Responses are unchanged, and queues do not delay each other.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use slotkeeper_base::sync::locked;
use slotkeeper_state::QueueName;

const WINDOW: Duration = Duration::from_millis(100);
/// Refusals that a queue gets at once in each window.
const AT_ONCE_MAX: u32 = 10;

/// The refusals of the present window.
#[derive(Debug)]
pub(crate) struct RefusalThrottle(Mutex<Window>);

#[derive(Debug)]
struct Window {
    began: Instant,
    refused: BTreeMap<QueueName, u32>,
}

impl RefusalThrottle {
    /// Starts an empty window.
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(Window { began: now, refused: BTreeMap::new() }))
    }

    /// Counts a refusal for `queue`, and returns its delay, if any.
    pub(crate) fn refused(&self, queue: QueueName, now: Instant) -> Option<Duration> {
        let mut window = locked(&self.0);
        if now.saturating_duration_since(window.began) >= WINDOW {
            *window = Window { began: now, refused: BTreeMap::new() };
        }
        let count = window.refused.entry(queue).or_default();
        *count = count.saturating_add(1);
        (*count > AT_ONCE_MAX).then(|| (window.began + WINDOW).saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_insists_is_answered_at_the_end_of_the_window_and_nobody_else_is() {
        let start = Instant::now();
        let (throttle, greedy) = (RefusalThrottle::new(start), QueueName::new("greedy").unwrap());
        let later = start + Duration::from_millis(30);
        for _ in 0..AT_ONCE_MAX {
            assert_eq!(throttle.refused(greedy.clone(), later), None);
        }
        assert_eq!(throttle.refused(greedy.clone(), later), Some(Duration::from_millis(70)));
        assert_eq!(throttle.refused(QueueName::new("other").unwrap(), later), None);
        assert_eq!(throttle.refused(greedy, start + WINDOW), None);
    }
}
