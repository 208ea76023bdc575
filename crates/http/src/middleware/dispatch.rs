//! Request dispatch: serves a request locally, forwards it to the leader, or reports unavailability.
//!
//! - Every response carries the node, leader and revision headers.
//! - A request is forwarded at most one hop.
//! - A write with an unknown outcome is reported as such and never resent.
//! - A panic becomes a plain 500 (`panics.rs`).

use std::borrow::Cow;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{FromRequestParts as _, MatchedPath, RawPathParams, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header, request};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::headers::{FORWARD, FORWARD_NEVER, FORWARDED_BY};
use slotkeeper_base::logging;
use slotkeeper_leader::{LeaderAddress, Leadership};
use slotkeeper_raft::Fitness;
use tokio::sync::watch;
use tracing::Instrument as _;

use super::consistency::{Freshness, freshness, wait_for_recovery, wait_for_revision};
use super::forward::{Forwarded, Outgoing, TRANSFER_LEADERSHIP_PATH, UNDECIDED};
use super::origin::{refuse_ambiguous_host, refuse_other_clusters, refuse_other_sites};
use super::{head_limits, panics};
use crate::App;
use crate::access::rules::Rule;
use crate::access::{Actor, Credentials, guarded};
use crate::handlers::flink;
use crate::handlers::monitoring::ui;
use crate::relay::streams;
use crate::request::body;
use crate::request::extract::Key;
use crate::request::idempotency;
use crate::request::trace::{self, TraceId};
use crate::response::error::{self, Refusal};
use crate::response::{LEADER, NODE, REVISION, Undecided};
use crate::routes::{self, Place, Route};
use crate::transfers::{self, ActiveTransfer, TRANSFER_TIMEOUT};

/// How often to recheck at first whether this node can serve, for changes that send no notification.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Serves one request: the outermost layer of the router.
pub(crate) async fn dispatch(
    State((app, table)): State<(App, &'static [Route])>,
    request: Request,
    next: Next,
) -> Response {
    let started = app.services.clock.now();
    let _in_flight = count_in_flight(&app);
    let method = routes::method_name(request.method());
    let route = request.extensions().get::<MatchedPath>().cloned();
    let is_forwarded = request.headers().contains_key(FORWARDED_BY);

    let declared = route.as_ref().and_then(|path| routes::find(table, request.method(), path.as_str()));
    // The receiving node refuses a request without a route itself, and does not forward it.
    let place = declared.map_or(Place::Here, |declared| declared.place);
    let rule = declared.map_or(Rule::Any, |declared| declared.rule);
    let rule = if ui::is_public(route.as_ref().map(MatchedPath::as_str), request.headers()) {
        Rule::Public
    } else {
        rule
    };

    let trace =
        request.headers().get("traceparent").and_then(|value| TraceId::from_traceparent(value.as_bytes()));
    let span =
        trace.map_or_else(tracing::Span::none, |trace| logging::info_span!("request", trace_id = %trace));
    let served = panics::contain(serve(&app, place, rule, trace, request, next)).instrument(span).await;
    let mut response = served.unwrap_or_else(|panics::Panicked| {
        panicked(&app, method, route.as_ref().map(MatchedPath::as_str)).into_response()
    });

    // The forwarding node may retry only if it knows that the request had no effect.
    if is_forwarded && response.extensions().get::<Undecided>().is_some() {
        response.headers_mut().insert(UNDECIDED, HeaderValue::from_static("true"));
    }
    add_node_headers(&app, &mut response);

    let seconds = app.services.clock.now().saturating_duration_since(started).as_secs_f64();
    let route = route.map_or(Cow::Borrowed("none"), |route| Cow::Owned(route.as_str().to_owned()));
    trace::log_request(trace, (method, &route), response.status().as_u16(), seconds);
    app.services.metrics.http.observe(method, route, response.status().as_u16(), seconds);
    response
}

/// The response to a request whose handler panicked.
pub(crate) fn panicked(app: &App, method: &'static str, route: Option<&str>) -> Refusal {
    app.services.metrics.http.panics.inc();
    logging::error!(method, route, "a handler panicked");
    Refusal::new(ProblemCode::InternalError, "the server failed; its log says more")
}

/// Counts a request as in flight until the guard is dropped, which includes a client's disconnect.
pub(crate) fn count_in_flight(app: &App) -> impl Drop {
    struct InFlight<'a>(&'a slotkeeper_telemetry::Gauge);

    impl Drop for InFlight<'_> {
        fn drop(&mut self) {
            self.0.dec();
        }
    }

    let in_flight = &app.services.metrics.http.in_flight;
    in_flight.inc();
    InFlight(in_flight)
}

