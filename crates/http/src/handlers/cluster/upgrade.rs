//! `/v1/cluster/finalize-upgrade`: raising the feature level.

use axum::extract::State;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::UpgradeFinalized;
use slotkeeper_base::logging;
use slotkeeper_leader::Intent;
use slotkeeper_raft::Release;
use slotkeeper_state::{Command, FeatureLevel};

use crate::App;
use crate::request::extract::{JsonBody, Nothing};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    finalize_upgrade: Leader, Admin;
}

/// Raises the feature level to the newest one. After it, no server can go back to the earlier release.
///
/// Refused with 409 `upgrade_blocked` while a member is older or does not answer. A cluster that is at the
/// newest level answers 200 and stays as it is.
#[utoipa::path(post, path = "/v1/cluster/finalize-upgrade", tag = "Cluster",
    responses((status = 200, body = UpgradeFinalized)))]
pub(crate) async fn finalize_upgrade(
    State(app): State<App>,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Result<Answer<UpgradeFinalized>, Refusal> {
    // No member may join between the question and the record.
    let _membership = app.services.cluster.lock_membership().await?;
    app.services.cluster.read_barrier().await?;
    let (previous, confirmed_in, mut revision) = {
        let state = app.state();
        (state.feature_level(), state.session(), state.revision())
    };
    let level = FeatureLevel::NEWEST;
    if previous < level {
        check_members(&app, level).await?;
        let command = Command::RaiseFeatureLevel { level, confirmed_in };
        revision = app.submit(None, Intent::Command(command)).await?.revision;
        logging::info!(%previous, %level, "the upgrade is finalized");
    }
    let body = UpgradeFinalized { feature_level: level.0, previous_feature_level: previous.0 };
    Ok(Answer::read(revision, body))
}

async fn check_members(app: &App, level: FeatureLevel) -> Result<(), Refusal> {
    let members = app.services.cluster.picture().members;
    let obstacle = |(node_id, release): (u64, Option<Release>)| {
        let cause = match release {
            Some(release) if release.feature_level_max >= level => return None,
            Some(Release { version, feature_level_max }) => {
                format!("runs release {version}, which supports feature level {feature_level_max}")
            }
            None => "does not answer".to_owned(),
        };
        let member = members.iter().find(|member| member.node_id == node_id);
        let address = member.map(|member| format!(" at {}", member.api_addr)).unwrap_or_default();
        Some(format!("member {node_id}{address} {cause}"))
    };
    let obstacles: Vec<String> =
        app.services.cluster.releases().await.into_iter().filter_map(obstacle).collect();
    if obstacles.is_empty() {
        return Ok(());
    }
    let detail = format!("feature level {level} needs every member: {}", obstacles.join("; "));
    Err(Refusal::new(ProblemCode::UpgradeBlocked, detail))
}
