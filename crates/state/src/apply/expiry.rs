//! Applies deadlines on the logical clock: drains, unconfirmed grants and tombstones.
//!
//! One command does a bounded amount of work. The remainder stays due, so `State::due_at` triggers another
//! command. Lease expiry needs heartbeats and is the leader's job.

use super::Transaction;
use crate::allocation::EndReason;
use crate::ids::{JobId, TaskManagerId};
use crate::limits;
use crate::outcome::{Rejection, Reply};
use crate::task_manager::Condition;

impl Transaction<'_> {
    pub(super) fn expire_due(&mut self) -> Result<Reply, Rejection> {
        let mut count = 0;
        while count < limits::EXPIRED_PER_COMMAND_MAX && self.expire_one() {
            count += 1;
        }
        Ok(Reply::Expired { count: u32::try_from(count).expect("the bound fits 32 bits") })
    }

    /// Ends one thing that is due; `false` if there is none.
    fn expire_one(&mut self) -> bool {
        self.expire_drain()
            || self.expire_unconfirmed()
            || self.expire_tombstone()
            || self.expire_deadline()
            || self.expire_hold_back()
            || self.expire_job_timer()
            || self.expire_begin()
            || self.expire_quarantine()
            || self.expire_history()
            || self.expire_notification()
    }

    fn expire_drain(&mut self) -> bool {
        let now = self.state.now;
        let Some((_, id)) = self.state.indexes.drains.first().filter(|(deadline, _)| *deadline <= now) else {
            return false;
        };
        let record = self.state.task_managers.get(id).expect("a TaskManager that drains is known");
        let running = record.slots.allocations().find(|held| self.allocation(**held).stopping().is_none());
        match running.copied() {
            Some(allocation) => self.evict(allocation, EndReason::DrainDeadline),
            None => self.set_condition(&id.clone(), Condition::Draining { deadline: None }),
        }
        true
    }

    fn expire_unconfirmed(&mut self) -> bool {
        let oldest = self.state.indexes.oldest_unconfirmed(self.state);
        let Some((id, _)) = oldest.filter(|(_, due)| *due <= self.state.now) else { return false };
        self.evict(id, EndReason::ConfirmTimeout);
        true
    }

    fn expire_tombstone(&mut self) -> bool {
        if let Some(id) = self.due_task_manager() {
            self.forget_task_manager(&id);
            return true;
        }
        if let Some(id) = self.due_job() {
            self.forget_job(&id);
            return true;
        }
        false
    }

    fn due_task_manager(&self) -> Option<TaskManagerId> {
        let (since, id) = self.state.indexes.lost.first()?;
        (since.after(self.state.settings.tombstone_retention_ms) <= self.state.now).then(|| id.clone())
    }

    fn due_job(&self) -> Option<JobId> {
        let (at, id) = self.state.indexes.finished.first()?;
        (at.after(self.state.settings.tombstone_retention_ms) <= self.state.now).then(|| id.clone())
    }
}
