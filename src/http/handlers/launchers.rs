//! `/v1/launchers`, and the tokens of launched processes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;

use crate::api::launchers::{FLINK_VERSION_LABEL, LauncherOffer, LauncherOffers};
use crate::api::task_managers::TaskManagerChanged;
use crate::api::tokens::CreateAllocationToken;
use crate::domain::{
    self, AllocationId, AllocationToken, Capabilities, Command, Condition, KeptFor, Name, QueueName,
    Rejection, TaskManagerId, TokenCommand,
};
use crate::http::App;
use crate::http::access::Actor;
use crate::http::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::http::response::Answer;
use crate::http::response::error::Refusal;
use crate::http::routes::routes;
use crate::leader::Intent;

routes! {
    list_launchers: Read, Listing;
    create_allocation_token: Leader, Worker;
}

/// What the active TaskManagers and the pools offer to the caller's queues.
#[utoipa::path(get, path = "/v1/launchers", tag = "TaskManagers",
    params(("queue" = Option<String>, Query, description = "Only what this queue may use")),
    responses((status = 200, body = LauncherOffers)))]
pub(crate) async fn list_launchers(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<LauncherOffers>, Refusal> {
    let named: Option<QueueName> = query.take("queue")?;
    query.finish()?;
    // A copy, so that applying does not wait for a pass over the fleet.
    let state = app.state().without_indexes();
    let is_wanted = |queue: &&QueueName| {
        named.as_ref().is_none_or(|named| named == *queue) && actor.sees_queue(&state, queue)
    };
    let queues: Vec<_> = state.queues().keys().filter(is_wanted).collect();
    match named {
        Some(named) if queues.is_empty() => Err(Refusal::from(&Rejection::UnknownQueue(named))),
        _ => Ok(Answer::read(state.revision(), offers(&state, &queues))),
    }
}

fn offers(state: &domain::State, queues: &[&QueueName]) -> LauncherOffers {
    let admits = |kept_for: &KeptFor, launcher: Option<&Name>| {
        queues.iter().any(|queue| kept_for.admits(state.lineage(queue), launcher))
    };
    let version_label = Name::new(FLINK_VERSION_LABEL).expect("the name is valid");
    let mut machines = BTreeMap::<(&Capabilities, Option<&String>), u32>::new();
    for known in state.task_managers().values().filter(|known| known.condition == Condition::Active) {
        if let Some(capabilities) = known.status.capabilities.as_deref() {
            *machines.entry((capabilities, known.labels.get(&version_label))).or_default() += 1;
        }
    }
    let (mut counts, mut versions, mut pools) = (BTreeMap::<&Name, (u32, u32)>::new(), BTreeSet::new(), 0);
    for ((own, version), count) in machines {
        for name in own.launchers.iter().filter(|name| admits(&own.kept_for, Some(name))) {
            counts.entry(name).or_default().0 += count;
            versions.extend(version.cloned());
        }
    }
    for pool in state.pools().all().values().filter(|pool| !pool.is_deleted) {
        let kept_for = pool.kept_for(&pool.config.template);
        if admits(&kept_for, None) {
            pools += 1;
            versions.extend(pool.config.template.labels.get(&version_label).cloned());
        }
        for name in pool.launchers.iter().flatten().filter(|name| admits(&kept_for, Some(name))) {
            counts.entry(name).or_default().1 += 1;
        }
    }
    let items = counts.into_iter().map(|(name, (task_managers, pools))| LauncherOffer {
        name: name.clone(),
        task_managers,
        pools,
    });
    LauncherOffers { items: items.collect(), pools, flink_versions: versions.into_iter().collect() }
}

/// Gives a launched allocation a token, in place of its former one.
///
/// The token has a tenant's rights in the job's queue, and ends with the allocation. The same request again
/// changes nothing.
#[utoipa::path(post, path = "/v1/task-managers/{id}/allocation-tokens", tag = "Tokens", request_body = CreateAllocationToken,
    params(("id" = String, Path, description = "The TaskManager")),
    responses((status = 200, body = TaskManagerChanged)))]
pub(crate) async fn create_allocation_token(
    State(app): State<App>,
    path: PathParameters,
    JsonBody(request): JsonBody<CreateAllocationToken>,
) -> Result<Answer<TaskManagerChanged>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let token = AllocationToken {
        task_manager: id.clone(),
        session: request.session_id,
        allocation: AllocationId(request.allocation_id),
        hash: request.token.hash(),
    };
    let command = Command::Token(TokenCommand::CreateForAllocation(Arc::new(token)));
    let revision = app.submit(None, Intent::Command(command)).await?.revision;
    Ok(Answer::written(revision, false, TaskManagerChanged { task_manager_id: id, revision }))
}
