//! Wakes a waiting read when its token stops working, and never otherwise.
//!
//! One task checks the tokens of all waiting reads. A token depends only on the state, the admin token file
//! and the clock. So the task checks a token once, and again only if the state or the file has changed, or
//! if the token is due to expire.
//!
//! The task does not look for particular events. The token of launched work depends on its allocation, its
//! owner's record and tokens, and the tree of queues, and a snapshot changes those without any event.

use std::convert::Infallible;
use std::sync::Mutex;
use std::time::Duration;

use slotkeeper_base::sync::locked;
use tokio::sync::oneshot;

use super::Actor;
use crate::App;

/// How long a read may go on waiting with an invalid token. It gets no data meanwhile, because each read
/// also checks its token before it answers.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The reads that have begun to wait since the last check.
#[derive(Default)]
pub(crate) struct TokenWatch(Mutex<Vec<WaitingRead>>);

struct WaitingRead {
    actor: Actor,
    /// The date from which the last check no longer holds. It is 0 before the first check.
    valid_until_ms: u64,
    /// Dropping it wakes the read. It is closed once the read has ended.
    alarm: oneshot::Sender<Infallible>,
}

impl TokenWatch {
    /// Returns once [`Actor::is_valid`] fails.
    pub(super) async fn until_invalid(&self, actor: Actor) {
        let (alarm, dropped) = oneshot::channel();
        locked(&self.0).push(WaitingRead { actor, valid_until_ms: 0, alarm });
        let Err(_) = dropped.await;
    }
}

/// Checks the tokens of the waiting reads, until it is dropped.
pub(crate) async fn run(app: App) {
    let mut reads = Vec::new();
    let mut checked = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        reads.append(&mut locked(&app.token_watch.0));

        // Read before the check, so that a change during the check causes another one.
        let present = Some((app.services.replica.revision(), app.security.admin_token()));
        if present != checked {
            reads.iter_mut().for_each(|read| read.valid_until_ms = 0);
            checked = present;
        }
        wake_invalid(&mut reads, app.services.clock.wall_ms(), |actor| actor.valid_until_ms(&app));
    }
}

/// Also forgets the reads that have ended.
fn wake_invalid(reads: &mut Vec<WaitingRead>, wall_ms: u64, mut check: impl FnMut(&Actor) -> Option<u64>) {
    reads.retain_mut(|read| {
        if read.alarm.is_closed() {
            return false;
        }
        if read.valid_until_ms <= wall_ms {
            let Some(until_ms) = check(&read.actor) else { return false };
            read.valid_until_ms = until_ms;
        }
        true
    });
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_token_is_checked_at_first_and_then_only_at_its_expiry() {
        let watch = TokenWatch::default();
        let mut waiting = watch.until_invalid(Actor::default()).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        let mut reads = std::mem::take(&mut *locked(&watch.0));

        let mut checked_at = Vec::new();
        for wall_ms in 1..=10 {
            assert!((&mut waiting).now_or_never().is_none());
            wake_invalid(&mut reads, wall_ms, |_| {
                checked_at.push(wall_ms);
                (wall_ms < 10).then_some(10)
            });
        }
        assert_eq!(checked_at, [1, 10]);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn a_read_that_has_ended_is_forgotten_without_a_check() {
        let watch = TokenWatch::default();
        assert!(watch.until_invalid(Actor::default()).now_or_never().is_none());

        let mut reads = std::mem::take(&mut *locked(&watch.0));
        wake_invalid(&mut reads, 1, |_| panic!("nobody waits"));
        assert!(reads.is_empty());
    }
}
