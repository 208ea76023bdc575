//! Execution of one fast-path request.
//!
//! It uses the same access control, handler, limits and metrics as the router. It never waits for a new
//! leader.

use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::StatusCode;
use slotkeeper_api::capacity::task_managers::Heartbeat;
use slotkeeper_api::framework::allocations::{Release, SlotRequest};
use slotkeeper_state::{JobId, TaskManagerId};

use super::NextRequest;
use super::request::{Request, Target};
use crate::App;
use crate::access::rules::Rule;
use crate::access::{Actor, Credentials, Denied, Visit, shares};
use crate::handlers::capacity::heartbeats;
use crate::handlers::framework::job_allocations;
use crate::middleware::{dispatch, panics};
use crate::request::extract::{JsonBody, Key, PathParameters, QueryParameters, parse_json};
use crate::request::idempotency;
use crate::request::trace::{self, TraceId};
use crate::response::Rendered;
use crate::response::error::{self, Refusal};

/// A response with more slots, of about 300 bytes each, is built only after the earlier ones are sent.
/// Otherwise a client that pipelines and never reads would hold one in memory for each buffered request.
const PIPELINED_SLOTS_MAX: usize = 100;

/// The future of a request's response.
pub(super) type Answering<'a> = Pin<Box<dyn Future<Output = Answered> + Send + 'a>>;

/// The outcome of a request.
#[derive(Debug)]
pub(super) enum Answered {
    /// Shed because of overload.
    Shed {
        retry_after_ms: u64,
    },
    Served(Served),
    /// The router has answered and counted it.
    Routed {
        response: Vec<u8>,
        has_failed: bool,
    },
}

/// The answer of a handler.
#[derive(Debug)]
pub(super) struct Served {
    pub(super) answer: Rendered,
    /// This node lost leadership before it decided, and the request has time to wait for the next leader.
    is_for_next_leader: bool,
    method: &'static str,
    route: &'static str,
    elapsed: Duration,
    trace: Option<TraceId>,
}

impl Answered {
    /// Whether the next leader may give another answer.
    pub(super) fn is_for_next_leader(&self) -> bool {
        matches!(self, Self::Served(served) if served.is_for_next_leader)
    }

    /// Whether the connection cannot carry a further response.
    pub(super) fn ends_connection(&self) -> bool {
        matches!(self, Self::Routed { has_failed: true, .. })
    }

    /// Counts the request if the fast path has taken it to a handler; see also [`count_shed`].
    pub(super) fn count(&self, app: &App) {
        let Self::Served(served) = self else { return };
        let metrics = &app.services.metrics.http;
        let status = served.answer.status.as_u16();

        metrics.express.inc();
        trace::log_request(served.trace, (served.method, served.route), status, served.elapsed.as_secs_f64());
        metrics.observe(served.method, served.route, status, served.elapsed.as_secs_f64());
    }
}

/// Under overload, refuses a request that adds demand. It does so before parsing the body, because refusals
/// are most frequent when the server has the least time.
pub(super) fn shed_if_overloaded(app: &App, request: &Request<'_>, arrived: Instant) -> Option<Answered> {
    let adds_demand = matches!(request.target, Target::Allocate { .. });
    if !adds_demand {
        return None;
    }
    Some(Answered::Shed { retry_after_ms: app.shed(arrived)? })
}

/// Counts requests that [`shed_if_overloaded`] has refused.
pub(super) fn count_shed(app: &App, count: u64) {
    let metrics = &app.services.metrics.http;
    let target = Target::Allocate { job: "" };
    metrics.express.inc_by(count);
    metrics.observe_at_once((target.method(), target.route()), StatusCode::TOO_MANY_REQUESTS.as_u16(), count);
}

/// Starts `request` on the leader. `is_alone` means that all earlier responses are sent. The returned future
/// does not borrow the request's bytes.
///
/// # Errors
/// The request needs hyper, or must wait until it is alone. Nothing was executed.
pub(super) fn start<'a>(
    app: &'a App,
    request: &Request<'_>,
    arrived: Instant,
    is_alone: bool,
) -> Result<Answering<'a>, NextRequest> {
    let method = request.target.method();
    let route = request.target.route();

    // A body that cannot be parsed still goes through access control, whose refusal comes first.
    let panicked = move || dispatch::panicked(app, method, Some(route));
    let mut call = panics::contain_now(|| Call::parse(request)).unwrap_or_else(|_| Err(panicked()));
    if let Ok((call, _)) = &call {
        call.check_can_start(app, request.target, is_alone)?;
    }

    let credentials = credentials(request);
    let trace = request.trace;
    let mut visit = Visit::begin(app, &credentials);
    match visit.admit(&credentials) {
        Ok(()) => {}
        Err(Denied::Refused(refusal)) => call = Err(refusal),

        // Only the router can wait for a current state and decide again.
        Err(Denied::ByState(_) | Denied::NotYet) => {
            visit.end_undecided();
            return Err(NextRequest::NeedsHyper);
        }
    }

    if let Ok((_, Key(key))) = &mut call {
        shares::charge_key(visit.actor(), key);
    }

    // Boxed, so that an idle connection does not hold this future, which is by far its largest part.
    Ok(Box::pin(async move {
        let _in_flight = dispatch::count_in_flight(app);
        // Pinned in place, because these futures are too large to move cheaply.
        let handling = pin!(handle(app, call));
        let served = pin!(tokio::time::timeout(app.options.request_timeout, handling));
        let handled = match panics::contain(served).await {
            Ok(handled) => handled.unwrap_or_else(|_| Err(error::outcome_unknown())),
            Err(panics::Panicked) => Err(panicked()),
        };

        let answer = handled.unwrap_or_else(Rendered::from);
        let elapsed = app.services.clock.now().saturating_duration_since(arrived);
        // A request that has used up `leader_wait` gets the refusal and does not wait again.
        let is_for_next_leader = answer.undecided && elapsed < app.options.leader_wait;
        visit.end(answer.status.as_u16(), answer.facts.revision.map(|revision| revision.0), answer.undecided);
        Answered::Served(Served { answer, is_for_next_leader, method, route, elapsed, trace })
    }))
}

