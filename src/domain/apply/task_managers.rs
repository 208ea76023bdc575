//! Applies TaskManager commands: registration, loss, cordon, drain and confirmation.
//!
//! - Each registration is one epoch with a fixed offer.
//! - A restarted process inherits only the slots that it resumes (`disconnect`).
//! - An operator's cordon or drain survives restart and loss.

use std::sync::Arc;

use super::Transaction;
use super::disconnect::Adopted;
use super::health::inherited_status;
use super::shape::{check_devices, check_labels, check_length, check_offer, check_room, cut_reason, invalid};
use crate::codec::FeatureLevel;
use crate::domain::allocation::{AllocationPhase, EndReason, FailureCause};
use crate::domain::constraint::Labels;
use crate::domain::event::Event;
use crate::domain::ids::{AllocationId, Epoch, LogicalTime, TaskManagerId, TaskManagerSession};
use crate::domain::limits;
use crate::domain::model::cordons::KeptCordon;
use crate::domain::outcome::{Rejection, Reply};
use crate::domain::task_manager::{Condition, Offer, TaskManager};
use crate::domain::{Capabilities, Exit, Health, MachineHealth, Resumption, WorkerStatus};

/// What a TaskManager says of itself when it registers.
pub(super) struct Registration<'a> {
    pub(super) session: &'a TaskManagerSession,
    pub(super) address: &'a Arc<str>,
    pub(super) offer: &'a Offer,
    pub(super) labels: &'a Labels,
    pub(super) capabilities: &'a Capabilities,
    pub(super) resumes: Option<&'a Resumption>,
}

impl Registration<'_> {
    fn check(&self) -> Result<(), Rejection> {
        check_length("address", self.address.len(), limits::ADDRESS_BYTES_MAX)?;
        check_length(
            "host",
            self.capabilities.host.as_deref().map_or(0, str::len),
            limits::ADDRESS_BYTES_MAX,
        )?;
        check_labels("labels", self.labels)?;
        check_offer(self.offer)?;
        check_length("launchers", self.capabilities.launchers.len(), limits::LAUNCHERS_MAX)?;
        check_length("stop_graces", self.capabilities.stop_graces_ms.len(), limits::LAUNCHERS_MAX)?;
        check_devices("devices", &self.capabilities.devices)?;
        if let Some(Resumption { sessions, allocations }) = self.resumes {
            check_length("resumes.session_ids", sessions.len(), limits::RESUMED_SESSIONS_MAX)?;
            check_length("resumes.allocation_ids", allocations.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        }
        Ok(())
    }

    /// The capabilities as the record keeps them.
    fn stored_capabilities(&self) -> Option<Arc<Capabilities>> {
        let capabilities = Capabilities { devices: Vec::new(), host: None, ..self.capabilities.clone() };
        (capabilities != Capabilities::default()).then(|| Arc::new(capabilities))
    }
}

