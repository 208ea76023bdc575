//! Input and output types of the planner. A plan converts directly into a command.

use std::sync::Arc;

use crate::filter::Part;
pub use slotkeeper_state::slot_request::SlotRequest;
use slotkeeper_state::{Allocate, Job, Placement, RefusalCount, State};

impl<'a> Part<'a> {
    /// The slots of a request.
    pub(crate) fn requested(request: &'a SlotRequest, state: &'a State, job: &'a Job) -> Self {
        let SlotRequest { profile, rules, work, slots, .. } = request;
        Self::new(state, (&request.job, job), profile.as_ref(), rules, work.as_deref(), *slots)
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
    pub scores: Vec<(slotkeeper_state::TaskManagerId, i64)>,
}

impl Plan {
    /// The command that answers `request` with this plan.
    pub(crate) fn into_command(self, request: &SlotRequest, shortfall: Option<Arc<str>>) -> Allocate {
        Allocate {
            job: request.job.clone(),
            job_master_id: request.job_master_id.clone(),
            slots: request.slots,
            profile: request.profile.clone(),
            mode: request.mode,
            placements: self.placements,
            reasons: self.reasons,
            work: request.work.clone(),
            shortfall,
        }
    }
}