/// Adds the revision, node and leader headers. A forwarded response keeps those that the leader set.
fn add_node_headers(app: &App, response: &mut Response) {
    let headers = response.headers_mut();
    if !headers.contains_key(REVISION) {
        headers.insert(REVISION, HeaderValue::from(app.services.replica.revision().0));
    }
    if !headers.contains_key(NODE) {
        headers.insert(NODE, HeaderValue::from(app.node_id()));
        if let Some(leader_id) = app.leader_id() {
            headers.insert(LEADER, HeaderValue::from(leader_id));
        }
    }
}

/// A validated request with its body in memory, so that it can be tried more than once.
struct PreparedRequest {
    head: request::Parts,
    target: AccessTarget,
    body: Bytes,
    place: Place,
    freshness: Freshness,
    timeout: Duration,
    _transfer: Option<ActiveTransfer>,
}

impl PreparedRequest {
    fn is_write(&self) -> bool {
        self.place == Place::Leader
    }

    fn route(&self) -> &str {
        self.head.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str)
    }

    /// Builds a copy of the request for this node's handlers.
    fn request(&self, actor: Actor) -> Request {
        let mut request = Request::from_parts(self.head.clone(), Body::from(self.body.clone()));
        request.extensions_mut().insert(actor);
        request
    }
}

/// The inputs of access control that are not in the request's head.
struct AccessTarget {
    rule: Rule,
    /// The first path parameter, such as a job's id.
    subject: String,
    trace: Option<TraceId>,
}

impl AccessTarget {
    fn credentials<'a>(&'a self, head: &'a request::Parts, body: &'a [u8]) -> Credentials<'a> {
        let mut values = head.headers.get_all(header::AUTHORIZATION).iter().map(HeaderValue::as_bytes);
        // Two headers count as one that is invalid.
        let authorization = values.next().map(|first| if values.next().is_some() { &[] } else { first });

        Credentials {
            method: routes::method_name(&head.method),
            path: head.uri.path(),
            route: head.extensions.get::<MatchedPath>().map_or("none", MatchedPath::as_str),
            rule: self.rule,
            subject: &self.subject,
            authorization,
            trace: self.trace,
            body,
        }
    }
}

/// Validates a request, and serves it on the node that its route requires.
async fn serve(
    app: &App,
    place: Place,
    rule: Rule,
    trace: Option<TraceId>,
    request: Request,
    next: Next,
) -> Response {
    if head_limits::is_exceeded(&request, &app.options) {
        // Respond as the HTTP parser does at its own limit.
        return (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, [(header::CONNECTION, "close")])
            .into_response();
    }
    if let Err(refusal) = refuse_ambiguous_host(&request).and_then(|()| app.security.check_host(&request)) {
        return refusal.into_response();
    }

    let (mut head, body) = request.into_parts();
    let parameters = RawPathParams::from_request_parts(&mut head, &()).await.ok();
    let subject = parameters
        .and_then(|parameters| parameters.iter().next().map(|(_, value)| value.to_owned()))
        .unwrap_or_default();
    let target = AccessTarget { rule, subject, trace };
    let credentials = target.credentials(&head, &[]);

    if credentials.lacks_token(app)
        && let Some(sign_in) = flink::through_dashboard(&target.subject, &head.uri, &head.headers)
    {
        return sign_in.into_response();
    }

    // If the token is missing, this node neither reads the body nor forwards the request.
    if place == Place::Here || credentials.lacks_token(app) {
        let mut request = Request::from_parts(head.clone(), body);
        let run = |actor| {
            request.extensions_mut().insert(actor);
            next.run(request)
        };
        return guarded(app, &credentials, run).await;
    }

    match prepare(app, Request::from_parts(head, body), place, target).await {
        Ok(prepared) if prepared.freshness.is_stale_enough => serve_here(app, &prepared, next).await,
        Ok(prepared) if routes::outlives_leader(prepared.route()) => {
            serve_last_known(app, prepared, next).await
        }
        Ok(prepared) => serve_by_leader(app, &prepared, next).await,
        Err(refusal) => refusal.into_response(),
    }
}

