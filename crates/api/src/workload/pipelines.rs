//! JSON types for pipelines: several jobs that one write submits.

use serde::{Deserialize, Serialize};
use slotkeeper_state::runs::Run;
use slotkeeper_state::{BatchPhase, JobId, State};
use utoipa::ToSchema;

use super::batches::{Batch, BatchStatus};
use super::submission::Submission;
use crate::render;

/// The JSON of all stages together, in which input files are a third longer.
pub const PIPELINE_BYTES_MAX: usize = 2 << 20;

/// The status of a stage that waited for a failure which did not come.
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
    /// In the submitted order.
    pub stages: Vec<PipelineStage>,
}

/// One job of a pipeline.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PipelineStage {
    /// Its name in the pipeline, or `a stage of another queue` if the caller may not see its job.
    pub stage: String,
    /// Its job.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The status of its batch, or `skipped` if it needed a failure. Null if the job was deleted, or is in
    /// the store's history.
    pub status: Option<String>,
}

impl PipelineStage {
    /// Stands for a stage whose job the caller may not see.
    pub fn hidden() -> Self {
        let job_id = JobId::new(crate::access::hidden::JOB).expect("the name is valid");
        Self { stage: crate::access::hidden::STAGE.to_owned(), job_id, status: None }
    }
}

impl Pipeline {
    pub fn of(state: &State, run: &Run) -> Self {
        let mut stages = Vec::new();
        let mut phases = Vec::new();
        for (stage, job_id) in run.stages.iter().zip(run.jobs()) {
            let phase = state.batch_phase(&job_id);
            let is_skipped = stage.is_conditional && phase == Some(BatchPhase::Cancelled);
            let status = if is_skipped {
                Some(SKIPPED)
            } else {
                phases.push(phase);
                phase.map(|phase| render::batches::status(phase).as_str())
            };
            stages.push(PipelineStage {
                stage: stage.name.to_string(),
                job_id,
                status: status.map(str::to_owned),
            });
        }

        let status = whole_status(&phases, state.is_run_active(run));
        Self { pipeline_id: run.id.clone(), status: status.map(|status| status.as_str().to_owned()), stages }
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
