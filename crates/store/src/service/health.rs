//! Whether this server can use the store. It judges by the gaps between successful calls, so that a mount
//! that hangs counts like one that fails.

use std::time::Duration;

use slotkeeper_raft::Check;
use tokio::time::Instant;

/// Twice the interval of the periodic check.
const UNSURE_AFTER: Duration = Duration::from_secs(4);
const FAILING_AFTER: Duration = Duration::from_secs(8);
/// After an outage of the store itself, the other servers may wait for the timeout of a call.
const RECOVERY_TIME: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Health {
    succeeded_at: Instant,
    unsure_until: Instant,
}

impl Health {
    pub(super) fn new(now: Instant) -> Self {
        Self { succeeded_at: now, unsure_until: now + UNSURE_AFTER }
    }

    pub(super) fn note_success(&mut self, now: Instant) {
        if now >= self.succeeded_at + UNSURE_AFTER {
            self.unsure_until = now + RECOVERY_TIME;
        }
        self.succeeded_at = now;
    }

    pub(super) fn check(&self, now: Instant) -> Check {
        if now >= self.succeeded_at + FAILING_AFTER {
            Check::Failing
        } else if now >= self.succeeded_at + UNSURE_AFTER || now < self.unsure_until {
            Check::Unsure
        } else {
            Check::Passing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_outage_never_fails_on_one_server_while_it_passes_on_another() {
        let start = Instant::now();
        let mut early = Health::new(start);
        let mut late = Health::new(start);

        let mut seen = Vec::new();
        for second in 0..100 {
            let now = start + Duration::from_secs(second);
            for (health, outage) in [(&mut early, 22..50), (&mut late, 20..61)] {
                if !outage.contains(&second) {
                    health.note_success(now);
                }
            }
            seen.push((early.check(now), late.check(now)));
        }

        assert!(seen.contains(&(Check::Failing, Check::Failing)));
        assert!(!seen.contains(&(Check::Passing, Check::Failing)));
        assert_eq!(seen.last(), Some(&(Check::Passing, Check::Passing)));
    }
}
