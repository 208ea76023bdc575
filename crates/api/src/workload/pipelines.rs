//! JSON types for pipelines: several jobs that one write submits.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotkeeper_state::runs::Run;
use slotkeeper_state::{BatchPhase, Dependency, JobId, State};
use utoipa::ToSchema;

use super::batches::{Batch, BatchStatus};
use super::secrets::EnvFile;
use super::submission::Submission;
use crate::render;

/// JSON of all stages of a pipeline, in which input files are a third longer.
pub const PIPELINE_BYTES_MAX: usize = 2 << 20;

/// The status of a stage whose conditions do not hold, after the stages that it names have ended.
pub const SKIPPED: &str = "skipped";

/// Jobs to create together. After a refusal, none of them exists.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"stages": [
    {"job_id": "first", "batch": {"launch": {"launcher": "sleep", "args": ["1"]}}},
    {"job_id": "second", "batch": {"launch": {"launcher": "sleep", "args": ["1"]}, "after": ["first"]}}
]}))]
pub struct PipelineRequest {
    /// With it, the job of a stage has the id `PIPELINE-STAGE`. Without it, the stage's name is the id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub pipeline_id: Option<JobId>,
    /// Each has a `batch`, and its name in `job_id`. Its dependencies and its `input_from` may name earlier
    /// stages.
    #[schema(min_items = 1, max_items = 100)]
    pub stages: Vec<Submission>,
}

/// The jobs that were created.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PipelineSubmitted {
    /// As in the request.
    #[schema(value_type = Option<String>)]
    pub pipeline_id: Option<JobId>,
    /// The batch of each stage.
    pub stages: Vec<Batch>,
}

/// A pipeline with an id, which can be the run of a schedule.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Pipeline {
    /// Its id.
    #[schema(value_type = String)]
    pub pipeline_id: JobId,
    /// As the status of a batch. Null if that depends on a stage without a status.
    pub status: Option<String>,
    /// The schedule that has submitted it.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub schedule: Option<JobId>,
    /// In the submitted order.
    pub stages: Vec<PipelineStage>,
}

/// What changes for the retry of a pipeline.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PipelineRetry {
    /// New values of secrets, for all stages that have them. Each is stored for the first such stage.
    #[serde(default, deserialize_with = "crate::unique_map", skip_serializing_if = "BTreeMap::is_empty")]
    pub env_files: BTreeMap<String, EnvFile>,
}

/// The pipeline or the scheduled run that a batch belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RunOfBatch {
    /// The run's id. A run without stages has the id of its job.
    #[schema(value_type = String)]
    pub id: JobId,
    /// The name of the batch's stage.
    #[schema(value_type = Option<String>)]
    pub stage: Option<JobId>,
    /// The schedule that has submitted the run.
    #[schema(value_type = Option<String>)]
    pub schedule: Option<JobId>,
}

impl RunOfBatch {
    pub(crate) fn new(run: &Run, job: &JobId) -> Option<Self> {
        (!run.is_unnamed).then(|| Self {
            id: run.id.clone(),
            stage: run.stage_with_job(job).map(|stage| stage.name.clone()),
            schedule: run.schedule.as_ref().map(|(name, _)| name.clone()),
        })
    }
}

/// An earlier stage that a stage waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AwaitedStage {
    /// Its name, or `a stage of another queue` if the caller may not see it.
    pub stage: String,
    /// `after`, `after_any`, `after_failure` or `after_any_failure`.
    pub condition: String,
}

impl AwaitedStage {
    pub(crate) fn new(stage: &JobId, dependency: &Dependency) -> Self {
        Self { stage: stage.to_string(), condition: render::batches::condition(dependency.awaits).to_owned() }
    }

    /// Hides the names that are not among the `visible` stages.
    pub fn hide_others(all: &mut [Self], visible: &[String]) {
        for awaited in all.iter_mut().filter(|awaited| !visible.contains(&awaited.stage)) {
            crate::access::hidden::STAGE.clone_into(&mut awaited.stage);
        }
    }
}

