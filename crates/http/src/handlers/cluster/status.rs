//! `/v1/cluster`: the members, the leader, and each member's progress.

use axum::extract::State;
use slotkeeper_api::access::invitations::ClusterServers;
use slotkeeper_api::cluster::{Cluster, ClusterAuthorities, Member, MemberRole, MemberState, StateHash};
use slotkeeper_raft::Release;

use crate::App;
use crate::cluster_view::{ClusterMember, MemberReport};
use crate::request::extract::QueryParameters;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    get_cluster: Read, Any;
    get_authorities: Read, Any;
    get_servers: Read, Any;
}

/// The CAs that sign the servers' certificates. A pool's workers follow a renewal with it.
#[utoipa::path(get, path = "/v1/cluster/authorities", tag = "Cluster",
    responses((status = 200, body = ClusterAuthorities)))]
pub(crate) async fn get_authorities(
    State(app): State<App>,
    query: QueryParameters,
) -> Result<Answer<ClusterAuthorities>, Refusal> {
    query.finish()?;
    let pem = app.security.tls.as_ref().map(|tls| tls.workers_pem()).unwrap_or_default();
    Ok(Answer::read(app.services.replica.revision(), ClusterAuthorities { pem }))
}

/// The API addresses of the members. Contexts and invited agents follow them.
#[utoipa::path(get, path = "/v1/cluster/servers", tag = "Cluster", responses((status = 200, body = ClusterServers)))]
pub(crate) async fn get_servers(
    State(app): State<App>,
    query: QueryParameters,
) -> Result<Answer<ClusterServers>, Refusal> {
    query.finish()?;
    Ok(Answer::read(app.services.replica.revision(), ClusterServers { servers: api_addresses(&app) }))
}

pub(crate) fn api_addresses(app: &App) -> Vec<String> {
    app.services.cluster.picture().members.into_iter().map(|member| member.api_addr).collect()
}

/// Lists the members and their progress. Waits for the slowest member, up to a time limit.
#[utoipa::path(get, path = "/v1/cluster", tag = "Cluster", responses((status = 200, body = Cluster)))]
pub(crate) async fn get_cluster(
    State(app): State<App>,
    query: QueryParameters,
) -> Result<Answer<Cluster>, Refusal> {
    query.finish()?;
    let (reports, releases) = tokio::join!(app.services.cluster.reports(), app.services.cluster.releases());
    let own_id = app.node_id();
    let picture = app.services.cluster.picture();
    let leader_id = picture.leader_id;
    let last_index = leader_id.and_then(|leader| reports.get(&leader)).map(|report| report.last_log_index);
    let mut members: Vec<_> = picture
        .members
        .iter()
        .map(|member| {
            let is_candidate = picture.is_candidate && member.node_id == own_id;
            let state = member_state(member, leader_id, is_candidate, reports.contains_key(&member.node_id));
            let release = releases.get(&member.node_id).and_then(Option::as_ref);
            shown(member, state, reports.get(&member.node_id), release, last_index)
        })
        .collect();
    members.sort_by_key(|member| member.node_id);
    let feature_level = app.state().feature_level().0;
    let last_failover = app.services.cluster.last_failover();
    let body = Cluster {
        cluster_id: picture.cluster_id,
        leader_id,
        term: picture.term,
        feature_level,
        members,
        last_failover,
    };
    Ok(Answer::read(app.services.replica.revision(), body))
}

fn shown(
    member: &ClusterMember,
    state: MemberState,
    report: Option<&MemberReport>,
    release: Option<&Release>,
    leader_last_index: Option<u64>,
) -> Member {
    let lag = |report: &MemberReport| Some(leader_last_index?.saturating_sub(report.applied_index));
    Member {
        node_id: member.node_id,
        api_addr: member.api_addr.clone(),
        peer_addr: member.peer_addr.clone(),
        role: member_role(member.is_voter),
        state,
        applied_index: report.map(|report| report.applied_index),
        last_log_index: report.map(|report| report.last_log_index),
        lag: report.and_then(lag),
        release: release.map(|release| release.version.clone()),
        feature_level_max: release.map(|release| release.feature_level_max.0),
        state_hash: report
            .map(|report| StateHash { hash: report.state_hash.to_string(), revision: report.revision }),
    }
}

pub(crate) fn member_role(is_voter: bool) -> MemberRole {
    if is_voter { MemberRole::Voter } else { MemberRole::Learner }
}

fn member_state(
    member: &ClusterMember,
    leader: Option<u64>,
    is_candidate: bool,
    answered: bool,
) -> MemberState {
    match () {
        () if is_candidate => MemberState::Candidate,
        () if !answered => MemberState::Unreachable,
        () if leader == Some(member.node_id) => MemberState::Leader,
        () if member.is_voter => MemberState::Follower,
        () => MemberState::Learner,
    }
}
