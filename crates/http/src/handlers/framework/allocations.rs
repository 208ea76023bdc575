//! `/v1/allocations`: lists and reads the allocations of all jobs.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Bound;
use std::str::FromStr;

use axum::extract::State;
use slotkeeper_api::framework::allocations::AllocationDetails;
use slotkeeper_api::{Page, render};
use slotkeeper_state::{AllocationId, AllocationPhase, JobId, QueueName, Rejection, TaskManagerId};
use uuid::Uuid;

use crate::App;
use crate::access::Actor;
use crate::handlers::workload::job_waits;
use crate::request::extract::{PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    list_allocations: Read, Listing;
    get_allocation: Read, Allocation;
}

/// The key of an allocation in lists: its id, as a cursor shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AllocationKey(pub(crate) AllocationId);

impl fmt::Display for AllocationKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for AllocationKey {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, uuid::Error> {
        Uuid::parse_str(text).map(|id| Self(AllocationId(id)))
    }
}

impl PageOf<AllocationKey> {
    /// The ids that this page and all later ones cover.
    pub(crate) fn after_allocation(&self) -> (Bound<AllocationId>, Bound<AllocationId>) {
        (self.range().0.map(|key| key.0), Bound::Unbounded)
    }
}

/// Takes an allocation's id out of the path.
pub(crate) fn allocation_id(path: &PathParameters, name: &str) -> Result<AllocationId, Refusal> {
    path.get::<AllocationKey>(name).map(|key| key.0).map_err(|_| Refusal::invalid(name, "it is not a UUID"))
}

/// Which allocations are listed.
#[derive(Debug)]
pub(crate) struct Filter {
    actor: Actor,
    task_manager: Option<TaskManagerId>,
    queue: Option<QueueName>,
    state: Option<ListedState>,
}

/// The states that a list can be limited to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, utoipa::ToSchema)]
#[schema(rename_all = "snake_case")]
pub(crate) enum ListedState {
    Pending,
    Active,
    Ended,
}

impl Filter {
    /// Takes the filters out of the query.
    pub(crate) fn take(query: &mut QueryParameters, actor: Actor) -> Result<Self, Refusal> {
        Ok(Self {
            actor,
            task_manager: query.take("task_manager")?,
            queue: query.take("queue")?,
            state: query.take_with("state", |text| match text {
                "pending" => Ok(ListedState::Pending),
                "active" => Ok(ListedState::Active),
                "ended" => Ok(ListedState::Ended),
                _ => Err("it is pending, active or ended".to_owned()),
            })?,
        })
    }

    /// A page of ended allocations, newest first, if the filter asks for those.
    pub(crate) fn ended(
        &self,
        state: &slotkeeper_state::State,
        page: &PageOf<AllocationKey>,
        job: Option<&JobId>,
    ) -> Option<Page<AllocationDetails>> {
        self.state.filter(|wanted| *wanted == ListedState::Ended)?;
        let all: Vec<_> = state.ended_allocations().iter().collect();
        // If the cursor's allocation is no longer stored, it was older than all that remain.
        let end = match page.after_allocation().0 {
            Bound::Excluded(cursor) => all.iter().rposition(|ended| ended.id == cursor).unwrap_or(0),
            _ => all.len(),
        };
        Some(page.fill(all[..end].iter().rev().map(|ended| (ended.id, ended)), |_, ended| {
            let queue = || state.origin_of(&ended.job).map(|(queue, _)| queue);
            let passes = job.is_none_or(|job| *job == ended.job)
                && self.actor.sees_past_of(state, &ended.job, ended.ended_at)
                && self.task_manager.as_ref().is_none_or(|wanted| *wanted == ended.task_manager)
                && self.queue.as_ref().is_none_or(|wanted| Some(wanted) == queue());
            passes.then(|| (AllocationDetails::Ended(self.actor.ended_allocation(state, ended)), 0))
        }))
    }

