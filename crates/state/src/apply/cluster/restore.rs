//! Keeps a restored cluster from repeating what the old cluster did after the backup.
//!
//! These changes are in no log: a restore makes them before it writes the new cluster's first snapshot.

use std::collections::BTreeSet;

use crate::apply::Transaction;
use crate::schedules::RESTORE_PAUSE;
use crate::{AllocationPhase, EndReason, FeatureLevel, State};

impl State {
    /// This state with its unfinished batches on hold, and its schedules and pools paused.
    pub fn with_work_on_hold(mut self) -> Self {
        let mut transaction = Transaction {
            revision: self.revision,
            state: &mut self,
            events: &mut Vec::new(),
            changed_batches: BTreeSet::new(),
            changed_notices: BTreeSet::new(),
            changed_rollouts: BTreeSet::new(),
        };
        transaction.hold_batches();
        transaction.pause_schedules();
        transaction.withdraw_unconfirmed_work();
        transaction.settle_batches();
        transaction.settle_notices();

        // The cluster that the backup came from may still run, and use the pools' workers.
        self.pools.pause(|id| self.task_managers.contains_key(id));
        self.rebuild_indexes();
        self
    }

    /// The numbers of the batches and of the schedules that still wait after a restore.
    pub fn waiting_since_restore(&self) -> (usize, usize) {
        let stopped = self.schedule_index().missing_runs.iter().filter_map(|name| self.schedules().get(name));
        let schedules = stopped.filter(|schedule| schedule.is_paused_by_restore()).count();
        (self.indexes.held_by_restore.len(), schedules)
    }
}

impl Transaction<'_> {
    /// A batch that its user has put on hold keeps that hold.
    fn hold_batches(&mut self) {
        let open = self.state.jobs.iter().filter(|(_, job)| {
            job.batch.as_ref().is_some_and(|batch| batch.ended_at.is_none() && !batch.controls.is_held)
        });
        for id in open.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            // Level 3 has batches, but cannot store a hold. Raising the level never fails.
            if self.state.feature_level() < FeatureLevel::FOUR {
                let _ = self.raise_feature_level(FeatureLevel::FOUR);
            }
            self.change_batch(&id, |batch| batch.controls.hold_for_restore());
        }
    }

    fn pause_schedules(&mut self) {
        let running = self.state.schedules().iter().filter(|(_, schedule)| schedule.pause.is_none());
        for name in running.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.pause_schedule(&name, RESTORE_PAUSE);
        }
    }

    /// An agent never starts a confirmed allocation again, but a restarted agent starts an unconfirmed one.
    /// Only the replicas of a service are meant to run again.
    fn withdraw_unconfirmed_work(&mut self) {
        let unconfirmed = self.state.allocations.iter().filter(|(_, allocation)| {
            let is_replica = allocation.requirement.is_some() && allocation.batch_task().is_none();
            allocation.phase == AllocationPhase::Pending && allocation.launch().is_some() && !is_replica
        });
        for id in unconfirmed.map(|(id, _)| *id).collect::<Vec<_>>() {
            // The end of one allocation can end others.
            if self.state.allocations.contains_key(&id) {
                self.evict(id, EndReason::Released);
            }
        }
    }
}
