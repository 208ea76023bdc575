//! One request of the express lane, from its bytes to its answer.
//!
//! What it promises: it goes to the handler that it would go to on the ordinary way, under the same limits and with the same
//! metrics. What it must not do: wait for another leader, or know the connection.

use std::pin::pin;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::StatusCode;

use super::super::answer::Rendered;
use super::super::extract::{JsonBody, Key, PathParameters, parse_json};
use super::super::refusal::{self, Refusal};
use super::super::{App, dispatch, heartbeats, idempotency, job_allocations, panics};
use super::Behind;
use super::request::{self, Begun, Request, Target};
use crate::api::allocations::AllocationRequest;
use crate::domain::TaskManagerId;

/// An answer that lists more slots, of some 300 bytes each, is a long one, and is only made when those before it are taken: of who sends on and
/// reads nothing there are as many answers in memory as requests fit into the buffer.
const SLOTS_BESIDE_OTHERS_MAX: usize = 100;

/// What came of a request.
#[derive(Debug)]
pub(super) enum Answered {
    /// There is no room for it now.
    TurnedAway {
        retry_after_ms: u64,
    },
    Served(Served),
}

/// The answer of a handler.
#[derive(Debug)]
pub(super) struct Served {
    pub(super) answer: Rendered,
    /// Nothing was decided because this node leads no more, and the next leader may still be waited for.
    is_for_next_leader: bool,
    method: &'static str,
    route: &'static str,
    elapsed: Duration,
}

impl Answered {
    /// Whether the next leader may give another answer.
    pub(super) fn is_for_next_leader(&self) -> bool {
        matches!(self, Self::Served(served) if served.is_for_next_leader)
    }

    /// Counts the request if a handler has answered it; for the others there is [`count_turned_away`].
    pub(super) fn count(&self, app: &App) {
        let Self::Served(served) = self else { return };
        let (metrics, status) = (&app.services.metrics.http, served.answer.status.as_u16());
        metrics.express.inc();
        metrics.observe(served.method, served.route, status, served.elapsed.as_secs_f64());
    }
}

/// The answer to a request that asks for more where there is no room for it. That is seen before anything of it is understood, because there are
/// the more of these the less the server can afford them.
pub(super) fn turn_away(app: &App, request: &Request<'_>, arrived: Instant) -> Option<Answered> {
    let asks_for_more = matches!(request.target, Target::Allocate { .. });
    if !asks_for_more {
        return None;
    }
    Some(Answered::TurnedAway { retry_after_ms: app.turn_away(arrived)? })
}

/// Counts so many requests that [`turn_away`] has answered.
pub(super) fn count_turned_away(app: &App, count: u64) {
    let (metrics, asked) = (&app.services.metrics.http, Target::Allocate { job: "" });
    metrics.express.inc_by(count);
    metrics.observe_at_once((asked.method(), asked.route()), StatusCode::TOO_MANY_REQUESTS.as_u16(), count);
}

/// Serves, where this node leads, the request that `bytes` are; `is_alone` if the client has taken the answers to all before it.
///
/// # Errors
/// At the first poll, with nothing done: it is for the ordinary way, or has to wait until it is alone.
pub(super) async fn serve(
    app: &App,
    bytes: Vec<u8>,
    arrived: Instant,
    is_alone: bool,
) -> Result<Answered, Behind> {
    // The connection has read it to know that it is whole. What was read borrows the bytes, and reading is cheap beside owning each part.
    let Begun::Whole(request) = request::read(&bytes, &app.options) else { return Err(Behind::Other) };
    let (method, route) = (request.target.method(), request.target.route());
    let _in_flight = dispatch::count_in_flight(app);
    // Pinned where they are made: each is too large to be moved from hand to hand.
    let handling = pin!(handle(app, &request, is_alone));
    let served = pin!(tokio::time::timeout(app.options.request_timeout, handling));
    let answer = match panics::contain(served).await {
        Ok(Ok(handled)) => handled.unwrap_or_else(|refusal| Ok(refusal.into()))?,
        Ok(Err(_)) => refusal::outcome_unknown().into(),
        Err(panics::Panicked) => dispatch::panicked(app, method, Some(route)).into(),
    };
    let elapsed = app.services.clock.now().saturating_duration_since(arrived);
    // Who has waited for a leader for as long as anybody does is told so, and does not wait again.
    let is_for_next_leader = answer.undecided && elapsed < app.options.leader_wait;
    Ok(Answered::Served(Served { answer, is_for_next_leader, method, route, elapsed }))
}

/// Takes a request to its handler, unless it may wait long, which the ordinary way is made for, or its answer may be long and others come first.
async fn handle(
    app: &App,
    request: &Request<'_>,
    is_alone: bool,
) -> Result<Result<Rendered, Behind>, Refusal> {
    let Request { method, path, body, .. } = *request;
    let key = request.key.map(|key| idempotency::key_of(key, method, path, body)).transpose()?;
    let (app, key) = (State(app.clone()), Key(key));
    let rendered = match request.target {
        Target::Allocate { job } => {
            let request: AllocationRequest = parse_json(body)?;
            if request.wait.ms > 0 {
                return Ok(Err(Behind::Other));
            }
            if !is_alone && request.slots as usize > SLOTS_BESIDE_OTHERS_MAX {
                return Ok(Err(Behind::Waiting));
            }
            let path = PathParameters::of([("job_id", job)]);
            job_allocations::allocate(app, path, key, JsonBody(request)).await?
        }
        Target::Release { job } => {
            let (path, request) = (PathParameters::of([("job_id", job)]), JsonBody(parse_json(body)?));
            job_allocations::release_allocations(app, path, key, request).await?.into()
        }
        Target::ReleaseOne { job, allocation } => {
            let path = PathParameters::of([("job_id", job), ("allocation_id", allocation)]);
            job_allocations::release_allocation(app, path, key).await?.into()
        }
        Target::Heartbeat { task_manager } => {
            if !is_alone && slots_held_by(&app, task_manager) > SLOTS_BESIDE_OTHERS_MAX {
                return Ok(Err(Behind::Waiting));
            }
            let (path, request) = (PathParameters::of([("id", task_manager)]), JsonBody(parse_json(body)?));
            // In a box, or each request would take as much memory as a heartbeat does.
            Box::pin(heartbeats::heartbeat_task_manager(app, path, request)).await?.into()
        }
    };
    Ok(Ok(rendered))
}

/// How many slots a heartbeat may be told to hold.
fn slots_held_by(app: &App, task_manager: &str) -> usize {
    let Ok(id) = task_manager.parse::<TaskManagerId>() else { return 0 };
    app.state().task_managers().get(&id).map_or(0, |known| known.slots.len())
}
