//! Applies TaskManager commands: removal, loss, cordon, drain and confirmation.
//!
//! An operator's cordon or drain survives restart and loss.

use std::sync::Arc;

use crate::allocation::{AllocationPhase, EndReason, FailureCause};
use crate::apply::Transaction;
use crate::apply::shape::{check_length, cut_reason};
use crate::apply::workload::attempts::TaskEnd;
use crate::codec::FeatureLevel;
use crate::entities::capacity::cordons::KeptCordon;
use crate::event::Event;
use crate::ids::{AllocationId, Epoch, LogicalTime, TaskManagerId};
use crate::outcome::{Rejection, Reply};
use crate::task_manager::{Condition, TaskManager};
use crate::{Exit, Health, MachineHealth, limits};

impl Transaction<'_> {
    /// An operator removes a TaskManager. Its tasks start again when an agent that still answers has stopped
    /// them. For a silent one, the operator vouches.
    pub(crate) fn remove_task_manager(&mut self, id: &TaskManagerId) -> Result<Reply, Rejection> {
        let known = self.task_manager(id)?;
        let answers = !known.is_lost() && known.status.health != Health::Suspect;
        let is_sole_copy = |held: &&AllocationId| self.allocation(**held).sole_copy_kept_for_ms().is_some();
        let graces = known.slots.allocations().filter(is_sole_copy);
        let grace_ms = graces.filter_map(|held| self.state.stop_grace_ms(known, *held)).max();
        let noticed_at = self.state.now.after_at_least(self.state.settings.heartbeat_timeout_ms);
        let may_run_until = if answers { grace_ms.map(|ms| noticed_at.after_at_least(ms)) } else { None };
        self.deregister_task_manager(id, may_run_until)
    }

    fn deregister_task_manager(
        &mut self,
        id: &TaskManagerId,
        may_run_until: Option<LogicalTime>,
    ) -> Result<Reply, Rejection> {
        let held: Vec<_> = self.task_manager(id)?.slots.allocations().copied().collect();
        self.end_allocations_with(
            held,
            &EndReason::TaskManagerLeft,
            TaskEnd { may_run_until, ..TaskEnd::default() },
        );
        self.forget_task_manager(id);
        Ok(Reply::Done)
    }

    /// As [`Self::deregister_task_manager`], if `epoch` is the current registration.
    pub(crate) fn leave_task_manager(
        &mut self,
        id: &TaskManagerId,
        epoch: Epoch,
    ) -> Result<Reply, Rejection> {
        self.registered(id, epoch)?;
        self.deregister_task_manager(id, None)
    }

    /// Removes a TaskManager that holds nothing. From level 2 on, its cordon or drain is kept.
    pub(crate) fn forget_task_manager(&mut self, id: &TaskManagerId) {
        let record = self.state.task_managers.remove(id).expect("only a known TaskManager is forgotten");
        self.state.indexes.remove_task_manager(id, &record);
        if let Some(health) = &record.machine_health {
            self.change_quarantine(id, health, &mut MachineHealth::default());
        }
        self.state.machine_kinds = Default::default();
        if self.state.feature_level() >= FeatureLevel::TWO
            && let Some(condition) = record.condition_on_return()
        {
            self.state.kept_cordons.insert(id, KeptCordon { condition, absent_since: self.state.now });
        }
        self.events.push(Event::TaskManagerRemoved { id: id.clone() });
    }

    /// Changes how an absent TaskManager returns, if its cordon is kept.
    fn change_kept_cordon(&mut self, id: &TaskManagerId, condition: Condition) -> Result<Reply, Rejection> {
        let cordons = &mut self.state.kept_cordons;
        let kept = *cordons.by_id().get(id).ok_or_else(|| Rejection::UnknownTaskManager(id.clone()))?;
        match (kept.condition, condition) {
            (_, Condition::Active) => {
                cordons.remove(id);
            }
            (Condition::Cordoned, Condition::Drained) => cordons.insert(id, KeptCordon { condition, ..kept }),
            _ => return Ok(Reply::Done),
        }
        self.events.push(Event::KeptCordonChanged { id: id.clone(), condition });
        Ok(Reply::Done)
    }

    pub(crate) fn expire_task_manager(
        &mut self,
        id: &TaskManagerId,
        epoch: Epoch,
    ) -> Result<Reply, Rejection> {
        let record = self.registered(id, epoch)?;
        if record.is_lost() {
            return Ok(Reply::Done);
        }
        let held: Vec<_> = record.slots.allocations().copied().collect();
        let returns_as = record.condition_on_return();
        let deadline = if let Condition::Draining { deadline } = record.condition { deadline } else { None };
        self.set_condition(id, Condition::Lost { since: self.state.now });
        self.set_return(id, returns_as);
        self.lose_allocations(held);
        self.keep_drain_deadline(id, deadline);
        Ok(Reply::Done)
    }

    /// A cordon on what takes no slots anyway changes nothing; on a lost TaskManager it waits for its return.
    pub(crate) fn cordon(&mut self, id: &TaskManagerId) -> Result<Reply, Rejection> {
        let Ok(record) = self.task_manager(id) else {
            return self.change_kept_cordon(id, Condition::Cordoned);
        };
        match record.condition {
            Condition::Active => self.set_condition(id, Condition::Cordoned),
            Condition::Lost { .. } if self.task_manager(id)?.returns_as.is_none() => {
                self.set_return(id, Some(Condition::Cordoned));
            }
            _ => {}
        }
        Ok(Reply::Done)
    }

    pub(crate) fn uncordon(&mut self, id: &TaskManagerId) -> Result<Reply, Rejection> {
        self.check_worker_is_not_stopping(id)?;
        let Ok(record) = self.task_manager(id) else { return self.change_kept_cordon(id, Condition::Active) };
        match record.condition {
            Condition::Active => {}
            Condition::Lost { .. } => self.set_return(id, None),
            _ => self.set_condition(id, Condition::Active),
        }
        self.forget_flaps(id);
        self.trust_again(id);
        Ok(Reply::Done)
    }

    /// A second drain replaces the deadline of the first.
    pub(crate) fn drain(&mut self, id: &TaskManagerId, deadline_ms: Option<u64>) -> Result<Reply, Rejection> {
        let Ok(record) = self.task_manager(id) else {
            return self.change_kept_cordon(id, Condition::Drained);
        };
        let deadline = deadline_ms.map(|deadline_ms| self.state.now.after(deadline_ms));
        match record.condition {
            Condition::Drained => {}
            Condition::Lost { .. } => {
                self.set_return(id, Some(Condition::Drained));
                self.keep_drain_deadline(id, deadline);
            }
            _ => {
                self.set_condition(id, Condition::Draining { deadline });
                self.finish_drain(id);
            }
        }
        Ok(Reply::Done)
    }

    /// Ends what does not run, and notes what does. Ids that the TaskManager does not hold are only counted.
    pub(crate) fn report(
        &mut self,
        (id, epoch): (&TaskManagerId, Epoch),
        started: &[AllocationId],
        failed: Vec<(AllocationId, FailureCause, Arc<str>)>,
        exited: &[(AllocationId, Exit)],
    ) -> Result<Reply, Rejection> {
        let named = started.len() + failed.len() + exited.len();
        check_length("allocation_ids", named, limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        self.living(id, epoch)?;
        let (mut active, mut ended, mut unknown) = (0_u32, 0_u32, 0_u32);
        for allocation in started {
            let count = if self.activate(id, *allocation) { &mut active } else { &mut unknown };
            *count = count.saturating_add(1);
        }
        for (allocation, cause, detail) in failed {
            let is_held = self.holds(id, allocation).is_some();
            let count = if is_held { &mut ended } else { &mut unknown };
            *count = count.saturating_add(1);
            if is_held {
                self.end_stopped(allocation, cause.end_reason(cut_reason(&detail)));
            }
        }
        for (allocation, exit) in exited {
            let Some(held) = self.state.allocations.get(allocation).filter(|held| held.task_manager == *id)
            else {
                if self.state.ended_allocation(*allocation).is_some_and(|ended| ended.task_manager == *id) {
                    self.end_bound_leases(*allocation, true);
                }
                unknown += 1;
                continue;
            };
            let tail = &exit.stderr_tail;
            let start = tail.ceil_char_boundary(tail.len().saturating_sub(limits::STDERR_TAIL_BYTES_MAX));
            let exit = Arc::new(Exit { stderr_tail: tail[start..].to_owned(), ..*exit });
            self.end_allocation(
                *allocation,
                EndReason::Exited { exit, requirement: held.requirement.clone() },
            );
            ended += 1;
        }
        self.finish_drain(id);
        Ok(Reply::Confirmed { active, failed: ended, unknown })
    }

    /// Ends what the TaskManager had confirmed and turned out not to hold.
    pub(crate) fn end_not_held(
        &mut self,
        id: &TaskManagerId,
        epoch: Epoch,
        allocations: &[AllocationId],
    ) -> Result<Reply, Rejection> {
        check_length("allocations", allocations.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        self.living(id, epoch)?;
        let (mut ended, mut unknown) = (0_u32, 0_u32);
        for allocation in allocations {
            let ends =
                self.holds(id, *allocation).is_some() && !self.allocation(*allocation).awaits_confirmation();
            let count = if ends { &mut ended } else { &mut unknown };
            *count = count.saturating_add(1);
            if ends {
                self.end_stopped(*allocation, EndReason::NotHeld);
            }
        }
        Ok(Reply::Confirmed { active: 0, failed: ended, unknown })
    }

    /// The phase of an allocation, if it is on this TaskManager.
    fn holds(&self, id: &TaskManagerId, allocation: AllocationId) -> Option<AllocationPhase> {
        let held = self.state.allocations.get(&allocation).filter(|held| held.task_manager == *id);
        held.map(|held| held.phase)
    }

    pub(crate) fn activate(&mut self, task_manager: &TaskManagerId, id: AllocationId) -> bool {
        let held = self.state.allocations.get_mut(&id).filter(|held| held.task_manager == *task_manager);
        let Some(allocation) = held else { return false };
        if allocation.phase == AllocationPhase::Pending {
            let allocation = Arc::make_mut(allocation);
            if allocation.is_preparing() {
                // Its time limit starts now.
                self.state.indexes.remove_allocation(id, allocation);
                allocation.granted_at = self.state.now;
                allocation.phase = AllocationPhase::Active;
                self.state.indexes.add_allocation(id, allocation);
            }
            allocation.phase = AllocationPhase::Active;
            self.state.indexes.unconfirmed.remove(&id);
            self.events.push(Event::AllocationActive { id });
            if let Some(name) = allocation.requirement.clone().filter(|_| allocation.replica.is_some()) {
                self.changed_rollouts.insert((allocation.job.clone(), name));
            }
        }
        true
    }

    /// Changes the condition of a known TaskManager.
    pub(crate) fn set_condition(&mut self, id: &TaskManagerId, condition: Condition) {
        let record = self.state.task_managers.get_mut(id).expect("the TaskManager is known");
        if record.condition == condition {
            return;
        }
        let before = record.clone();
        Arc::make_mut(record).condition = condition;
        self.state.indexes.replace_task_manager(id, &before, record);
        self.events.push(Event::TaskManagerChanged { id: id.clone(), condition });
        if [before.condition, condition].iter().any(|either| matches!(either, Condition::Draining { .. })) {
            self.note_drain_change(id);
        }
    }

    /// A lost TaskManager that returns with its work goes on draining until `deadline`.
    fn keep_drain_deadline(&mut self, id: &TaskManagerId, deadline: Option<LogicalTime>) {
        let record = self.state.task_managers.get_mut(id).expect("the TaskManager is known");
        if !record.slots.is_empty() {
            Arc::make_mut(record).status.drain_deadline = deadline;
        }
    }

    fn set_return(&mut self, id: &TaskManagerId, returns_as: Option<Condition>) {
        let record = self.state.task_managers.get_mut(id).expect("the TaskManager is known");
        if record.returns_as != returns_as {
            Arc::make_mut(record).returns_as = returns_as;
        }
    }

    pub(crate) fn task_manager(&self, id: &TaskManagerId) -> Result<&TaskManager, Rejection> {
        let record = self.state.task_managers.get(id);
        record.map(|record| &**record).ok_or_else(|| Rejection::UnknownTaskManager(id.clone()))
    }

    fn registered(&self, id: &TaskManagerId, epoch: Epoch) -> Result<&TaskManager, Rejection> {
        let record = self.task_manager(id)?;
        if record.epoch == epoch {
            return Ok(record);
        }
        Err(Rejection::StaleEpoch { given: epoch, current: record.epoch })
    }

    /// Refuses what comes of an older registration, or of one that is lost.
    pub(crate) fn living(&self, id: &TaskManagerId, epoch: Epoch) -> Result<(), Rejection> {
        if self.registered(id, epoch)?.is_lost() {
            return Err(Rejection::UnknownTaskManager(id.clone()));
        }
        Ok(())
    }
}
