//! How full the tables of the state and the store are, for the metrics and the alarm `limit_near`.

use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_state::election::{ELECTIONS_MAX, TOTAL_BYTES_MAX};
use slotkeeper_state::notifications::NOTIFICATIONS_MAX;
use slotkeeper_state::people::PEOPLE_MAX;
use slotkeeper_state::pool::POOLS_MAX;
use slotkeeper_state::schedules::{SCHEDULE_BYTES_MAX, SCHEDULES_MAX};
use slotkeeper_state::token::TOKENS_MAX;
use slotkeeper_state::{QueueName, State, limits};

use crate::response::error::way_out;
use crate::{App, store};

const HISTORY: &str = "bytes of history";
/// What may wait for the store beyond `history_memory`, without an alarm.
const FILES_IN_FLIGHT_BYTES: u64 = 32 << 20;
const DROP_ALARM_LASTS_MS: u64 = 86_400_000;

pub(crate) struct Table {
    /// What it counts, in the plural.
    pub(crate) what: &'static str,
    pub(crate) used: u64,
    pub(crate) max: u64,
    /// The queue that holds most, if it is near its share.
    near_share: Option<QueueName>,
}

fn near(max: u64) -> u64 {
    max / 5 * 4
}

fn table(what: &'static str, used: usize, max: usize) -> Table {
    Table { what, used: used as u64, max: max as u64, near_share: None }
}

fn shared_table(state: &State, what: &'static str, held: Vec<(&QueueName, u64)>, max: u64) -> Table {
    let used = held.iter().map(|(_, amount)| amount).sum();
    let largest = held.iter().max_by_key(|(_, amount)| *amount).map(|(queue, _)| *queue);
    let near_share = largest.filter(|queue| !state.is_within_share(queue, near(max), used, held.into_iter()));
    Table { what, used, max, near_share: near_share.cloned() }
}

pub(crate) fn tables(app: &App) -> Vec<Table> {
    let store = store::open(app).ok().map(|store| store.status());
    let state = app.state();
    let schedules = state.schedule_index();
    let mut tables = vec![
        shared_table(&state, "jobs", state.jobs_by_queue().collect(), limits::JOBS_MAX as u64),
        shared_table(
            &state,
            "bytes of input files",
            state.input_bytes_by_queue().collect(),
            limits::INPUT_BYTES_TOTAL_MAX,
        ),
        shared_table(&state, "schedules", schedules.count_by_queue.iter().collect(), SCHEDULES_MAX as u64),
        shared_table(
            &state,
            "bytes of schedules",
            schedules.bytes_by_queue.iter().collect(),
            SCHEDULE_BYTES_MAX as u64,
        ),
        table("notifications", state.outbox().pending.len(), NOTIFICATIONS_MAX),
        table("TaskManagers", state.task_managers().len(), limits::TASK_MANAGERS_MAX),
        table("queues", state.queues().len(), limits::QUEUES_MAX),
        table("pools", state.pools().all().len(), POOLS_MAX),
        table("elections", state.elections().all().len(), ELECTIONS_MAX),
        table("bytes of records", state.elections().bytes(), TOTAL_BYTES_MAX),
        table("tokens", state.tokens().all().len(), TOKENS_MAX),
        table("people", state.people().len(), PEOPLE_MAX),
        table("node ids", state.minted_nodes().len(), limits::MINTED_NODES_MAX),
        Table {
            what: HISTORY,
            used: state.history().bytes(),
            max: state.history().settings.memory_bytes,
            near_share: None,
        },
    ];
    tables.extend(store.map(|store| Table {
        what: "bytes of the store",
        used: store.used_bytes,
        max: store.size_bytes,
        near_share: None,
    }));
    tables
}

/// For the leader.
///
/// - Alarm `limit_near`: [A table of the cluster](limits.md#tables-of-the-cluster) is more than 80 % full.
/// - Alarm `history_dropped`: Ended batches left the [history](../operating/store.md#history) early.
pub(crate) fn alarms(app: &App) -> Vec<Alarm> {
    let has_store = store::open(app).is_ok_and(|store| store.status().available);
    let history = app.state().history().clone();
    let mut alarms = Vec::new();

    for Table { what, used, max, near_share } in tables(app) {
        // The packed jobs give way as long as the store takes them.
        let fixed = if what == HISTORY && has_store && used < max + FILES_IN_FLIGHT_BYTES {
            used.saturating_sub(history.packed_bytes)
        } else {
            used
        };
        if fixed > near(max) || near_share.is_some() {
            let share = near_share
                .map(|queue| format!(", and queue `{queue}` is near its share"))
                .unwrap_or_default();
            let detail = format!("{used} of {max} {what} are in use{share}{}", way_out(what));
            alarms.push(Alarm { code: "limit_near".to_owned(), detail });
        }
    }

    if history.dropped_at.is_some_and(|at| app.state().now() < at.after(DROP_ALARM_LASTS_MS)) {
        let detail =
            format!("ended batches, or their attempts and files, were dropped early{}", way_out(HISTORY));
        alarms.push(Alarm { code: "history_dropped".to_owned(), detail });
    }
    alarms
}
