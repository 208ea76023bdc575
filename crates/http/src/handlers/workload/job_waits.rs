//! The parameter `wait` of a batch, of an allocation, and of the endpoints of a service.
//!
//! The end of the work wakes the request at once. Other progress ends the wait only at the next look, so a
//! batch of many short tasks costs each waiting client two answers a second.

use std::time::Duration;

use slotkeeper_api::render::batches;
use slotkeeper_api::units::DurationText;
use slotkeeper_state::{AllocationId, JobId, Revision, State};
use tokio::time::Instant;

use crate::App;
use crate::access::Actor;
use crate::access::shares::SharedLimit;
use crate::handlers::framework::elections::checked_wait;
use crate::handlers::long_polls::Topic;
use crate::request::extract::QueryParameters;
use crate::response::error::Refusal;

const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Reads a query that may only have `wait`.
pub(crate) fn wait_of(mut query: QueryParameters) -> Result<Duration, Refusal> {
    let wait = checked_wait(query.take_with("wait", DurationText::parse)?)?;
    query.finish()?;
    Ok(wait)
}

pub(crate) async fn for_batch(app: &App, actor: &Actor, id: &JobId, wait: Duration) {
    let is_over = |state: &State| {
        let batch = state.jobs().get(id).and_then(|job| job.batch.as_deref());
        batch.is_none_or(|batch| {
            batches::progress(batch).status.is_final() || batches::blocked_by(state, batch).is_some()
        })
    };
    let progress = |state: &State| Some(batches::batch(state, id, state.jobs().get(id)?.batch.as_deref()?));
    until(app, actor, Topic::Batch(id.clone()), wait, is_over, progress).await;
}

/// The progress is the number of the job's slots, so one request can watch all processes of a job.
pub(crate) async fn for_allocation(app: &App, actor: &Actor, id: AllocationId, wait: Duration) {
    let is_over = |state: &State| !state.allocations().contains_key(&id);
    let progress =
        |state: &State| Some(state.jobs().get(&state.allocations().get(&id)?.job)?.allocations.len());
    until(app, actor, Topic::Allocation(id), wait, is_over, progress).await;
}

pub(crate) fn endpoints_revision(state: &State, id: &JobId) -> Option<Revision> {
    Some(state.jobs().get(id)?.service_line()?.rollout.as_ref()?.endpoints_changed_in)
}

/// Without `after`, it waits for the next change.
pub(crate) async fn for_endpoints(
    app: &App,
    actor: &Actor,
    id: &JobId,
    after: Option<Revision>,
    wait: Duration,
) {
    let known = after.or_else(|| endpoints_revision(&app.state(), id));
    let is_over = |state: &State| endpoints_revision(state, id).is_none_or(|revision| Some(revision) > known);
    until(app, actor, Topic::Batch(id.clone()), wait, is_over, is_over).await;
}

async fn until<Progress: PartialEq>(
    app: &App,
    actor: &Actor,
    topic: Topic,
    wait: Duration,
    is_over: impl Fn(&State) -> bool,
    progress: impl Fn(&State) -> Progress,
) {
    if wait.is_zero() {
        return;
    }
    // A wait keeps its connection busy. Beyond the limit, the client gets its answer at once.
    let limit = SharedLimit { what: "waits for jobs", max: app.options.connections_max / 8 };
    let Ok(_taken) = limit.open_at_most(app, actor) else { return };

    let poll = app.long_polls.register_for(topic);
    let first = progress(&app.state());
    let ends_at = Instant::now() + wait;
    let mut looks = tokio::time::interval_at(Instant::now() + LOOK_INTERVAL, LOOK_INTERVAL);
    loop {
        let mut touched = std::pin::pin!(poll.touched());
        touched.as_mut().enable();
        if is_over(&app.state()) {
            return;
        }
        tokio::select! {
            () = touched => continue,
            () = tokio::time::sleep_until(ends_at) => return,
            () = app.stopping.cancelled() => return,
            _ = looks.tick() => {}
        }

        // A server that is cut off would never learn of the end.
        if !app.services.cluster.hears_leader() || progress(&app.state()) != first {
            return;
        }
    }
}
