//! What the fleet offers to a queue. A tenant may read it, so it names no machine.

use serde::{Deserialize, Serialize};
pub use slotkeeper_state::limits::{LABELS_MAX, LAUNCH_BYTES_MAX};
pub use slotkeeper_state::{LauncherRule, LauncherRules, is_variable_name};
use utoipa::ToSchema;

use super::launch::Launch;
use super::launch_terms::is_always_allowed;
use crate::ids::{Name, QueueName};
use crate::units::DurationText;

pub const FLINK_VERSION_LABEL: &str = "flink.version";
/// `true` on an agent whose launched work can open only the GPUs of its slot, and otherwise `false`.
pub const GPUS_RESTRICTED_LABEL: &str = "gpu.restricted";

/// The id of an agent with an `any_command` launcher. Jobs choose machines by it, and spread over them.
pub const COMMAND_AGENT_LABEL: &str = slotkeeper_state::Launch::COMMAND_AGENT_LABEL;
/// The cores and GPUs of such an agent, as in `64c4g`. A job that takes whole machines chooses them by it.
pub const COMMAND_SIZE_LABEL: &str = "command.size";
/// The launcher that `--allow-commands` adds.
pub const COMMAND_LAUNCHER: &str = slotkeeper_state::Launch::COMMAND_LAUNCHER;

/// What every agent sets for a task.
pub const AGENT_VARIABLES: [&str; 12] = [
    "SLOTKEEPER_ALLOCATION_ID",
    "SLOTKEEPER_JOB_ID",
    "SLOTKEEPER_SLOT_INDEX",
    "SLOTKEEPER_FENCING_TOKEN",
    "SLOTKEEPER_PROFILE",
    "SLOTKEEPER_TASK_MANAGER_ID",
    "SLOTKEEPER_REASON",
    "SLOTKEEPER_DEVICES",
    "SLOTKEEPER_SCRATCH_DIR",
    "SLOTKEEPER_TASK_INDEX",
    "SLOTKEEPER_TASK_COUNT",
    "SLOTKEEPER_ATTEMPT",
];

pub fn is_set_by_cluster(variable: &str) -> bool {
    is_always_allowed(variable) || AGENT_VARIABLES.contains(&variable)
}

impl Launch {
    /// Why the launcher refuses this launch. The leader tells a fault of the job by the first words.
    pub fn refusal_by(&self, rule: &LauncherRule) -> Option<String> {
        let name = &self.launcher;
        for variable in self.env.keys().filter(|variable| !is_always_allowed(variable)) {
            let variable = super::launch_terms::name_in_process(variable);
            if rule.env_reserved.iter().any(|reserved| reserved == variable) {
                return Some(format!("the variable `{variable}` is set by the agent"));
            }
            if !rule.allows(variable) {
                return Some(format!(
                    "the variable `{variable}` is not in `env_allowed` of launcher `{name}`"
                ));
            }
        }

        let terms = self.terms();
        let files = match terms.files() {
            Ok(files) => files,
            Err(error) => return Some(format!("launcher `{name}`: {error}")),
        };

        let longest = DurationText { ms: rule.stop_grace_max_ms };
        let problem = if let Some(wanted) = terms.stop_grace().filter(|wanted| wanted.ms > longest.ms) {
            format!("a `stop_grace` of {wanted} is above its `stop_grace_max` of {longest}")
        } else if let Some(problem) = rule.refusal_of_image(terms.image()) {
            problem
        } else if rule.any_command && self.args.first().map_or(terms.image().is_none(), String::is_empty) {
            "the job names no command".to_owned()
        } else if rule.as_owner && terms.user().is_none() {
            "it runs work as the job's owner, and the token that created the job has no `user`; \
             `slotkeeper invite user NAME` gives one, also with `--role admin`"
                .to_owned()
        } else if !rule.takes_paths && files.has_paths() {
            "only one with `any_command` or `sh -c` takes `chdir`, `stdout` and `stderr`".to_owned()
        } else if !rule.takes_paths && terms.setup().is_some() {
            "only one with `any_command` or `sh -c` takes a `setup`".to_owned()
        } else {
            return None;
        };
        Some(format!("launcher `{name}`: {problem}"))
    }
}

/// What some queues may use.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LauncherOffers {
    /// The launchers, by name.
    pub items: Vec<LauncherOffer>,
    /// The pools that start workers for these queues. A pool's launchers are known once it has had a worker.
    pub pools: u32,
    /// The Flink versions of those TaskManagers and pools.
    pub flink_versions: Vec<String>,
    /// The launchers for a job that names none. It needs exactly one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub any_command: Vec<Name>,
    /// Whether the fleet has its GPUs as an amount in profiles, and not as devices.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_gpus: bool,
    /// The queue of a job of the caller that names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub default_queue: Option<QueueName>,
}

impl LauncherOffers {
    /// The launcher of a job that names none.
    pub fn command_launcher(&self) -> Result<Name, String> {
        match self.any_command.as_slice() {
            [only] => Ok(only.clone()),
            [] => Err("no agent allows arbitrary commands for this queue; start one with `--allow-commands`, or name a launcher"
                .to_owned()),
            several => {
                let names: Vec<_> = several.iter().map(Name::as_str).collect();
                Err(format!("several launchers run any command; name one of {}", names.join(", ")))
            }
        }
    }
}

/// One launcher.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LauncherOffer {
    /// Its name.
    #[schema(value_type = String)]
    pub name: Name,
    /// The active TaskManagers that offer it.
    pub task_managers: u32,
    /// The pools whose last worker offered it.
    pub pools: u32,
}
