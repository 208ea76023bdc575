//! `/metrics`: this node's metrics in the Prometheus text format.
//!
//! Counters are updated where the work happens. Values read from the state, openraft and the log are set at
//! scrape time.

mod flink;
mod labelled;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use slotkeeper_api::monitoring::overview::Overview;
use slotkeeper_telemetry::Metrics;

use super::events::STREAMS_MAX;
use super::overview::overview;
use crate::App;
use crate::routes::routes;

routes! {
    get_metrics: Here, Fleet;
}

/// The figures of this node in the text form of Prometheus.
#[utoipa::path(get, path = "/metrics", tag = "Node",
    responses((status = 200, content_type = "text/plain", body = String)))]
pub(crate) async fn get_metrics(State(app): State<App>) -> Response {
    let flink = flink::encode(&app).await;
    let (counts, work) = {
        let state = app.state();
        let work = app.work_figures(&state);
        (overview(&state, &work), work)
    };

    set_state_figures(&app, &counts);
    set_cluster_figures(&app);
    let streams = STREAMS_MAX - app.event_streams.available_permits();
    app.services.metrics.http.event_streams.set(signed(streams as u64));

    let labelled = labelled::scrape(&app, &counts, &work).encode();
    let mut response = Body::from(labelled + &flink + &app.services.metrics.encode()).into_response();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(Metrics::media_type()));
    response
}

fn set_state_figures(app: &App, counts: &Overview) {
    app.services.metrics.rounds.queued.set(signed(app.services.leader.queued() as u64));
    let (keys, counted) = {
        let state = app.state();
        (state.idempotency().len(), state.idempotency().counted())
    };

    let figures = &app.services.metrics.state;
    figures.revision.set(signed(counts.revision.0));
    figures.feature_level.set(i64::from(app.state().feature_level().0));
    for (state, count) in [
        ("active", counts.task_managers.active),
        ("cordoned", counts.task_managers.cordoned),
        ("draining", counts.task_managers.draining),
        ("drained", counts.task_managers.drained),
        ("lost", counts.task_managers.lost),
    ] {
        figures.set_task_managers(state, signed(count));
    }
    figures.slots_total.set(signed(counts.slots_total));
    figures.slots_free.set(signed(counts.slots_free));
    figures.allocations.set(signed(counts.slots_allocated));
    figures.slots_unavailable.set(signed(counts.slots_unavailable));
    figures.jobs_running.set(signed(counts.jobs_active));
    figures.jobs_waiting.set(signed(counts.jobs_waiting));
    figures.slots_pending.set(signed(counts.pending_slots));
    figures.idempotency_keys.set(signed(keys as u64));
    figures.idempotency_keys_counted.set(signed(counted));
}

fn set_cluster_figures(app: &App) {
    let known = app.services.cluster.figures();
    let raft = &app.services.metrics.consensus;
    let picture = app.services.cluster.picture();
    raft.term.set(signed(picture.term));
    raft.has_leader.set(i64::from(app.leader_id().is_some()));
    raft.members.set(signed(picture.members.len() as u64));
    raft.members_unreachable.set(signed(app.services.cluster.unreachable_members().len() as u64));
    raft.is_leader.set(i64::from(app.leader_id() == Some(app.node_id())));
    raft.last_log_index.set(signed(known.last_log_index));
    raft.committed_index.set(signed(known.committed_index));
    raft.applied_index.set(signed(known.applied_index));
    raft.snapshot_index.set(signed(known.snapshot_index));
    raft.upgrade_needed.set(i64::from(known.needs_upgrade));
    let log = &app.services.metrics.storage;
    log.set_totals(known.log_syncs, known.log_written_bytes, known.log_sync_time);
    log.longest_sync_seconds.set(known.log_longest_sync.as_secs_f64());
    log.mirror_bytes.set(signed(known.log_mirror_bytes));
    log.queue_length.set(signed(known.log_queue_length));
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
