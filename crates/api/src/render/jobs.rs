//! Jobs as answers show them.

use slotkeeper_state::figures::WaitingRequests;
use slotkeeper_state::{JobEnd, JobId, JobPhase, JobSummary};

use super::{batches, timestamp};
use crate::capacity::resources::Used;
use crate::workload::batches::BatchProgress;
use crate::workload::jobs::{Job, JobEndReason, JobState};

pub fn job_state(phase: JobPhase) -> JobState {
    match phase {
        JobPhase::Running => JobState::Running,
        JobPhase::Finished { .. } => JobState::Finished,
    }
}

/// A job, with the slots that its `requests` wait for.
pub fn job(id: &JobId, record: &slotkeeper_state::Job, requests: &WaitingRequests) -> Job {
    let batch = record.batch.as_deref().map(batches::progress);
    let mut job = job_from_parts(id, &record.summary(), Some(record), batch);
    job.slots_pending += requests.slots_for(id, record);

    if job.batch.is_none() {
        if job.slots_pending > 0 && job.slots_allocated == 0 {
            job.status = Some(Job::WAITING.to_owned());
        } else if record.is_ended_run() {
            job.status = Some(Job::ENDED.to_owned());
        }
    }
    job
}

/// The answer to a write. A replayed answer may be of an earlier job with this id, and then has no owner or
/// name.
pub fn written_job(state: &slotkeeper_state::State, id: &JobId, summary: &JobSummary) -> Job {
    let record = state.jobs().get(id).filter(|present| present.created_at == summary.created_at);
    job_from_parts(id, summary, record.map(|record| &**record), None)
}

fn job_from_parts(
    id: &JobId,
    job: &JobSummary,
    record: Option<&slotkeeper_state::Job>,
    batch: Option<BatchProgress>,
) -> Job {
    let finished_at = match job.phase {
        JobPhase::Running => None,
        JobPhase::Finished { at, .. } => Some(timestamp(at)),
    };
    let end_reason = match job.phase {
        JobPhase::Running => None,
        JobPhase::Finished { reason: JobEnd::Deleted, .. } => Some(JobEndReason::Deleted),
        JobPhase::Finished { reason: JobEnd::LeaseExpired, .. } => Some(JobEndReason::LeaseExpired),
    };
    let owner = record.and_then(|record| record.owner.as_ref());
    let status =
        batch.as_ref().map(|batch| if finished_at.is_some() { "finished" } else { batch.status.as_str() });

    Job {
        job_id: id.clone(),
        queue: job.queue.clone(),
        priority: job.priority,
        state: job_state(job.phase),
        end_reason,
        finished_at,
        job_master_id: job.job_master_id.clone(),
        lease_ms: job.lease_ms,
        epoch: job.epoch,
        requirements_version: job.requirements_version,
        slots_allocated: job.usage.slots,
        slots_pending: job.pending,
        used: Used::from(&job.usage),
        created_at: timestamp(job.created_at),
        batch,
        is_service: record.is_some_and(|record| record.service_line().is_some()),
        status: status.map(str::to_owned),
        owner_only: owner.and(record).map(|record| record.is_owned_by_user || record.has_private_env),
        owner: owner.map(|owner| owner.to_string()),
        name: record.and_then(|record| record.name.as_deref()).map(str::to_owned),
    }
}
