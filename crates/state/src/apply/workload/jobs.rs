//! Applies the commands that create, update and end jobs.
//!
//! - Each put starts a new epoch, so a lease expiry for an older epoch is rejected.
//! - A job that holds slots cannot change its queue.
//! - Ending a job releases all its slots in the same command.
//! - Requirement versions keep increasing if a job is put again while its record still exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::allocation::EndReason;
use crate::apply::Transaction;
use crate::apply::shape::invalid;
use crate::collections::cow_set::CowSet;
use crate::election::{ElectionName, Term};
use crate::event::Event;
use crate::ids::{Epoch, JobId, JobMasterId, QueueName};
use crate::job::{Job, JobEnd, JobPhase};
use crate::outcome::{Rejection, Reply};
use crate::queue::Queue;
use crate::resources::Usage;
use crate::{FeatureLevel, JobDetailsPatch, JobPatch, JobWrite};

/// What a put says of a job.
pub(crate) struct JobPut<'a> {
    pub(crate) queue: &'a QueueName,
    pub(crate) priority: i32,
    pub(crate) job_master_id: Option<JobMasterId>,
    pub(crate) lease_ms: Option<u64>,
    pub(crate) details: &'a JobDetailsPatch,
}

impl Transaction<'_> {
    pub(crate) fn put_job(&mut self, id: &JobId, put: JobPut<'_>) -> Result<Reply, Rejection> {
        self.check_details(id, put.details)?;
        self.check_leaf(put.queue)?;
        let known = self.state.jobs.get(id).cloned();
        // A job keeps the priority that it had before the limit was lowered.
        let is_unchanged = |known: &Arc<Job>| {
            known.is_registered() && known.queue == *put.queue && known.priority >= put.priority
        };
        if !known.as_ref().is_some_and(is_unchanged) {
            self.check_priority(put.queue, put.priority)?;
        }

        let created = !known.as_ref().is_some_and(|known| known.is_registered());
        // The job would hide the pipeline from every command that takes both kinds of id.
        if created && self.state.feature_level() >= FeatureLevel::SEVEN && self.state.pipeline(id).is_some() {
            return Err(invalid("job_id", &format!("a pipeline has the id `{id}`; choose another")));
        }
        match &known {
            None if self.state.history().has(id) => {
                return Err(invalid("job_id", "the job has just moved to the store; try again"));
            }
            None => self.make_room_for_job()?,
            Some(known) if known.queue != *put.queue && known.usage.slots > 0 => {
                return Err(Rejection::JobHoldsSlots(id.clone()));
            }
            Some(known) if known.queue != *put.queue && !created => {
                if let Some(batch) = &known.batch {
                    self.state.check_time_limit(put.queue, batch.longest_time_limit_ms())?;
                } else if !known.requirements.is_empty() {
                    self.state.check_services_allowed(put.queue)?;
                }
            }
            Some(_) => {}
        }
        let epoch = self.state.counters.epoch.next();
        self.state.counters.epoch = epoch;
        if let Some(known) = &known {
            self.state.indexes.remove_job(id, known);
            if known.is_registered() {
                self.count_job(&known.queue, |jobs| jobs.checked_sub(1));
            } else {
                self.state.attempts.remove_job(id);
            }
        }
        self.count_job(put.queue, |jobs| jobs.checked_add(1));
        let job = self.job_put(put, epoch, known);
        self.state.indexes.add_job(id, &job);
        let summary = job.summary();
        self.state.jobs.insert(id.clone(), Arc::new(job));
        self.events.push(Event::JobPut { id: id.clone() });
        Ok(Reply::JobPut { created, job: Box::new(summary) })
    }

    /// A put by the holder of an election. A running job gets only the master, and the lease if any.
    pub(crate) fn take_over_job(
        &mut self,
        id: &JobId,
        put: JobPut<'_>,
        election: &ElectionName,
        term: Term,
    ) -> Result<Reply, Rejection> {
        self.check_term(election, term)?;
        // The caller's rights were checked for a new job, so `must_be_new` has to refuse a running one.
        if put.details.must_be_new || self.job_of(id, None).is_err() {
            return self.put_job(id, put);
        }

        let patch = JobPatch {
            job_master_id: Some(put.job_master_id),
            lease_ms: put.lease_ms.map(Some),
            ..JobPatch::default()
        };
        self.write_job(id, None, &JobWrite::Patch(patch))
    }

    /// Refuses a queue that cannot have jobs.
    pub(crate) fn check_leaf(&self, queue: &QueueName) -> Result<(), Rejection> {
        if !self.state.queues.contains_key(queue) {
            return Err(Rejection::UnknownQueue(queue.clone()));
        }
        if self.state.has_child_queues(queue) {
            return Err(invalid("queue", &format!("`{queue}` has child queues; only leaves have jobs")));
        }
        Ok(())
    }

    pub(crate) fn check_priority(&self, leaf: &QueueName, priority: i32) -> Result<(), Rejection> {
        for (name, queue) in self.state.queue_path(leaf) {
            if let Some(max) = queue.policy.priority_max.filter(|max| priority > *max) {
                return Err(invalid(
                    "priority",
                    &format!("at most {max}, the priority_max of queue `{name}`"),
                ));
            }
        }
        Ok(())
    }

    /// The job's record after a put, merged with that of a running job. A finished job keeps only its
    /// version, so that late declarations of its old job master are refused.
    fn job_put(&self, put: JobPut<'_>, epoch: Epoch, known: Option<Arc<Job>>) -> Job {
        let requirements_version = known.as_ref().map(|known| known.requirements_version).unwrap_or_default();
        let mut job = known.filter(|known| known.is_registered()).map_or_else(
            || Job {
                queue: put.queue.clone(),
                priority: 0,
                job_master_id: None,
                lease_ms: None,
                epoch,
                phase: JobPhase::Running,
                requirements_version,
                requirements: BTreeMap::new(),
                allocations: CowSet::default(),
                usage: Usage::default(),
                created_at: self.state.now,
                batch: None,
                uploads: BTreeMap::new(),
                earlier_tokens: (self.state.feature_level() >= FeatureLevel::THREE)
                    .then_some(self.state.counters.fencing_token),
                owner: put.details.owner.clone(),
                is_owned_by_user: put.details.is_owned_by_user,
                has_private_env: false,
                has_run: false,
                name: None,
                images: BTreeMap::new(),
            },
            Arc::unwrap_or_clone,
        );
        job.queue = put.queue.clone();
        job.priority = put.priority;
        job.job_master_id = put.job_master_id;
        job.lease_ms = put.lease_ms;
        job.epoch = epoch;
        job.has_private_env |= put.details.hides_env;
        if let Some(name) = &put.details.name {
            job.name.clone_from(name);
        }
        job
    }

    pub(crate) fn write_job(
        &mut self,
        id: &JobId,
        speaker: Option<&JobMasterId>,
        write: &JobWrite,
    ) -> Result<Reply, Rejection> {
        if let JobWrite::Patch(patch) = write {
            self.check_details(id, &patch.details)?;
        }
        let known = self.state.jobs.get(id).ok_or_else(|| Rejection::UnknownJob(id.clone()))?;
        if speaker.is_some() && speaker != known.job_master_id.as_ref() {
            return Err(Rejection::StaleJobMaster(id.clone()));
        }
        match write {
            JobWrite::Release(allocations) => self.release(id, allocations),
            JobWrite::Delete => self.delete_job(id),
            JobWrite::Patch(patch) => {
                let (job, patch) = (self.job_of(id, None)?, patch.clone());
                let queue = patch.queue.unwrap_or_else(|| job.queue.clone());
                let put = JobPut {
                    queue: &queue,
                    priority: patch.priority.unwrap_or(job.priority),
                    job_master_id: patch.job_master_id.unwrap_or_else(|| job.job_master_id.clone()),
                    lease_ms: patch.lease_ms.unwrap_or(job.lease_ms),
                    details: &patch.details,
                };
                self.put_job(id, put)
            }
        }
    }

    /// Deleting a finished job succeeds and changes nothing.
    pub(crate) fn delete_job(&mut self, id: &JobId) -> Result<Reply, Rejection> {
        let job = self.state.jobs.get(id).ok_or_else(|| Rejection::UnknownJob(id.clone()))?;
        if job.is_registered() {
            if let Some(reader) = self.state.indexes.readers.get(id).and_then(|all| all.iter().next()) {
                let problem =
                    format!("job `{reader}` still needs the results of `{id}`; cancel `{reader}` first");
                return Err(crate::apply::shape::invalid("job_id", &problem));
            }
            self.finish_job(id, JobEnd::Deleted);
        }
        Ok(Reply::Done)
    }

    pub(crate) fn expire_job(&mut self, id: &JobId, epoch: Epoch) -> Result<Reply, Rejection> {
        let current = self.job_of(id, None)?.epoch;
        if current != epoch {
            return Err(Rejection::StaleEpoch { given: epoch, current });
        }
        self.finish_job(id, JobEnd::LeaseExpired);
        Ok(Reply::Done)
    }

    pub(crate) fn finish_job(&mut self, id: &JobId, reason: JobEnd) {
        let at = self.state.now;
        if self.batch_of(id).is_some() {
            self.change_batch(id, |batch| {
                batch.end(at);
                batch.expires_at = None;
            });
        }
        let record = self.state.jobs.get_mut(id).expect("only a known job is finished");
        let held: Vec<_> = record.allocations.iter().copied().collect();
        // Clear the requirements first, so that they do not become pending while the slots end.
        self.state.indexes.remove_job(id, record);
        let job = Arc::make_mut(record);
        job.requirements.clear();
        let uploads = std::mem::take(&mut job.uploads).into_keys().collect();
        self.state.indexes.add_job(id, job);
        let queue = job.queue.clone();
        self.drop_unused_inputs(uploads);
        self.end_allocations(held, &EndReason::JobFinished);
        self.count_job(&queue, |jobs| jobs.checked_sub(1));
        let job = Arc::make_mut(self.state.jobs.get_mut(id).expect("it was there a moment ago"));
        job.phase = JobPhase::Finished { at, reason };
        self.state.indexes.add_job(id, job);
        self.events.push(Event::JobFinished { id: id.clone(), reason });
        self.cancel_revocations(id);
    }

    /// Removes a finished job.
    pub(crate) fn forget_job(&mut self, id: &JobId) {
        let job = self.state.jobs.remove(id).expect("only a known job is forgotten");
        self.state.indexes.remove_job(id, &job);
        self.state.attempts.remove_job(id);
        self.events.push(Event::JobForgotten { id: id.clone() });
    }

    /// Returns a running job, if `speaker` may act as its job master. `None` is always allowed.
    pub(crate) fn job_of(&self, id: &JobId, speaker: Option<&JobMasterId>) -> Result<&Job, Rejection> {
        let job = self.state.jobs.finder().find(id).map(|(_, job)| job).filter(|job| job.is_registered());
        let job = job.ok_or_else(|| Rejection::UnknownJob(id.clone()))?;
        if speaker.is_some() && speaker != job.job_master_id.as_ref() {
            return Err(Rejection::StaleJobMaster(id.clone()));
        }
        Ok(job)
    }

    pub(crate) fn count_job(&mut self, queue: &QueueName, change: impl FnOnce(u64) -> Option<u64>) {
        let queue: &mut Queue = self.state.queues.get_mut(queue).expect("a running job's queue exists");
        queue.jobs = change(queue.jobs).expect("running jobs are counted in and out once");
    }
}
