//! Applies revocations: the notice, its withdrawal, and the end of an allocation at its deadline.

use std::sync::Arc;

use uuid::Uuid;

use crate::apply::Transaction;
use crate::apply::shape::check_length;
use crate::{AllocationId, EndReason, Event, JobId, Rejection, Reply, Revocation, RevocationCause, limits};

impl Transaction<'_> {
    pub(crate) fn revoke(
        &mut self,
        victims: &[AllocationId],
        for_job: &JobId,
        cause: RevocationCause,
        grace_ms: u64,
    ) -> Result<Reply, Rejection> {
        check_length("allocations", victims.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        self.job_of(for_job, None)?;
        let revocation =
            Arc::new(Revocation { at: self.state.now.after(grace_ms), for_job: for_job.clone(), cause });
        for id in victims {
            if self
                .state
                .allocations
                .get(id)
                .is_none_or(|victim| victim.revocation.is_some() || victim.stopping().is_some())
            {
                continue;
            }
            // The notice keeps the asker's claim while kept work stops.
            if grace_ms > 0 || self.allocation(*id).sole_copy_kept_for_ms().is_some() {
                self.set_revocation(*id, Some(revocation.clone()));
            }
            if grace_ms == 0 {
                self.evict(*id, EndReason::Revoked(revocation.clone()));
            }
        }
        Ok(Reply::Done)
    }

    pub(crate) fn cancel_revocations(&mut self, for_job: &JobId) -> Reply {
        let from_first = self.state.indexes.revoked.range((for_job.clone(), AllocationId(Uuid::nil()))..);
        let victims: Vec<_> = from_first.take_while(|(job, _)| job == for_job).map(|(_, id)| *id).collect();
        for id in victims {
            self.set_revocation(id, None);
        }
        Reply::Done
    }

    pub(crate) fn withdraw_notices(&mut self, spared: &[AllocationId]) -> Result<Reply, Rejection> {
        check_length("allocations", spared.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        for id in spared {
            if self.state.allocations.get(id).is_some_and(|victim| victim.revocation.is_some()) {
                self.set_revocation(*id, None);
            }
        }
        Ok(Reply::Done)
    }

    fn set_revocation(&mut self, id: AllocationId, revocation: Option<Arc<Revocation>>) {
        let generation = self.generation();
        let allocation = Arc::make_mut(self.state.allocations.get_mut(&id).expect("the victim lives"));
        let at = revocation.as_ref().map(|revocation| revocation.at);
        self.state.indexes.remove_allocation(id, allocation);
        allocation.revocation = revocation;
        self.state.indexes.add_allocation(id, allocation);
        let (job, task_manager) = (allocation.job.clone(), allocation.task_manager.clone());
        // The agent sees the deadline in its next list.
        let record =
            self.state.task_managers.get_mut(&task_manager).expect("an allocation's TaskManager is known");
        Arc::make_mut(record).generation = generation;
        self.changed_notices.insert(job.clone());
        self.events.push(Event::AllocationRevoking { id, job, task_manager, at });
    }

    /// Ends the allocations of the earliest deadline, if it has passed. They end together, because they may
    /// be one gang.
    pub(crate) fn expire_deadline(&mut self) -> bool {
        let deadlines = &self.state.indexes.deadlines;
        let Some(&(first, _)) = deadlines.iter().next().filter(|(at, _)| *at <= self.state.now) else {
            return false;
        };
        let due =
            deadlines.iter().take_while(|(at, _)| *at == first).take(limits::ALLOCATIONS_PER_REQUEST_MAX);
        for id in due.map(|(_, id)| *id).collect::<Vec<_>>() {
            let allocation = self.allocation(id);
            if allocation.unreachable_until().is_some() {
                self.end_stopped(id, EndReason::TaskManagerLost);
                continue;
            }
            let revocation = allocation.revocation.clone().filter(|revocation| revocation.at == first);
            self.evict(id, revocation.map_or(EndReason::MaxDuration, EndReason::Revoked));
        }
        true
    }
}
