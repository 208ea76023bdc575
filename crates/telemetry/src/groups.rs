//! Metric definitions, grouped by module.
//!
//! Names use base units (seconds, bytes). Labels have low cardinality and never hold an id.

use std::borrow::Cow;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;

use crate::metrics::{Counter, FloatCounter, FloatGauge, Gauge, Histogram, Registration};
use crate::timing::{COUNT_BUCKETS, LATENCY_BUCKETS};

/// What the leader's round loop counts.
#[derive(Debug, Clone)]
pub struct RoundMetrics {
    /// Rounds that were proposed.
    pub proposed: Counter,
    /// Rounds whose outcome is not known, because leadership was lost after proposing.
    pub outcome_unknown: Counter,
    /// Times the leader refreshed its speculative copy of the state within a session.
    pub copies: Counter,
    /// Commands per round.
    pub commands: Histogram,
    /// From the first submission of a round to its answers, in seconds.
    pub duration_seconds: Histogram,
    /// Planning time of a round, in seconds.
    pub planning_seconds: Histogram,
    /// Requests that wait to be planned.
    pub queued: Gauge,
    /// Requests refused because the queue was full.
    pub overloaded: Counter,
    /// Leadership sessions that this node began.
    pub sessions: Counter,
    /// How far the wall clock of this node is ahead of the state's clock, in seconds; 0 where this node does
    /// not lead.
    pub clock_offset_seconds: FloatGauge,
}

impl RoundMetrics {
    pub(crate) fn register(to: &mut Registration) -> Self {
        Self {
            proposed: to.counter("rounds_proposed", "Rounds (batches of commands) that were proposed"),
            outcome_unknown: to.counter("rounds_outcome_unknown", "Rounds whose outcome is not known"),
            copies: to.counter("leader_copies", "Times the leader refreshed its speculative copy of the state"),
            commands: to.histogram("round_commands", "Commands in one round", &COUNT_BUCKETS),
            duration_seconds: to.histogram(
                "round_duration_seconds",
                "From the first submission of a round to its answers",
                &LATENCY_BUCKETS,
            ),
            planning_seconds: to.histogram(
                "round_planning_seconds",
                "Planning of one round",
                &LATENCY_BUCKETS,
            ),
            queued: to.gauge("round_queue_length", "Requests that wait to be planned"),
            overloaded: to.counter("round_queue_overloaded", "Requests refused because the queue was full"),
            sessions: to.counter("leadership_sessions", "Leadership sessions that this node began"),
            clock_offset_seconds: to.float_gauge(
                "state_clock_offset_seconds",
                "How far the leader's wall clock is ahead of the state's clock; 0 where this node does not lead",
            ),
        }
    }
}

/// What the leader's leases count.
#[derive(Debug, Clone)]
pub struct LeaseMetrics {
    /// Heartbeats of TaskManagers that were answered.
    pub heartbeats: Counter,
    /// Heartbeats that were refused, with any reason.
    pub heartbeats_refused: Counter,
    /// TaskManagers that were declared lost.
    pub task_managers_expired: Counter,
    /// Jobs that were terminated because their lease expired.
    pub jobs_expired: Counter,
    /// 1 while so many TaskManagers are due at once that none is declared lost.
    pub mass_loss_guard: Gauge,
    /// Leases that are tracked.
    pub tracked: Gauge,
}

impl LeaseMetrics {
    pub(crate) fn register(to: &mut Registration) -> Self {
        Self {
            heartbeats: to.counter("heartbeats", "Heartbeats of TaskManagers that were answered"),
            heartbeats_refused: to.counter("heartbeats_refused", "Heartbeats that were refused"),
            task_managers_expired: to
                .counter("task_managers_expired", "TaskManagers that were declared lost"),
            jobs_expired: to.counter("jobs_expired", "Jobs that were terminated because their lease expired"),
            mass_loss_guard: to.gauge(
                "mass_loss_guard_active",
                "1 while too many TaskManagers are due at once and none is declared lost",
            ),
            tracked: to.gauge("leases_tracked", "Leases that are tracked"),
        }
    }
}

