//! The Flink options of a `FlinkDeployment`: some become keys of the file, and the others stay options.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use slotkeeper_api::ids::Name;
use slotkeeper_api::units::{CpuCores, DurationText, MemorySize};

use super::Converted;
use crate::flink::{file, options, placement, unsupported};

const OPERATOR: &str = "kubernetes.operator.";
const AUTOSCALER: &str = "job.autoscaler.";
const HEALTH_CHECK: &str = "cluster.health-check.checkpoint-progress.enabled";

/// How a value is written in the file.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Text,
    /// One of these, in any case and with `-` or `_`.
    Word(&'static [&'static str]),
    Count,
    Share,
    Truth,
    Time,
    Memory,
    Cores,
    /// A time that may be 0.
    Delay,
    /// Texts with `;` between them.
    List,
    /// Pairs as in `zone:a,disk:ssd`.
    Labels,
    /// A number of spare TaskManagers.
    Spares,
}

const CLAIM_MODES: Kind = Kind::Word(&["claim", "no_claim", "legacy"]);

/// Options of Flink and of the operator, without the operator's prefix, each with the file's key.
const KEYS: [(&str, &str, Kind); 29] = [
    ("high-availability.storageDir", "storage_dir", Kind::Text),
    ("parallelism.default", "parallelism", Kind::Count),
    ("taskmanager.numberOfTaskSlots", "slots", Kind::Count),
    ("jobmanager.memory.process.size", "jobmanager_memory", Kind::Memory),
    ("taskmanager.memory.process.size", "taskmanager_memory", Kind::Memory),
    ("execution.state-recovery.path", "from_savepoint", Kind::Text),
    ("execution.savepoint.path", "from_savepoint", Kind::Text),
    ("execution.state-recovery.claim-mode", "claim_mode", CLAIM_MODES),
    ("execution.savepoint-restore-mode", "claim_mode", CLAIM_MODES),
    ("deployment.readiness.timeout", "start_timeout", Kind::Time),
    ("periodic.savepoint.interval", "savepoints.every", Kind::Time),
    ("savepoint.history.max.count", "savepoints.keep", Kind::Count),
    ("savepoint.format.type", "savepoints.format", Kind::Word(&["canonical", "native"])),
    ("job.restart.failed", "restart.failed", Kind::Truth),
    ("cluster.health-check.checkpoint-progress.window", "restart.stalled_after", Kind::Time),
    ("job.upgrade.last-state.max.allowed.checkpoint.age", "checkpoint_max_age", Kind::Time),
    ("job.autoscaler.vertex.min-parallelism", "autoscale.min", Kind::Count),
    ("job.autoscaler.vertex.max-parallelism", "autoscale.max", Kind::Count),
    ("job.autoscaler.target.utilization", "autoscale.utilization", Kind::Share),
    ("job.autoscaler.utilization.target", "autoscale.utilization", Kind::Share),
    ("job.autoscaler.metrics.window", "autoscale.window", Kind::Time),
    ("job.autoscaler.scale-down.interval", "autoscale.scale_down_after", Kind::Delay),
    ("job.autoscaler.scale-up.grace-period", "autoscale.scale_down_after", Kind::Delay),
    ("job.autoscaler.catch-up.duration", "autoscale.catch_up", Kind::Time),
    ("job.autoscaler.vertex.exclude.ids", "autoscale.exclude", Kind::List),
    ("user.artifacts.artifact-list", "jars", Kind::List),
    ("slotmanager.redundant-taskmanager-num", "spare_taskmanagers", Kind::Spares),
    ("kubernetes.jobmanager.node-selector", placement::JOBMANAGER_LABELS, Kind::Labels),
    ("kubernetes.taskmanager.node-selector", placement::TASKMANAGER_LABELS, Kind::Labels),
];