impl Transaction<'_> {
    pub(super) fn register_task_manager(
        &mut self,
        id: &TaskManagerId,
        registration: Registration<'_>,
    ) -> Result<Reply, Rejection> {
        registration.check()?;
        self.check_worker_may_register(id)?;
        let capabilities = &self.with_queues_of_pool(id, registration.capabilities)?;
        let registration = Registration { capabilities, ..registration };
        let is_new_session =
            self.state.task_managers.get(id).is_none_or(|known| known.session != *registration.session);
        let created = match self.state.task_managers.get(id) {
            Some(known) if known.session == *registration.session && !known.is_lost() => {
                if known.offer != *registration.offer {
                    return Err(invalid(
                        "slots",
                        "what a TaskManager offers can not change within one session_id",
                    ));
                }
                if known.status.devices() != registration.capabilities.devices {
                    return Err(invalid(
                        "devices",
                        "the devices of a TaskManager can not change within one session_id",
                    ));
                }
                self.describe(id, &registration);
                false
            }
            // A restarted agent has a new session, so a displaced session that returns is a second living
            // agent.
            Some(known) if !known.is_lost() && known.status.displaced.contains(registration.session) => {
                return Err(Rejection::TaskManagerIdInUse(id.clone()));
            }
            Some(known) => {
                let adopted = self.adoptable(id, known, &registration)?;
                let held: Vec<_> = known.slots.allocations().copied().collect();
                let mut status = WorkerStatus::default();
                if self.state.feature_level() >= FeatureLevel::TWO {
                    let is_new_session = known.session != *registration.session;
                    status = inherited_status(
                        known,
                        is_new_session,
                        held.len() > adopted.slots.len(),
                        self.state.now,
                    );
                    status.owner = known.status.owner.clone().filter(|_| !adopted.slots.is_empty());
                    status.whole_charge =
                        known.status.whole_charge.clone().filter(|_| status.owner.is_some());
                }
                self.hand_over(held, &adopted);
                self.admit(id, &registration, status, adopted);
                true
            }
            None => {
                check_room("TaskManagers", self.state.task_managers.len(), limits::TASK_MANAGERS_MAX)?;
                self.admit(id, &registration, WorkerStatus::default(), Adopted::nothing(&registration));
                true
            }
        };
        self.note_registered_health(id, is_new_session);
        self.note_registered_launchers(id);
        self.note_worker_registered(id, registration.capabilities);
        let record = self.state.task_managers.get(id).expect("it has just registered");
        let (epoch, generation) = (record.epoch, record.generation);
        Ok(Reply::TaskManagerRegistered { created, epoch, generation, allocations: self.state.assigned(id) })
    }

    /// Checks the queues that a TaskManager names, and adds those of its pool and its launchers' images.
    fn with_queues_of_pool(
        &self,
        id: &TaskManagerId,
        given: &Capabilities,
    ) -> Result<Capabilities, Rejection> {
        check_length("launcher_queues", given.kept_for.launchers.len(), limits::LAUNCHERS_MAX)?;
        given
            .kept_for
            .sets()
            .try_for_each(|set| check_length("queues", set.len(), limits::KEPT_QUEUES_MAX))?;
        let (mut capabilities, worker) = (given.clone(), self.state.pools().workers().get(id));
        capabilities.kept_for.pool = worker.map(|worker| worker.template.queues.clone()).unwrap_or_default();
        let rules = self.details.launchers.iter().flat_map(|rules| rules.iter());
        let with_images = rules.filter_map(|(name, rule)| Some((name.clone(), rule.usable_images()?)));
        capabilities.kept_for.images = with_images.collect();
        Ok(capabilities)
    }

    /// Takes over address and labels of the same registration, and from level 3 on its launchers.
    fn describe(&mut self, id: &TaskManagerId, registration: &Registration<'_>) {
        let capabilities = registration.stored_capabilities();
        let takes_capabilities = self.state.feature_level() >= FeatureLevel::THREE;
        let record = self.state.task_managers.get_mut(id).expect("it is registered");
        let has_new_capabilities = takes_capabilities && record.status.capabilities != capabilities;
        if record.address == *registration.address
            && record.labels == *registration.labels
            && !has_new_capabilities
            && record.status.host == registration.capabilities.host
        {
            return;
        }
        let record = Arc::make_mut(record);
        record.address = registration.address.clone();
        record.labels = registration.labels.clone();
        record.status.host.clone_from(&registration.capabilities.host);
        if has_new_capabilities {
            (record.status.capabilities, record.registered_in) = (capabilities, self.revision);
        }
        self.state.indexes.capacity.update(id, record);
        self.events.push(Event::TaskManagerChanged { id: id.clone(), condition: record.condition });
    }

    /// Begins a new registration of a TaskManager that holds only what is `adopted`.
    fn admit(
        &mut self,
        id: &TaskManagerId,
        registration: &Registration<'_>,
        mut status: WorkerStatus,
        adopted: Adopted,
    ) {
        let devices = &registration.capabilities.devices;
        status.capabilities = registration.stored_capabilities();
        status.device_room = adopted.device_room;
        status.host.clone_from(&registration.capabilities.host);
        status.devices = (!devices.is_empty()).then(|| devices.as_slice().into());
        let epoch = self.state.counters.epoch.next();
        self.state.counters.epoch = epoch;
        let known = self.state.task_managers.get(id).cloned();
        let condition = match &known {
            None => {
                self.state.level_2.kept_cordons.remove(id).map_or(Condition::Active, |kept| kept.condition)
            }
            Some(known) if known.is_lost() => match known.returns_as {
                Some(Condition::Drained) if !adopted.slots.is_empty() => {
                    Condition::Draining { deadline: known.status.drain_deadline }
                }
                condition => condition.unwrap_or(Condition::Active),
            },
            Some(known) => known.condition,
        };
        let record = TaskManager {
            session: registration.session.clone(),
            epoch,
            address: registration.address.clone(),
            offer: registration.offer.clone(),
            labels: registration.labels.clone(),
            condition,
            returns_as: None,
            generation: self.generation(),
            slots: adopted.slots,
            free: adopted.free,
            registered_at: self.state.now,
            registered_in: self.revision,
            status,
        };
        match known {
            None => self.state.indexes.add_task_manager(id, &record),
            Some(known) => self.state.indexes.replace_task_manager(id, &known, &record),
        }
        self.state.task_managers.insert(id.clone(), Arc::new(record));
        self.events.push(Event::TaskManagerRegistered { id: id.clone(), epoch });
        self.finish_drain(id);
    }

    /// An operator removes a TaskManager. Its tasks start again when an agent that still answers has stopped
    /// them. For a silent one, the operator vouches.
    pub(super) fn remove_task_manager(&mut self, id: &TaskManagerId) -> Result<Reply, Rejection> {
        let known = self.task_manager(id)?;
        let answers = !known.is_lost() && known.status.health != Health::Suspect;
        let is_sole_copy = |held: &&AllocationId| self.allocation(**held).sole_copy_kept_for_ms().is_some();
        let graces = known.slots.allocations().filter(is_sole_copy);
        let grace_ms = graces.filter_map(|held| self.state.stop_grace_ms(known, *held)).max();
        let noticed_at = self.state.now.after_at_least(self.state.settings.heartbeat_timeout_ms);
        self.details.may_run_until = grace_ms.filter(|_| answers).map(|ms| noticed_at.after_at_least(ms));
        self.deregister_task_manager(id)
    }

    fn deregister_task_manager(&mut self, id: &TaskManagerId) -> Result<Reply, Rejection> {
        let held: Vec<_> = self.task_manager(id)?.slots.allocations().copied().collect();
        self.end_allocations(held, &EndReason::TaskManagerLeft);
        self.forget_task_manager(id);
        Ok(Reply::Done)
    }

    /// As [`Self::deregister_task_manager`], if `epoch` is the current registration.
    pub(super) fn leave_task_manager(
        &mut self,
        id: &TaskManagerId,
        epoch: Epoch,
    ) -> Result<Reply, Rejection> {
        self.registered(id, epoch)?;
        self.deregister_task_manager(id)
    }

    /// Removes a TaskManager that holds nothing. From level 2 on, its cordon or drain is kept.
    pub(super) fn forget_task_manager(&mut self, id: &TaskManagerId) {
        let record = self.state.task_managers.remove(id).expect("only a known TaskManager is forgotten");
        self.state.indexes.remove_task_manager(id, &record);
        self.set_machine_health(id, MachineHealth::default());
        self.state.extension.launchers.remove(id);
        if self.state.feature_level() >= FeatureLevel::TWO
            && let Some(condition) = record.condition_on_return()
        {
            self.state
                .level_2
                .kept_cordons
                .insert(id, KeptCordon { condition, absent_since: self.state.now });
        }
        self.events.push(Event::TaskManagerRemoved { id: id.clone() });
    }

    /// Changes how an absent TaskManager returns, if its cordon is kept.
    fn change_kept_cordon(&mut self, id: &TaskManagerId, condition: Condition) -> Result<Reply, Rejection> {
        let cordons = &mut self.state.level_2.kept_cordons;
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

    pub(super) fn expire_task_manager(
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
    pub(super) fn cordon(&mut self, id: &TaskManagerId) -> Result<Reply, Rejection> {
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

    pub(super) fn uncordon(&mut self, id: &TaskManagerId) -> Result<Reply, Rejection> {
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
    pub(super) fn drain(&mut self, id: &TaskManagerId, deadline_ms: Option<u64>) -> Result<Reply, Rejection> {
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
    pub(super) fn report(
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
    pub(super) fn end_not_held(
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

    fn activate(&mut self, task_manager: &TaskManagerId, id: AllocationId) -> bool {
        let held = self.state.allocations.get_mut(&id).filter(|held| held.task_manager == *task_manager);
        let Some(allocation) = held else { return false };
        if allocation.phase == AllocationPhase::Pending {
            let allocation = Arc::make_mut(allocation);
            if allocation.is_pulling() {
                // Its time limit starts now.
                self.state.indexes.remove_allocation(id, allocation);
                allocation.granted_at = self.state.now;
                allocation.phase = AllocationPhase::Active;
                self.state.indexes.add_allocation(id, allocation);
            }
            allocation.phase = AllocationPhase::Active;
            self.state.indexes.unconfirmed.remove(&id);
            self.events.push(Event::AllocationActive { id });
        }
        true
    }

    /// Changes the condition of a known TaskManager.
    pub(super) fn set_condition(&mut self, id: &TaskManagerId, condition: Condition) {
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

    pub(super) fn task_manager(&self, id: &TaskManagerId) -> Result<&TaskManager, Rejection> {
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
    pub(super) fn living(&self, id: &TaskManagerId, epoch: Epoch) -> Result<(), Rejection> {
        if self.registered(id, epoch)?.is_lost() {
            return Err(Rejection::UnknownTaskManager(id.clone()));
        }
        Ok(())
    }
}