/// Raft metrics, set at each scrape.
#[derive(Debug, Clone)]
pub struct ConsensusMetrics {
    /// The current term.
    pub term: Gauge,
    /// 1 if this node leads.
    pub is_leader: Gauge,
    /// 1 if this node hears a leader, or leads and hears a quorum.
    pub has_leader: Gauge,
    /// Voters and learners.
    pub members: Gauge,
    /// Members that do not answer this node, if it leads.
    pub members_unreachable: Gauge,
    /// Index of the last log entry.
    pub last_log_index: Gauge,
    /// Index of the last entry that is known to be committed.
    pub committed_index: Gauge,
    /// Index of the last applied entry.
    pub applied_index: Gauge,
    /// Index of the last entry in the newest snapshot.
    pub snapshot_index: Gauge,
    /// 1 once a leader has sent what only a later release can read.
    pub upgrade_needed: Gauge,
}

impl ConsensusMetrics {
    pub(crate) fn register(to: &mut Registration) -> Self {
        Self {
            term: to.gauge("raft_term", "The current term"),
            is_leader: to.gauge("raft_is_leader", "1 if this node leads"),
            has_leader: to
                .gauge("raft_has_leader", "1 if this node hears a leader, or leads and hears a quorum"),
            members: to.gauge("raft_members", "Voters and learners"),
            members_unreachable: to.gauge(
                "raft_members_unreachable",
                "Members that have not answered this leader for 3 s; 0 on a follower",
            ),
            last_log_index: to.gauge("raft_last_log_index", "Index of the last log entry"),
            committed_index: to.gauge("raft_committed_index", "Index of the last committed entry"),
            applied_index: to.gauge("raft_applied_index", "Index of the last applied entry"),
            snapshot_index: to.gauge("raft_snapshot_index", "Index of the last entry in the newest snapshot"),
            upgrade_needed: to.gauge(
                "upgrade_needed",
                "1 once a leader has sent this server what only a later release can read",
            ),
        }
    }
}

/// Metrics of the log writer, set at each scrape.
#[derive(Debug, Clone)]
pub struct StorageMetrics {
    /// Writes that were made durable since the log was opened.
    pub syncs: Gauge,
    /// Bytes written since the log was opened.
    pub written_bytes: Gauge,
    /// Total time of the log's writes, in seconds.
    pub sync_seconds: FloatGauge,
    /// Time of the longest write, in seconds.
    pub longest_sync_seconds: FloatGauge,
    /// Memory of the part of the log that is held in memory.
    pub mirror_bytes: Gauge,
    /// Requests that wait for the writer.
    pub queue_length: Gauge,
    /// 1 while too little is free for new writes.
    pub is_disk_full: Gauge,
    syncs_total: Counter,
    written_bytes_total: Counter,
    sync_seconds_total: FloatCounter,
}

impl StorageMetrics {
    pub(crate) fn register(to: &mut Registration) -> Self {
        Self {
            syncs_total: to.counter("log_syncs", "Writes of the log that were made durable"),
            written_bytes_total: to.counter("log_written_bytes", "Bytes written to the log"),
            sync_seconds_total: to.add("log_sync_seconds", "Time spent in writes of the log", FloatCounter::default()),
            syncs: to.gauge("log_syncs", "Deprecated; use slotkeeper_log_syncs_total"),
            written_bytes: to.gauge("log_written_bytes", "Deprecated; use slotkeeper_log_written_bytes_total"),
            sync_seconds: to.float_gauge("log_sync_seconds", "Deprecated; use slotkeeper_log_sync_seconds_total"),
            longest_sync_seconds: to.float_gauge("log_longest_sync_seconds", "Time of the longest write"),
            mirror_bytes: to.gauge("log_mirror_bytes", "Memory of the log that is held in memory"),
            queue_length: to.gauge("log_queue_length", "Requests that wait for the writer of the log"),
            is_disk_full: to.gauge(
                "disk_full",
                "1 while less than the floor is free on this server's disk, and it takes no new writes as the leader",
            ),
        }
    }