fn credentials<'a>(
    &Request { path, target, authorization, trace, body, .. }: &Request<'a>,
) -> Credentials<'a> {
    let (rule, subject) = match target {
        Target::Allocate { job } | Target::Release { job } | Target::ReleaseOne { job, .. } => {
            (Rule::Job, job)
        }
        Target::Heartbeat { task_manager, .. } => (Rule::Worker, task_manager),
    };
    Credentials {
        method: target.method(),
        path,
        route: target.route(),
        rule,
        subject,
        authorization,
        trace,
        body,
    }
}

/// A request as its handler takes it.
#[expect(clippy::large_enum_variant, reason = "the large variant is the frequent one; a box would allocate")]
enum Call {
    Allocate(PathParameters, SlotRequest),
    Release(PathParameters, Release),
    ReleaseOne(PathParameters),
    Heartbeat { path: PathParameters, request: Heartbeat, omits_allocations: bool },
}

impl Call {
    fn parse(&Request { method, path, target, key, body, .. }: &Request<'_>) -> Result<(Self, Key), Refusal> {
        let key = key.map(|key| idempotency::parse_key(key, method, path, body)).transpose()?;
        let job_path = |job| PathParameters::from_pairs([("job_id", job)]);
        let call = match target {
            Target::Allocate { job } => Self::Allocate(job_path(job), parse_json(body)?),
            Target::Release { job } => Self::Release(job_path(job), parse_json(body)?),
            Target::ReleaseOne { job, allocation } => {
                Self::ReleaseOne(PathParameters::from_pairs([("job_id", job), ("allocation_id", allocation)]))
            }
            Target::Heartbeat { task_manager, omits_allocations } => {
                let path = PathParameters::from_pairs([("id", task_manager)]);
                Self::Heartbeat { path, request: parse_json(body)?, omits_allocations }
            }
        };
        Ok((call, Key(key)))
    }

    /// Leaves a request that may wait long to hyper. Defers one whose response may be large until it is
    /// alone.
    fn check_can_start(&self, app: &App, target: Target<'_>, is_alone: bool) -> Result<(), NextRequest> {
        let slots = match (self, target) {
            (Self::Allocate(_, request), _) if request.wait.ms > 0 => return Err(NextRequest::NeedsHyper),
            // Only the router corrects a deadline's date, and reads a job from the history.
            (Self::Allocate(_, request), _) if request.max_duration.is_some() => {
                return Err(NextRequest::NeedsHyper);
            }
            (_, Target::Allocate { job }) if is_in_history(app, job) => return Err(NextRequest::NeedsHyper),
            _ if is_alone => return Ok(()),
            (Self::Allocate(_, request), _) => request.slots as usize,
            (_, Target::Heartbeat { task_manager, .. }) => slots_held_by(app, task_manager),
            _ => 0,
        };
        if slots > PIPELINED_SLOTS_MAX { Err(NextRequest::Waiting) } else { Ok(()) }
    }
}

/// Takes a request to its handler.
async fn handle(app: &App, call: Result<(Call, Key), Refusal>) -> Result<Rendered, Refusal> {
    let app = State(app.clone());
    let (call, key) = call?;

    Ok(match call {
        // The actor matters only to a request that waits, and none does here.
        Call::Allocate(path, request) => {
            job_allocations::allocate(app, Actor::default(), path, key, JsonBody(request)).await?.into()
        }
        Call::Release(path, request) => job_allocations::release_allocations(
            app,
            path,
            QueryParameters::default(),
            key,
            JsonBody(request),
        )
        .await?
        .into(),
        Call::ReleaseOne(path) => {
            job_allocations::release_allocation(app, path, QueryParameters::default(), key).await?.into()
        }
        // Boxed, or every request's future would be as large as a heartbeat's.
        Call::Heartbeat { path, request, omits_allocations } => {
            let id = path.get("id")?;
            Box::pin(heartbeats::renew_lease(&app.0, id, request, omits_allocations)).await?.into()
        }
    })
}

/// How many slots the response to a heartbeat may list.
fn slots_held_by(app: &App, task_manager: &str) -> usize {
    let Ok(id) = task_manager.parse::<TaskManagerId>() else { return 0 };
    app.state().task_managers().get(&id).map_or(0, |known| known.slots.len())
}

fn is_in_history(app: &App, job: &str) -> bool {
    let state = app.services.replica.read();
    let is_old = |id: JobId| !state.jobs().contains_key(&id) && state.history().has(&id);
    !state.history().counts.by_queue.is_empty() && job.parse().is_ok_and(is_old)
}
