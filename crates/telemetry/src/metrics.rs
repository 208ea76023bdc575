//! Metrics registry of one node, and its text exposition.
//!
//! Clones are cheap and share the registry. Encoding blocks an update for at most one metric. The registry is
//! not global, so nodes in one process stay separate; only the count of dropped log lines is process-wide.

use std::sync::Arc;

use prometheus_client::encoding::text;
use prometheus_client::registry::{Metric, Registry};

use crate::groups::{
    ConsensusMetrics, HttpMetrics, LeaseMetrics, RoundMetrics, StateMetrics, StorageMetrics,
};
use crate::lines;

/// Counts events; only grows.
pub type Counter = prometheus_client::metrics::counter::Counter;
/// A running total that is not a whole number.
pub(crate) type FloatCounter =
    prometheus_client::metrics::counter::Counter<f64, std::sync::atomic::AtomicU64>;
/// A figure that goes up and down.
pub type Gauge = prometheus_client::metrics::gauge::Gauge;
/// A figure that is no whole number, for example seconds.
pub type FloatGauge = prometheus_client::metrics::gauge::Gauge<f64, std::sync::atomic::AtomicU64>;
/// A distribution over fixed bounds.
pub type Histogram = prometheus_client::metrics::histogram::Histogram;

/// The media type of [`Metrics::encode`].
const TEXT_MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// All metrics of one node, grouped by the module that updates them.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// Counted by the leader's round loop.
    pub rounds: RoundMetrics,
    /// Counted by the leader's leases.
    pub leases: LeaseMetrics,
    /// Set from openraft at each scrape.
    pub consensus: ConsensusMetrics,
    /// Set from the log writer at each scrape.
    pub storage: StorageMetrics,
    /// Counted by the HTTP server.
    pub http: HttpMetrics,
    /// Set from the replicated state at each scrape.
    pub state: StateMetrics,
    registry: Arc<Registry>,
}

impl Metrics {
    /// A new registry with every metric at zero.
    #[must_use]
    pub fn new() -> Self {
        let mut registration = Registration(Registry::with_prefix("slotkeeper"));
        let help = "Lines on standard error that were lost because their reader was too slow";
        registration.add("stderr_lines_lost", help, lines::lost());
        Self {
            rounds: RoundMetrics::register(&mut registration),
            leases: LeaseMetrics::register(&mut registration),
            consensus: ConsensusMetrics::register(&mut registration),
            storage: StorageMetrics::register(&mut registration),
            http: HttpMetrics::register(&mut registration),
            state: StateMetrics::register(&mut registration),
            registry: Arc::new(registration.0),
        }
    }

    /// The figures in the Prometheus text format ([`Metrics::media_type`]).
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = String::with_capacity(16 * 1024);
        text::encode(&mut text, &self.registry).expect("writing to a string does not fail");
        with_counter_suffixes(&text)
    }

    /// The media type of [`Metrics::encode`].
    #[must_use]
    pub fn media_type() -> &'static str {
        TEXT_MEDIA_TYPE
    }
}

/// Converts the library's OpenMetrics text to the Prometheus format, where a counter's `HELP` and `TYPE`
/// lines also have the suffix `_total`. `promtool` reads only this format, and only here can a counter
/// `x_total` coexist with a gauge `x`.
pub(crate) fn with_counter_suffixes(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len() + 1024);
    let mut lines = open_metrics.lines().peekable();
    while let Some(line) = lines.next() {
        let counter = lines.peek().and_then(|next| next.strip_prefix("# TYPE ")?.strip_suffix(" counter"));
        match counter {
            Some(name) => {
                text.push_str(&line.replacen(name, &format!("{name}_total"), 1));
                text.extend(["\n# TYPE ", name, "_total counter\n"]);
                lines.next();
            }
            None => text.extend([line, "\n"]),
        }
    }
    text
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// Registers metrics and hands them back, so that a group names each of its metrics once.
pub(crate) struct Registration(Registry);

impl Registration {
    /// Adds `metric` under `name` with `help`; counters get the suffix `_total` in the text.
    pub(crate) fn add<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M {
        self.0.register(name, help, metric.clone());
        metric
    }

    /// A counter at zero.
    pub(crate) fn counter(&mut self, name: &str, help: &str) -> Counter {
        self.add(name, help, Counter::default())
    }

    /// A gauge at zero.
    pub(crate) fn gauge(&mut self, name: &str, help: &str) -> Gauge {
        self.add(name, help, Gauge::default())
    }

    /// A gauge of seconds at zero.
    pub(crate) fn float_gauge(&mut self, name: &str, help: &str) -> FloatGauge {
        self.add(name, help, FloatGauge::default())
    }

    /// An empty histogram.
    pub(crate) fn histogram(&mut self, name: &str, help: &str, bounds: &[f64]) -> Histogram {
        self.add(name, help, Histogram::new(bounds.iter().copied()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_in_one_process_do_not_mix_their_figures() {
        let (one, other) = (Metrics::new(), Metrics::new());
        one.rounds.proposed.inc();
        assert!(one.encode().contains("slotkeeper_rounds_proposed_total 1\n"));
        assert!(other.encode().contains("slotkeeper_rounds_proposed_total 0\n"));
    }

    #[test]
    fn a_clone_counts_into_the_same_registry() {
        let metrics = Metrics::new();
        metrics.clone().http.observe("GET", "/v1/jobs", 200, 0.002);
        let text = metrics.encode();
        let line = "slotkeeper_http_requests_total{method=\"GET\",route=\"/v1/jobs\",status=\"200\"} 1\n";
        assert!(text.contains(line), "{text}");
    }

    #[test]
    fn the_text_ends_as_the_format_demands() {
        assert!(Metrics::new().encode().ends_with("# EOF\n"));
    }
}
