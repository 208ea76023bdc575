//! Changes the time limit of a job's tasks, also while they run.
//!
//! The limit of a running task still counts from its start, so a limit that has already passed stops it.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::invalid;
use crate::entities::capacity::queue_limits::TIME_MIN_MS;
use crate::{AllocationId, Event, JobId, Rejection, Reply};

impl Transaction<'_> {
    pub(crate) fn set_time_limit(&mut self, id: &JobId, limit_ms: Option<u64>) -> Result<Reply, Rejection> {
        let job = self.job_of(id, None)?;
        let is_running_task = |slot: &AllocationId| {
            let slot = self.allocation(*slot);
            slot.task.is_some() && slot.stopping().is_none()
        };
        let running: Vec<_> = job.allocations.iter().copied().filter(is_running_task).collect();
        match &job.batch {
            Some(batch) if batch.ended_at.is_some() => {
                let problem = format!("the batch of job `{id}` has ended; a retry can have a new time limit");
                return Err(invalid("job_id", &problem));
            }
            None if running.is_empty() => {
                return Err(invalid("job_id", &format!("job `{id}` has no batch, and no task that runs")));
            }
            _ => {}
        }
        if limit_ms.is_some_and(|ms| ms < TIME_MIN_MS) {
            return Err(invalid("time", "at least 100ms"));
        }
        self.state.check_time_limit(&job.queue, limit_ms)?;

        if job.batch.is_some() {
            self.change_batch(id, |batch| batch.set_time_limit(limit_ms));
            self.update_slot_terms(id);
        }
        for slot in running {
            self.set_slot_time_limit(slot, limit_ms);
        }
        self.events.push(Event::JobPut { id: id.clone() });
        Ok(Reply::Done)
    }

    fn set_slot_time_limit(&mut self, id: AllocationId, limit_ms: Option<u64>) {
        let allocation = Arc::make_mut(self.state.allocations.get_mut(&id).expect("the job holds it"));
        self.state.indexes.remove_allocation(id, allocation);
        Arc::make_mut(allocation.work.get_or_insert_default()).max_duration_ms = limit_ms;
        self.state.indexes.add_allocation(id, allocation);

        let machine = allocation.task_manager.clone();
        self.renew_generation(&machine);
    }
}