impl Kind {
    /// `None` if the file has no such value.
    pub(super) fn read(self, given: &str) -> Option<Value> {
        let text = given.trim();
        match self {
            Self::Text => Some(json!(given)),
            Self::Word(words) => {
                let word = text.to_lowercase().replace('-', "_");
                words.contains(&word.as_str()).then(|| json!(word))
            }
            Self::Count => text.parse::<u32>().ok().filter(|count| *count > 0).map(Value::from),
            Self::Spares => {
                text.parse::<u32>().ok().filter(|count| *count <= options::SPARES_MAX).map(Value::from)
            }
            Self::Labels => text.split(',').map(label).collect(),
            Self::Share => text.parse::<f64>().ok().filter(|share| share.is_finite()).map(Value::from),
            Self::Truth => text.to_lowercase().parse::<bool>().ok().map(Value::from),
            // Flink reads a bare number as milliseconds.
            Self::Time | Self::Delay => {
                let time = text.parse().map(|ms| DurationText { ms }).or_else(|_| DurationText::parse(text));
                let allows_zero = matches!(self, Self::Delay);
                time.ok().filter(|time| time.ms > 0 || allows_zero).map(|time| json!(time.to_string()))
            }
            Self::Memory => {
                let mebibytes = MemorySize::parse(text).ok()?.bytes >> 20;
                (mebibytes > 0).then(|| json!(format!("{mebibytes}MiB")))
            }
            Self::Cores => CpuCores::parse(text).ok().map(|cores| json!(cores)),
            Self::List => serde_json::from_str::<Vec<String>>(text)
                .map(Value::from)
                .ok()
                .or_else(|| Some(text.split(';').map(str::trim).filter(|item| !item.is_empty()).collect())),
        }
    }
}

fn label(pair: &str) -> Option<(String, &str)> {
    let (key, value) = pair.split_once(':')?;
    Some((Name::new(key.trim()).ok()?.to_string(), value.trim()))
}

/// `field` is the path of the options in the manifest.
pub(super) fn convert(mut options: BTreeMap<String, String>, field: &str, converted: &mut Converted) {
    let mut switch = |key: &str| {
        let given = [options.remove(&format!("{OPERATOR}{key}")), options.remove(key)];
        given.into_iter().flatten().next_back().map(|value| value.trim().eq_ignore_ascii_case("true"))
    };
    let scales = switch("job.autoscaler.enabled") == Some(true);
    let only_advises = switch("job.autoscaler.scaling.enabled") == Some(false);
    let health_check = switch(HEALTH_CHECK);
    if scales {
        converted.set("autoscale.mode", json!(if only_advises { "advise" } else { "on" }));
    }
    for (key, value) in &options {
        let name = key.strip_prefix(OPERATOR).unwrap_or(key);
        let place = format!("{field}.{key}");
        match KEYS.iter().find(|(option, _, _)| *option == name) {
            _ if name.starts_with(AUTOSCALER) && !scales => converted.lacks(&place, "the autoscaler is off"),
            Some((_, "restart.stalled_after", _)) if health_check == Some(false) => {
                converted.lacks(&place, "the health check is off");
            }
            Some((_, own, kind)) => match kind.read(value) {
                Some(value) => converted.set(own, value),
                None => converted.lacks(&place, &format!("`{own}` cannot be `{value}`")),
            },
            None if name.starts_with(AUTOSCALER) || key.starts_with(OPERATOR) => converted.lacks(&place, ""),
            None if file::is_reserved(key) => converted.lacks(&place, "Slotkeeper sets this option itself"),
            None => match unsupported::reason(key) {
                Some(reason) => converted.lacks(&place, reason),
                None => converted.set(&format!("config.{key}"), json!(value)),
            },
        }
    }
    let has_window = converted.keys.get("restart").is_some_and(|keys| keys.get("stalled_after").is_some());
    if health_check == Some(true) && !has_window {
        converted.lacks(&format!("{field}.{OPERATOR}{HEALTH_CHECK}"), "give `restart.stalled_after` a time");
    }
}