    /// Raises the running totals to these figures. They never fall, in whatever order concurrent scrapes call
    /// this.
    pub fn set_totals(&self, syncs: u64, written_bytes: u64, sync_time: Duration) {
        self.syncs_total.inner().fetch_max(syncs, Ordering::Relaxed);
        self.written_bytes_total.inner().fetch_max(written_bytes, Ordering::Relaxed);
        // The bits of non-negative floats are ordered as their values are.
        self.sync_seconds_total.inner().fetch_max(sync_time.as_secs_f64().to_bits(), Ordering::Relaxed);
        self.syncs.set(self.syncs_total.get().cast_signed());
        self.written_bytes.set(self.written_bytes_total.get().cast_signed());
        self.sync_seconds.set(self.sync_seconds_total.get());
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    route: Cow<'static, str>,
    status: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RouteLabels {
    method: &'static str,
    route: Cow<'static, str>,
}

/// What the HTTP server counts.
#[derive(Debug, Clone)]
pub struct HttpMetrics {
    requests: Family<RequestLabels, Counter>,
    route_duration_seconds: Family<RouteLabels, Histogram, fn() -> Histogram>,
    /// Requests that permissive mode has served without a token.
    pub without_token: Counter,
    /// Audit lines that could not be written.
    pub audit_lines_lost: Counter,
    /// From the head of a request to the head of its answer, in seconds; long polls and waits included.
    pub duration_seconds: Histogram,
    /// Requests that are being served.
    pub in_flight: Gauge,
    /// Connections that are open.
    pub connections: Gauge,
    /// Connections that were refused at a limit.
    pub connections_refused: Counter,
    /// Idle connections that had to make room for others.
    pub connections_told_to_go: Counter,
    /// Writes that were turned away because more came than could be served in time.
    pub turned_away: Counter,
    /// Refusals that were delayed because their queue had many in a short time.
    pub refusals_held: Counter,
    /// Requests that were answered on the fast path.
    pub express: Counter,
    /// Requests that were forwarded to the leader.
    pub forwarded: Counter,
    /// Forwarded requests whose outcome is not known.
    pub forwards_unknown: Counter,
    /// Requests whose handling panicked; each is a bug.
    pub panics: Counter,
    /// Event streams that are open.
    pub event_streams: Gauge,
}

impl HttpMetrics {
    pub(crate) fn register(to: &mut Registration) -> Self {
        Self {
            requests: to.add("http_requests", "Requests by method, route and status", Family::default()),
            route_duration_seconds: to.add(
                "http_route_duration_seconds",
                "Time of requests by method and route",
                Family::new_with_constructor(|| Histogram::new(LATENCY_BUCKETS)),
            ),
            without_token: to.counter(
                "http_requests_without_token",
                "Requests that `--auth permissive` served without a token",
            ),
            audit_lines_lost: to.counter("audit_lines_lost", "Audit lines that could not be written"),
            duration_seconds: to.histogram(
                "http_request_duration_seconds",
                "From the head of a request to the head of its answer",
                &LATENCY_BUCKETS,
            ),
            in_flight: to.gauge("http_requests_in_flight", "Requests that are being served"),
            connections: to.gauge("http_connections", "Connections that are open"),
            connections_refused: to
                .counter("http_connections_refused", "Connections that were refused at a limit"),
            connections_told_to_go: to.counter(
                "http_connections_told_to_go",
                "Idle connections that were closed to admit new ones",
            ),
            express: to.counter("http_express", "Requests that were answered on the fast path"),
            turned_away: to.counter("http_turned_away", "Writes that admission control refused with 429"),
            refusals_held: to.counter(
                "http_refusals_held",
                "Refusals that were delayed because their queue had many in a short time",
            ),
            forwarded: to.counter("http_forwarded", "Requests that were forwarded to the leader"),
            forwards_unknown: to
                .counter("http_forwards_unknown", "Forwarded requests whose outcome is not known"),
            panics: to.counter("http_panics", "Requests whose handling panicked; each is a bug"),
            event_streams: to.gauge("event_streams", "Event streams that are open"),
        }
    }

    /// Counts one answered request. `route` is the pattern of the route, never the path itself.
    pub fn observe(
        &self,
        method: &'static str,
        route: impl Into<Cow<'static, str>>,
        status: u16,
        seconds: f64,
    ) {
        let labels = RequestLabels { method, route: route.into(), status };
        self.requests.get_or_create(&labels).inc();
        self.route_duration_seconds
            .get_or_create(&RouteLabels { method, route: labels.route })
            .observe(seconds);
        self.duration_seconds.observe(seconds);
    }

    /// Counts `count` requests with one method, route and status that were answered at once, as
    /// [`HttpMetrics::observe`] counts each.
    pub fn observe_at_once(&self, (method, route): (&'static str, &'static str), status: u16, count: u64) {
        if count == 0 {
            return;
        }
        let labels = RequestLabels { method, route: route.into(), status };
        self.requests.get_or_create(&labels).inc_by(count);
        for _ in 0..count {
            self.duration_seconds.observe(0.0);
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ConditionLabels {
    state: &'static str,
}

/// Figures of the replicated state as this replica has applied it.
#[derive(Debug, Clone)]
pub struct StateMetrics {
    /// The revision.
    pub revision: Gauge,
    /// The feature level.
    pub feature_level: Gauge,
    task_managers: Family<ConditionLabels, Gauge>,
    /// Slots of TaskManagers that are not lost.
    pub slots_total: Gauge,
    /// Slots that a request can get.
    pub slots_free: Gauge,
    /// Living allocations.
    pub allocations: Gauge,
    /// Slots that are neither held nor free.
    pub slots_unavailable: Gauge,
    /// Jobs that have not ended.
    pub jobs_running: Gauge,
    /// Jobs that lack slots.
    pub jobs_waiting: Gauge,
    /// Slots that requirements, batches and waiting requests lack.
    pub slots_pending: Gauge,
    /// Idempotency keys that are remembered.
    pub idempotency_keys: Gauge,
    /// Usage counted against `idempotency_keys_max`. A long response counts as more than one key.
    pub idempotency_keys_counted: Gauge,
}

impl StateMetrics {
    pub(crate) fn register(to: &mut Registration) -> Self {
        Self {
            revision: to.gauge("revision", "The applied revision"),
            feature_level: to.gauge("feature_level", "The feature level of the applied state"),
            task_managers: to.add("task_managers", "TaskManagers by state", Family::default()),
            slots_total: to.gauge("slots", "Slots of TaskManagers that are not lost"),
            slots_free: to.gauge("slots_free", "Free slots that a request can get"),
            slots_unavailable: to.gauge("slots_unavailable", "Slots that are neither held nor free"),
            allocations: to.gauge("allocations", "Allocations that have not ended"),
            jobs_running: to.gauge("jobs_running", "Jobs that have not ended, including the waiting ones"),
            jobs_waiting: to.gauge("jobs_waiting", "Jobs that lack slots"),
            slots_pending: to
                .gauge("slots_pending", "Slots that requirements, batches and waiting requests lack"),
            idempotency_keys: to.gauge("idempotency_keys", "Idempotency keys that are remembered"),
            idempotency_keys_counted: to.gauge(
                "idempotency_keys_counted",
                "What counts against idempotency_keys_max: long answers count for more than one key",
            ),
        }
    }

    /// Sets how many TaskManagers are in `state`, one of the five names of the API.
    pub fn set_task_managers(&self, state: &'static str, count: i64) {
        self.task_managers.get_or_create(&ConditionLabels { state }).set(count);
    }
}
