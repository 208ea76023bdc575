//! What agents measure of their slots. It stays in the leader's memory and never enters the log.
//!
//! Each report holds the totals since the start of the work, so a new leader knows everything after one
//! report.

use std::collections::BTreeMap;

use slotkeeper_base::sync::locked;
use slotkeeper_state::{AllocationId, Epoch, JobId, Rejection, TaskManagerId};

use crate::handle::{HeartbeatError, Leader};
use crate::intent::SubmitError;

/// The real use of one slot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SlotUse {
    /// How long it has been measured.
    pub measured_ms: u64,
    /// The processor time of all its processes in that time.
    pub cpu_ms: u64,
    /// The memory in use now.
    pub memory_bytes: u64,
    /// The most memory seen in use.
    pub memory_peak_bytes: u64,
}

/// The last report on each allocation.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    slots: BTreeMap<AllocationId, SlotUse>,
    /// The number of entries after ended allocations were last removed.
    kept: usize,
}

/// Entries of ended allocations are removed when the table has doubled, and grown by this many.
const GROWTH_MIN: usize = 1_024;

impl Leader {
    /// Takes in a TaskManager's report. Returns the number of allocations in it that the TaskManager holds;
    /// it ignores others.
    ///
    /// # Errors
    /// The registration is not in force, or this node does not lead.
    pub fn report_usage(
        &self,
        (id, epoch): (&TaskManagerId, Epoch),
        slots: Vec<(AllocationId, SlotUse)>,
    ) -> Result<usize, HeartbeatError> {
        let session = self.shared.session()?;
        let mut reports = locked(&session.usage);
        let state = self.shared.deps.replica.read();
        let known = state.task_managers().get(id).ok_or_else(|| Rejection::UnknownTaskManager(id.clone()))?;
        if known.epoch != epoch {
            return Err(Rejection::StaleEpoch { given: epoch, current: known.epoch }.into());
        }
        let is_held = |allocation: &AllocationId| {
            state.allocations().get(allocation).is_some_and(|held| held.task_manager == *id)
        };
        let held: Vec<_> = slots.into_iter().filter(|(allocation, _)| is_held(allocation)).collect();
        let count = held.len();
        reports.slots.extend(held);
        if reports.slots.len() > 2 * reports.kept + GROWTH_MIN {
            reports.slots.retain(|allocation, _| state.allocations().contains_key(allocation));
            reports.kept = reports.slots.len();
        }
        Ok(count)
    }

    /// The last report on each allocation of a job that has one.
    ///
    /// # Errors
    /// This node does not lead.
    pub fn usage_of(&self, job: &JobId) -> Result<BTreeMap<AllocationId, SlotUse>, SubmitError> {
        let session = self.shared.session()?;
        let job = self.shared.deps.replica.read().jobs().get(job).cloned();
        let reports = locked(&session.usage);
        let held = job.iter().flat_map(|job| job.allocations.iter());
        Ok(held.filter_map(|id| Some((*id, *reports.slots.get(id)?))).collect())
    }
}
