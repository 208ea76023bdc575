//! `/v1/launchers`, and the tokens of launched processes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::access::tokens::CreateAllocationToken;
use slotkeeper_api::capacity::task_managers::TaskManagerChanged;
use slotkeeper_api::render;
use slotkeeper_api::workload::job_options::GPU;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::launchers::{
    AGENT_VARIABLES, COMMAND_LAUNCHER, FLINK_VERSION_LABEL, LauncherOffer, LauncherOffers,
};
use slotkeeper_leader::Intent;
use slotkeeper_state::{
    AllocationId, AllocationToken, Capabilities, Command, Condition, JobId, KeptFor, LauncherRule,
    MachineKind, Name, QueueName, Rejection, TaskManagerId, TokenCommand, WorkSpec,
};

use crate::App;
use crate::access::Actor;
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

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
        _ => {
            let body = LauncherOffers {
                default_queue: Some(actor.default_queue(&state)),
                ..offers(&state, &queues)
            };
            Ok(Answer::read(state.revision(), body))
        }
    }
}

fn offers(state: &slotkeeper_state::State, queues: &[&QueueName]) -> LauncherOffers {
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
    let flink_versions = versions.into_iter().collect();
    LauncherOffers {
        items: items.collect(),
        pools,
        flink_versions,
        any_command: any_command(state, queues),
        counts_gpus: counts_gpus(state),
        default_queue: None,
    }
}

fn any_command(state: &slotkeeper_state::State, queues: &[&QueueName]) -> Vec<Name> {
    // A pool that has never had a worker is expected to run `--allow-commands`.
    let is_any_command = |(name, rule): &(Option<&Name>, Option<&LauncherRule>)| {
        rule.map_or(name.is_none_or(|name| name.as_str() == COMMAND_LAUNCHER), |rule| rule.any_command)
    };
    let found: BTreeSet<_> = rules(state, queues).filter(is_any_command).map(|(name, _)| name).collect();
    let mut any_command: Vec<Name> = found.iter().flatten().map(|name| (*name).clone()).collect();
    if any_command.is_empty() && !found.is_empty() {
        any_command.push(Name::new(COMMAND_LAUNCHER).expect("the name is valid"));
    }
    any_command
}

/// The launcher of a job that names none.
pub(crate) fn command_launcher(state: &slotkeeper_state::State, queue: &QueueName) -> Result<Name, Refusal> {
    let offers = LauncherOffers { any_command: any_command(state, &[queue]), ..LauncherOffers::default() };
    offers.command_launcher().map_err(|problem| Refusal::invalid("choose_launcher", problem))
}

/// Each launcher that `queues` may use on a known TaskManager or in a pool, with its rule if its agent has
/// stated one. A pool that has never had a worker has no names.
fn rules<'a>(
    state: &'a slotkeeper_state::State,
    queues: &'a [&QueueName],
) -> impl Iterator<Item = (Option<&'a Name>, Option<&'a LauncherRule>)> {
    let admits = move |kept_for: &KeptFor, launcher: Option<&Name>| {
        queues.iter().any(|queue| kept_for.admits(state.lineage(queue), launcher))
    };
    let machines =
        state.machine_kinds().iter().filter_map(|kind| Some((&kind.rules, kind.capabilities.as_ref()?)));
    let of_machines = machines.flat_map(move |(rules, own)| {
        let names = own.launchers.iter().filter(move |name| admits(&own.kept_for, Some(name)));
        names.map(move |name| (Some(name), rules.as_ref().and_then(|rules| rules.get(name))))
    });
    let pools = state.pools().all().iter().filter(|(_, pool)| !pool.is_deleted);
    let of_pools = pools.flat_map(move |(_, pool)| {
        let kept_for = pool.kept_for(&pool.config.template);
        let names = pool.launchers.iter().flatten().map(Some).chain(pool.launchers.is_none().then_some(None));
        let names = names.filter(move |name| admits(&kept_for, *name));
        names.map(move |name| {
            (name, pool.launcher_rules.as_deref().zip(name).and_then(|(rules, name)| rules.get(name)))
        })
    });
    of_machines.chain(of_pools)
}

/// Why every agent with this launcher would refuse a task. `None` also if none has it yet.
pub(crate) fn refusal_by_all(
    state: &slotkeeper_state::State,
    person: Option<&Name>,
    queue: &QueueName,
    mut launch: Launch,
) -> Option<String> {
    if let Some(person) = person {
        launch.terms_mut().set_user(person.as_str());
    }
    if let Some(variable) = AGENT_VARIABLES.iter().find(|name| launch.env.contains_key(**name)) {
        return Some(format!("the variable `{variable}` is set by the agent"));
    }
    let queues = [queue];
    let mut refusal = None;
    for (_, rule) in
        rules(state, &queues).filter(|(name, _)| name.is_none_or(|name| *name == launch.launcher))
    {
        refusal = Some(launch.refusal_by(rule?)?);
    }
    refusal
}

/// Refuses work that the level or every agent would refuse for its image, or for lacking an image or a user.
/// Otherwise it would wait for ever.
pub(crate) fn check_launch(
    state: &slotkeeper_state::State,
    id: &JobId,
    work: Option<&WorkSpec>,
) -> Result<(), Refusal> {
    let has_image = work.and_then(WorkSpec::image).is_some();
    let Some((job, launch)) = state.jobs().get(id).zip(render::launch(work)) else { return Ok(()) };
    // If all machines need one, the first does.
    let queues = [&job.queue];
    let first =
        rules(state, &queues).find(|(name, _)| *name == Some(&launch.launcher)).and_then(|(_, rule)| rule);
    let field = match first {
        _ if has_image => "image",
        Some(rule) if rule.images.is_required => "image",
        Some(rule) if rule.as_owner => "launch",
        _ => return Ok(()),
    };
    let refusal = refusal_by_all(state, state.person_of(id).as_ref(), &job.queue, launch);
    refusal
        .map_or(Ok(()), |problem| Err(Refusal::invalid(field, format!("no agent can start it: {problem}"))))
}

/// Whether some machine has GPUs as an amount in its profile, and none has them as devices.
pub(crate) fn counts_gpus(state: &slotkeeper_state::State) -> bool {
    let templates = state.pools().all().values().map(|pool| &pool.config.template);
    let of_pools: Vec<_> =
        templates.map(|template| MachineKind::of_resources(&template.offer, &template.devices)).collect();
    let kinds = || state.machine_kinds().iter().chain(&of_pools);

    let has_gpu = |names: &BTreeSet<Name>| names.iter().any(|name| name.as_str() == GPU);
    kinds().any(|kind| has_gpu(&kind.extended_resources)) && !kinds().any(|kind| has_gpu(&kind.device_kinds))
}

/// Gives a launched allocation a token, in place of its former one.
///
/// The token has a tenant's rights in the job's queue, and ends with the allocation. The same request again
/// changes nothing.
#[utoipa::path(post, path = "/v1/task-managers/{id}/allocation-tokens", tag = "Tokens", request_body = CreateAllocationToken,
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
