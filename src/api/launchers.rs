//! What the fleet offers to a queue. A tenant may read it, so it names no machine.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ids::{Name, QueueName};
use super::images::IMAGE_VARIABLE;
use super::launch::Launch;
use super::stop::{GRACE_VARIABLE, SIGNAL_VARIABLE};
use super::units::DurationText;
use super::work_files::{FILES_VARIABLE, RESERVED_PREFIX, WorkFiles};
pub(crate) use crate::domain::limits::{LABELS_MAX, LAUNCH_BYTES_MAX};
pub(crate) use crate::domain::{LauncherRule, LauncherRules};

pub(crate) const FLINK_VERSION_LABEL: &str = "flink.version";
/// `true` on an agent whose launched work can open only the GPUs of its slot, and otherwise `false`.
pub(crate) const GPUS_RESTRICTED_LABEL: &str = "gpu.restricted";

/// The id of an agent with an `any_command` launcher. Jobs choose machines by it, and spread over them.
pub(crate) const COMMAND_AGENT_LABEL: &str = "command.agent";
/// With this variable, a launcher with `any_command` gives the process a token and the agent's servers.
pub(crate) const TOKEN_VARIABLE: &str = "SLOTKEEPER_WANTS_TOKEN";
/// The launcher that `--allow-commands` adds.
pub(crate) const COMMAND_LAUNCHER: &str = "command";

/// The variable in which servers name the user for `as_owner`. No release lets a job set a name with `=`.
pub(crate) const USER_VARIABLE: &str = "slotkeeper:as=owner";

/// What every agent sets for a task.
pub(crate) const AGENT_VARIABLES: [&str; 12] = [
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

/// Whether the variable carries an option of the job to the agent.
fn is_term(variable: &str) -> bool {
    [GRACE_VARIABLE, SIGNAL_VARIABLE, FILES_VARIABLE, IMAGE_VARIABLE, USER_VARIABLE].contains(&variable)
}

pub(crate) fn is_set_by_cluster(variable: &str) -> bool {
    is_term(variable) || AGENT_VARIABLES.contains(&variable)
}

pub(crate) fn is_variable_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

impl LauncherRule {
    pub(crate) fn allows(&self, name: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        if self.any_command {
            return !name.starts_with(RESERVED_PREFIX);
        }
        is_variable_name(name) && self.env_allowed.iter().any(matches)
    }

    pub(crate) fn refusal_of_image(&self, image: Option<&str>) -> Option<String> {
        match (image, &self.no_containers) {
            (None, _) => self.images.is_required.then(|| "it runs only work with an image".to_owned()),
            (Some(_), _) if self.images.patterns.is_empty() => Some("it has no `images`".to_owned()),
            (Some(name), _) if !self.images.admits(image) => {
                Some(format!("`{name}` is not among its `images`: {}", self.images.patterns.join(", ")))
            }
            (Some(_), Some(cause)) => Some(format!("its machine runs no containers: {cause}")),
            (Some(_), None) => None,
        }
    }

    /// Why the launcher refuses `launch`. The leader tells a fault of the job by the first words.
    pub(crate) fn refusal(&self, launch: &Launch) -> Option<String> {
        let name = &launch.launcher;
        for variable in launch.env.keys().filter(|variable| !is_term(variable)) {
            if self.env_reserved.contains(variable) {
                return Some(format!("the variable `{variable}` is set by the agent"));
            }
            if !self.allows(variable) {
                return Some(format!(
                    "the variable `{variable}` is not in `env_allowed` of launcher `{name}`"
                ));
            }
        }
        let longest = DurationText { ms: self.stop_grace_max_ms };
        let problem = if let Some(wanted) = launch.stop_grace().filter(|wanted| wanted.ms > longest.ms) {
            format!("a `stop_grace` of {wanted} is above its `stop_grace_max` of {longest}")
        } else if let Some(problem) = self.refusal_of_image(launch.image()) {
            problem
        } else if self.any_command && launch.args.first().map_or(launch.image().is_none(), String::is_empty) {
            "the job names no command".to_owned()
        } else if self.as_owner && !launch.env.contains_key(USER_VARIABLE) {
            "it runs work as the job's owner, and the token that created the job has no `user`; \
             `slotkeeper invite user NAME` gives one, also with `--role admin`"
                .to_owned()
        } else if !self.takes_paths && WorkFiles::of(&launch.env).has_paths() {
            "only one with `any_command` or `sh -c` takes `chdir`, `stdout` and `stderr`".to_owned()
        } else {
            return None;
        };
        Some(format!("launcher `{name}`: {problem}"))
    }
}

/// What some queues may use.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct LauncherOffers {
    /// The launchers, by name.
    pub(crate) items: Vec<LauncherOffer>,
    /// The pools that start workers for these queues. A pool's launchers are known once it has had a worker.
    pub(crate) pools: u32,
    /// The Flink versions of those TaskManagers and pools.
    pub(crate) flink_versions: Vec<String>,
    /// The launchers for a job that names none. It needs exactly one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub(crate) any_command: Vec<Name>,
    /// Whether the fleet has its GPUs as an amount in profiles, and not as devices.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) counts_gpus: bool,
    /// The queue of a job of the caller that names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub(crate) default_queue: Option<QueueName>,
}

impl LauncherOffers {
    /// The launcher of a job that names none.
    pub(crate) fn command_launcher(&self) -> Result<Name, String> {
        match self.any_command.as_slice() {
            [only] => Ok(only.clone()),
            [] => Err("no agent runs any command for this queue; start one with `--allow-commands`, or name a launcher"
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
pub(crate) struct LauncherOffer {
    /// Its name.
    #[schema(value_type = String)]
    pub(crate) name: Name,
    /// The active TaskManagers that offer it.
    pub(crate) task_managers: u32,
    /// The pools whose last worker offered it.
    pub(crate) pools: u32,
}
