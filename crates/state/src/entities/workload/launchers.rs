//! What the launchers of agents allow, so that work which none could run is refused at its submission.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Launch, Name};

/// By the name of the launcher.
pub type LauncherRules = BTreeMap<Name, LauncherRule>;

/// What one launcher allows. Agents send it as JSON, so its members keep their names.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    /// The images that a job may name.
    pub images: ImageRule,
    /// Set if the agent's machine cannot run containers, and says why.
    pub no_containers: Option<String>,
    /// Whether work runs as the Unix user that owns its job.
    pub as_owner: bool,
}

pub fn is_variable_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

impl LauncherRule {
    pub fn allows(&self, name: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        if self.any_command {
            return !name.starts_with(Launch::RESERVED_PREFIX);
        }
        is_variable_name(name) && self.env_allowed.iter().any(matches)
    }

    pub fn refusal_of_image(&self, image: Option<&str>) -> Option<String> {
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

    pub fn bytes(&self) -> usize {
        let texts = self.env_allowed.iter().chain(&self.env_reserved).chain(&self.images.patterns);
        texts.chain(&self.no_containers).map(|text| text.len() + 1).sum()
    }

    /// `None` if the launcher runs only work without an image.
    pub(crate) fn usable_images(&self) -> Option<ImageRule> {
        let mut usable = self.images.clone();
        if self.no_containers.is_some() {
            usable.patterns.clear();
        }
        (usable != ImageRule::default()).then_some(usable)
    }
}

/// The images that a launcher allows.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageRule {
    /// Full names, repositories, or prefixes that end in `*`.
    pub patterns: Vec<String>,
    /// Whether the launcher refuses work without an image.
    pub is_required: bool,
}

impl ImageRule {
    pub(crate) fn any() -> Self {
        Self { patterns: vec!["*".to_owned()], is_required: false }
    }

    pub fn admits(&self, image: Option<&str>) -> bool {
        let Some(image) = image else { return !self.is_required };
        self.patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => image.starts_with(prefix),
            None => image
                .strip_prefix(pattern)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@'])),
        })
    }
}
