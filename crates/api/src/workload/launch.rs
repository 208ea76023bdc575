//! JSON types for launched processes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::Name;
use crate::objects::{object_only, unique_map};
use crate::units::DurationText;

/// A process to start in a slot. Arguments and environment have at most 1,024 items each, and 64 KiB
/// together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schema(example = json!({"launcher": "sleep", "args": ["60"], "env": {}}))]
pub struct Launch {
    /// A launcher of the agent's configuration.
    #[schema(value_type = String)]
    pub launcher: Name,
    /// Appended to the launcher's command, without a shell.
    #[serde(default)]
    pub args: Vec<String>,
    /// Environment variables. The launcher must allow their names.
    #[serde(default, deserialize_with = "unique_map")]
    pub env: BTreeMap<String, String>,
}

object_only! { Launch }

/// The shells that take a script after `-c`.
pub const SHELLS: [&str; 7] = ["sh", "bash", "dash", "ash", "ksh", "mksh", "zsh"];

pub(crate) fn is_shell(program: &str) -> bool {
    program.rsplit('/').next().is_some_and(|name| SHELLS.contains(&name))
}

/// The JSON with a Slurm job's options, if these arguments are those of such a job.
pub fn slurm_description(arguments: &[String]) -> Option<&str> {
    match arguments {
        [_, _, _, _, slurm, node, json, ..] if slurm == "slurm" && node == "node" => Some(json),
        _ => None,
    }
}

impl Launch {
    /// Guesses from the launcher's name, because only the agent knows its command.
    pub(crate) fn has_shell_launcher(&self) -> bool {
        self.launcher.as_str().split(['-', '_', '.']).any(|part| part == "shell" || SHELLS.contains(&part))
    }

    /// The first argument, if `sh -c` would run it as a script that reads none of the further ones.
    pub fn script_that_ignores_arguments(&self) -> Option<&str> {
        let [script, _, ..] = self.args.as_slice() else { return None };
        let is_parameter = |after: &str| {
            after.trim_start_matches('{').starts_with(|c: char| c.is_ascii_digit() || "@*#".contains(c))
        };
        let is_option = script.starts_with(['-', '+']);
        (!is_option && !script.split('$').skip(1).any(is_parameter)).then_some(script)
    }
}

/// Reads a launch in an answer, and ignores unknown members.
pub(crate) fn tolerant<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Launch>, D::Error> {
    #[derive(Deserialize)]
    struct Reader {
        launcher: Name,
        #[serde(default)]
        args: Vec<String>,
        #[serde(default)]
        env: BTreeMap<String, String>,
    }
    Ok(Option::<Reader>::deserialize(deserializer)?.map(|Reader { launcher, args, env }| Launch {
        launcher,
        args,
        env,
    }))
}

/// How a launched process ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Exit {
    /// The exit status; null if a signal ended the process.
    pub code: Option<i32>,
    /// The signal that ended the process.
    pub signal: Option<i32>,
    /// Whether the kernel killed it at its memory limit.
    pub out_of_memory: bool,
    /// The last 2,048 bytes of its standard error.
    pub stderr_tail: String,
}

/// What happens to work while its TaskManager cannot reach the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schema(example = json!({"keep_for": "10m", "replace": false}))]
#[non_exhaustive]
pub struct OnDisconnect {
    /// How long the TaskManager keeps the work beyond its lease; at most 30 days.
    #[schema(value_type = String)]
    pub keep_for: DurationText,
    /// Whether the allocation ends with the lease, so that a replacement may run beside the old work.
    /// Otherwise it stays until the work has surely stopped.
    #[serde(default)]
    pub replace: bool,
}

object_only! { OnDisconnect }

impl OnDisconnect {
    /// See the fields.
    pub fn new(keep_for: DurationText, replace: bool) -> Self {
        Self { keep_for, replace }
    }

    /// Reads the terms in an answer, and ignores unknown members.
    pub(crate) fn tolerant<'de, D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Self>, D::Error> {
        #[derive(Deserialize)]
        struct Reader {
            keep_for: DurationText,
            #[serde(default)]
            replace: bool,
        }
        Ok(Option::<Reader>::deserialize(deserializer)?.map(|read| Self::new(read.keep_for, read.replace)))
    }
}
