//! Metrics that are computed for one scrape, so that the series of a deleted queue or pool go with it.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};
use slotkeeper_base::procfs::{self, TICK};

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
        let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
        self.gauges("slotkeeper_build_info", "Always 1; the label has the release", [(version, 1.0)]);

        let Ok(stat) = procfs::stat("self") else { return };
        let seconds = |ticks: u64| ticks as f64 * TICK.as_secs_f64();
        let processor_seconds = ConstCounter::new(seconds(stat.utime + stat.stime));
        self.0.register("process_cpu_seconds", "User and system CPU time", processor_seconds);

        let started = procfs::boot_seconds().map(|boot| boot as f64 + seconds(stat.starttime));
        let resident = procfs::resident_bytes().map(|bytes| bytes as f64);
        let open = std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
        let open_max = getrlimit(Resource::Nofile).current.map(|limit| limit as f64);
        for (name, help, value) in [
            ("process_start_time_seconds", "Start of the process since the Unix epoch", started),
            ("process_resident_memory_bytes", "Resident memory", resident),
            ("process_open_fds", "Open file descriptors", open),
            ("process_max_fds", "Limit of open file descriptors", open_max),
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
