//! Runs: the jobs of a named pipeline, or of one date of a schedule.
//!
//! A run has no record of its own. Each of its jobs refers to it, and its status follows from theirs.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::level_8;
use crate::schedules::{Schedule, ScheduleName};
use crate::{AwaitedEnd, BatchJob, BatchPhase, DependencyState, JobId, JobSubmission, StageStatus, State};

/// Stages of a pipeline.
pub const STAGES_MAX: usize = 100;
/// The search for a run examines so many of the jobs whose ids begin with the run's id.
const SEARCHED_JOBS_MAX: usize = 10 * STAGES_MAX;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub id: JobId,
    /// Empty if the run is a single job, which then has the run's id.
    pub stages: Vec<Stage>,
    /// The schedule with its `created_ms`, because a later schedule can have the same name.
    pub schedule: Option<(ScheduleName, u64)>,
    /// The value of `SLOTKEEPER_RUN_AT`.
    pub date: Option<Arc<str>>,
    /// Whether it has no id of its own. Each job then has the name of its stage, and `id` is the first job.
    #[serde(with = "level_8")]
    pub is_unnamed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    pub name: JobId,
    /// Whether it runs only after a failure. It is then cancelled whenever all goes well.
    pub is_conditional: bool,
}

impl Stage {
    /// The stages of a pipeline. The `id` of each submission is the name of its stage.
    pub fn list<'a>(submissions: impl Iterator<Item = &'a JobSubmission>) -> Vec<Self> {
        let mut stages: Vec<Self> = Vec::new();
        for submission in submissions {
            let Some(name) = submission.id.clone() else { continue };
            let is_conditional = submission.dependencies().iter().any(|dependency| match dependency.awaits {
                AwaitedEnd::Failure | AwaitedEnd::AnyFailure => true,
                AwaitedEnd::Success => {
                    stages.iter().any(|own| own.name == dependency.job && own.is_conditional)
                }
                AwaitedEnd::Any => false,
            });
            stages.push(Self { name, is_conditional });
        }
        stages
    }
}

/// `None` if the id would be too long.
pub fn stage_id(run: &JobId, stage: &JobId) -> Option<JobId> {
    JobId::new(&format!("{run}-{stage}")).ok()
}

impl Run {
    pub(crate) fn is_conditional(&self, job: &JobId) -> bool {
        self.stage_with_job(job).is_some_and(|stage| stage.is_conditional)
    }

    pub fn stage_with_job(&self, job: &JobId) -> Option<&Stage> {
        let job = job.as_str();
        let name =
            if self.is_unnamed { job } else { job.strip_prefix(self.id.as_str())?.strip_prefix('-')? };
        self.stages.iter().find(|stage| stage.name.as_str() == name)
    }

    pub(crate) fn has_job(&self, job: &JobId) -> bool {
        self.stage_with_job(job).is_some()
    }

    /// `None` if the id would be too long.
    pub(crate) fn job_for_stage(&self, name: &JobId) -> Option<JobId> {
        if self.is_unnamed { Some(name.clone()) } else { stage_id(&self.id, name) }
    }

    /// In the order of its stages.
    pub fn jobs(&self) -> Vec<JobId> {
        if self.stages.is_empty() {
            return vec![self.id.clone()];
        }
        self.stages.iter().filter_map(|stage| self.job_for_stage(&stage.name)).collect()
    }
}

impl State {
    /// Whether a job of the run has not finished, and does not wait for a job that has failed.
    pub fn is_run_active(&self, run: &Run) -> bool {
        // A stage depends only on earlier ones, so one pass finds all that are blocked.
        let mut blocked = BTreeSet::new();
        for id in run.jobs() {
            let Some(batch) = self.jobs.get(&id).and_then(|job| job.batch.as_deref()) else { continue };
            if batch.end_for_dependents().phase.is_some() {
                continue;
            }
            if !waits_for_failed_job(batch, &blocked) {
                return true;
            }
            blocked.insert(id);
        }
        false
    }

