//! One version of an application, as the plug-in's `Specification.java` reads it, and the difference of two.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use slotkeeper_agent::flink::AGENT_LABEL;
use slotkeeper_api::framework::requirements::RequirementSpec;
use slotkeeper_api::units::DurationText;
use slotkeeper_base::terminal::printable;

use super::placement;

/// The file's keys that are Flink options.
const OPTIONS: [(&str, &str); 26] = [
    ("name", "slotkeeper.cluster"),
    ("jar", "slotkeeper.application.jar"),
    ("python", "slotkeeper.application.python"),
    ("python_files", "python.files"),
    ("sql", "slotkeeper.application.sql"),
    ("class", "slotkeeper.application.class"),
    ("jars", "user.artifacts.artifact-list"),
    ("files", "slotkeeper.application.files"),
    ("env_files", "slotkeeper.application.env-files"),
    // No key of the file. It changes with the content of any file of a version that has private ones.
    ("upload", "slotkeeper.application.dir"),
    ("image", "slotkeeper.image"),
    ("claim_mode", "slotkeeper.application.claim-mode"),
    ("parallelism", "parallelism.default"),
    ("storage_dir", "high-availability.storageDir"),
    ("jobmanager_memory", "jobmanager.memory.process.size"),
    ("taskmanager_memory", "taskmanager.memory.process.size"),
    ("slots", "taskmanager.numberOfTaskSlots"),
    ("spare_taskmanagers", "slotkeeper.spare-taskmanagers"),
    (placement::SPREAD, "slotkeeper.spread"),
    (placement::TASKMANAGER_LABELS, "slotkeeper.taskmanager.labels"),
    ("queue", "slotkeeper.queue"),
    ("launcher", "slotkeeper.launcher"),
    ("priority", "slotkeeper.priority"),
    ("keep_for", "slotkeeper.keep-for"),
    ("tls", super::tls::OPTION),
    ("flink_version", "slotkeeper.flink-version"),
];

/// The options that the controller sets for each run.
const OF_RUN: [&str; 3] =
    ["high-availability.cluster-id", "execution.state-recovery.path", "execution.state-recovery.claim-mode"];
/// A difference often ends up in a CI log, so it hides the values of keys with these words.
const SENSITIVE: [&str; 7] = ["password", "secret", "token", "credential", "jaas", "_key", "account.key"];

/// The Flink option behind a key of the file.
pub(super) fn option_of(field: &str) -> &str {
    OPTIONS.iter().find(|(own, _)| *own == field).map_or(field, |(_, option)| option)
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Specification {
    /// Its launch holds all Flink options and the program's arguments.
    pub(super) jobmanagers: RequirementSpec,
    #[serde(flatten)]
    pub(super) policy: Policy,
}

/// What only the controller reads, and so changes without a restart.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Policy {
    pub(super) upgrade: Upgrade,
    #[serde(default)]
    pub(super) commit: Commit,
    /// Whether the file says `claim_mode: no_claim`. Otherwise an upgrade reuses the checkpoint's files.
    #[serde(default)]
    pub(super) copies_state: bool,
    pub(super) from_savepoint: Option<String>,
    pub(super) stable_after_ms: u64,
    pub(super) start_timeout_ms: u64,
    /// 0 for no periodic savepoints.
    pub(super) savepoint_every_ms: u64,
    pub(super) savepoints_kept: u32,
    pub(super) savepoint_format: Format,
    /// Whether the file names no format, so that an upgrade may take a native savepoint.
    #[serde(default)]
    pub(super) chooses_format: bool,
    /// Whether a failed application starts again. No difference shows it, so that an unchanged file leaves a
    /// version of 0.3.0 as it is.
    #[serde(default)]
    pub(super) heals: bool,
    /// The file's own word on that.
    pub(super) restart_failed: Option<bool>,
    /// Whether a failure or a rollback sends a notification.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) notifies_failure: bool,
    /// 0 if a stalled job is left alone.
    #[serde(default)]
    pub(super) stalled_after_ms: u64,
    /// 0 for no limit.
    #[serde(default)]
    pub(super) checkpoint_max_age_ms: u64,
    #[serde(default = "keep_state_for_ms")]
    pub(super) keep_state_for_ms: u64,
    pub(super) autoscale: Option<Autoscale>,
}

