//! A request for slots. The API builds it, so it is not in `scheduler`, which a client does not compile.

use std::sync::Arc;

use crate::{AllocationMode, JobId, JobMasterId, PlacementRules, ResourceProfile, State, WorkSpec};

/// A request for slots, before it is decided.
#[derive(Debug, Clone, PartialEq)]
pub struct SlotRequest {
    /// The job.
    pub job: JobId,
    /// The job master that asks, if it names itself.
    pub job_master_id: Option<JobMasterId>,
    /// How many slots, at least one.
    pub slots: u32,
    /// What each must have; `None` is the default slot of the TaskManager.
    pub profile: Option<ResourceProfile>,
    /// Whether fewer will do once the wait is over.
    pub mode: AllocationMode,
    /// The placement rules.
    pub rules: PlacementRules,
    /// How long it may wait for all of its slots.
    pub wait_ms: u64,
    /// The terms of each grant.
    pub work: Option<Arc<WorkSpec>>,
}

impl SlotRequest {
    /// Whether its job runs, and it comes from the job's master.
    pub fn is_valid(&self, state: &State) -> bool {
        let job = state.jobs().get(&self.job).filter(|job| job.is_registered());
        job.is_some_and(|job| self.job_master_id.is_none() || self.job_master_id == job.job_master_id)
    }

    /// Applies the limits of the job's queue to `run` and `shell`, whose slots have ranks. Those of Flink and
    /// other services have none, and are limited only in a queue with `tasks_only`.
    pub fn apply_queue_limits(&mut self, state: &State) -> Result<(), crate::Rejection> {
        let is_task = self.work.as_ref().is_some_and(|work| work.is_ranked && work.launch.is_some());
        if let Some(job) = state.jobs().get(&self.job)
            && (is_task || state.check_services_allowed(&job.queue).is_err())
        {
            state.apply_queue_limits(&job.queue, &mut self.profile, &mut self.work)?;
        }
        Ok(())
    }
}