    /// The allocation `id` as an item of a page, if it passes.
    pub(crate) fn show(
        &self,
        state: &slotkeeper_state::State,
        id: AllocationId,
    ) -> Option<(AllocationDetails, usize)> {
        let allocation = state.allocations().get(&id)?;
        let queue = || state.jobs().get(&allocation.job).map(|job| &job.queue);
        let passes = self.task_manager.as_ref().is_none_or(|wanted| *wanted == allocation.task_manager)
            && self.actor.sees_job(state, &allocation.job)
            && self.state.is_none_or(|wanted| {
                (wanted == ListedState::Active) == (allocation.phase == AllocationPhase::Active)
            })
            && self.queue.as_ref().is_none_or(|wanted| Some(wanted) == queue());
        if !passes {
            return None;
        }
        living(state, &self.actor, id).map(|shown| (shown, 0))
    }
}

/// Adds the drain, because a tenant cannot read TaskManagers.
fn living(state: &slotkeeper_state::State, actor: &Actor, id: AllocationId) -> Option<AllocationDetails> {
    let mut shown = render::allocation(&state.grant(id)?);
    actor.hide_private(state, &shown.job_id, shown.launch.as_mut());
    let condition = state.task_managers().get(&shown.task_manager_id).map(|holder| holder.condition);
    if let Some(slotkeeper_state::Condition::Draining { deadline }) = condition {
        shown.draining = true;
        shown.drain_deadline = deadline.map(render::timestamp);
    }
    Some(AllocationDetails::Living(shown))
}

/// Lists living allocations, or the ended ones that are remembered.
#[utoipa::path(get, path = "/v1/allocations", tag = "Allocations", params(
        ("task_manager" = Option<String>, Query, description = "Only on this TaskManager"),
        ("queue" = Option<String>, Query, description = "Only in this queue"),
        ("state" = Option<ListedState>, Query, description = "Only in this state; `ended` lists the newest first"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<AllocationDetails>)))]
pub(crate) async fn list_allocations(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<Page<AllocationDetails>>, Refusal> {
    let page = PageOf::<AllocationKey>::take(&mut query)?;
    let filter = Filter::take(&mut query, actor)?;
    query.finish()?;
    let state = app.state();
    if let Some(ended) = filter.ended(&state, &page, None) {
        return Ok(Answer::read(state.revision(), ended));
    }
    let range = page.after_allocation();
    let body = match &filter.task_manager {
        Some(id) => {
            // Use the TaskManager's own set of allocations, to avoid a full scan.
            let held = state.task_managers().get(id).map(|task_manager| &task_manager.slots);
            let held: BTreeSet<_> = held.into_iter().flat_map(|slots| slots.allocations().copied()).collect();
            page.fill(held.range(range).map(|id| (*id, ())), |id, ()| filter.show(&state, *id))
        }
        None => page.fill(state.allocations().range(range), |id, _| filter.show(&state, **id)),
    };
    Ok(Answer::read(state.revision(), body))
}

/// One allocation, alive or ended, as long as it is remembered.
#[utoipa::path(get, path = "/v1/allocations/{id}", tag = "Allocations",
    params(("id" = uuid::Uuid, Path, description = "The allocation"),
        ("wait" = Option<String>, Query, description = "How long to wait for its end, at most `60s`; default `0s`")),
    responses((status = 200, body = AllocationDetails)))]
pub(crate) async fn get_allocation(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<AllocationDetails>, Refusal> {
    let wait = job_waits::wait_of(query)?;
    let id = allocation_id(&path, "id")?;
    job_waits::for_allocation(&app, &actor, id, wait).await;

    let state = app.state();
    let living = living(&state, &actor, id);
    let ended = || {
        state
            .ended_allocation(id)
            .map(|ended| AllocationDetails::Ended(actor.ended_allocation(&state, ended)))
    };
    let body = living.or_else(ended).ok_or_else(|| Refusal::from(&Rejection::UnknownAllocation(id)))?;
    Ok(Answer::read(state.revision(), body))
}
