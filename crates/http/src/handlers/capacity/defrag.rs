//! `/v1/defrag`: plans moves, and carries a plan out.

use std::time::Duration;

use axum::extract::State;
use slotkeeper_api::capacity::defrag::{
    DefragPlan, DefragRequest, Moved, Moves, PlannedGrant, PlannedMove, TIME_LIMIT_MS_DEFAULT,
    TIME_LIMIT_MS_MAX,
};
use slotkeeper_api::convert;
use slotkeeper_leader::{DefragGoal, MOVES_MAX, Move, Rearrangement};
use slotkeeper_state::limits;

use crate::App;
use crate::request::extract::{JsonBody, Key};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    plan_moves: Leader, Fleet;
    make_moves: Leader, Fleet;
}

/// The fewest moves that would empty TaskManagers, or make room for a job's minimums. Nothing is moved.
///
/// The leader plans for one caller at a time, and answers the others with `overloaded`.
#[utoipa::path(post, path = "/v1/defrag/plan", tag = "Allocations", request_body = DefragRequest,
    responses((status = 200, body = DefragPlan)))]
pub(crate) async fn plan_moves(
    State(app): State<App>,
    JsonBody(request): JsonBody<DefragRequest>,
) -> Result<Answer<DefragPlan>, Refusal> {
    let goal = match (request.job_id.clone(), request.free_max) {
        (Some(_), Some(_)) => return Err(Refusal::invalid("free_max", "does not go with `job_id`")),
        (None, Some(0)) => return Err(Refusal::invalid("free_max", "at least 1")),
        (None, most) => DefragGoal::Free(most.unwrap_or(u32::MAX)),
        (Some(job), None) => DefragGoal::RoomFor(job),
    };
    let moves_max = request.moves_max.unwrap_or(MOVES_MAX);
    if !(1..=MOVES_MAX).contains(&moves_max) {
        return Err(Refusal::invalid("moves_max", format!("1 to {MOVES_MAX}")));
    }
    let time_limit_ms = request.time_limit.map_or(TIME_LIMIT_MS_DEFAULT, |limit| limit.ms);
    if time_limit_ms > TIME_LIMIT_MS_MAX {
        return Err(Refusal::invalid("time_limit", format!("at most {}s", TIME_LIMIT_MS_MAX / 1000)));
    }
    let (state, found) =
        app.services.leader.plan_moves(goal, moves_max, Duration::from_millis(time_limit_ms)).await?;
    let found = found.map_err(|rejection| Refusal::from(&rejection))?;
    let planned = |Move { allocation, to }| {
        let held = state.allocations().get(&allocation)?;
        Some(PlannedMove {
            allocation_id: allocation,
            job_id: held.job.clone(),
            from: held.task_manager.clone(),
            to,
        })
    };
    let rounded = |bound: f64| (bound * 1000.0).round() / 1000.0;
    let body = DefragPlan {
        job_id: request.job_id,
        moves: found.plan.moves.into_iter().filter_map(planned).collect(),
        grants: found
            .plan
            .grants
            .into_iter()
            .map(|(requirement, to)| PlannedGrant { requirement, to })
            .collect(),
        freed: found.freed,
        freed_bound: found.freed_bound.map(rounded),
        moves_bound: found.moves_bound.map(rounded),
        optimal: found.is_optimal,
        task_managers_considered: found.considered as u64,
        allocations_fixed: found.fixed as u64,
        revision: state.revision(),
    };
    Ok(Answer::read(state.revision(), body))
}

/// Carries out a plan in one log entry: its allocations end with the cause `moved`, and the new slots are
/// granted.
///
/// A plan that no longer fits is refused whole with `invalid_request`.
#[utoipa::path(post, path = "/v1/defrag/moves", tag = "Allocations", request_body = Moves,
    responses((status = 200, body = Moved)))]
pub(crate) async fn make_moves(
    State(app): State<App>,
    Key(key): Key,
    JsonBody(request): JsonBody<Moves>,
) -> Result<Answer<Moved>, Refusal> {
    convert::check_count("moves", request.moves.len(), MOVES_MAX as usize)?;
    convert::check_count("grants", request.grants.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
    let plan = Rearrangement {
        moves: request
            .moves
            .into_iter()
            .map(|given| Move { allocation: given.allocation_id, to: given.to })
            .collect(),
        job: request.job_id,
        grants: request.grants.into_iter().map(|given| (given.requirement, given.to)).collect(),
    };
    if plan.is_empty() {
        return Err(Refusal::invalid("moves", "at least one move or grant is needed"));
    }
    let outcome = app.services.leader.rearrange(key, plan).await?;
    match &*outcome.result {
        Ok(_) => {
            Ok(Answer::written(outcome.revision, outcome.replayed, Moved { revision: outcome.revision }))
        }
        Err(rejection) => Err(Refusal::by_state(rejection, outcome.revision, outcome.replayed)),
    }
}