/// One job of a pipeline.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PipelineStage {
    /// Its name in the pipeline, or `a stage of another queue` if the caller may not see its job.
    pub stage: String,
    /// Its job.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The status of its batch, or `skipped` if an earlier stage has not ended as it needs. Null if the
    /// cluster no longer knows it.
    pub status: Option<String>,
    /// The earlier stages that it waits for. The runs in a schedule have neither these nor the counts.
    #[serde(default)]
    pub waits_for: Vec<AwaitedStage>,
    /// The number of its tasks.
    #[serde(default)]
    pub tasks: Option<u32>,
    /// Those that have succeeded.
    #[serde(default)]
    pub succeeded: Option<u32>,
    /// Those that have failed.
    #[serde(default)]
    pub failed: Option<u32>,
}

impl PipelineStage {
    /// Stands for a stage whose job the caller may not see.
    pub fn hidden() -> Self {
        let job_id = JobId::new(crate::access::hidden::JOB).expect("the name is valid");
        Self::new(crate::access::hidden::STAGE, job_id, None)
    }

    fn new(stage: &str, job_id: JobId, status: Option<&str>) -> Self {
        let status = status.map(str::to_owned);
        Self {
            stage: stage.to_owned(),
            job_id,
            status,
            waits_for: Vec::new(),
            tasks: None,
            succeeded: None,
            failed: None,
        }
    }

    /// Adds its dependencies and counts, if `state` has its job.
    pub fn add_details(&mut self, state: &State, run: &Run) {
        let Some(batch) = state.batch_in_memory(&self.job_id) else { return };
        let awaited = |own: &Dependency| Some(AwaitedStage::new(&run.stage_with_job(&own.job)?.name, own));
        self.waits_for = batch.controls.options.after.iter().filter_map(awaited).collect();
        self.tasks = Some(batch.spec.tasks);
        self.succeeded = Some(batch.succeeded);
        self.failed = Some(batch.failed);
    }
}

impl Pipeline {
    pub fn of(state: &State, run: &Run) -> Self {
        let schedule = state.schedule_of_run(run);
        let mut stages = Vec::new();
        let mut phases = Vec::new();
        for (stage, job_id) in run.stages.iter().zip(run.jobs()) {
            let known = state.stage_status(&job_id, schedule);
            let phase = known.map(|known| known.phase);
            let is_not_needed = stage.is_conditional && phase == Some(BatchPhase::Cancelled);
            if !is_not_needed {
                phases.push(phase);
            }

            let is_skipped = is_not_needed || known.is_some_and(|known| known.is_skipped);
            let status = if is_skipped {
                Some(SKIPPED)
            } else {
                phase.map(|phase| render::batches::status(phase).as_str())
            };
            stages.push(PipelineStage::new(stage.name.as_str(), job_id, status));
        }

        Self {
            pipeline_id: run.id.clone(),
            status: whole_status(&phases, state.is_run_active(run)).map(|status| status.as_str().to_owned()),
            schedule: run.schedule.as_ref().map(|(name, _)| name.clone()),
            stages,
        }
    }
}

/// A pipeline has succeeded only if all its stages are known to have succeeded.
fn whole_status(phases: &[Option<BatchPhase>], is_active: bool) -> Option<BatchStatus> {
    let has = |phase| phases.contains(&Some(phase));
    Some(if is_active && has(BatchPhase::Running) {
        BatchStatus::Running
    } else if is_active {
        BatchStatus::Waiting
    } else if has(BatchPhase::Failed) {
        BatchStatus::Failed
    } else if phases.contains(&None) {
        return None;
    } else if has(BatchPhase::Cancelled) || phases.is_empty() {
        BatchStatus::Cancelled
    } else if has(BatchPhase::Waiting) {
        BatchStatus::Waiting
    } else {
        BatchStatus::Succeeded
    })
}
