//! The parts of the commands that submit, retry and store jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{level_5, level_6};
use crate::history::{Record, SegmentFile};
use crate::{
    AllocationId, BatchOptions, BatchSpec, Dependency, InputFile, JobId, Launch, Name, QueueName, Revision,
    TaskOverride,
};

/// A retry that can name several tasks, and change what they get.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskRetry {
    pub job: JobId,
    /// `None` is all.
    pub tasks: Option<BTreeSet<u32>>,
    /// The succeeded attempts that neither the store nor an agent has.
    pub lost: BTreeSet<AllocationId>,
    pub change: TaskOverride,
    /// A new value of `Launch::TABLE`, for all tasks.
    pub table: Option<Arc<str>>,
    /// New values of the variables that name its secrets, for all tasks that start from now on.
    #[serde(with = "crate::codec::level_8")]
    pub secrets: BTreeMap<String, String>,
}

/// A new job with its work.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobSubmission {
    /// `None` takes the next number.
    pub id: Option<JobId>,
    pub queue: QueueName,
    pub priority: i32,
    pub details: JobDetailsPatch,
    pub files: Arc<[InputFile]>,
    pub batch: Option<(Arc<BatchSpec>, Arc<BatchOptions>)>,
}

impl JobSubmission {
    pub fn dependencies(&self) -> &[Dependency] {
        self.batch.as_ref().map_or(&[], |(_, options)| &options.after)
    }

    pub fn launch(&self) -> Option<&Launch> {
        self.batch.as_ref()?.0.requirement.work.as_ref()?.launch.as_ref()
    }

    pub fn launch_mut(&mut self) -> Option<&mut Launch> {
        let work = Arc::make_mut(&mut self.batch.as_mut()?.0).requirement.work.as_mut()?;
        Arc::make_mut(work).launch.as_mut()
    }
}

/// A move of jobs of the history. Append only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum HistoryCommand {
    /// Returns a job to the working state. One in the store comes with the number of its segment.
    Unpack { job: JobId, stored: Option<(u64, Record)> },
    /// The store has these jobs, as they were packed in these revisions.
    Store { file: SegmentFile, jobs: Vec<(JobId, Revision)> },
    /// Frees memory in a cluster without a working store.
    Drop,
    /// Forgets the jobs of the segment with this number, whose file is lost.
    Forget(#[serde(with = "level_6::variant")] u64),
}

/// A change of a job's owner, privacy and name; `None` leaves a field as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDetailsPatch {
    /// The owner, if the command creates the job.
    pub owner: Option<Name>,
    /// Whether that owner is a token's user.
    pub is_owned_by_user: bool,
    /// Whether to hide the job's variables from now on.
    pub hides_env: bool,
    /// The name, or its removal.
    pub name: Option<Option<Arc<str>>>,
    /// Whether the caller's rights were checked for an id that no job had.
    #[serde(with = "level_5")]
    pub must_be_new: bool,
}
