//! Tells agents that a task is going to be stopped, so that it can save its work.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::{
    Allocation, AllocationId, Condition, FeatureLevel, JobId, State, StopNotice, TaskManager, TaskManagerId,
};

impl State {
    /// Why the work of an allocation is going to be stopped. All members of a gang have the same notice.
    pub fn stop_notice(&self, allocation: &Allocation) -> Option<StopNotice> {
        let batch = self.jobs.get(&allocation.job).and_then(|job| job.batch.as_ref());
        let of_gang = allocation.batch_task().and(batch).and_then(|batch| batch.gang_notice);
        self.own_notice(allocation).max(of_gang)
    }

    fn own_notice(&self, allocation: &Allocation) -> Option<StopNotice> {
        let machine = self.task_managers.get(&allocation.task_manager)?;
        // A drain without a deadline stops nothing.
        let is_draining = matches!(machine.condition, Condition::Draining { deadline: Some(_) });
        let preemption = allocation.revocation.as_ref().map(|_| StopNotice::Preemption);
        preemption.or(is_draining.then_some(StopNotice::Drain))
    }

    /// The time between SIGTERM and SIGKILL of a launched process on `machine`.
    pub(crate) fn stop_grace_ms(&self, machine: &TaskManager, id: AllocationId) -> Option<u64> {
        let launch = self.allocations.get(&id)?.work.as_ref()?.launch.as_ref()?;
        let of_job = launch.stop_grace_ms().filter(|_| self.feature_level() >= FeatureLevel::FOUR);
        of_job.or_else(|| machine.status.capabilities.as_ref()?.stop_graces_ms.get(&launch.launcher).copied())
    }
}

impl Transaction<'_> {
    /// A drain of `machine` has begun or ended.
    pub(crate) fn note_drain_change(&mut self, machine: &TaskManagerId) {
        let Some(known) = self.state.task_managers.get(machine) else { return };
        let held = known.slots.allocations().filter_map(|id| self.state.allocations.get(id));
        let jobs: Vec<_> = held.filter(|held| held.task.is_some()).map(|held| held.job.clone()).collect();
        if !jobs.is_empty() && self.state.feature_level() >= FeatureLevel::FOUR {
            self.renew_generation(machine);
            self.changed_notices.extend(jobs);
        }
    }

    /// Passes the notices that this command has changed to the other members of their gangs.
    pub(crate) fn settle_notices(&mut self) {
        let jobs = std::mem::take(&mut self.changed_notices);
        if self.state.feature_level() >= FeatureLevel::FOUR {
            jobs.iter().for_each(|job| self.settle_gang_notice(job));
        }
    }

    fn settle_gang_notice(&mut self, job: &JobId) {
        let Some(batch) = self.batch_of(job).filter(|batch| batch.is_gang()) else { return };
        let members = || batch.running.values().map(|id| self.allocation(*id));
        let notice = members().filter_map(|member| self.state.own_notice(member)).max();
        if notice == batch.gang_notice {
            return;
        }
        let machines: Vec<_> = members().map(|member| member.task_manager.clone()).collect();
        machines.iter().for_each(|machine| self.renew_generation(machine));
        self.change_work_of(job, |job| {
            job.batch.iter_mut().for_each(|batch| Arc::make_mut(batch).gang_notice = notice);
        });
    }

    /// Makes the agent fetch its allocations again.
    pub(crate) fn renew_generation(&mut self, machine: &TaskManagerId) {
        let generation = self.generation();
        if let Some(known) = self.state.task_managers.get_mut(machine) {
            Arc::make_mut(known).generation = generation;
        }
    }
}
