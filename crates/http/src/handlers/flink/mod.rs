//! `/v1/flink`: the status of Flink clusters. `/flink/{name}/`: the stable address of a cluster's web UI.
//!
//! Both come from the plug-in's records; the server never calls Flink. The handlers parse the records in a
//! copy of the state, so that writes do not wait.

pub(super) mod clusters;
pub(crate) mod rest;
mod targets;
pub(super) mod ui;

use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Redirect;
use slotkeeper_api::flink::{FlinkStatus, PrometheusTarget, is_cluster_name};
use slotkeeper_api::{Page, ProblemCode};

use self::clusters::Cluster;
use super::framework::election_records::BYTES_PER_ITEM;
use super::monitoring::ui as dashboard;
use crate::App;
use crate::access::Actor;
use crate::request::extract::{PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    list_flink_clusters: Read, Listing;
    get_flink_cluster: Read, Listing;
    open_flink_web_ui: Read, Listing;
    list_prometheus_targets: Read, Listing;
}

/// Lists Flink clusters.
#[utoipa::path(get, path = "/v1/flink", tag = "Flink", params(
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<FlinkStatus>)))]
pub(crate) async fn list_flink_clusters(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<Page<FlinkStatus>>, Refusal> {
    let page = PageOf::<String>::take(&mut query)?;
    query.finish()?;
    let state = app.state().clone();
    let mut names = clusters::names_in_elections(&state);
    names.extend(clusters::names_in_jobs(&state));
    let visible = names
        .range::<String, _>(page.range())
        .filter_map(|name| Some((name, Cluster::find(&state, &actor, name)?)));
    let body = page.fill(visible, |_, cluster| Some((cluster.status(), cluster.bytes() / BYTES_PER_ITEM)));
    Ok(Answer::read(state.revision(), body))
}

/// One Flink cluster; 404 `unknown_job` if there is none.
#[utoipa::path(get, path = "/v1/flink/{name}", tag = "Flink",
    responses((status = 200, body = FlinkStatus)))]
pub(crate) async fn get_flink_cluster(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<FlinkStatus>, Refusal> {
    query.finish()?;
    read(&app, &actor, &path)
}

/// The metric ports of the caller's Flink processes, for Prometheus's `http_sd_configs`.
#[utoipa::path(get, path = "/v1/discovery/prometheus", tag = "Flink",
    responses((status = 200, body = Vec<PrometheusTarget>)))]
pub(crate) async fn list_prometheus_targets(
    State(app): State<App>,
    actor: Actor,
    query: QueryParameters,
) -> Result<Answer<Vec<PrometheusTarget>>, Refusal> {
    query.finish()?;
    let state = app.state().clone();
    Ok(Answer::read(state.revision(), targets::all(&state, &actor)))
}

/// Redirects to the web UI and REST API of the leading JobManager.
///
/// The rest of the path and the query are kept. While no JobManager leads, the answer is 503 `no_leader`.
#[utoipa::path(get, path = "/flink/{name}/{rest}", tag = "Flink", params(
        ("rest" = String, Path, description = "A path of Flink. It may be empty or contain slashes")),
    responses((status = 307, description = "`Location` names the JobManager"),
        (status = 303, description = "A browser goes to the dashboard, to sign in, to wait for a JobManager, or because it lacks the cluster's key")))]
pub(crate) async fn open_flink_web_ui(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Redirect, Refusal> {
    let answer = read(&app, &actor, &path)?;
    let FlinkStatus { name, web_ui, web_ui_needs_key, .. } = answer.body();
    match web_ui {
        // A browser has no key, and the dashboard says how to get in.
        Some(_) if *web_ui_needs_key && let Some(page) = through_dashboard(name, &uri, &headers) => Ok(page),
        Some(address) => Ok(Redirect::temporary(&format!("{address}{}", target_in_flink(&uri)))),
        None => through_dashboard(name, &uri, &headers).ok_or_else(|| {
            Refusal::no_leader(format!(
                "no JobManager of the Flink cluster `{name}` leads; see `slotkeeper flink get {name}`"
            ))
        }),
    }
}

/// For a browser at a stable address: the cluster's page, which opens the web UI as soon as it can.
///
/// It reads no state, so a browser without a token learns nothing from it.
pub(crate) fn through_dashboard(name: &str, uri: &Uri, headers: &HeaderMap) -> Option<Redirect> {
    (uri.path().starts_with("/flink/") && is_cluster_name(name) && dashboard::wants_page(headers)).then(
        || {
            let target = target_in_flink(uri).replace('%', "%25").replace('&', "%26").replace('+', "%2B");
            Redirect::to(&format!("{}#/flink/{name}?open={target}", dashboard::PATH))
        },
    )
}

/// The path and query after `/flink/NAME`. It starts with a slash, so it cannot change a host before it.
fn target_in_flink(uri: &Uri) -> String {
    let path = uri.path().splitn(4, '/').nth(3).unwrap_or_default();
    uri.query().map_or_else(|| format!("/{path}"), |query| format!("/{path}?{query}"))
}

fn read(app: &App, actor: &Actor, path: &PathParameters) -> Result<Answer<FlinkStatus>, Refusal> {
    let name: String = path.get("name")?;
    let state = app.state().clone();
    Ok(Answer::read(state.revision(), find_cluster(&state, actor, &name)?.status()))
}

/// Another tenant's cluster looks like a missing one.
pub(super) fn find_cluster<'a>(
    state: &'a slotkeeper_state::State,
    actor: &Actor,
    name: &'a str,
) -> Result<Cluster<'a>, Refusal> {
    if !is_cluster_name(name) {
        return Err(Refusal::invalid("name", "it has 1 to 64 letters, digits, `_` and `-`"));
    }
    Cluster::find(state, actor, name).ok_or_else(|| {
        let detail = format!("there is no Flink cluster `{name}`");
        Refusal::new(ProblemCode::UnknownJob, detail).at(state.revision())
    })
}
