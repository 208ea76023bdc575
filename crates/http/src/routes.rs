//! Route declarations: a handler, its method and path, and the node that serves it.
//!
//! Method and path are written once, in the handler's `#[utoipa::path]` attribute. The handler's file lists
//! it in `routes!`. `router.rs` builds the router and the OpenAPI document from these declarations.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::{Method, Uri};
use axum::response::Response;
use axum::routing::{self, MethodFilter, MethodRouter};
use futures::future::BoxFuture;
use slotkeeper_api::capacity::task_managers::LONG_POLL_WAIT_MS_MAX;
use slotkeeper_api::framework::allocations::ALLOCATION_WAIT_MS_MAX;
use utoipa::openapi::OpenApi;
use utoipa::openapi::path::{Operation, PathItem};

use crate::App;
use crate::access::rules::Rule;

/// Where a request is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// By the node that was asked.
    Here,
    /// By the leader behind a read barrier, or here if the client says `consistency=stale`.
    Read,
    /// By the leader.
    Leader,
}

/// One route.
pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) path: String,
    /// The router's patterns for `path`. A last parameter `{rest}` takes any number of segments, or none.
    pub(crate) patterns: Vec<String>,
    pub(crate) place: Place,
    pub(crate) rule: Rule,
    pub(crate) handler: MethodRouter<App>,
    /// Builds an OpenAPI document that holds only this route and its schemas.
    pub(crate) describe: fn() -> OpenApi,
}

type Responding = BoxFuture<'static, Response>;

/// Any handler as one type, so that axum's layers around it are compiled once and not for each route.
#[derive(Clone)]
struct ErasedHandler(Arc<dyn Fn(Request, App) -> Responding + Send + Sync>);

impl Handler<(), App> for ErasedHandler {
    type Future = Responding;

    fn call(self, request: Request, app: App) -> Responding {
        (self.0)(request, app)
    }
}

impl Route {
    pub(crate) fn new<H: Handler<T, App, Future = Responding>, T: 'static>(
        handler: H,
        describe: fn() -> OpenApi,
        place: Place,
        rule: Rule,
    ) -> Self {
        let handler = ErasedHandler(Arc::new(move |request, app| handler.clone().call(request, app)));
        Self::of_erased(handler, describe, place, rule)
    }

    /// Takes the method and the path from the description.
    fn of_erased(handler: ErasedHandler, describe: fn() -> OpenApi, place: Place, rule: Rule) -> Self {
        let (path, mut item) = describe().paths.paths.pop_first().expect("a handler describes its path");
        let (method, _) = sole_operation(&mut item);
        let filter = MethodFilter::try_from(method.clone()).expect("the method is a standard one");
        let patterns = match path.strip_suffix("/{rest}") {
            Some(start) => ["", "/", "/{*rest}"].map(|end| format!("{start}{end}")).to_vec(),
            None => vec![path.clone()],
        };
        Self { method, path, patterns, place, rule, handler: routing::on(filter, handler), describe }
    }
}

/// The method and the operation in the description of one handler.
pub(crate) fn sole_operation(item: &mut PathItem) -> (Method, &mut Operation) {
    let operations = [
        (Method::GET, &mut item.get),
        (Method::PUT, &mut item.put),
        (Method::POST, &mut item.post),
        (Method::PATCH, &mut item.patch),
        (Method::DELETE, &mut item.delete),
    ];
    let described =
        operations.into_iter().find_map(|(method, operation)| Some((method, operation.as_mut()?)));
    described.expect("a handler describes its method")
}

/// Defines `routes()` for the handlers of one file. Each line is `handler: Place, Rule;`, so a route without
/// a rule does not compile.
macro_rules! routes {
    ($($handler:ident: $place:ident, $rule:ident;)*) => {
        pub(crate) fn routes() -> Vec<$crate::routes::Route> {
            use $crate::access::rules::Rule;
            use $crate::routes::{Place, Route};
            vec![$({
                #[derive(utoipa::OpenApi)]
                #[openapi(paths($handler))]
                struct Description;
                Route::new($handler, <Description as utoipa::OpenApi>::openapi, Place::$place, Rule::$rule)
            }),*]
        }
    };
}

pub(crate) use routes;

/// The route that serves `method` at the pattern `path`.
pub(crate) fn find<'a>(routes: &'a [Route], method: &Method, path: &str) -> Option<&'a Route> {
    let method = if method == Method::HEAD { &Method::GET } else { method };
    routes.iter().find(|route| route.method == method && route.patterns.iter().any(|own| own == path))
}

