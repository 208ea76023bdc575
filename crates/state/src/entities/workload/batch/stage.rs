//! How a stage of a pipeline differs from another batch with dependencies.
//!
//! - A stage that needs a retry of an earlier stage does not wait for it. It is *skipped*: it ends, and opens
//!   again with that retry.
//! - A stage counts as ended only once all stages before it have stopped. So a stage with `after_any` runs
//!   last, whatever has failed or was cancelled.
//! - When an earlier stage runs again, the stage loses its successes, and runs again after that stage.

use serde::{Deserialize, Serialize};

use super::controls::Awaited;
use super::{BatchJob, BatchPhase};
use crate::runs::Run;
use crate::{DependencyState, JobId, LogicalTime};

/// What the status of a run needs to know of one of its jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageStatus {
    pub phase: BatchPhase,
    pub is_skipped: bool,
}

impl BatchJob {
    /// Whether `job` is a stage that this one follows.
    pub(crate) fn is_own_stage(&self, job: &JobId) -> bool {
        self.controls.follows_stages && self.controls.options.run.as_ref().is_some_and(|run| run.has_job(job))
    }

    /// The pipeline whose stages follow each other, if it is one of them.
    pub(crate) fn linked_run(&self) -> Option<&Run> {
        self.controls.options.run.as_deref().filter(|_| self.controls.follows_stages)
    }

    pub(crate) fn last_stage(&self) -> Option<JobId> {
        let run = self.linked_run()?;
        run.job_for_stage(&run.stages.last()?.name)
    }

    /// The notifications of the last stage are about its whole pipeline. `id` is the batch's job.
    pub(crate) fn run_that_it_reports(&self, id: &JobId) -> Option<&Run> {
        self.linked_run().filter(|_| self.last_stage().as_ref() == Some(id))
    }

    pub(crate) fn awaited_stages(&self) -> impl Iterator<Item = Awaited<'_>> {
        self.dependencies().filter(|awaited| self.is_own_stage(&awaited.dependency.job))
    }

    pub(super) fn have_earlier_stages_stopped(&self) -> bool {
        self.awaited_stages().all(|awaited| awaited.known.phase.is_some())
    }

    /// An earlier stage that has ended otherwise than this one needs.
    pub fn stage_in_the_way(&self) -> Option<&JobId> {
        let found = self.awaited_stages().find(|awaited| awaited.state >= DependencyState::Blocked);
        found.map(|awaited| &awaited.dependency.job)
    }

    pub fn stage_status(&self) -> StageStatus {
        let is_skipped = self.controls.resumes_itself && self.stage_in_the_way().is_some();
        let phase = if self.stops_for_new_input() { BatchPhase::Waiting } else { self.phase() };
        StageStatus { phase, is_skipped }
    }

    /// Whether it has ended only until the processes with an outdated input have stopped.
    pub fn stops_for_new_input(&self) -> bool {
        self.controls.resumes_itself && !self.running.is_empty() && self.stage_in_the_way().is_none()
    }

    /// Ends it and cancels its succeeded tasks, because its input is going to change. It runs again by
    /// itself, unless its owner has cancelled it.
    pub(crate) fn discard_progress(&mut self, now: LogicalTime) {
        self.controls.resumes_itself |= self.phase() != BatchPhase::Cancelled;
        self.end(now);

        let started = self.tasks_from(0).take_while(|index| *index < self.next);
        let is_succeeded_unit =
            |index: &u32| self.unit_of(*index) == *index && self.phase_of(*index) == BatchPhase::Succeeded;
        for unit in started.filter(is_succeeded_unit).collect::<Vec<_>>() {
            self.succeeded -= self.unit_size();
            self.close(unit, unit + self.unit_size() - 1, None);
        }
    }
}
