//! The set-up step of launched work.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::output::PATH_BYTES_MAX;
use super::work_files::is_inside;
use crate::objects::object_only;

/// Key files or folders of a set-up.
pub const KEY_FILES_MAX: usize = 64;
/// Begins the cause of a failed start whose set-up has failed.
pub const SETUP_FAILED: &str = slotkeeper_state::Launch::SETUP_FAILED;

/// Builds an environment once for each machine, owner and hash. The hash covers the command, the image and
/// the contents of the key files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schema(example = json!({"run": "sh install.sh \"$SLOTKEEPER_SETUP_DIR\"", "key": ["install.sh"]}))]
pub struct Setup {
    /// The shell command that fills `SLOTKEEPER_SETUP_DIR`. It runs in a copy of the job's folder.
    pub run: String,
    /// Files or folders of the job whose change builds it again; missing is those that the command names, and
    /// `requirements.txt`, `pyproject.toml` and `uv.lock`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 64)]
    pub key: Vec<String>,
    /// Whether each machine builds it again for this job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fresh: bool,
}

object_only! { Setup }

/// Why a set-up is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSetup {
    #[error("its command is empty, or has a NUL character")]
    Command,
    #[error("it has at most {KEY_FILES_MAX} key files; name their folder instead")]
    TooManyKeys,
    #[error("the key {0:?} is no relative path inside the job's folder")]
    Key(String),
}

impl Setup {
    pub(crate) fn check(&self) -> Result<(), InvalidSetup> {
        if self.run.trim().is_empty() || self.run.contains('\0') {
            return Err(InvalidSetup::Command);
        }
        if self.key.len() > KEY_FILES_MAX {
            return Err(InvalidSetup::TooManyKeys);
        }

        let is_valid = |path: &str| {
            (1..=PATH_BYTES_MAX).contains(&path.len()) && !path.contains(char::is_control) && is_inside(path)
        };
        match self.key.iter().find(|path| !is_valid(path)) {
            Some(path) => Err(InvalidSetup::Key(path.chars().take(100).collect())),
            None => Ok(()),
        }
    }
}
