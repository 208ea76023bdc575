//! `/v1/batches` and `/v1/machines`: what a listing of jobs or of machines needs, in few requests.

use std::collections::BTreeSet;

use axum::extract::State;
use slotkeeper_api::capacity::devices::{DeviceAmount, DeviceStatus};
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::convert::check_count;
use slotkeeper_api::render::batches;
use slotkeeper_api::workload::batches::{BatchProgress, BatchStatus};
use slotkeeper_api::workload::job_options::GPU;
use slotkeeper_api::workload::listings::{
    BatchField, BatchFields, JOB_IDS_MAX, ListedBatch, Machine, Machines, SelectedBatch,
};
use slotkeeper_api::{Page, render};
use slotkeeper_state::history::Record;
use slotkeeper_state::{Device, JobId, KeptFor, LauncherRules, Name, Offer, QueueName};

use crate::App;
use crate::access::Actor;
use crate::history::listing::{self, JobFilter};
use crate::request::extract::QueryParameters;
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

/// The most values of `task_status`, and of `fields`, in one request.
pub(crate) const SELECTED_VALUES_MAX: usize = 32;

routes! {
    list_batches: Read, Listing;
    list_machines: Read, Listing;
}

/// Lists the jobs that have a batch, by default those whose tasks have not all ended and stopped.
#[utoipa::path(get, path = "/v1/batches", tag = "Batches", params(
        ("job_ids" = Option<Vec<String>>, Query, description = "Only these jobs; may be repeated"),
        ("job_name" = Option<String>, Query, description = "Only with this name"),
        ("owner" = Option<String>, Query, description = "Only of this owner"),
        ("queue" = Option<String>, Query, description = "Only of this queue"),
        ("task_status" = Option<Vec<BatchStatus>>, Query, description = "Only if the batch or one of its tasks has such a status; may be repeated"),
        ("fields" = Option<Vec<BatchField>>, Query, description = "Only these members beside `job_id`, `queue` and `progress`, and only if they are not null, empty, false or 0; may be repeated"),
        ("since" = Option<String>, Query, description = "Also those that have ended since this date, or at most this long ago"),
        ("skip_lost" = Option<bool>, Query, description = "Leave out the jobs of lost history files, instead of failing"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<ListedBatch>)))]
