//! Applies the options of a batch, and its owner's changes: dependencies, holds and cancelled tasks.
//!
//! A batch that waits for another has no demand, so the scheduler does not see it. The command that ends the
//! other batch also gives it its demand, so no fail-over can come between the two.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_requirement, invalid};
use crate::entities::workload::batch::controls::Controls;
use crate::{
    BatchControl, BatchJob, BatchOptions, BatchPhase, BatchSpec, Dependency, EndReason, FeatureLevel, JobId,
    KnownEnd, Rejection, Reply, Requirement, limits,
};

impl Transaction<'_> {
    /// Checks the options of a new batch.
    pub(crate) fn controls_for(
        &self,
        id: &JobId,
        spec: &BatchSpec,
        options: &Arc<BatchOptions>,
    ) -> Result<Controls, Rejection> {
        check_options(spec, options)?;
        let known_ends = options.after.iter().map(|dependency| self.end_of(id, dependency));
        let has_passed = |date_ms: u64| self.state.dates().time_of(date_ms) <= self.state.now;
        let is_stage = options.run.as_ref().is_some_and(|run| !run.stages.is_empty());
        Ok(Controls {
            has_begin_passed: options.begin_ms.is_some_and(has_passed),
            known_ends: Arc::new(known_ends.collect::<Result<_, _>>()?),
            is_held: options.hold,
            follows_stages: is_stage && self.state.feature_level() >= FeatureLevel::EIGHT,
            options: Arc::clone(options),
            ..Controls::default()
        })
    }

    /// A batch can only name earlier ones, so the only possible circle is that with itself.
    fn end_of(&self, id: &JobId, Dependency { job, .. }: &Dependency) -> Result<KnownEnd, Rejection> {
        if job == id {
            return Err(invalid("after", &format!("job `{id}` would wait for itself, which is a circle")));
        }
        let batch = self.job_of(job, None)?.batch.as_ref();
        let no_batch = || invalid("after", &format!("job `{job}` has no batch; submit that first"));
        Ok(batch.ok_or_else(no_batch)?.end_for_dependents())
    }

    /// Passes the state of a batch to those that wait for it.
    pub(crate) fn tell_dependents(&mut self, id: &JobId) {
        let Some(end) = self.batch_of(id).map(BatchJob::end_for_dependents) else { return };
        let now = self.state.now;
        let dependents = self.state.indexes.dependents.get(id).into_iter().flat_map(|all| all.iter());
        for dependent in dependents.cloned().collect::<Vec<_>>() {
            let Some(batch) = self.batch_of(&dependent) else { continue };
            let outdated = batch.dependencies().find(|own| own.dependency.job == *id && own.known != end);
            let Some(earlier) = outdated else { continue };

            let runs_again = earlier.known.phase.is_some() && end.phase.is_none();
            if runs_again && batch.has_started() && self.are_of_one_run(id, &dependent) {
                self.discard_progress(&dependent);
            }
            self.change_batch(&dependent, |batch| batch.learn_end(id, end, now));
            self.prevent_overlap(&dependent);
        }
    }

    pub(crate) fn required_batch(&self, id: &JobId) -> Result<&BatchJob, Rejection> {
        let batch = self.job_of(id, None)?.batch.as_deref();
        batch.ok_or_else(|| invalid("job_id", &format!("job `{id}` has no batch")))
    }

    pub(crate) fn control_batch(&mut self, id: &JobId, control: BatchControl) -> Result<Reply, Rejection> {
        let batch = self.required_batch(id)?;
        if let BatchControl::Retry(Some(index)) | BatchControl::CancelTask(index) = control {
            check_task(id, batch, index)?;
        }
        match control {
            BatchControl::Hold if batch.ended_at.is_some() => {
                return Err(invalid("job_id", &format!("the batch of job `{id}` has ended")));
            }
            BatchControl::Hold => self.change_batch(id, |batch| batch.controls.set_hold(true)),
            BatchControl::Resume => self.change_batch(id, |batch| batch.controls.set_hold(false)),
            BatchControl::Retry(Some(index)) if batch.phase_of(index) == BatchPhase::Succeeded => {
                return Err(has_succeeded(index));
            }
            BatchControl::Retry(index) if batch.can_retry(index) => {
                self.check_retry(id)?;
                self.reopen(id, index.as_ref().map(std::slice::from_ref));
            }
            BatchControl::CancelTask(index)
                if matches!(batch.phase_of(index), BatchPhase::Waiting | BatchPhase::Running) =>
            {
                let allocation = batch.running.get(&index).copied();
                let now = self.state.now;
                self.change_batch(id, |batch| batch.cancel_task(index, now));
                allocation.into_iter().for_each(|allocation| self.evict(allocation, EndReason::Released));
            }
            BatchControl::Retry(_) | BatchControl::CancelTask(_) => {}
            BatchControl::SetParallel(parallel) => self.set_parallel(id, parallel)?,
        }
        Ok(Reply::Done)
    }

    fn set_parallel(&mut self, id: &JobId, parallel: u32) -> Result<(), Rejection> {
        let job = self.job_of(id, None)?;
        let batch = job.batch.as_deref().expect("the job has a batch");
        if batch.is_gang() {
            return Err(invalid("parallel", "all tasks of a gang run at the same time"));
        }
        if parallel == 0 {
            return Err(invalid("parallel", "at least 1; a hold starts no further task"));
        }
        let desired = parallel.min(batch.spec.tasks);
        let wanted = Requirement { desired, ..batch.spec.requirement.clone() };
        check_requirement(&wanted)?;
        if desired > batch.parallel() {
            self.check_backlog(job, &[wanted], || 0)?;
        }
        self.change_batch(id, |batch| batch.controls.parallel = Some(desired));
        Ok(())
    }
}

pub fn check_options(spec: &BatchSpec, options: &BatchOptions) -> Result<(), Rejection> {
    if let Some(array) = &options.array {
        check_length("array", array.run_count(), limits::ARRAY_RANGES_MAX)?;
        if spec.requirement.min > 0 {
            return Err(invalid("array", "the ranks of a gang count from 0; give it `tasks`"));
        }
        if array.len() != spec.tasks || array.last() > Some(limits::TASK_INDEX_MAX) {
            let problem = format!("it has an index of at most {} for each task", limits::TASK_INDEX_MAX);
            return Err(invalid("array", &problem));
        }
    }
    if options.max_failures == Some(0) {
        return Err(invalid("max_failures", "at least 1, which stops the batch at its first failed task"));
    }
    check_length("after", options.after.len(), limits::DEPENDENCIES_MAX)?;
    options.notify.check()
}

pub(crate) fn check_task(id: &JobId, batch: &BatchJob, index: u32) -> Result<(), Rejection> {
    if batch.is_gang() {
        return Err(invalid("task", "the tasks of a gang stop and start together; name no task"));
    }
    if !batch.has_task(index) {
        return Err(invalid("task", &format!("job `{id}` has no task {index}")));
    }
    Ok(())
}

pub(crate) fn has_succeeded(index: u32) -> Rejection {
    invalid("task", &format!("task {index} has succeeded, and never runs again"))
}
