//! Creates a job with its number, its input files and its batch: all of it, or nothing.

use super::Transaction;
use crate::domain::{Command, ExtendedReply, JobEnd, JobId, JobSubmission, Rejection, Reply};

impl Transaction<'_> {
    pub(super) fn submit_job(&mut self, submission: &JobSubmission) -> Result<Reply, Rejection> {
        if let Some(id) = &submission.id
            && (self.state.jobs.contains_key(id) || self.state.history().has(id))
        {
            // Only a caller who has seen the deleted job may take its id.
            if submission.details.must_be_new || self.state.jobs.get(id).is_none_or(|job| job.is_running()) {
                return Err(Rejection::BatchConflict(id.clone()));
            }
        }
        self.make_room_for_job()?;

        let last_number = self.state.extension.last_job_number;
        let (id, reply) = match &submission.id {
            Some(id) => (id.clone(), Reply::Done),
            None => {
                let number = self.next_job_number();
                let id = JobId::new(&number.to_string()).expect("a number is a valid id");
                (id, ExtendedReply::JobNumber(number).into())
            }
        };

        if let Err(rejection) = self.create_or_roll_back(&id, submission) {
            self.state.extension.last_job_number = last_number;
            return Err(rejection);
        }
        Ok(reply)
    }

    /// Creates the job with its work. The checks of the work need the job, so a rejection must undo its
    /// creation.
    fn create_or_roll_back(&mut self, id: &JobId, submission: &JobSubmission) -> Result<(), Rejection> {
        // Save what the creation overwrites, including a deleted job with the same id.
        let events = self.events.len();
        let epoch = self.state.counters.epoch;
        let deleted = self.state.jobs.get(id).cloned();
        let details = self.state.extension.jobs.get(id).cloned();
        let attempts = self.state.attempts_of(id).cloned();

        let JobSubmission { queue, priority, .. } = submission;
        let put = Command::PutJob {
            id: id.clone(),
            queue: queue.clone(),
            priority: *priority,
            job_master_id: None,
            lease_ms: None,
        };
        self.write_job_with_details(&put, &submission.details)?;
        let Err(rejection) = self.add_files_and_batch(id, submission) else { return Ok(()) };

        // Roll back, because a rejected command must have no effect.
        self.finish_job(id, JobEnd::Deleted);
        self.forget_job(id);
        if let Some(job) = deleted {
            self.state.indexes.add_job(id, &job);
            self.state.jobs.insert(id.clone(), job);
            self.state.extension.jobs.extend(details.map(|details| (id.clone(), details)));
            self.state.extension.attempts.insert_job(id, attempts.unwrap_or_default());
        }
        self.state.counters.epoch = epoch;
        self.events.truncate(events);
        Err(rejection)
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
