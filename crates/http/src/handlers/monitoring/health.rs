//! `/livez` and `/readyz`: liveness and readiness probes, always answered locally.
//!
//! `/readyz` fails, with reasons, within two seconds of losing the leader or the quorum.

use axum::extract::State;
use axum::http::StatusCode;
use slotkeeper_api::cluster::Readiness;

use crate::App;
use crate::middleware::consistency::has_recovered;
use crate::response::Answer;
use crate::routes::routes;

routes! {
    livez: Here, Public;
    readyz: Here, Public;
}

/// Liveness probe: succeeds while the process runs.
#[utoipa::path(get, path = "/livez", tag = "Node", responses((status = 200, description = "It lives")))]
pub(crate) async fn livez() -> &'static str {
    "ok\n"
}

/// The node is fit to serve: it leads with a quorum, or it hears a leader and reaches its API.
#[utoipa::path(get, path = "/readyz", tag = "Node",
    responses((status = 200, body = Readiness), (status = 503, body = Readiness)))]
pub(crate) async fn readyz(State(app): State<App>) -> Answer<Readiness> {
    let mut reasons = reasons(&app);
    reasons.extend(forwarding_problem(&app));
    if app.stopping.is_cancelled() {
        reasons.push("this node is shutting down".to_owned());
    }
    let body = Readiness {
        ready: reasons.is_empty(),
        reasons,
        node_id: app.node_id(),
        leader_id: app.leader_id(),
        revision: app.services.replica.revision(),
    };
    let code = if body.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Answer::local(code, body)
}

/// Why this follower cannot get a request answered, although it hears the leader.
pub(crate) fn forwarding_problem(app: &App) -> Option<String> {
    let leader = app.leader_id()?;
    let error = app.fitness()?.lasting_api_error(leader)?;
    Some(format!("this node cannot reach the API of the leader, node {leader} ({error})"))
}

fn reasons(app: &App) -> Vec<String> {
    let reason = match app.last_leader_id() {
        Some(_) if app.services.cluster.hears_leader() && has_recovered(app) => return Vec::new(),
        Some(_) if app.services.cluster.hears_leader() => {
            "this node was restarted and has not applied again what it had applied before"
        }
        Some(leader) if leader == app.node_id() => "this node leads and does not hear a quorum",
        Some(_) => "this node does not hear the leader",
        None => "no leader is known",
    };
    vec![reason.to_owned()]
}
