//! `/v1/overview`: summary counts of the cluster.

use axum::extract::State;
use slotkeeper_api::monitoring::overview::{Alarm, Overview, TaskManagerCounts};
use slotkeeper_raft::ProbeError;
use slotkeeper_state::capacity::Availability;
use slotkeeper_state::token::Access;

use crate::access::Actor;
use crate::request::extract::QueryParameters;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, ClusterMember};

routes! {
    get_overview: Read, Any;
}

/// The TaskManagers that are not lost, and take no new work.
const TAKES_NO_WORK: [Availability; 4] =
    [Availability::Cordoned, Availability::Draining, Availability::Drained, Availability::Unhealthy];

/// Counts over the whole state at one revision.
#[utoipa::path(get, path = "/v1/overview", tag = "Cluster", responses((status = 200, body = Overview)))]
pub(crate) async fn get_overview(
    State(app): State<App>,
    actor: Actor,
    query: QueryParameters,
) -> Result<Answer<Overview>, Refusal> {
    query.finish()?;
    let mut alarms = alarms(&app);
    alarms.extend(app.alarms_of_members.borrow().iter().cloned());
    let state = app.state();
    if matches!(actor.access(), Access::Tenant(_) | Access::Worker(_)) {
        alarms = super::alarms::without_other_queues(&state, &actor, alarms);
    }

    Ok(Answer::read(state.revision(), Overview { alarms, ..overview(&state) }))
}

/// The alarms of this server.
pub(crate) fn alarms(app: &App) -> Vec<Alarm> {
    let raised = app.services.leader.alarms();
    let alarms =
        raised.iter().map(|alarm| Alarm { code: alarm.code().to_owned(), detail: alarm.to_string() });
    let alarms = alarms.chain(super::alarms::of_state(app)).chain(crate::store::alarms(app));
    let duplicates = app.services.leader.duplicate_ids().into_iter().map(|id| Alarm {
        code: "duplicate_task_manager_id".to_owned(),
        detail: format!("two running agents have the id `{id}`; give each agent an id of its own"),
    });
    let alarms = alarms.chain(app.shares.alarms(app.services.clock.now()));
    let alarms = alarms.chain(super::alarms::of_open_commands(app)).chain(super::alarms::of_fitness(app));
    let alarms = alarms.chain(super::alarms::of_slowness(app));
    let security = app
        .security
        .alarms(app.services.clock.wall_ms())
        .into_iter()
        .map(|(code, detail)| Alarm { code: code.to_owned(), detail });
    alarms.chain(duplicates).chain(member_alarms(app)).chain(security).chain(key_alarm(app)).collect()
}

pub(crate) const KEY_ALARM: &str = "idempotency_table_filling";

fn key_alarm(app: &App) -> Option<Alarm> {
    let state = app.leads().then(|| app.state())?;
    let (table, settings) = (state.idempotency(), state.settings());
    table.is_nearly_full(state.now(), settings).then(|| Alarm {
        code: KEY_ALARM.to_owned(),
        detail: format!(
            "{} of {} idempotency keys are in use, and a full table refuses writes with new keys; raise the \
             setting idempotency_keys_max, or have busy clients use key sequences",
            table.counted(),
            settings.idempotency_keys_max
        ),
    })
}

fn member_alarms(app: &App) -> Vec<Alarm> {
    let unreachable = app.services.cluster.unreachable_members();
    if unreachable.is_empty() {
        return Vec::new();
    }
    let members = app.services.cluster.picture().members.into_iter();
    let alarm = |member: ClusterMember| Alarm {
        code: "member_unreachable".to_owned(),
        detail: format!(
            "node {} at {} does not answer the leader; {}",
            member.node_id,
            member.api_addr,
            remedy_for_silence(app, member.node_id)
        ),
    };
    members.filter(|member| unreachable.contains(&member.node_id)).map(alarm).collect()
}

/// A server that starts with a wrong clock signs a certificate that the others refuse.
fn remedy_for_silence(app: &App, node_id: u64) -> String {
    match app.fitness().and_then(|fitness| fitness.lasting_api_error(node_id)) {
        Some(ProbeError::Answer(cause)) if cause.contains("certificate") => {
            format!("check its clock and its certificate ({cause})")
        }
        _ if app.fitness().is_some_and(|fitness| fitness.seems_overloaded(node_id)) => {
            "it accepts connections, so it is probably paused or overloaded".to_owned()
        }
        _ => "if it runs, check its firewall; otherwise start it again, or replace it".to_owned(),
    }
}

/// Counts over `state`, without alarms, which are not part of it. It passes over no jobs and no
/// TaskManagers, because applying waits meanwhile.
pub(crate) fn overview(state: &slotkeeper_state::State) -> Overview {
    let capacity = state.indexes().capacity();
    let open = capacity.totals(Availability::Active);
    let closed = TAKES_NO_WORK.map(|availability| capacity.totals(availability));
    let [cordoned, draining, drained, unhealthy] = closed.map(|totals| u64::from(totals.task_managers));
    let active = u64::from(open.task_managers) + unhealthy;
    let (total, lost) =
        (capacity.task_managers().into(), capacity.totals(Availability::Lost).task_managers.into());
    let jobs = state.queues().values().map(|queue| queue.jobs).sum();
    let pending = state.indexes().pending();
    let ended = state.ended_batches();

    Overview {
        task_managers: TaskManagerCounts { total, active, cordoned, draining, drained, lost },
        slots_total: open.slots_total + closed.iter().map(|totals| totals.slots_total).sum::<u64>(),
        slots_free: open.slots_free,
        slots_allocated: count(state.allocations().len()),
        jobs,
        jobs_finished: count(state.jobs().len()) + state.history().counts.total() - jobs,
        pending_requirements: count(pending.len()),
        pending_slots: pending.iter().filter_map(|line| pending_slots(state, line)).sum(),
        queues: count(state.queues().len()),
        revision: state.revision(),
        alarms: Vec::new(),
        batches_ended: ended.total(),
        batches_failed: ended.failed,
        jobs_active: jobs - ended.total(),
        slots_unavailable: unavailable_slots(state),
    }
}

/// The empty slots that no request can get.
pub(crate) fn unavailable_slots(state: &slotkeeper_state::State) -> u64 {
    let capacity = state.indexes().capacity();
    TAKES_NO_WORK.into_iter().map(|availability| capacity.totals(availability).slots_free).sum()
}

fn pending_slots(
    state: &slotkeeper_state::State,
    line: &slotkeeper_state::PendingRequirement,
) -> Option<u64> {
    let line = state.jobs().get(&line.job)?.requirements.get(&line.requirement)?;
    Some(u64::from(line.pending()))
}

/// A count in memory fits 64 bits.
fn count(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}
