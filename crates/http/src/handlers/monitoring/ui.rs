//! `/ui/`: the dashboard's static files, embedded from the folder `ui`.
//!
//! They are no part of the API, so the OpenAPI document leaves them out. The node that is asked serves them.

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use slotkeeper_api::ProblemCode;

use crate::App;
use crate::response::error::Refusal;

/// Where the dashboard is.
pub(crate) const PATH: &str = "/ui/";

macro_rules! embed {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../../../ui/", $name)))),*]
    };
}

/// Each file's name and text.
const FILES: &[(&str, &str)] = embed! {
    "index.html" "icon.svg" "style.css"
    "actions.js" "api.js" "app.js" "chart.js" "colours.js" "dom.js" "download.js" "failover.js" "flink.js"
    "format.js" "grid.js" "history.js" "live.js" "route.js" "search.js" "tail.js" "widgets.js"
    "views/batch.js" "views/cluster.js" "views/events.js" "views/failures.js" "views/files.js" "views/fleet.js"
    "views/flink.js" "views/job.js" "views/jobs.js" "views/logs.js" "views/pools.js" "views/processes.js"
    "views/queues.js" "views/run.js" "views/schedules.js" "views/submission.js" "views/task-manager.js"
    "views/timeline.js" "views/usage.js"
};

/// Trusted Types make the browser refuse every call that would parse text as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types 'none'; img-src 'self'";

/// The routes of the dashboard.
pub(crate) fn router() -> Router<App> {
    Router::new()
        .route("/ui", get(|| async { Redirect::permanent(PATH) }))
        .route(PATH, get(get_file))
        .route("/ui/{*file}", get(get_file))
}

/// Whether a request for `route` gets a file of the dashboard, or the way there. These need no token.
pub(crate) fn is_public(route: Option<&str>, headers: &HeaderMap) -> bool {
    route.is_some_and(|route| route.starts_with("/ui") || (route == "/" && wants_page(headers)))
}

/// Whether a request comes from a browser that wants a page.
pub(crate) fn wants_page(headers: &HeaderMap) -> bool {
    let accepted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    accepted.is_some_and(|types| types.contains("text/html"))
}

async fn get_file(State(app): State<App>, uri: Uri, request_headers: HeaderMap) -> Response {
    let asked = uri.path().strip_prefix(PATH).filter(|name| !name.is_empty()).unwrap_or("index.html");
    let Some(&(name, text)) = FILES.iter().find(|(name, _)| *name == asked) else {
        return Refusal::new(ProblemCode::NotFound, "the dashboard has no such file").into_response();
    };
    let tag = format!("\"{}\"", blake3::hash(text.as_bytes()).to_hex());
    let is_cached = request_headers.get(header::IF_NONE_MATCH).is_some_and(|known| *known == *tag.as_str());
    let picture = app.services.cluster.picture();
    let policy = policy(picture.members.iter().map(|member| member.api_addr.as_str()));
    let headers = [
        (header::CONTENT_TYPE, media_type(name)),
        (header::CONTENT_SECURITY_POLICY, policy.as_str()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // The browser asks each time, so an upgraded server never runs with old scripts.
        (header::CACHE_CONTROL, "no-cache"),
        (header::ETAG, tag.as_str()),
    ];
    if is_cached {
        (StatusCode::NOT_MODIFIED, headers, ()).into_response()
    } else {
        (headers, text).into_response()
    }
}

/// The content security policy. It allows images from the members: when its own server dies, the page loads
/// their icons to find one that lives.
fn policy<'a>(addresses: impl Iterator<Item = &'a str>) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-:".contains(&byte);
    let sources = addresses.filter(|address| address.bytes().all(is_plain));
    sources.fold(POLICY.to_owned(), |policy, source| format!("{policy} {source}"))
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_cannot_add_a_directive_to_the_policy() {
        let addresses = ["a.example:7400", "b; script-src *", "*:7400", "10.0.0.1:7400"];
        assert_eq!(policy(addresses.into_iter()), format!("{POLICY} a.example:7400 10.0.0.1:7400"));
    }
}
