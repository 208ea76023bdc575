//! What the launchers of agents allow, so that work which none could run is refused at its submission.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::domain::Name;

/// By the name of the launcher. An agent before release 0.4 states none.
pub type LauncherRules = BTreeMap<Name, LauncherRule>;

/// What one launcher allows. Agents send it as JSON, so its members keep their names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LauncherRule {
    /// Whether a job names the program.
    pub any_command: bool,
    /// Whether a job may name the working directory and the files for its output.
    pub takes_paths: bool,
    /// The variables that a job may set: names, or prefixes that end in `*`.
    pub env_allowed: Vec<String>,
    /// The variables that no job may set.
    pub env_reserved: Vec<String>,
    /// The longest grace that a job may ask for.
    pub stop_grace_max_ms: u64,
}

impl LauncherRule {
    pub(crate) fn bytes(&self) -> usize {
        self.env_allowed.iter().chain(&self.env_reserved).map(|name| name.len() + 1).sum()
    }
}
