//! Options of `slotkeeper bench` and their validation.

use std::time::Duration;

use slotkeeper_api::units::DurationText;

use crate::failure::Failure;

/// Measure a cluster's throughput and latency
#[derive(Debug, Clone, clap::Args)]
#[command(
    name = "bench",
    after_help = "Creates TaskManagers and jobs named `bench-*`, and removes them at the end. \
                  They share slots with real ones, so it asks before it measures a cluster that is in use. See docs/reference/performance.md."
)]
pub(crate) struct BenchOptions {
    /// Workload to run
    #[arg(value_enum, value_name = "WORKLOAD", default_value_t = Workload::Allocate)]
    pub(super) workload: Workload,
    /// Number of clients, each with one request in flight
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub(super) clients: u32,
    /// Number of pipelined connections that the clients share [default: one per client]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub(super) connections: Option<u32>,
    /// Requests per second (open loop); latency counts from a request's scheduled time [default: closed loop,
    /// each client sends its next request once it is answered]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(super) rate: Option<u32>,
    /// Ignore `Retry-After`
    #[arg(long)]
    pub(super) impatient: bool,
    /// Duration of the measurement
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "10s")]
    pub(super) duration: DurationText,
    /// Duration of the warm-up, which is not measured
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "1s")]
    pub(super) warm_up: DurationText,
    /// Slots per request or declaration
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) slots: u32,
    /// Percentage of requests that release earlier grants (`allocate` only)
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=50))]
    pub(super) releases: u32,
    /// Send no idempotency keys, even for `--fill`
    #[arg(long)]
    pub(super) without_keys: bool,
    /// Send plain idempotency keys, which fill the cluster's table, instead of key sequences
    #[arg(long, conflicts_with = "without_keys")]
    pub(super) plain_keys: bool,
    /// TaskManagers to register
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(super) task_managers: u32,
    /// Slots per TaskManager
    #[arg(long, value_name = "COUNT", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) task_manager_slots: u32,
    /// Jobs that the clients share; with `requirements` each client has its own
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) jobs: u32,
    /// Slots to allocate to other jobs before the run
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub(super) fill: u32,
    /// Jobs that share the slots of `--fill`
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=50_000))]
    pub(super) fill_jobs: u32,
    /// Skip the clean-up; the slots stay allocated until the heartbeat timeout
    #[arg(long, conflicts_with = "embedded")]
    pub(super) keep: bool,
    /// Load generator threads; one is enough for most clusters
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(super) threads: u32,
    /// Measure three in-process replicas in a temporary directory, instead of `--servers`
    #[arg(long)]
    pub(super) embedded: bool,
}

/// What the clients ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Workload {
    /// Request slots, and release some with `--releases`
    Allocate,
    /// Declare requirements, alternating between `--slots` and none
    Requirements,
    /// Send TaskManager heartbeats
    Heartbeats,
}

impl Workload {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Allocate => "allocate",
            Self::Requirements => "requirements",
            Self::Heartbeats => "heartbeats",
        }
    }
}

impl BenchOptions {
    /// # Errors
    /// If the options contradict each other.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.duration.ms == 0 {
            return Err(Failure::usage("`--duration` must be longer than nothing"));
        }
        if self.releases > 0 && self.workload != Workload::Allocate {
            return Err(Failure::usage("`--releases` goes with the workload `allocate` only"));
        }
        if self.threads > self.clients {
            return Err(Failure::usage("`--threads` must not be more than `--clients`"));
        }
        if !(self.threads..=self.clients).contains(&self.connections()) {
            return Err(Failure::usage(
                "`--connections` must not be more than `--clients`, nor less than `--threads`",
            ));
        }
        let capacity = u64::from(self.task_managers) * u64::from(self.task_manager_slots);
        if u64::from(self.fill) > capacity {
            return Err(Failure::usage(format!("`--fill` is more than the {capacity} slots that there are"))
                .with_hint("`--task-managers` and `--task-manager-slots` say how many there are"));
        }
        Ok(())
    }

    pub(super) fn connections(&self) -> u32 {
        self.connections.unwrap_or(self.clients)
    }

    pub(super) fn duration(&self) -> Duration {
        Duration::from_millis(self.duration.ms)
    }

    pub(super) fn warm_up(&self) -> Duration {
        Duration::from_millis(self.warm_up.ms)
    }
}
