//! The task that expires the elections' leases in one leadership session.

use std::sync::Arc;

use futures::FutureExt as _;
use slotkeeper_base::logging;
use slotkeeper_state::election::{ElectionName, Term};
use slotkeeper_state::{Command, ElectionAction, ElectionCommand, Epoch};

use crate::context::Shared;
use crate::intent::SubmitError;
use crate::internal_queue::InternalQueue;
use crate::liveness::failure_detector::PauseGuard;
use crate::session::Session;

/// Expires leases until the session ends. It wakes at the next deadline, so that a waiting candidate wins at
/// once.
pub(crate) async fn run(shared: Arc<Shared>, session: Arc<Session>, internal_queue: InternalQueue) {
    let clock = &shared.deps.clock;
    let interval = shared.options.lease_check_interval;
    let mut pause_guard = PauseGuard::new(interval, clock.now());
    let mut pause = interval;

    while session.end.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        let now = clock.now();
        pause = interval;
        if !pause_guard.allows_expiry(now) {
            continue;
        }

        let mut table = session.elections.table();
        while let Some((name, term)) = table.begin_next_expiry(now) {
            tokio::spawn(submit_expiry(session.clone(), internal_queue.clone(), name, term).boxed());
        }
        if let Some(due) = table.next_due() {
            pause = interval.min(due.saturating_duration_since(now));
        }
    }
}

async fn submit_expiry(
    session: Arc<Session>,
    internal_queue: InternalQueue,
    name: ElectionName,
    term: Epoch,
) {
    let action = ElectionAction::Expire { term: Term(term.0), judged_in: session.number };
    let command = Command::Election(ElectionCommand { name: name.clone(), action });

    match internal_queue.submit(command).await {
        Ok(outcome) if outcome.result.is_ok() => {
            logging::info!(election = %name, %term, "the election's lease ran out");
        }
        // The expiry may still be committed, so the lease must not be renewed. The session is over in this
        // case.
        Err(SubmitError::OutcomeUnknown) => {}
        _ => {
            session.elections.table().cancel_expiry(&name, term);
            session.elections.changed.notify_waiters();
        }
    }
}
