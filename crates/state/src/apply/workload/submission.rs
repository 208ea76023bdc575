//! Creates a job with its number, its input files and its batch: all of it, or nothing.

use std::sync::Arc;

use super::jobs::JobPut;
use crate::apply::Transaction;
use crate::{Epoch, Job, JobAttempts, JobEnd, JobId, JobSubmission, Rejection, Reply};

/// What the creation of a job overwrites, including a deleted job with the same id.
pub(crate) struct BeforeCreation {
    id: JobId,
    events: usize,
    epoch: Epoch,
    deleted: Option<Arc<Job>>,
    attempts: Option<JobAttempts>,
}

impl Transaction<'_> {
    pub(crate) fn submit_job(&mut self, submission: &JobSubmission) -> Result<Reply, Rejection> {
        if let Some(id) = &submission.id {
            return self.submit_job_as(id, submission).map(|_| Reply::Done);
        }
        self.make_room_for_job()?;

        let last_number = self.state.last_job_number;
        let number = self.next_job_number();
        let id = JobId::new(&number.to_string()).expect("a number is a valid id");
        if let Err(rejection) = self.create_or_roll_back(&id, submission) {
            self.state.last_job_number = last_number;
            return Err(rejection);
        }
        Ok(Reply::job_number(number))
    }

    pub(crate) fn submit_job_as(
        &mut self,
        id: &JobId,
        submission: &JobSubmission,
    ) -> Result<BeforeCreation, Rejection> {
        // Only a caller who has seen the deleted job may take its id.
        let may_replace = !submission.details.must_be_new
            && self.state.jobs.get(id).is_some_and(|job| !job.is_registered());
        if self.is_id_in_use(id) && !may_replace {
            return Err(Rejection::BatchConflict(id.clone()));
        }

        self.make_room_for_job()?;
        self.create_or_roll_back(id, submission)
    }

    pub(crate) fn is_id_in_use(&self, id: &JobId) -> bool {
        self.state.jobs.contains_key(id) || self.state.history().has(id)
    }

    /// Creates the job with its work. The checks of the work need the job, so a rejection must undo its
    /// creation.
    fn create_or_roll_back(
        &mut self,
        id: &JobId,
        submission: &JobSubmission,
    ) -> Result<BeforeCreation, Rejection> {
        let before = BeforeCreation {
            id: id.clone(),
            events: self.events.len(),
            epoch: self.state.counters.epoch,
            deleted: self.state.jobs.get(id).cloned(),
            attempts: self.state.attempts_of(id).cloned(),
        };

        let JobSubmission { queue, priority, details, .. } = submission;
        self.put_job(
            id,
            JobPut { queue, priority: *priority, job_master_id: None, lease_ms: None, details },
        )?;
        if let Err(rejection) = self.add_files_and_batch(id, submission) {
            self.roll_back(before);
            return Err(rejection);
        }
        Ok(before)
    }

    /// Undoes the latest creation, because a rejected command must have no effect.
    pub(crate) fn roll_back(&mut self, before: BeforeCreation) {
        let BeforeCreation { id, events, epoch, deleted, attempts } = before;
        self.finish_job(&id, JobEnd::Deleted);
        self.forget_job(&id);
        self.changed_batches.remove(&id);

        if let Some(job) = deleted {
            self.state.indexes.add_job(&id, &job);
            self.state.jobs.insert(id.clone(), job);
            self.state.attempts.insert_job(&id, attempts.unwrap_or_default());
        }
        self.state.counters.epoch = epoch;
        self.events.truncate(events);
    }

    fn add_files_and_batch(&mut self, id: &JobId, submission: &JobSubmission) -> Result<(), Rejection> {
        if !submission.files.is_empty() {
            self.upload(id, &submission.files)?;
        }
        if let Some((spec, options)) = &submission.batch {
            self.submit_batch(id, spec, options)?;
        }
        Ok(())
    }
}