/// Runs the checks that all routes share, and reads the body and the idempotency key.
async fn prepare(
    app: &App,
    request: Request,
    place: Place,
    target: AccessTarget,
) -> Result<PreparedRequest, Refusal> {
    let (mut head, body) = request.into_parts();
    refuse_other_clusters(app, &head)?;

    let is_write = place == Place::Leader;
    let freshness = if is_write {
        refuse_other_sites(&head)?;
        let has_parameters = head.uri.query().is_some_and(|query| !query.is_empty());
        if has_parameters && !routes::takes_parameters(&head.method, head.uri.path()) {
            return Err(Refusal::invalid("query", "this write takes no parameters"));
        }
        Freshness { is_stale_enough: false, min_revision: None }
    } else {
        freshness(&head.uri)?
    };

    let transfer = transfers::id_in(&head.headers).map(|id| app.transfers.begin(id));
    let body = body::read(&head, body, &app.options).await?;
    if is_write {
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let key = idempotency::request_key(&head.headers, &head.method, target, &body)?;
        head.extensions.insert(Key(key));
    }

    let timeout = app.options.request_timeout + routes::longest_wait(&head.method, &head.uri, &body);
    let timeout = if transfer.is_some() { TRANSFER_TIMEOUT } else { timeout };
    Ok(PreparedRequest { head, target, body, place, freshness, timeout, _transfer: transfer })
}

/// Runs access control and the handler on this node, under the request's timeout.
async fn serve_here(app: &App, prepared: &PreparedRequest, next: Next) -> Response {
    let credentials = prepared.target.credentials(&prepared.head, &prepared.body);
    let served =
        guarded(app, &credentials, async |actor| match wait_until_fresh(app, prepared, &actor).await {
            Ok(()) => next.run(prepared.request(actor)).await,
            Err(refusal) => refusal.into_response(),
        });
    let served = tokio::time::timeout(prepared.timeout, served).await;
    served.unwrap_or_else(|_| timed_out(prepared.is_write()).into_response())
}

/// Delays a read until this node's state has the consistency that the caller asked for.
async fn wait_until_fresh(app: &App, prepared: &PreparedRequest, actor: &Actor) -> Result<(), Refusal> {
    if prepared.place != Place::Read {
        return Ok(());
    }

    let route = prepared.route();
    if !prepared.freshness.is_stale_enough && !routes::is_ordered_by_caller(route) {
        app.services.cluster.read_barrier().await?;
    } else if !routes::is_about_replicas(prepared.head.uri.path()) {
        wait_for_recovery(app).await?;
        let is_stored_token =
            actor.0.as_ref().is_some_and(|token| app.state().tokens().find(&token.hash).is_some());
        if is_stored_token && !routes::outlives_leader(route) && !app.services.cluster.hears_leader() {
            return Err(Refusal::no_leader(
                "without a leader, this server cannot know whether the token was revoked",
            ));
        }
    }

    wait_for_revision(app, prepared.freshness.min_revision).await?;
    app.turns.take().await;
    Ok(())
}

fn timed_out(is_write: bool) -> Refusal {
    if is_write { error::outcome_unknown() } else { Refusal::no_leader("the read took too long") }
}

/// Serves a read on the leader, or here if there is none.
async fn serve_last_known(app: &App, mut prepared: PreparedRequest, next: Next) -> Response {
    if app.services.cluster.hears_leader() {
        let response = serve_by_leader(app, &prepared, next.clone()).await;
        if response.status() != StatusCode::SERVICE_UNAVAILABLE || app.services.cluster.hears_leader() {
            return response;
        }
    }
    prepared.freshness.is_stale_enough = true;
    serve_here(app, &prepared, next).await
}

/// Serves a request on the leader, locally or by forwarding. Waits briefly if there is no leader.
async fn serve_by_leader(app: &App, prepared: &PreparedRequest, next: Next) -> Response {
    let mut leadership = app.leadership.clone();
    let own_id = app.node_id();
    let deadline = app.services.clock.now() + app.options.leader_wait;
    let mut last_refusal: Option<Response> = None;

    loop {
        let leader = leadership.borrow_and_update().leader.clone();
        if let Some(leader) = leader {
            let is_relayed = prepared.head.uri.path() == TRANSFER_LEADERSHIP_PATH
                && !prepared.head.headers.contains_key(FORWARD)
                && app.fitness().is_some_and(Fitness::must_relay_transfer);
            let attempt = if leader.node_id == own_id || is_relayed {
                Attempt::from(serve_here(app, prepared, next.clone()).await)
            } else {
                forward_or_redirect(app, prepared, &leader, own_id).await
            };
            match attempt {
                Attempt::Served(response) => return response,
                Attempt::Retry(response) => last_refusal = Some(response),
            }
        }

        if !wait_for_change(app, &mut leadership, deadline).await {
            return last_refusal.unwrap_or_else(|| no_leader_known().into_response());
        }
    }
}

fn no_leader_known() -> Refusal {
    Refusal::no_leader("no node is known to lead").undecided()
}

/// The outcome of one attempt.
enum Attempt {
    /// The final response.
    Served(Response),
    /// A retry is safe. The caller gets this response if no leader appears in time.
    Retry(Response),
}

