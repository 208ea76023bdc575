//! Timer for deadlines in the replicated state: drains, unconfirmed grants and tombstones.
//!
//! The leader sleeps until `State::due_at`, then submits `ExpireDue` until nothing is due. `apply` decides
//! what expires, by the round's logical time.
//!
//! An idle leader also submits `ExpireDue` every 30 s to record the time in the log. Unrecorded time is lost
//! on failover, and one record advances the clock by at most a minute.

use std::sync::Arc;
use std::time::Duration;

use slotkeeper_state::{Command, limits};

use crate::context::Shared;
use crate::internal_queue::InternalQueue;
use crate::session::Session;
use crate::state_clock;

/// The time is put into the log at least this often: at its fastest it stays below one step of `apply`.
const RECORDED_EVERY_MS: u64 = limits::TIME_STEP_MAX_MS / 2;
/// The shortest time between two expiry commands: one ends many things, and others have work too.
const SPACING: Duration = Duration::from_millis(200);
/// The longest sleep; the wall clock may be set while we sleep.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// The shortest time between two looks at a state that changes all the time.
const LOOK_SPACING: Duration = Duration::from_millis(50);

/// Submits expiries until the session ends.
pub async fn run(shared: Arc<Shared>, session: Arc<Session>, internal_queue: InternalQueue) {
    tokio::select! {
        () = session.end.cancelled() => {}
        () = expire(&shared, &session, &internal_queue) => {}
    }
}

async fn expire(shared: &Shared, session: &Session, internal_queue: &InternalQueue) {
    let mut revisions = shared.deps.replica.watch();
    loop {
        revisions.mark_unchanged();
        if let Some(correction) = date_correction(shared, session) {
            // After a failure the next turn tries again.
            let _ = internal_queue.submit(correction).await;
        }
        match until_due(shared, session) {
            Duration::ZERO => {
                // A refusal or a lost session is answered by trying again, or by the end of the session.
                let _ = internal_queue.submit(Command::ExpireDue).await;
                tokio::time::sleep(SPACING).await;
            }
            until => {
                let sleep = until.min(SLEEP_MAX);
                // A later revision may have something that is due earlier.
                if tokio::time::timeout(sleep, revisions.changed()).await.is_ok() {
                    tokio::time::sleep(LOOK_SPACING.min(sleep)).await;
                }
            }
        }
    }
}

/// How long until something is due or the time has to be recorded, if the state's clock runs at the rate of
/// real time.
fn until_due(shared: &Shared, session: &Session) -> Duration {
    let (due_at, recorded, now) = {
        let state = shared.deps.replica.read();
        (state.due_at(), state.now(), session.clock.stamp_for(&state))
    };
    let next_record = recorded.after(RECORDED_EVERY_MS);
    let due_at = due_at.map_or(next_record, |due_at| due_at.min(next_record));
    Duration::from_millis(due_at.0.saturating_sub(now.0))
}

/// After a step of the wall clock, the state's time has another date.
fn date_correction(shared: &Shared, session: &Session) -> Option<Command> {
    let state = shared.deps.replica.read();
    let now = session.clock.stamp_for(&state);
    state_clock::date_correction(shared.deps.clock.as_ref(), &state, now, state.now().after(1))
}
