//! What a job asks of a slot beside its size: a process to launch, a TaskManager of its own, a time limit,
//! devices.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::disconnect::OnDisconnect;
use crate::codec::{level_3, level_8};
use crate::entities::capacity::devices::DeviceDemand;
use crate::entities::ids::{JobId, LogicalTime, Name};
use crate::{BatchJob, State};

/// Optional terms of a request or requirement. Every allocation keeps the terms of its grant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkSpec {
    /// The process that the agent starts in the slot.
    pub launch: Option<Launch>,
    /// Whether the TaskManager may hold slots of this job only.
    pub exclusive: bool,
    /// The time after which the allocation is revoked.
    pub max_duration_ms: Option<u64>,
    /// The devices of each slot.
    pub devices: DeviceDemand,
    /// Whether the work outlives its TaskManager's lease.
    #[serde(with = "level_3")]
    pub on_disconnect: Option<OnDisconnect>,
    /// How the slots of a requirement move.
    #[serde(with = "level_3")]
    pub migrate: Option<crate::entities::capacity::moves::Migrate>,
    /// Whether the slots of a request get ranks and a master address.
    #[serde(with = "level_3")]
    pub is_ranked: bool,
    /// The upload of the job that appears in the working directory.
    #[serde(with = "level_3")]
    pub files: Option<super::task::FilesId>,
}

impl WorkSpec {
    /// The devices that `work` wants, if it wants any.
    pub fn devices_of(work: Option<&Self>) -> Option<&DeviceDemand> {
        work.map(|work| &work.devices).filter(|devices| !devices.is_empty())
    }

    pub fn image(&self) -> Option<&str> {
        self.launch.as_ref()?.image()
    }

    pub(crate) fn requires_results(work: Option<&Self>) -> bool {
        let launch = work.and_then(|work| work.launch.as_ref());
        launch.is_some_and(|launch| launch.env.contains_key(Launch::REQUIRES_RESULTS))
    }
}

/// A process, named by a launcher that the agent's configuration defines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    /// The launcher.
    pub launcher: Name,
    /// Appended to the launcher's command.
    pub args: Vec<String>,
    /// Environment variables.
    #[serde(serialize_with = "serialize_variables")]
    pub env: BTreeMap<String, String>,
}

/// A server of an earlier level would treat a set-up as an ordinary variable, and so reach another state.
fn serialize_variables<S: serde::Serializer>(
    variables: &BTreeMap<String, String>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if variables.contains_key(Launch::SETUP) {
        level_8::note_needed();
    }
    variables.serialize(serializer)
}

impl Launch {
    /// Begins the names of the variables that a job cannot give to its process.
    pub const RESERVED_PREFIX: &'static str = "slotkeeper:";
    /// The variable with the job's own grace. An agent that does not know it refuses the work.
    pub const STOP_GRACE_MS: &'static str = "SLOTKEEPER_STOP_GRACE_MS";
    /// The variable with the full name of the image.
    pub const IMAGE: &'static str = "slotkeeper:image";
    /// The variable with the folder, the results and the paths of the work, as JSON.
    pub const FILES: &'static str = "slotkeeper:files";

    /// The variable of a task that succeeds only with its results in the store.
    pub const REQUIRES_RESULTS: &'static str = "slotkeeper:requires-results";

    /// The variable with the table of a batch: the JSON of a folder in the store, with its format.
    pub const TABLE: &'static str = "slotkeeper:table";
    /// The variable with the folder that a retry has put in place of the submitted one, as JSON.
    pub const RETRY_DIR: &'static str = "slotkeeper:retry-dir";
    /// The variable with the jobs whose results the work gets, as `ID@CREATED` with commas between them.
    pub const INPUT_FROM: &'static str = "slotkeeper:input-from";
    /// The variable with the folders in `inputs` that are not named as their jobs, as `ID=FOLDER` with commas
    /// between them.
    pub const INPUT_FOLDERS: &'static str = "slotkeeper:input-folders";
    /// The variable of work that also takes the results of jobs that have not succeeded.
    pub const PARTIAL_INPUTS: &'static str = "slotkeeper:partial-inputs";
    /// Begins a value of `PARTIAL_INPUTS` under which tasks may share inputs. Agents of 0.7.0 share none.
    pub const INPUT_VERSION_PREFIX: &'static str = "version ";
    /// Comes before the name of a secret variable. The value is the JSON of a folder in the store.
    pub const SECRET_PREFIX: &'static str = "slotkeeper:secret:";

