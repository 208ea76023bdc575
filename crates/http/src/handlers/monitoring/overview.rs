//! `/v1/overview`: summary counts of the cluster.

use axum::extract::State;
use slotkeeper_api::monitoring::overview::{Alarm, Overview, TaskManagerCounts};
use slotkeeper_raft::ProbeError;
use slotkeeper_state::capacity::Availability;
use slotkeeper_state::figures::WorkFigures;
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
        alarms = super::alarms::without_other_queues(&app, &state, &actor, alarms);
    }

    Ok(Answer::read(state.revision(), Overview { alarms, ..overview(&state, &app.work_figures(&state)) }))
}

/// The alarms of this server.
///
/// - Alarm `duplicate_task_manager_id`: Two running agents [have one id](errors.md#task_manager_id_in_use).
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

/// - Alarm `idempotency_table_filling`: The [table of idempotency keys](errors.md#idempotency_table_full) is
///   80 % full.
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

/// - Alarm `member_unreachable`: The leader [cannot reach a
///   server](../operating/troubleshooting.md#a-server-is-gone).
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
pub(crate) fn overview(state: &slotkeeper_state::State, work: &WorkFigures) -> Overview {
    let slots = state.slot_counts();
    let jobs = state.queues().values().map(|queue| queue.jobs).sum();
    let listed_jobs = count(state.jobs().len()) + state.history().counts.total();
    let ended_batches = state.ended_batches();

    Overview {
        task_managers: task_manager_counts(state),
        slots_total: slots.total,
        slots_free: slots.free,
        slots_unavailable: slots.unavailable,
        slots_allocated: count(state.allocations().len()),
        jobs,
        jobs_finished: listed_jobs - jobs,
        jobs_active: work.cluster.jobs_active,
        jobs_waiting: work.cluster.jobs_waiting,
        jobs_ended: listed_jobs - work.cluster.jobs_active,
        batches_ended: ended_batches.total(),
        batches_failed: ended_batches.failed,
        pending_requirements: count(state.indexes().pending().len()),
        pending_slots: work.cluster.pending_slots,
        queues: count(state.queues().len()),
        revision: state.revision(),
        alarms: Vec::new(),
    }
}

fn task_manager_counts(state: &slotkeeper_state::State) -> TaskManagerCounts {
    let capacity = state.indexes().capacity();
    let count_in = |availability| u64::from(capacity.totals(availability).task_managers);

    TaskManagerCounts {
        total: capacity.task_managers().into(),
        active: count_in(Availability::Active) + count_in(Availability::Unhealthy),
        cordoned: count_in(Availability::Cordoned),
        draining: count_in(Availability::Draining),
        drained: count_in(Availability::Drained),
        lost: count_in(Availability::Lost),
    }
}

/// A count in memory fits 64 bits.
fn count(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}
