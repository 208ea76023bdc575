//! Records the ends of launched processes, and selects those for the next report.

use slotkeeper_api::capacity::task_managers::FailureCause;
use slotkeeper_api::ids::AllocationId;
use slotkeeper_api::workload::attempts::{ProcessEnd, StoppedBy};
use slotkeeper_api::workload::launch::Exit;
use slotkeeper_api::workload::launch_terms::requires_results;
use uuid::Uuid;

use super::{Effect, Phase, Slots};
use crate::launch::{EndDetails, Exited};
use crate::report::{GivenUp, Report, UploadOutcome};
use crate::work::StopReason;

/// The most ends in one report, which keeps the report below the size limit of a request.
const ENDS_MAX: usize = 1_024;
/// The most bytes of termination messages in one report.
const MESSAGE_BYTES_MAX: usize = 128 << 10;

impl Slots {
    /// Handles the end of a launched process, whether it exited by itself or was stopped.
    pub(crate) fn ended(&mut self, id: Uuid, exit: Exit, details: EndDetails) -> Vec<Effect> {
        let mut phases = self.slots.values().map(|slot| &slot.phase);
        let Some(phase) = phases.find(|phase| phase.work().is_some_and(|work| work.allocation_id == id))
        else {
            return Vec::new();
        };

        let task = phase.work().and_then(|work| work.task());
        let requires_results = phase.work().is_some_and(|work| requires_results(&work.document));
        let reason = if let Phase::Stopping { reason, .. } = phase { Some(*reason) } else { None };
        self.note_end(Exited { id, task, requires_results, exit, details }, reason);
        self.stop_ended(id, StopReason::Withdrawn).into_iter().collect()
    }

    /// Records an end for the next report. If this agent began a stop, the work ends for that `reason`.
    pub(super) fn note_end(
        &mut self,
        Exited { id, task, requires_results, exit, details }: Exited,
        reason: Option<StopReason>,
    ) {
        let stopped_by = match (details.stopped_by, reason) {
            (Some(StoppedBy::Cluster), Some(StopReason::Leaving)) => Some(StoppedBy::Agent),
            (Some(StoppedBy::Cluster), Some(StopReason::LeaseExpired)) => Some(StoppedBy::Lease),
            // An earlier agent requested the stop.
            (Some(StoppedBy::Cluster), None) => Some(StoppedBy::Supervisor),
            (stopped_by, _) => stopped_by,
        };

        // The servers treat a reported exit as the work's own result, which is wrong for a stopped process.
        // Work outside a batch still reports an exit status that shows a failure.
        let is_batch_task = task.as_ref().is_some_and(|task| task.batch);
        let is_exit_misleading = stopped_by.is_some() && (is_batch_task || exit.code == Some(0));
        if is_batch_task || (task.is_some() && is_exit_misleading) {
            let mut end = ProcessEnd::new(AllocationId(id), stopped_by);
            end.code = exit.code;
            end.signal = exit.signal;
            end.out_of_memory = exit.out_of_memory;
            end.memory_peak_bytes = details.memory_peak_bytes;
            end.cpu_ms = details.cpu_ms;
            end.left_processes = details.left_processes;
            end.termination_message = details.termination_message;
            self.ends.insert(id, end);
        }

        if requires_results && stopped_by.is_none() && exit.code == Some(0) {
            self.storing.insert(id);
            self.to_store.push(id);
        }

        if reason.is_some() {
            return;
        }
        if is_exit_misleading {
            self.given_up.insert(id, GivenUp::new(FailureCause::Leaving, "it was told to stop"));
        } else {
            self.exited.insert(id, exit);
        }
    }

    /// Takes the tasks whose required results the caller must now upload.
    pub(crate) fn take_to_store(&mut self) -> Vec<Uuid> {
        std::mem::take(&mut self.to_store)
    }

    /// Handles the outcome of an upload of required results, which the report of the task's end waits for.
    pub(crate) fn uploaded(&mut self, id: Uuid, outcome: UploadOutcome) {
        if !self.storing.contains(&id) {
            return;
        }

        match outcome {
            UploadOutcome::Stored => {
                if let Some(end) = self.ends.get_mut(&id) {
                    end.results_stored = true;
                }
            }
            UploadOutcome::Missing(problem) => {
                if let Some(exit) = self.exited.get_mut(&id) {
                    exit.stderr_tail += &format!("\nslotkeeper: a required result is missing: {problem}\n");
                }
            }
            // Without a report, the deregistration interrupts the task.
            UploadOutcome::Delayed if self.leaving => {
                self.exited.remove(&id);
                self.ends.remove(&id);
            }
            UploadOutcome::Delayed if self.may_be_wanted(id) => return,
            UploadOutcome::Delayed => {}
        }
        self.storing.remove(&id);
    }

    /// Whether the cluster has yet to learn that a task has its required results.
    pub(crate) fn has_unreported_results(&self) -> bool {
        self.registration.is_some()
            && (!self.storing.is_empty() || self.ends.values().any(|end| end.results_stored))
    }

    /// The work whose end the agent must not report yet: it still occupies a slot, or is uploading results.
    pub(super) fn unreportable(&self) -> Vec<Uuid> {
        let mut ids = self.occupying();
        ids.extend(&self.storing);
        ids
    }

    /// The ends that go with `report`. An end never arrives before the exit that it completes.
    pub(crate) fn ends_beside(&self, report: &Report) -> Vec<ProcessEnd> {
        if self.ends.is_empty() || self.registration.is_none() {
            return Vec::new();
        }

        let unreportable = self.unreportable();
        let awaits_exit = |id: &Uuid| {
            self.exited.contains_key(id)
                && !self.acknowledged.exited.contains_key(id)
                && !report.exited.contains_key(id)
        };
        let ready = self.ends.iter().filter(|(id, _)| !unreportable.contains(id) && !awaits_exit(id));

        let mut message_bytes = 0;
        let has_room = |end: &&ProcessEnd| {
            let Some(message) = &end.termination_message else { return true };
            message_bytes += message.len();
            message_bytes <= MESSAGE_BYTES_MAX
        };
        ready.map(|(_, end)| end).filter(has_room).take(ENDS_MAX).cloned().collect()
    }

    pub(crate) fn forget_ends(&mut self, ends: &[ProcessEnd]) {
        for end in ends {
            self.ends.remove(&end.allocation_id.0);
        }
    }
}