/// Whether a request needs only the right to read. A bulk read is a POST because its list is too long for a
/// query.
pub(crate) fn is_read(method: &str, route: &str) -> bool {
    matches!(method, "GET" | "HEAD") || route == "/v1/jobs/{job_id}/reads"
}

/// Whether `path` reports on the replicas and their progress rather than on the state. Operators need it most
/// when there is no leader.
pub(crate) fn is_about_replicas(path: &str) -> bool {
    path == "/v1/cluster"
}

/// Whether the leader serves this read without a read barrier, which would cost a round trip to the followers
/// for every few tasks. The caller orders the answers by their generations.
pub(crate) fn is_ordered_by_caller(route: &str) -> bool {
    route == "/v1/task-managers/{id}/assignments"
}

/// Whether a server without a leader answers from its own state, because a service outlives the servers.
pub(crate) fn outlives_leader(route: &str) -> bool {
    route == "/v1/jobs/{job_id}/endpoints"
}

/// The longest time that a request may ask to wait; none if it names no wait.
pub(crate) fn longest_wait(method: &Method, uri: &Uri, body: &[u8]) -> Duration {
    let may_wait =
        ["/allocations", "/assignments", "/batch", "/endpoints"].iter().any(|end| uri.path().ends_with(end))
            || ["/v1/elections/", "/v1/allocations/"].iter().any(|start| uri.path().starts_with(start));
    let waits_ms = match *method {
        // First, because other bodies can be large.
        _ if !may_wait => 0,
        Method::POST if names_wait(body) => ALLOCATION_WAIT_MS_MAX,
        Method::GET if names_wait(uri.query().unwrap_or_default().as_bytes()) => LONG_POLL_WAIT_MS_MAX,
        _ => 0,
    };
    Duration::from_millis(waits_ms)
}

fn names_wait(text: &[u8]) -> bool {
    text.windows(4).any(|part| part == b"wait")
}

/// Whether a write takes parameters in its query.
pub(crate) fn takes_parameters(method: &Method, path: &str) -> bool {
    let mut segments = path.split('/').skip(2);
    let (resource, id, below) = (segments.next(), segments.next(), segments.next());
    let is_delete = *method == Method::DELETE;
    match (resource, id, below) {
        (Some("task-managers"), Some(_), Some("heartbeat")) => true,
        (Some("task-managers"), Some(_), _) => is_delete,
        (Some("elections"), Some(_), Some("records")) => is_delete,
        (Some("store"), Some(_), _) => true,
        (Some("queues"), Some(_), None) => !is_delete,
        (Some("jobs"), Some(_), None | Some("release")) => true,
        (Some("jobs"), Some(_), Some("allocations")) => is_delete,
        (Some("schedules"), Some(_), Some("run")) => true,
        _ => false,
    }
}

/// The name of a method as metrics show it; one name for all that are not used here.
pub(crate) fn method_name(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "HEAD" => "HEAD",
        "POST" => "POST",
        "PUT" => "PUT",
        "PATCH" => "PATCH",
        "DELETE" => "DELETE",
        _ => "OTHER",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_names_a_wait_is_given_the_time_for_it() {
        let wait_ms = |method: Method, target: &str, body: &str| {
            longest_wait(&method, &target.parse().unwrap(), body.as_bytes()).as_millis()
        };
        assert_eq!(wait_ms(Method::POST, "/v1/jobs/a/allocations", r#"{"slots": 1, "wait": "5s"}"#), 60_000);
        assert_eq!(wait_ms(Method::POST, "/v1/jobs/a/allocations", r#"{"slots": 1}"#), 0);
        assert_eq!(wait_ms(Method::GET, "/v1/task-managers/a/allocations?generation=1&wait=5s", ""), 60_000);
        assert_eq!(wait_ms(Method::GET, "/v1/jobs/a/allocations", ""), 0);
        assert_eq!(wait_ms(Method::GET, "/v1/jobs/a/batch?wait=5s", ""), 60_000);
        assert_eq!(wait_ms(Method::GET, "/v1/allocations/a?wait=5s", ""), 60_000);
        assert_eq!(wait_ms(Method::PUT, "/v1/jobs/wait", r#"{"wait": 1}"#), 0);
    }
}
