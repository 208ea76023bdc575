//! Logging and metrics.

pub use slotkeeper_raft::telemetry::{
    COUNT_BUCKETS, ConsensusMetrics, Counter, FloatGauge, Gauge, Histogram, HttpMetrics, LATENCY_BUCKETS,
    LeaseMetrics, Metrics, RoundMetrics, StateMetrics, StorageMetrics,
};

/// Logging setup: destination, format and filter.
pub mod log {
    pub use slotkeeper_raft::telemetry::log::{
        DEFAULT_FILTER, LogError, LogFormat, check_filter, flush, init, say,
    };
}
