//! Runs: the jobs of a named pipeline, or of one date of a schedule (ADR 59).
//!
//! A run has no record of its own. Each of its jobs refers to it, and its status follows from theirs.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::schedules::ScheduleName;
use crate::{AwaitedEnd, BatchJob, BatchPhase, DependencyState, JobId, JobSubmission, State};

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
                AwaitedEnd::Failure => true,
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
        self.stages
            .iter()
            .any(|stage| stage.is_conditional && stage_id(&self.id, &stage.name).as_ref() == Some(job))
    }

    /// In the order of its stages.
    pub fn jobs(&self) -> Vec<JobId> {
        if self.stages.is_empty() {
            return vec![self.id.clone()];
        }
        self.stages.iter().filter_map(|stage| stage_id(&self.id, &stage.name)).collect()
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
        match self.jobs.get(id) {
            Some(job) => Some(job.batch.as_ref()?.phase()),
            None => self.history().jobs.get(id)?.summary.end.phase,
        }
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
        of_schedule.chain(of_jobs).find(|run| run.id == *id && !run.stages.is_empty())
    }

    fn run_of_job(&self, id: &JobId) -> Option<Arc<Run>> {
        let batch = match self.jobs.get(id) {
            Some(job) if job.is_registered() => job.batch.clone(),
            Some(_) => None,
            None => self.history().record(id)?.unpack(true).job.batch,
        };
        batch?.controls.options.run.clone()
    }
}

fn waits_for_failed_job(batch: &BatchJob, blocked: &BTreeSet<JobId>) -> bool {
    !batch.has_started()
        && batch.dependencies().any(|(dependency, known)| {
            dependency.state(known) == DependencyState::Blocked || blocked.contains(&dependency.job)
        })
}
