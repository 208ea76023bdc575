//! A process's log and metrics.
//!
//! - Writing a log line never waits for the reader.
//! - No decision is based on a metric.
//!
//! `metrics` is the per-node registry, `groups` defines every metric with its unit and help text, and
//! `timing` has the histogram buckets. `log` sets up logging on the writer in `lines`.
//!
//! This crate may use `base`. It is internal, so any release may change it.

mod groups;
mod lines;
pub mod log;
mod metrics;
pub mod scrape;
mod timing;

pub use groups::{ConsensusMetrics, HttpMetrics, LeaseMetrics, RoundMetrics, StateMetrics, StorageMetrics};
pub use metrics::{Counter, FloatGauge, Gauge, Histogram, Metrics};
pub use timing::{COUNT_BUCKETS, LATENCY_BUCKETS};
