//! Metrics by queue, pool, member and alarm, and under Flink's names. The limits of the state bound their
//! labels.

use std::collections::BTreeMap;

use slotkeeper_api::monitoring::overview::Overview;
use slotkeeper_raft::Fitness;
use slotkeeper_state::figures::WorkFigures;
use slotkeeper_state::pool::WorkerPhase;
use slotkeeper_state::{Queue, QueueName, Resource, ResourceLimit, State};
use slotkeeper_telemetry::scrape::{Labels, Scrape};

use crate::App;
use crate::handlers::monitoring::overview::{KEY_ALARM, alarms};
use crate::response::events::worker_state;

/// Resources of one queue that get a series. Agents choose their names, so nothing else bounds them.
const RESOURCES_MAX: usize = 24;

pub(super) fn scrape(app: &App, counts: &Overview, work: &WorkFigures) -> Scrape {
    let mut scrape = Scrape::default();
    scrape.add_process();
    let machine_ms =
        app.fitness().map_or_else(|| app.services.clock.wall_ms(), |fitness| fitness.clock().machine_ms());
    let wall_seconds = machine_ms as f64 / 1_000.0;
    scrape.gauge("slotkeeper_time_seconds", "This server's wall clock since the Unix epoch", wall_seconds);
    // Some alarms always have a series, so that a graph tells a quiet server from a missing one.
    let quiet = ["member_unreachable", "no_authentication", "no_tls", "certificate_expires", KEY_ALARM]
        .map(|code| (code.to_owned(), 0.0));
    let raised: BTreeMap<_, _> =
        quiet.into_iter().chain(alarms(app).into_iter().map(|alarm| (alarm.code, 1.0))).collect();
    let raised = raised.into_iter().map(|(code, value)| (vec![("code", code)], value));
    scrape.gauges("slotkeeper_alarm", "1 while this server raises the alarm", raised);
    if let Some(tls) = &app.security.tls {
        let name = "slotkeeper_tls_certificate_expiry_timestamp_seconds";
        scrape.gauge(name, "When this server's certificate expires", tls.expires_at() as f64);
    }
    let unreachable = app.services.cluster.unreachable_members();
    let members = app.services.cluster.picture().members.into_iter().filter(|_| app.leads()).map(|member| {
        let role = if member.is_voter { "voter" } else { "learner" };
        let labels = vec![("node_id", member.node_id.to_string()), ("role", role.to_owned())];
        (labels, f64::from(!unreachable.contains(&member.node_id)))
    });
    scrape.gauges("slotkeeper_member_up", "On the leader: 1 if the member answers", members);
    add_slowness(&mut scrape, app);
    add_backup(&mut scrape, app);
    add_limits(&mut scrape, app);
    add_store_caches(&mut scrape, app);
    let state = app.state();
    scrape.gauge(
        "slotkeeper_schedules_skipping",
        "Schedules whose latest run has not happened",
        state.schedule_index().missing_runs.len() as f64,
    );
    add_queues(&mut scrape, &state, work);
    add_pools(&mut scrape, &state);
    add_flink_names(&mut scrape, &state, counts);
    scrape
}

fn add_slowness(scrape: &mut Scrape, app: &App) {
    let report = app.fitness().map(Fitness::slowness_report).unwrap_or_default();
    scrape.gauge(
        "slotkeeper_disk_sync_seconds",
        "The shortest of the log's latest syncs, or the age of a stalled one; 0 while idle",
        report.sync_time.as_secs_f64(),
    );
    scrape.gauge(
        "slotkeeper_processor_wait_ratio",
        "The share of the last seconds in which this server waited for a processor",
        report.processor_wait_share,
    );

    let round_trips = report.round_trips.iter();
    scrape.gauges(
        "slotkeeper_member_round_trip_seconds",
        "The shortest of the latest round trips to the member",
        round_trips.map(|(node_id, time)| (vec![("node_id", node_id.to_string())], time.as_secs_f64())),
    );
}

fn add_backup(scrape: &mut Scrape, app: &App) {
    let backup_ms = app.state().last_backup_ms();
    scrape.gauge(
        "slotkeeper_backup_timestamp_seconds",
        "When the last backup was confirmed; 0 if there is none",
        backup_ms.unwrap_or(0) as f64 / 1_000.0,
    );

    if let Some(backup_ms) = backup_ms {
        let age_seconds = app.services.clock.wall_ms().saturating_sub(backup_ms) as f64 / 1_000.0;
        scrape.gauge(
            "slotkeeper_backup_age_seconds",
            "The age of the last backup, if there is one",
            age_seconds,
        );
    }
}

fn add_limits(scrape: &mut Scrape, app: &App) {
    let tables = crate::handlers::monitoring::limits::tables(app);
    let labels = |what: &str| vec![("table", what.to_lowercase().replace(' ', "_"))];
    scrape.gauges(
        "slotkeeper_limit_used",
        "Entries or bytes in a bounded table",
        tables.iter().map(|table| (labels(table.what), table.used as f64)),
    );
    let evicting = app.state().evicting_tables();
    let events = ("events", app.services.replica.event_count() as u64);
    scrape.gauges(
        "slotkeeper_table_entries",
        "Entries in a table that evicts by itself",
        evicting.into_iter().chain([events]).map(|(what, count)| (labels(what), count as f64)),
    );
    scrape.gauges(
        "slotkeeper_limit_max",
        "The bound of that table",
        tables.iter().map(|table| (labels(table.what), table.max as f64)),
    );

    let state = app.state();
    let stored = state.history().counts.total() - state.history().jobs.len() as u64;
    let places = [("memory", state.ended_batches().total() - stored), ("store", stored)];
    scrape.gauges(
        "slotkeeper_batches_ended",
        "Ended batches that can be looked up",
        places.map(|(place, count)| (vec![("place", place.to_owned())], count as f64)),
    );
}