    /// The launcher of `--allow-commands`, and the label with the id of each agent that runs any command.
    pub const COMMAND_LAUNCHER: &'static str = "command";
    pub const COMMAND_AGENT_LABEL: &'static str = "command.agent";

    /// The variable with the port of a service, or with [`Self::ANY_PORT`].
    pub const PORT: &'static str = "slotkeeper:port";
    pub const ANY_PORT: u16 = 0;
    /// The variable with the check of a service, as JSON.
    pub const HEALTH: &'static str = "slotkeeper:health";
    /// The variable with the set-up, as JSON.
    pub const SETUP: &'static str = "slotkeeper:setup";

    /// Begins the cause of a failed start whose table or earlier results the store has lost.
    pub const MISSING_INPUT: &'static str = "missing input: ";
    /// Begins the cause of a failed start whose set-up has failed.
    pub const SETUP_FAILED: &'static str = "setup_failed: ";
    /// Begins the cause of a failed start whose image the registry does not have or give.
    pub const UNUSABLE_IMAGE: &'static str = "unusable image: ";

    pub fn image(&self) -> Option<&str> {
        self.env.get(Self::IMAGE).map(String::as_str)
    }

    pub(crate) fn port(&self) -> Option<u16> {
        self.env.get(Self::PORT)?.parse().ok()
    }

    pub fn has_setup(&self) -> bool {
        self.env.contains_key(Self::SETUP)
    }

    pub(crate) fn has_check(&self) -> bool {
        self.env.contains_key(Self::HEALTH)
    }

    pub(crate) fn table(&self) -> Option<&str> {
        self.env.get(Self::TABLE).map(String::as_str)
    }

    /// The folders in the store that have its secrets, as JSON.
    pub(crate) fn secret_dirs(&self) -> impl Iterator<Item = &str> {
        let secrets = self.env.iter().filter(|(name, _)| name.starts_with(Self::SECRET_PREFIX));
        secrets.map(|(_, dir)| dir.as_str())
    }

    pub fn input_sources(&self) -> impl Iterator<Item = InputSource> {
        InputSource::all_in(&self.env)
    }

    /// Whether a start has failed for lost input. Work of an earlier feature level has no such input.
    pub(crate) fn lacks_input(&self, cause: &str) -> bool {
        let has_input = self.table().is_some()
            || self.input_sources().next().is_some()
            || self.secret_dirs().next().is_some();
        has_input && cause.contains(Self::MISSING_INPUT)
    }

    pub(crate) fn stop_grace_ms(&self) -> Option<u64> {
        self.env.get(Self::STOP_GRACE_MS)?.parse().ok()
    }

    /// Bytes of the arguments and the environment, with one terminator each.
    pub fn bytes(&self) -> usize {
        let texts = self.args.iter().chain(self.env.iter().flat_map(|(name, value)| [name, value]));
        texts.map(|text| text.len() + 1).sum()
    }
}

/// A job whose results a batch reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputSource {
    pub job: JobId,
    /// Tells it from a later job with the same id, which may be another tenant's.
    pub created_at: LogicalTime,
}

impl InputSource {
    pub fn all_in(variables: &BTreeMap<String, String>) -> impl Iterator<Item = Self> {
        let items = variables.get(Launch::INPUT_FROM).into_iter().flat_map(|list| list.split(','));
        items.filter_map(|item| {
            let (job, created_at) = item.split_once('@')?;
            Some(Self { job: job.parse().ok()?, created_at: LogicalTime(created_at.parse().ok()?) })
        })
    }

    /// `None` if the job is deleted, or is not in the working state.
    pub fn batch_in<'a>(&self, state: &'a State) -> Option<&'a BatchJob> {
        let job = state.jobs().get(&self.job)?;
        let is_same_job = job.is_registered() && job.created_at == self.created_at;
        if is_same_job { job.batch.as_deref() } else { None }
    }
}

impl std::fmt::Display for InputSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.job, self.created_at.0)
    }
}

/// How a launched process ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The exit status, unless a signal ended the process.
    pub code: Option<i32>,
    /// The signal that ended the process.
    pub signal: Option<i32>,
    /// Whether the kernel killed it at its memory limit.
    pub out_of_memory: bool,
    /// The end of its standard error.
    pub stderr_tail: String,
}