fn keep_state_for_ms() -> u64 {
    24 * 3_600_000
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            upgrade: Upgrade::LastState,
            commit: Commit::default(),
            copies_state: false,
            from_savepoint: None,
            stable_after_ms: 10_000,
            start_timeout_ms: 600_000,
            savepoint_every_ms: 0,
            savepoints_kept: 10,
            savepoint_format: Format::Canonical,
            chooses_format: false,
            heals: false,
            restart_failed: None,
            notifies_failure: false,
            stalled_after_ms: 0,
            checkpoint_max_age_ms: 0,
            keep_state_for_ms: keep_state_for_ms(),
            autoscale: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Upgrade {
    #[serde(alias = "last-state")]
    LastState,
    Savepoint,
    Stateless,
}

/// When a new version may first checkpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Commit {
    #[default]
    #[serde(alias = "when-safe")]
    WhenSafe,
    Early,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Format {
    Canonical,
    Native,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Mode {
    Advise,
    On,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Autoscale {
    pub(super) mode: Mode,
    pub(super) min: u32,
    pub(super) max: u32,
    pub(super) utilization: f64,
    pub(super) window_ms: u64,
    pub(super) scale_down_after_ms: u64,
    pub(super) catch_up_ms: u64,
    #[serde(default)]
    pub(super) exclude: Vec<String>,
}

/// A key of the file whose value differs.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    pub(super) field: String,
    from: Option<String>,
    to: Option<String>,
}

impl Change {
    /// No version holds the key `suspended`, because a rollback must not stop the application.
    pub(super) fn of_suspension(is_suspended: bool) -> Self {
        Self { field: "suspended".to_owned(), from: None, to: Some(is_suspended.to_string()) }
    }

    pub(super) fn lines(&self) -> String {
        let line = |(sign, value): (char, &Option<String>)| {
            Some(printable(&format!("{sign} {}: {}", self.field, value.as_ref()?)) + "\n")
        };
        [('-', &self.from), ('+', &self.to)].into_iter().filter_map(line).collect()
    }
}

impl Specification {
    fn arguments(&self) -> impl Iterator<Item = &str> {
        self.jobmanagers.launch.iter().flat_map(|launch| &launch.args).map(String::as_str)
    }

    pub(super) fn options(&self) -> BTreeMap<&str, &str> {
        self.arguments().take_while(|word| *word != "--").filter_map(|word| word.split_once('=')).collect()
    }

    /// The value of a key of the file that is a Flink option.
    pub(super) fn field(&self, field: &str) -> Option<&str> {
        self.options().get(option_of(field)).copied()
    }

    /// All values by the file's keys.
    pub(super) fn fields(&self) -> BTreeMap<String, String> {
        let (policy, options) = (&self.policy, self.options());
        let time = |ms| DurationText { ms };
        let unless_zero = |ms| (ms > 0).then(|| time(ms));
        let arguments: Vec<_> = self.arguments().skip_while(|word| *word != "--").skip(1).collect();
        let scaling = policy.autoscale.as_ref();
        let own = json!({
            "args": Some(arguments).filter(|all| !all.is_empty()),
            "jobmanagers": self.jobmanagers.desired,
            "jobmanager_cpu": self.jobmanagers.profile.as_ref().map(|profile| profile.cpu_cores),
            (placement::JOBMANAGER_LABELS): placement::labels_text(&self.jobmanagers.constraints),
            "upgrade": policy.upgrade,
            "commit": (policy.commit != Commit::default()).then_some(policy.commit),
            "claim_mode": policy.copies_state.then_some("no_claim"),
            "from_savepoint": policy.from_savepoint,
            "stable_after": time(policy.stable_after_ms),
            "start_timeout": time(policy.start_timeout_ms),
            "savepoints.every": unless_zero(policy.savepoint_every_ms),
            "savepoints.keep": policy.savepoints_kept,
            "savepoints.format": (!policy.chooses_format).then_some(policy.savepoint_format),
            "notify": policy.notifies_failure.then_some(["fail"]),
            "restart.failed": policy.restart_failed,
            "restart.stalled_after": unless_zero(policy.stalled_after_ms),
            "checkpoint_max_age": unless_zero(policy.checkpoint_max_age_ms),
            "keep_state_for": time(policy.keep_state_for_ms),
            "autoscale.exclude": scaling.map(|terms| &terms.exclude).filter(|all| !all.is_empty()),
            "autoscale.mode": scaling.map(|terms| terms.mode),
            "autoscale.min": scaling.map(|terms| terms.min),
            "autoscale.max": scaling.map(|terms| terms.max),
            "autoscale.utilization": scaling.map(|terms| terms.utilization),
            "autoscale.window": scaling.map(|terms| time(terms.window_ms)),
            "autoscale.scale_down_after": scaling.map(|terms| time(terms.scale_down_after_ms)),
            "autoscale.catch_up": scaling.map(|terms| time(terms.catch_up_ms)),
        });
        let own = own.as_object().into_iter().flatten().filter_map(|(field, value)| match value {
            Value::Null => None,
            Value::String(text) => Some((field.clone(), text.clone())),
            other => Some((field.clone(), other.to_string())),
        });
        let given = options.iter().filter(|(key, _)| !OF_RUN.contains(key));
        given.map(|(key, value)| as_field(key, value, &options)).chain(own).collect()
    }

    pub(super) fn changes_since(&self, old: Option<&Self>) -> Vec<Change> {
        // A version of 0.5.0 has neither flag, whatever its file says. Its unchanged file must be no change.
        let mut new = self.clone();
        if old.is_some_and(|old| !old.policy.copies_state && !old.policy.chooses_format) {
            new.policy.copies_state = false;
            new.policy.chooses_format = false;
        }

        let old = old.map(Self::fields).unwrap_or_default();
        let new = new.fields();
        let fields: BTreeSet<_> = old.keys().chain(new.keys()).collect();
        let change = |field: &String| {
            let is_hidden = SENSITIVE.iter().any(|word| field.to_lowercase().contains(word));
            let shown = |value: &String| {
                if is_hidden { "******".to_owned() } else { value.replace(super::upload::FOLDER, "store:") }
            };
            Change { field: field.clone(), from: old.get(field).map(shown), to: new.get(field).map(shown) }
        };
        fields.into_iter().filter(|field| old.get(*field) != new.get(*field)).map(change).collect()
    }
}

/// A Flink option as the file would have it.
fn as_field(key: &str, value: &str, options: &BTreeMap<&str, &str>) -> (String, String) {
    const ROLES: [&str; 2] = ["containerized.master.env.", "containerized.taskmanager.env."];
    let variable = ROLES.iter().find_map(|prefix| key.strip_prefix(prefix)).filter(|name| {
        ROLES.iter().all(|prefix| options.get(format!("{prefix}{name}").as_str()) == Some(&value))
    });
    let field = match (OPTIONS.iter().find(|(_, option)| *option == key), variable) {
        (Some((field, _)), _) => (*field).to_owned(),
        (None, Some(name)) => format!("env.{name}"),
        (None, None) => format!("config.{key}"),
    };
    let number = |unit| value.strip_suffix(unit)?.parse::<u64>().ok();
    let readable = match field.as_str() {
        placement::SPREAD if value == AGENT_LABEL => Some(placement::MACHINE.to_owned()),
        "keep_for" => number("ms").map(|ms| DurationText { ms }.to_string()),
        "jobmanager_memory" | "taskmanager_memory" => {
            number("b").filter(|bytes| bytes % (1 << 20) == 0).map(|bytes| format!("{}MiB", bytes >> 20))
        }
        _ => None,
    };
    (field, readable.unwrap_or_else(|| value.to_owned()))
}
