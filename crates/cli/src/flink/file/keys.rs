//! The keys of the file that `flink apply` reads. Their doc comments are their reference.

use std::collections::BTreeMap;

use serde::Deserialize;
use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::units::{CpuCores, DurationText, MemorySize};

use super::texts;
use crate::flink::placement::Placement;
use crate::flink::specification::{Commit, Format, Mode, Upgrade};
use crate::flink::tree::Tree;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    /// The application's name: 1 to 64 letters, digits, `_` and `-`. Required.
    pub(super) name: String,
    /// The program, as a jar. One of `jar`, `python` and `sql` is required.
    pub(super) jar: Option<String>,
    /// The program, as a Python file.
    pub(super) python: Option<String>,
    /// Additional [Python files and folders](../flink/runtime.md#pyflink).
    pub(super) python_files: Option<Vec<String>>,
    /// The program, as a file of SQL statements.
    pub(super) sql: Option<String>,
    /// The main class. The default is in the jar's manifest.
    pub(super) class: Option<String>,
    /// The program's arguments.
    pub(super) args: Option<Vec<String>>,
    /// Additional jars, such as connectors.
    pub(super) jars: Option<Vec<String>>,
    /// [Private files](../flink/production.md#files-and-secrets) for all processes.
    pub(super) files: Option<Vec<String>>,
    /// Private variables, each with the file that has its value.
    #[serde(default, deserialize_with = "texts")]
    pub(super) env_files: BTreeMap<String, String>,
    /// [An image with Flink](../flink/production.md#images), in place of the agents' installation.
    pub(super) image: Option<String>,
    /// The directory that all machines share, as a path or URI. The default is from the agents' Flink.
    pub(super) storage_dir: Option<String>,
    /// The job's parallelism, up to 32,768. The default is from the agents' Flink.
    pub(super) parallelism: Option<u32>,
    /// How a new version gets its state: `last_state` (the default), `savepoint` or `stateless`.
    pub(super) upgrade: Option<Upgrade>,
    /// When a new version first commits: `when_safe` (the default) or `early`.
    pub(super) commit: Option<Commit>,
    /// The savepoint to start from while the application has no state, in every `upgrade` mode.
    pub(super) from_savepoint: Option<String>,
    /// `no_claim`, `claim` or `legacy`. The default [depends on the
    /// state](../flink/applications.md#claim-modes).
    pub(super) claim_mode: Option<ClaimMode>,
    /// The maximum age of the checkpoint from which a running job is upgraded.
    pub(super) checkpoint_max_age: Option<DurationText>,
    /// How long earlier state is kept. The default is 24 h.
    pub(super) keep_state_for: Option<DurationText>,
    /// `true` suspends the application, and `false` resumes it. Without the key, that stays unchanged.
    pub(super) suspended: Option<bool>,
    /// When the job is restarted.
    pub(super) restart: Option<Restart>,
    /// `[fail]` sends a notification for each failure and automatic rollback.
    pub(super) notify: Option<Vec<Event>>,
    /// How long a new version must run without a restart, both before and after its first checkpoint is
    /// requested. The default is 10 s.
    pub(super) stable_after: Option<DurationText>,
    /// The timeout for each step of a start: the JVMs, the tasks, and the first two checkpoints. The default
    /// is 10 min.
    pub(super) start_timeout: Option<DurationText>,
    /// The automatic savepoints.
    pub(super) savepoints: Option<Savepoints>,
    /// Switches the [autoscaler](../flink/autoscaler.md) on.
    pub(super) autoscale: Option<Scaling>,
    /// Flink options, with flat or nested keys. By default, the job takes a checkpoint once a minute.
    #[serde(default)]
    pub(super) config: Tree,
    /// Environment variables of all processes.
    #[serde(default, deserialize_with = "texts")]
    pub(super) env: BTreeMap<String, String>,
    /// The number of JobManagers: 1 (the default), or 2 for a standby.
    pub(super) jobmanagers: Option<u32>,
    /// The memory of each JobManager. The default is 1600 MiB.
    pub(super) jobmanager_memory: Option<MemorySize>,
    /// The cores of each JobManager. The default is 1.
    pub(super) jobmanager_cpu: Option<CpuCores>,
    /// The memory of each TaskManager. The default is from the agents' Flink.
    pub(super) taskmanager_memory: Option<MemorySize>,
    /// The slots of each TaskManager, which gets one core for each. The default is from the agents' Flink.
    pub(super) slots: Option<u32>,
    /// Up to 64 TaskManagers in addition to those that the job needs.
    pub(super) spare_taskmanagers: Option<u32>,
    /// [Which machines the processes run on](../flink/production.md#placement).
    pub(super) placement: Option<Placement>,
    /// The queue, which cannot be changed later. The default is a tenant's first queue, or else `default`.
    pub(super) queue: Option<QueueName>,
    /// The launcher of the processes. The default is `flink`, or else the queue's only `flink-*`.
    pub(super) launcher: Option<Name>,
    /// The priority of the TaskManagers. The default is 0.
    pub(super) priority: Option<i32>,
    /// A full version, such as `2.4.0`. The default is the only version that the agents offer.
    pub(super) flink_version: Option<String>,
    /// How long the processes keep running while no server answers. The default is 10 min.
    pub(super) keep_for: Option<DurationText>,
    /// Whether Flink's ports require the cluster's key. The default is `true` on a cluster with tokens.
    pub(super) tls: Option<bool>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Savepoints {
    /// The interval of periodic savepoints. By default there are none.
    pub(super) every: Option<DurationText>,
    /// How many automatic savepoints are kept, up to 1,000. The default is 10.
    pub(super) keep: Option<u32>,
    /// `canonical` (the default) or `native`.
    pub(super) format: Option<Format>,
}

/// An application has only this event to report.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Event {
    Fail,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ClaimMode {
    #[serde(alias = "NO_CLAIM", alias = "no-claim")]
    NoClaim,
    #[serde(alias = "CLAIM")]
    Claim,
    #[serde(alias = "LEGACY")]
    Legacy,
}

impl ClaimMode {
    /// `no_claim` is part of the policy, so that naming it restarts nothing.
    pub(super) fn option(self) -> Option<&'static str> {
        match self {
            Self::NoClaim => None,
            Self::Claim => Some("claim"),
            Self::Legacy => Some("legacy"),
        }
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Restart {
    /// Whether a failed job is restarted. The default is `true`, but `false` for a batch application.
    pub(super) failed: Option<bool>,
    /// How long a job may go without a checkpoint before it is restarted. The default is no limit.
    pub(super) stalled_after: Option<DurationText>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Scaling {
    /// `advise` only records decisions, and `on` applies them. Required.
    pub(super) mode: Mode,
    /// The lowest parallelism of each vertex. The default is 1.
    pub(super) min: Option<u32>,
    /// The highest parallelism of each vertex. The default is 200.
    pub(super) max: Option<u32>,
    /// The fraction of the time for which a vertex's busiest subtask should be busy. The default is 0.7.
    pub(super) utilization: Option<f64>,
    /// How long the load must be high before the job scales out. The default is 5 min.
    pub(super) window: Option<DurationText>,
    /// How long the load must be low before the job scales in, at least one `window`. The default is 30 min.
    pub(super) scale_down_after: Option<DurationText>,
    /// The time within which the job should clear a backlog. The default is 10 min.
    pub(super) catch_up: Option<DurationText>,
    /// Vertices that keep the parallelism that the program gives them.
    pub(super) exclude: Option<Vec<String>>,
}