    /// The phase of a job's batch. `None` if the job is unknown, or in the store's history.
    pub fn batch_phase(&self, id: &JobId) -> Option<BatchPhase> {
        self.stage_status(id, None).map(|status| status.phase)
    }

    /// A `schedule` knows the ends of its latest runs also when their jobs are gone.
    pub fn stage_status(&self, id: &JobId, schedule: Option<&Schedule>) -> Option<StageStatus> {
        if let Some(job) = self.jobs.get(id) {
            return Some(job.batch.as_ref()?.stage_status());
        }

        match self.history().jobs.get(id).map(|packed| &packed.summary) {
            Some(summary) => Some(StageStatus { phase: summary.end.phase?, is_skipped: summary.is_skipped }),
            None => schedule?.ends.get(id).copied(),
        }
    }

    /// The schedule that has submitted a run, unless that is deleted.
    pub fn schedule_of_run(&self, run: &Run) -> Option<&Schedule> {
        let (name, created_ms) = run.schedule.as_ref()?;
        self.schedules().get(name).map(Arc::as_ref).filter(|own| own.created_ms == *created_ms)
    }

    /// The pipeline with this id. It is unknown once all its jobs are deleted or in the store's history,
    /// unless it is among the latest runs of a schedule.
    pub fn pipeline(&self, id: &JobId) -> Option<Arc<Run>> {
        let start = JobId::new(&format!("{id}-")).ok()?;
        let has_prefix = |job: &&JobId| job.as_str().starts_with(start.as_str());
        let working = self.jobs.range(&start..).map(|(job, _)| job).take_while(has_prefix);
        let packed = self.history().jobs.range(&start..).map(|(job, _)| job).take_while(has_prefix);
        let of_jobs = working.chain(packed).take(SEARCHED_JOBS_MAX).filter_map(|job| self.run_of_job(job));

        let schedule = self.schedule_named_in(id);
        let of_schedule = schedule.into_iter().flat_map(|(_, schedule)| schedule.pipelines.iter().cloned());
        of_schedule.chain(of_jobs).find(|run| run.id == *id && !run.stages.is_empty() && !run.is_unnamed)
    }

    /// The batch of a job that is not deleted, unless that is in the store. A packed one lacks its variables.
    pub fn batch_in_memory(&self, id: &JobId) -> Option<Arc<BatchJob>> {
        match self.jobs.get(id) {
            Some(job) if job.is_registered() => job.batch.clone(),
            Some(_) => None,
            None => self.history().record(id)?.unpack(true).job.batch,
        }
    }

    pub fn run_of_job(&self, id: &JobId) -> Option<Arc<Run>> {
        self.batch_in_memory(id)?.controls.options.run.clone()
    }

    /// The stages that a stage waits for, directly or through others, in their order.
    pub(crate) fn stages_before(&self, stage: &BatchJob) -> Vec<JobId> {
        let awaited = |batch: &BatchJob| -> Vec<JobId> {
            batch.awaited_stages().map(|awaited| awaited.dependency.job.clone()).collect()
        };
        let mut stages = stage.controls.options.run.as_ref().map(|run| run.jobs()).unwrap_or_default();

        // A stage depends only on earlier ones, so one pass from the last finds them all.
        let mut earlier = BTreeSet::from_iter(awaited(stage));
        for id in stages.iter().rev() {
            if earlier.contains(id)
                && let Some(batch) = self.batch_in_memory(id)
            {
                earlier.extend(awaited(&batch));
            }
        }
        stages.retain(|id| earlier.contains(id));
        stages
    }
}

fn waits_for_failed_job(batch: &BatchJob, blocked: &BTreeSet<JobId>) -> bool {
    (!batch.has_started() || batch.controls.follows_stages)
        && batch.running.is_empty()
        && batch.dependencies().any(|awaited| {
            awaited.state == DependencyState::Blocked || blocked.contains(&awaited.dependency.job)
        })
}
