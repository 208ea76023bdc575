//! Metrics that are computed for one scrape, so that the series of a deleted queue or pool go with it.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use crate::metrics::with_counter_suffixes;

/// The labels of one series. Values must need no escaping, as the cluster's names do not.
pub type Labels = Vec<(&'static str, String)>;

/// The metrics of one scrape, under their full names.
#[derive(Debug, Default)]
pub struct Scrape(Registry);

impl Scrape {
    pub fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.0.register(name, help, ConstGauge::new(value));
    }

    pub fn gauges(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (labels, value) in series {
            family.get_or_create(&labels).set(value);
        }
        self.0.register(name, help, family);
    }

    /// Adds the build, and the standard metrics of a process where `/proc` has them.
    pub fn add_process(&mut self) {
        /// The unit of times in `/proc`, which Linux fixes for all programs.
        const TICKS_PER_SECOND: f64 = 100.0;
        let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
        self.gauges("slotkeeper_build_info", "Always 1; the label has the release", [(version, 1.0)]);
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let number = |text: Option<&str>, index| text?.split_whitespace().nth(index)?.parse::<f64>().ok();
        let after = |path, start| number(read(path).lines().find_map(|line| line.strip_prefix(start)), 0);
        let stat = read("/proc/self/stat");
        // The fields after the program's name start with the third.
        let seconds = |field: usize| Some(number(stat.rsplit(')').next(), field - 3)? / TICKS_PER_SECOND);
        if let (Some(user), Some(system)) = (seconds(14), seconds(15)) {
            self.0.register(
                "process_cpu_seconds",
                "User and system CPU time",
                ConstCounter::new(user + system),
            );
        }
        let started = after("/proc/stat", "btime").zip(seconds(22)).map(|(boot, since)| boot + since);
        let resident = after("/proc/self/status", "VmRSS:").map(|kib| kib * 1_024.0);
        let open = std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
        for (name, help, value) in [
            ("process_start_time_seconds", "Start of the process since the Unix epoch", started),
            ("process_resident_memory_bytes", "Resident memory", resident),
            ("process_open_fds", "Open file descriptors", open),
            (
                "process_max_fds",
                "Limit of open file descriptors",
                after("/proc/self/limits", "Max open files"),
            ),
        ] {
            value.into_iter().for_each(|value| self.gauge(name, help, value));
        }
    }

    /// The text, to put before that of [`Metrics`](crate::Metrics).
    pub fn encode(&self) -> String {
        let mut text = String::new();
        text::encode_registry(&mut text, &self.0).expect("writing to a string does not fail");
        with_counter_suffixes(&text)
    }
}