fn add_store_caches(scrape: &mut Scrape, app: &App) {
    let names = ["bytes_of_history", "bytes_of_chunks", "bytes_of_records", "processes"];
    let weights = app.store.as_ref().map_or([0; 4], |store| store.cache_weights());
    scrape.gauges(
        "slotkeeper_store_cache_used",
        "Entries or bytes that count against the bound of a cache of the store",
        names.into_iter().zip(weights).map(|(name, used)| (vec![("cache", name.to_owned())], used as f64)),
    );
}

fn add_queues(scrape: &mut Scrape, state: &State, work: &WorkFigures) {
    let each = |value: &dyn Fn(&QueueName, &Queue) -> u64| -> Vec<(Labels, f64)> {
        state
            .queues()
            .iter()
            .map(|(name, queue)| (vec![("queue", name.to_string())], value(name, queue) as f64))
            .collect()
    };
    scrape.gauges("slotkeeper_queue_slots", "Slots that the queue holds", each(&|_, queue| queue.used.slots));
    scrape.gauges(
        "slotkeeper_queue_jobs",
        "Jobs that have not ended, in the queue and below it",
        each(&|name, _| work.in_queue(name).jobs_active),
    );
    let pending = each(&|name, _| work.in_queue(name).pending_slots);
    scrape.gauges(
        "slotkeeper_queue_slots_pending",
        "Slots that jobs lack, in the queue and below it",
        pending,
    );
    let by_resource = |amounts: &dyn Fn(&Queue) -> BTreeMap<Resource, u64>| {
        let mut series = Vec::new();
        for (name, queue) in state.queues() {
            for (resource, amount) in amounts(queue).into_iter().take(RESOURCES_MAX) {
                let unit = if resource == Resource::Plain(0) { 1_000.0 } else { 1.0 };
                series.push((
                    vec![("queue", name.to_string()), ("resource", resource.to_string())],
                    amount as f64 / unit,
                ));
            }
        }
        series
    };
    let all = |limit: &ResourceLimit| limit.iter().collect();
    let used = by_resource(&|queue| {
        let limited =
            queue.maximum.iter().chain(queue.policy.guaranteed.iter()).map(|(resource, _)| (resource, 0));
        limited.chain(queue.used.profile.amounts()).chain([(Resource::Slots, queue.used.slots)]).collect()
    });
    scrape.gauges("slotkeeper_queue_used", "What the queue holds; CPU in cores, memory in bytes", used);
    let guaranteed = by_resource(&|queue| all(&queue.policy.guaranteed));
    scrape.gauges("slotkeeper_queue_guaranteed", "The queue's guarantee, where it has one", guaranteed);
    let maximum = by_resource(&|queue| all(&queue.maximum));
    scrape.gauges("slotkeeper_queue_maximum", "The queue's maximum, where it has one", maximum);
}

fn add_pools(scrape: &mut Scrape, state: &State) {
    use WorkerPhase::{Requested, Running, Starting, Stopping};
    let pools = state.pools();
    let phases =
        |name| [Requested, Starting, Running, Stopping].map(|phase| ((name, worker_state(phase)), 0.0));
    let mut counts: BTreeMap<_, f64> = pools.all().keys().flat_map(phases).collect();
    for worker in pools.workers().values() {
        *counts.entry((&worker.pool, worker_state(worker.phase))).or_default() += 1.0;
    }
    let workers = counts
        .into_iter()
        .map(|((pool, phase), count)| (vec![("pool", pool.to_string()), ("state", phase.to_owned())], count));
    scrape.gauges("slotkeeper_pool_workers", "Workers by pool and state", workers);
    let each = || pools.all().iter().map(|(name, pool)| (vec![("pool", name.to_string())], pool));
    let maxima = each().map(|(labels, pool)| (labels, pool.config.max.into()));
    scrape.gauges("slotkeeper_pool_workers_max", "The pool's maximum", maxima);
    let failures = each().map(|(labels, pool)| (labels, pool.failures.into()));
    scrape.gauges("slotkeeper_pool_start_failures", "Failed starts since a worker last registered", failures);
}

fn add_flink_names(scrape: &mut Scrape, state: &State, counts: &Overview) {
    let starting =
        state.pools().workers().values().filter(|worker| worker.phase < WorkerPhase::Running).count();
    for (name, help, count) in [
        (
            "numRegisteredTaskManagers",
            "Slotkeeper's workers that are not lost, not Flink's TaskManagers",
            counts.task_managers.total - counts.task_managers.lost,
        ),
        ("numPendingTaskManagers", "Workers of pools that have not registered yet", starting as u64),
        (
            "taskSlotsTotal",
            "Slots of Slotkeeper's workers that are not lost, not Flink's slots",
            counts.slots_total,
        ),
        ("taskSlotsAvailable", "Free slots of Slotkeeper's workers, not Flink's slots", counts.slots_free),
        ("numRunningJobs", "Slotkeeper's running jobs of any kind, not Flink's jobs", counts.jobs_active),
    ] {
        scrape.gauge(&format!("flink_jobmanager_{name}"), help, count as f64);
    }
}
