//! Logging and metrics.
//!
//! `metrics` is the per-node registry, `groups` defines every metric with its unit and help text, and
//! `timing` has the histogram buckets. `log` sets up logging on the non-blocking writer in `lines`. This
//! module depends on no other, and no decision is based on a metric.

mod groups;
mod lines;
pub mod log;
mod metrics;
pub mod scrape;
mod timing;

pub use groups::{ConsensusMetrics, HttpMetrics, LeaseMetrics, RoundMetrics, StateMetrics, StorageMetrics};
pub use metrics::{Counter, FloatGauge, Gauge, Histogram, Metrics};
pub use timing::{COUNT_BUCKETS, LATENCY_BUCKETS};