impl From<Response> for Attempt {
    fn from(response: Response) -> Self {
        match response.extensions().get::<Undecided>() {
            Some(_) => Self::Retry(response),
            None => Self::Served(response),
        }
    }
}

/// Waits for a leader change, or until the next check. Returns false at the deadline or at shutdown.
async fn wait_for_change(app: &App, leadership: &mut watch::Receiver<Leadership>, deadline: Instant) -> bool {
    let left = deadline.saturating_duration_since(app.services.clock.now());
    if left.is_zero() || app.stopping.is_cancelled() {
        return false;
    }

    // A whole fleet may be waiting, so the checks become rarer.
    let waited = app.options.leader_wait.saturating_sub(left);
    let pause = RECHECK_INTERVAL.max(waited / 4);
    // The result does not matter: the caller checks the leadership again.
    let _ = tokio::time::timeout(left.min(pause), leadership.changed()).await;
    true
}

/// Forwards a request to `leader` once, or redirects a client that forbids forwarding.
async fn forward_or_redirect(
    app: &App,
    prepared: &PreparedRequest,
    leader: &LeaderAddress,
    own_id: u64,
) -> Attempt {
    if prepared.head.headers.contains_key(FORWARDED_BY) {
        let refusal =
            Refusal::no_leader("the request was sent to this node as the leader, and another node leads");
        return Attempt::Served(refusal.undecided().into_response());
    }

    if prepared.head.headers.get(FORWARD).is_some_and(|value| value == FORWARD_NEVER) {
        return if app.services.cluster.hears_leader() {
            Attempt::Served(redirect(app.forwarder.scheme(), &prepared.head, leader))
        } else {
            Attempt::Retry(no_leader_known().into_response())
        };
    }

    let Some(forwarded) = forward(app, prepared, leader, own_id).await else {
        return Attempt::Served(error::shutting_down().into_response());
    };
    match forwarded {
        Forwarded::Answered(response) => Attempt::Served(streams::pass_on(app, &prepared.head, response)),
        Forwarded::Undecided => Attempt::Retry(no_leader_known().into_response()),
        Forwarded::NotSent(reason) => {
            logging::debug!(leader = leader.node_id, reason, "a request could not be sent on to the leader");
            Attempt::Retry(Refusal::no_leader("the leader can not be reached").undecided().into_response())
        }
        Forwarded::Lost(reason) if prepared.is_write() => {
            logging::debug!(
                leader = leader.node_id,
                reason,
                "the outcome of a request that was sent on is open"
            );
            app.services.metrics.http.forwards_unknown.inc();
            Attempt::Served(error::outcome_unknown().into_response())
        }
        Forwarded::Lost(_) => {
            Attempt::Retry(Refusal::no_leader("the leader did not answer").undecided().into_response())
        }
    }
}

/// Forwards to `leader`. If this server stops meanwhile, a read ends at once with `None`, like a local long
/// poll. A write keeps waiting, because only its response tells the outcome.
async fn forward(
    app: &App,
    prepared: &PreparedRequest,
    leader: &LeaderAddress,
    own_id: u64,
) -> Option<Forwarded> {
    app.services.metrics.http.forwarded.inc();
    let outgoing = Outgoing {
        head: &prepared.head,
        body: prepared.body.clone(),
        node_id: own_id,
        cluster_id: app.cluster_id(),
        timeout: prepared.timeout,
    };

    let mut leadership = app.leadership.clone();
    tokio::select! {
        biased;
        forwarded = app.forwarder.send(leader, outgoing, &mut leadership) => Some(forwarded),
        () = app.stopping.cancelled(), if !prepared.is_write() => None,
    }
}

/// Tells the client where the leader is.
fn redirect(scheme: &str, head: &request::Parts, leader: &LeaderAddress) -> Response {
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let location = HeaderValue::try_from(format!("{scheme}://{}{path}", leader.api_addr));
    let Ok(location) = location else {
        return Refusal::no_leader("the leader's address can not be told").into_response();
    };

    let mut response = StatusCode::TEMPORARY_REDIRECT.into_response();
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// The response to an unknown path.
pub(crate) async fn not_found(request: Request) -> Refusal {
    let path: String = request.uri().path().chars().take(200).collect();
    Refusal::new(ProblemCode::NotFound, format!("there is nothing at `{path}`"))
}

/// The answer to a method that the path does not take.
pub(crate) async fn method_not_allowed(method: Method) -> Refusal {
    let method: String = method.as_str().chars().take(32).collect();
    Refusal::new(ProblemCode::MethodNotAllowed, format!("this path does not take `{method}`"))
}
