//! Applies batches. A batch owns the one requirement of its job, and sets its size after each command.
//!
//! The scheduler only sees that requirement. A task's result is recorded in the command that ends its
//! allocation, so no fail-over can come between the two.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_requirement, invalid};
use crate::{
    AllocationId, BatchAction, BatchCommand, BatchJob, BatchOptions, BatchSpec, EndReason, Event, Job,
    JobEnd, JobId, PutRequirements, QueueName, Rejection, Reply, RequirementVersion, limits,
};

impl Transaction<'_> {
    pub(crate) fn batch_command(
        &mut self,
        BatchCommand { job: id, action }: &BatchCommand,
    ) -> Result<Reply, Rejection> {
        let job = self.job_of(id, None)?;
        let now = self.state.now;
        match (action, &job.batch) {
            (BatchAction::Upload(files), _) => self.upload(id, files)?,
            // Submitting the same batch again changes nothing.
            (BatchAction::Submit(spec, options), Some(batch))
                if batch.controls.options == *options && self.is_same_spec(job, &batch.spec, spec) => {}
            (BatchAction::Submit(spec, options), None) if job.requirements.is_empty() => {
                self.submit_batch(id, spec, options)?
            }
            (BatchAction::Submit(..), _) => return Err(Rejection::BatchConflict(id.clone())),
            (BatchAction::Cancel, None) => {
                return Err(invalid("job_id", &format!("job `{id}` has no batch")));
            }
            (BatchAction::Cancel, Some(batch)) if batch.controls.resumes_itself => {
                self.change_batch(id, |batch| batch.controls.resumes_itself = false);
            }
            (BatchAction::Cancel, Some(batch)) if batch.ended_at.is_some() => {}
            (BatchAction::Cancel, Some(_)) => self.change_batch(id, |batch| batch.end(now)),
        }
        Ok(Reply::Done)
    }

    /// Whether `given` became `stored` at its submission.
    fn is_same_spec(&self, job: &Job, stored: &Arc<BatchSpec>, given: &Arc<BatchSpec>) -> bool {
        stored == given || self.within_queue_limits(&job.queue, given).is_ok_and(|given| *stored == given)
    }

    /// `spec` with the default time and memory of `queue`.
    pub(crate) fn within_queue_limits(
        &self,
        queue: &QueueName,
        spec: &Arc<BatchSpec>,
    ) -> Result<Arc<BatchSpec>, Rejection> {
        if !self.state.indexes.has_queue_limits {
            return Ok(Arc::clone(spec));
        }

        let mut spec = BatchSpec::clone(spec);
        self.state.apply_queue_limits(queue, &mut spec.requirement.profile, &mut spec.requirement.work)?;
        Ok(Arc::new(spec))
    }

    pub(crate) fn submit_batch(
        &mut self,
        id: &JobId,
        spec: &Arc<BatchSpec>,
        options: &Arc<BatchOptions>,
    ) -> Result<(), Rejection> {
        let spec = &self.within_queue_limits(&self.job_of(id, None)?.queue, spec)?;
        check_spec(spec)?;
        let controls = self.controls_for(id, spec, options)?;
        let job = self.job_of(id, None)?;
        super::inputs::check_uploaded(job, spec.requirement.work.as_deref())?;
        self.check_input_sources(spec.requirement.work.as_deref())?;

        // The scheduler sees the batch only as this requirement.
        let version = RequirementVersion(job.requirements_version.0.saturating_add(1));
        let requirements = vec![spec.requirement.clone()];
        self.put_requirements(&PutRequirements {
            job: id.clone(),
            job_master_id: None,
            version,
            requirements,
            release: Vec::new(),
        })?;

        let mut batch = BatchJob::new(spec.clone(), controls, self.state.now);
        if batch.impossible_dependency().is_some() {
            batch.end(self.state.now);
        }
        self.change_work_of(id, |job| job.batch = Some(Arc::new(batch)));
        self.changed_batches.insert(id.clone());
        Ok(())
    }

    /// Changes the batch or the uploads of a job, and their index entries.
    pub(crate) fn change_work_of<T>(&mut self, id: &JobId, change: impl FnOnce(&mut Job) -> T) -> T {
        let job = Arc::make_mut(self.state.jobs.get_mut(id).expect("the job is known"));
        self.state.indexes.remove_work_of(id, job);
        let result = change(job);
        self.state.indexes.add_work_of(id, job);
        result
    }

    pub(crate) fn change_batch<T>(&mut self, id: &JobId, change: impl FnOnce(&mut BatchJob) -> T) -> T {
        self.changed_batches.insert(id.clone());
        self.change_work_of(id, |job| change(Arc::make_mut(job.batch.as_mut().expect("the job has a batch"))))
    }

    /// Marks a running gang as stopping when one member is evicted. All members then get SIGTERM together, so
    /// that they can write a last checkpoint.
    pub(crate) fn note_task_eviction(&mut self, job: &JobId) {
        self.change_batch(job, |batch| batch.is_stopping = batch.is_gang() && batch.ended_at.is_none());
    }

    /// Stops the tasks that must not go on, and gives each changed batch's requirement its new size.
    pub(crate) fn settle_batches(&mut self) {
        while let Some(id) = self.changed_batches.pop_first() {
            let evictions = self.batch_of(&id).map(|batch| self.tasks_to_stop(batch)).unwrap_or_default();
            for (allocation, reason) in evictions {
                self.evict(allocation, reason);
            }

            self.resume_stage(&id);
            self.name_version_of_inputs(&id);
            if self.batch_of(&id).is_some_and(BatchJob::has_overrides)
                && self.change_batch(&id, BatchJob::activate_next_override)
            {
                self.update_slot_terms(&id);
            }
            self.review_avoided(&id);
            self.notify_of_progress(&id);

            // The steps above may have marked this batch as changed again.
            self.changed_batches.remove(&id);

            let Some(batch) = self.batch_of(&id) else { continue };
            let name = batch.spec.requirement.name.clone();
            let demand = batch.demand();
            let phase = batch.phase();
            let is_over = batch.end_for_dependents().phase.is_some();
            // An ended stage is no longer over while an earlier one runs again.
            let is_ended_stage = batch.controls.follows_stages && batch.ended_at.is_some();
            self.change_requirement(&id, &name, |line| {
                (line.requirement.min, line.requirement.desired) = demand
            });

            if is_over {
                self.note_end_in_schedule(&id);
            }
            if is_over || is_ended_stage {
                self.tell_dependents(&id);
            }
            self.events.push(Event::BatchChanged { job: id, phase });
        }
    }

    /// The running tasks of an ended batch or a stopping gang, except those that are already stopping.
    fn tasks_to_stop(&self, batch: &BatchJob) -> Vec<(AllocationId, EndReason)> {
        let reason = if batch.ended_at.is_some() {
            EndReason::Released
        } else if batch.is_stopping
            && let Some(gang) = batch.open.get(&0)
        {
            EndReason::GangStopped(gang.attempts)
        } else {
            return Vec::new();
        };

        let running = batch.running.values().filter(|id| self.allocation(**id).stopping().is_none());
        running.map(|id| (*id, reason.clone())).collect()
    }

    pub(crate) fn batch_of(&self, id: &JobId) -> Option<&BatchJob> {
        self.state.jobs.get(id)?.batch.as_deref()
    }

    /// Lets the batch with the earliest `begin` start. Returns false if none is due.
    pub(crate) fn expire_begin(&mut self) -> bool {
        let is_due = |(date_ms, _): &&(u64, JobId)| self.state.dates().time_of(*date_ms) <= self.state.now;
        let Some((_, id)) = self.state.indexes.begins.iter().next().filter(is_due).cloned() else {
            return false;
        };
        self.change_batch(&id, |batch| batch.controls.has_begin_passed = true);
        true
    }

    /// Fires the earliest job timer, such as a backoff, an upload's expiry or the retention. Returns false if
    /// none is due.
    pub(crate) fn expire_job_timer(&mut self) -> bool {
        let now = self.state.now;
        let Some((_, id)) = self.state.indexes.job_timers.first().filter(|(at, _)| *at <= now).cloned()
        else {
            return false;
        };
        self.expire_uploads(&id);

        let is_due = |at: Option<_>| at.is_some_and(|at| at <= now);
        let is_idle = self.state.jobs.get(&id).is_some_and(|job| job.allocations.is_empty());
        match self.batch_of(&id) {
            Some(batch) if is_due(batch.retries_at()) => {
                self.change_batch(&id, |batch| batch.end_backoffs(now))
            }
            Some(batch) if is_due(batch.faults.review_at) => {
                self.change_batch(&id, |batch| batch.faults.review_at = None);
            }
            Some(batch) if is_due(batch.controls.stays_until) => self.end_hold(&id),
            Some(batch) if is_due(batch.expires_at) && is_idle => self.finish_job(&id, JobEnd::Deleted),
            // The job still has allocations, so it stays for another retention period.
            Some(batch) if is_due(batch.expires_at) => self.change_batch(&id, |batch| batch.end(now)),
            _ => {}
        }
        true
    }
}

pub fn check_spec(BatchSpec { requirement, tasks, retries }: &BatchSpec) -> Result<(), Rejection> {
    let is_gang = requirement.min > 0;
    let tasks_max = if is_gang { limits::SLOTS_PER_REQUEST_MAX } else { limits::TASKS_MAX };
    if !(1..=tasks_max).contains(tasks) {
        let problem = format!("it is 1 to {tasks_max}; let each task do more, or submit several jobs");
        return Err(invalid("tasks", &problem));
    }
    if is_gang && (requirement.min, requirement.desired) != (*tasks, *tasks) {
        return Err(invalid("parallel", "all tasks of a gang run at the same time"));
    }
    if !(1..=*tasks).contains(&requirement.desired) {
        return Err(invalid("parallel", "it is 1 to the number of tasks"));
    }
    if *retries > limits::RETRIES_MAX {
        return Err(invalid("retries", &format!("at most {}", limits::RETRIES_MAX)));
    }
    if requirement.work.as_ref().is_some_and(|work| work.migrate.is_some()) {
        return Err(invalid("migrate", "a task does not move"));
    }
    check_requirement(requirement)
}
