//! What the agent tells the cluster when a launched process has ended.

use uuid::Uuid;

use super::{Effect, Phase, Slots};
use crate::agent::launch::{EndDetails, Exited};
use crate::agent::report::{GivenUp, Report};
use crate::agent::work::StopReason;
use crate::api::attempts::{ProcessEnd, StoppedBy};
use crate::api::ids::AllocationId;
use crate::api::launch::Exit;
use crate::api::task_managers::FailureCause;

/// Ends in one report, which keeps it below the size limit of a request.
const ENDS_MAX: usize = 1_024;

impl Slots {
    /// A launched process has ended, by itself or after something told it to stop.
    pub(in crate::agent) fn ended(&mut self, id: Uuid, exit: Exit, details: EndDetails) -> Vec<Effect> {
        let mut phases = self.slots.values().map(|slot| &slot.phase);
        let Some(phase) = phases.find(|phase| phase.work().is_some_and(|work| work.allocation_id == id))
        else {
            return Vec::new();
        };
        let task = phase.work().and_then(|work| work.task());
        let reason = if let Phase::Stopping { reason, .. } = phase { Some(*reason) } else { None };
        self.note_end(Exited { id, task, exit, details }, reason);
        self.stop_ended(id, StopReason::Withdrawn).into_iter().collect()
    }

    /// `reason` is that of a stop which this agent had begun. The work then ends for that reason.
    pub(super) fn note_end(
        &mut self,
        Exited { id, task, exit, details }: Exited,
        reason: Option<StopReason>,
    ) {
        let stopped_by = match (details.stopped_by, reason) {
            (Some(StoppedBy::Cluster), Some(StopReason::Leaving)) => Some(StoppedBy::Agent),
            (Some(StoppedBy::Cluster), Some(StopReason::LeaseExpired)) => Some(StoppedBy::Lease),
            // An earlier agent has asked for it, or the supervisor is of release 0.3.
            (Some(StoppedBy::Cluster), None) => Some(StoppedBy::Supervisor),
            (stopped_by, _) => stopped_by,
        };
        // The servers read an exit as the work's own. Other work than a batch keeps a status that shows a
        // failure.
        let is_of_batch = task.as_ref().is_some_and(|task| task.batch);
        let would_mislead = stopped_by.is_some() && (is_of_batch || exit.code == Some(0));
        if is_of_batch || (task.is_some() && would_mislead) {
            let mut end = ProcessEnd::new(AllocationId(id), stopped_by);
            end.code = exit.code;
            end.signal = exit.signal;
            end.out_of_memory = exit.out_of_memory;
            end.memory_peak_bytes = details.memory_peak_bytes;
            end.cpu_ms = details.cpu_ms;
            end.left_processes = details.left_processes;
            self.ends.insert(id, end);
        }
        match reason {
            Some(_) => {}
            None if would_mislead => {
                self.given_up.insert(id, GivenUp::new(FailureCause::Leaving, "it was told to stop"));
            }
            None => drop(self.exited.insert(id, exit)),
        }
    }

    /// The ends that go with `report`. An end never arrives before the exit that it completes.
    pub(in crate::agent) fn ends_beside(&self, report: &Report) -> Vec<ProcessEnd> {
        if self.ends.is_empty() || self.registration.is_none() {
            return Vec::new();
        }
        let occupying = self.occupying();
        let awaits_exit = |id: &Uuid| {
            self.exited.contains_key(id)
                && !self.acknowledged.exited.contains_key(id)
                && !report.exited.contains_key(id)
        };
        let ready = self.ends.iter().filter(|(id, _)| !occupying.contains(id) && !awaits_exit(id));
        ready.map(|(_, end)| end.clone()).take(ENDS_MAX).collect()
    }

    pub(in crate::agent) fn forget_ends(&mut self, ends: &[ProcessEnd]) {
        for end in ends {
            self.ends.remove(&end.allocation_id.0);
        }
    }
}
