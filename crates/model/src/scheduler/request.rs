//! Input and output types of the planner. A plan converts directly into a command.

use std::sync::Arc;

use super::filter::Part;
pub use crate::domain::slot_request::SlotRequest;
use crate::domain::{Allocate, Job, Placement, RefusalCount, State};

impl SlotRequest {
    pub(super) fn part<'a>(&'a self, state: &'a State, job: &'a Job) -> Part<'a> {
        Part::new(
            state,
            (&self.job, job),
            self.profile.as_ref(),
            &self.rules,
            self.work.as_deref(),
            self.slots,
        )
    }

    /// Whether its job runs, and it comes from the job's master.
    pub(super) fn is_valid(&self, state: &State) -> bool {
        let job = state.jobs().get(&self.job).filter(|job| job.is_registered());
        job.is_some_and(|job| self.job_master_id.is_none() || self.job_master_id == job.job_master_id)
    }

    pub(super) fn decided(&self, plan: Plan, shortfall: Option<Arc<str>>) -> Allocate {
        Allocate {
            job: self.job.clone(),
            job_master_id: self.job_master_id.clone(),
            slots: self.slots,
            profile: self.profile.clone(),
            mode: self.mode,
            placements: plan.placements,
            reasons: plan.reasons,
            work: self.work.clone(),
            shortfall,
        }
    }
}

/// A decision that has not been made yet: what would be granted now, and why not more.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// One per slot, in the order in which they were chosen. Under `AllOrNothing` all or none.
    pub placements: Vec<Placement>,
    /// Slots that were asked for and found no place.
    pub missing: u32,
    /// Why no TaskManager takes one more; empty if nothing is missing. The counts add up to `considered`.
    pub reasons: Vec<RefusalCount>,
    /// How many TaskManagers were looked at: all that are known, lost ones included.
    pub considered: u32,
    /// Whether the exact search ran out of its budget, so that a placement of all slots may exist.
    pub is_out_of_budget: bool,
    /// Only of a dry run: the best candidates for the first slot, by the strategy's score.
    pub scores: Vec<(crate::domain::TaskManagerId, i64)>,
}