pub(crate) async fn list_batches(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<Page<SelectedBatch>>, Refusal> {
    let page = PageOf::take(&mut query)?;
    let ids: Result<BTreeSet<_>, _> = query.take_all("job_ids").iter().map(|id| JobId::new(id)).collect();
    let ids = ids.map_err(|error| Refusal::invalid("job_ids", error.to_string()))?;
    check_count("job_ids", ids.len(), JOB_IDS_MAX)?;
    let since_ms = listing::take_date(&app, &mut query, "since")?;
    let statuses: Vec<_> = query.take_all_with("task_status", BatchStatus::parse)?;
    check_count("task_status", statuses.len(), SELECTED_VALUES_MAX)?;
    let fields: Vec<_> = query.take_all_with("fields", BatchField::parse)?;
    check_count("fields", fields.len(), SELECTED_VALUES_MAX)?;
    let fields = (!fields.is_empty()).then(|| BatchFields::from_iter(fields));
    let filter = JobFilter {
        ids,
        queue: query.take("queue")?,
        name: query.take("job_name")?,
        owner: super::jobs::take_owner(&mut query)?,
        since_ms: since_ms.or(Some(u64::MAX)),
        skips_lost: query.take("skip_lost")?.unwrap_or(false),
        has_history: since_ms.is_some(),
        ..JobFilter::default()
    };
    query.finish()?;

    listing::list(&app, &actor, &page, &filter, |state, id, job| {
        let progress = batches::progress(job.batch.as_deref()?);
        if !statuses.is_empty() && !statuses.iter().any(|status| has_status(&progress, *status)) {
            return None;
        }

        let shown = fields.unwrap_or(BatchFields::USUAL);
        let mut listed = batches::listed_with(state, id, Record::LISTED_TASKS_MAX, shown)?;
        actor.hide_dependencies(state, id, &mut listed.dependencies);
        let messages =
            listed.tasks.iter().filter_map(|task| task.last_attempt.as_ref()?.termination_message.as_ref());
        let weight =
            listed.tasks.len() + listed.args.iter().chain(messages).map(String::len).sum::<usize>() / 256;
        Some((SelectedBatch { batch: listed, fields }, weight))
    })
    .await
}

/// Whether the batch or one of its tasks has `status`.
fn has_status(progress: &BatchProgress, status: BatchStatus) -> bool {
    let counts = [
        (BatchStatus::Waiting, progress.waiting),
        (BatchStatus::Running, progress.running),
        (BatchStatus::Succeeded, progress.succeeded),
        (BatchStatus::Failed, progress.failed),
        (BatchStatus::Cancelled, progress.cancelled),
    ];
    progress.status == status || counts.iter().any(|&(own, count)| own == status && count > 0)
}

/// The machines and pools on which the caller's queues may run any command.
///
/// A tenant sees them too, because its commands could tell it as much.
#[utoipa::path(get, path = "/v1/machines", tag = "TaskManagers", responses((status = 200, body = Machines)))]
pub(crate) async fn list_machines(
    State(app): State<App>,
    actor: Actor,
    query: QueryParameters,
) -> Result<Answer<Machines>, Refusal> {
    query.finish()?;
    // A copy, so that applying does not wait for a pass over the fleet.
    let state = app.state().without_indexes();
    let parents: BTreeSet<_> =
        state.queues().values().filter_map(|queue| queue.policy.parent.as_ref()).collect();
    let is_listed = |queue: &&QueueName| !parents.contains(queue) && actor.sees_queue(&state, queue);
    let queues: Vec<_> = state.queues().keys().filter(is_listed).cloned().collect();
    let admitted = |kept_for: &KeptFor, rules: Option<&LauncherRules>| {
        let launchers: Vec<Option<&Name>> = match rules {
            Some(rules) => {
                rules.iter().filter(|(_, rule)| rule.any_command).map(|(name, _)| Some(name)).collect()
            }
            None => vec![None],
        };
        let admits =
            |queue: &&QueueName| launchers.iter().any(|name| kept_for.admits(state.lineage(queue), *name));
        queues.iter().filter(admits).cloned().collect::<Vec<_>>()
    };
    let of_machines = state.task_managers().iter().filter_map(|(id, known)| {
        let queues =
            admitted(&known.status.capabilities.as_ref()?.kept_for, Some(known.launcher_rules.as_deref()?));
        let state =
            serde_json::to_value(render::task_manager_state(known.condition)).ok()?.as_str()?.to_owned();
        let free = Profile::from(&known.free);
        let cpus_free = cores(&free);
        let is_free_gpu =
            |device: &DeviceStatus| device.kind.as_str() == GPU && device.free == DeviceAmount::WHOLE;
        let gpus_free = gpus(&free, render::devices(&known.status).into_iter().filter(is_free_gpu).count());
        Some(Machine {
            name: id.to_string(),
            state,
            count: 1,
            cpus_free,
            memory_free_bytes: free.task_heap_memory.bytes,
            gpus_free,
            labels: known.labels.iter().map(|(name, value)| (name.clone(), value.clone())).collect(),
            queues,
            ..sized(&known.offer, known.status.devices())
        })
    });
    let of_pools = state.pools().all().iter().filter(|(_, pool)| !pool.is_deleted).map(|(name, pool)| {
        let template = &pool.config.template;
        let queues = admitted(&pool.kept_for(template), pool.launcher_rules.as_deref());
        let size = sized(&template.offer, &template.devices);
        Machine {
            name: name.to_string(),
            state: "pool".to_owned(),
            count: pool.config.max,
            queues,
            labels: template.labels.clone(),
            ..size
        }
    });
    let items = of_machines.chain(of_pools).filter(|machine| !machine.queues.is_empty()).collect();
    Ok(Answer::read(state.revision(), Machines { queues, items }))
}

fn cores(profile: &Profile) -> u32 {
    u32::try_from(profile.cpu_cores.millis / 1000).unwrap_or(u32::MAX)
}

/// A machine has its GPUs as an amount in its profile, or as `devices`.
fn gpus(profile: &Profile, devices: usize) -> u32 {
    let counted = profile.extended_resources.iter().find(|(name, _)| name.as_str() == GPU);
    u32::try_from(counted.map_or(devices as u64, |(_, count)| *count)).unwrap_or(u32::MAX)
}

/// The size of the largest slot.
fn sized(offer: &Offer, devices: &[Device]) -> Machine {
    let (Offer::Static { slot_profile: profile, .. } | Offer::Dynamic { total: profile, .. }) = offer;
    let profile = Profile::from(profile);
    let gpus = gpus(&profile, devices.iter().filter(|device| device.kind.as_str() == GPU).count());
    Machine {
        cpus: cores(&profile),
        memory_bytes: profile.task_heap_memory.bytes,
        gpus,
        ..Machine::default()
    }
}
