//! Reports the batches that wait for a failed job, or that fit no machine.
//!
//! Only the leader's scheduler knows whether a batch fits, so the state cannot report that by itself.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use slotkeeper_api::render::batches::blocked_by;
use slotkeeper_state::JobId;
use slotkeeper_state::notifications::NotificationCommand;
use tokio::time::{Instant, sleep};

use crate::App;
use crate::access::Actor;
use crate::handlers::workload::batches::never_fits;
use crate::response::error::Refusal;

const PAUSE: Duration = Duration::from_secs(1);
/// Each check is a question to the scheduler.
const CHECKS_AT_ONCE: usize = 50;
/// A worker that restarts is missing from the fleet for a moment.
const MISFIT_CONFIRMED_AFTER: Duration = Duration::from_secs(10);

/// Since when each batch has fitted no machine.
type Misfits = BTreeMap<JobId, Instant>;

pub(super) async fn run(app: &App) {
    let mut misfits = Misfits::new();
    let mut last_checked: Option<JobId> = None;
    loop {
        sleep(PAUSE).await;
        let watched = app.state().watched_batches().clone();
        misfits.retain(|id, _| watched.contains(id));

        let start = last_checked.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let next: Vec<_> = watched.range((start, Bound::Unbounded)).take(CHECKS_AT_ONCE).cloned().collect();
        for id in &next {
            let _the_next_turn_tries_again = check(app, id, &mut misfits).await;
        }
        last_checked = next.get(CHECKS_AT_ONCE - 1).cloned();
    }
}

async fn check(app: &App, id: &JobId, misfits: &mut Misfits) -> Result<(), Refusal> {
    let Some(batch) = app.state().jobs().get(id).and_then(|job| job.batch.clone()) else { return Ok(()) };
    let failed_job = blocked_by(&app.state(), &batch).filter(|other| other.state == "blocked");

    let cause = if let Some(other) = failed_job {
        Some(format!("it waits for {}", other.describe()))
    } else if let Some(misfit) = never_fits(app, &Actor::default(), id).await? {
        if misfits.entry(id.clone()).or_insert_with(Instant::now).elapsed() < MISFIT_CONFIRMED_AFTER {
            return Ok(());
        }
        Some(format!("job `{}` cannot start on this fleet: {}", misfit.job_id, misfit.detail))
    } else {
        misfits.remove(id);
        None
    };

    if cause.is_some() == batch.controls.notified.of_obstacle {
        return Ok(());
    }
    super::submit(app, NotificationCommand::Obstacle(id.clone(), cause.map(Into::into))).await
}
