//! Reference model of slot ownership, written from the documented rules with plain maps.
//!
//! From the accepted commands alone it predicts the live allocations and each new one's slot, id and token.
//! It does not predict refusals, or which allocations a lowered requirement or a deadline ends; it only
//! checks that nothing else ends with them. The `rules_*` tests cover those. From the state it takes only
//! the terms of each grant, which never change.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use slotkeeper_state::{
    AllocationId, AllocationPhase, Capabilities, Command, EndReason, Epoch, Event, FeatureLevel,
    FencingToken, JobId, JobWrite, Offer, Placement, PoolCommand, Reply, RequirementName, State,
    TaskManagerId, TaskManagerSession, WorkerReport,
};

use crate::support::cluster;

/// What is known of a living allocation.
#[derive(Debug, Clone, PartialEq)]
pub struct Held {
    job: JobId,
    line: Option<RequirementName>,
    task_manager: TaskManagerId,
    slot_index: u32,
    token: FencingToken,
    is_confirmed: bool,
    /// The job in whose favour it has notice.
    revoked_for: Option<JobId>,
    is_unreachable: bool,
    is_stopping: bool,
}

/// The newest registration of a TaskManager.
#[derive(Debug)]
struct Registered {
    epoch: Epoch,
    session: TaskManagerSession,
    offer: Offer,
    capabilities: Capabilities,
}

/// Whether the allocation must stay until its work has stopped.
fn is_sole_copy(state: &State, id: &AllocationId) -> bool {
    let terms = state.allocations().get(id).and_then(|held| held.work.as_ref()?.on_disconnect);
    terms.is_some_and(|terms| terms.keep_for_ms > 0 && !terms.replace)
}

fn is_launched(state: &State, id: &AllocationId) -> bool {
    state.allocations().get(id).and_then(|held| held.work.as_ref()).is_some_and(|work| work.launch.is_some())
}

/// The maps.
#[derive(Debug, Default)]
pub struct Model {
    held: BTreeMap<AllocationId, Held>,
    /// The job of each ended allocation.
    ended: BTreeMap<AllocationId, JobId>,
    registrations: BTreeMap<TaskManagerId, Registered>,
    stuck: BTreeMap<TaskManagerId, BTreeSet<u32>>,
}

impl Model {
    /// Updates the model with an accepted command that is not a replay, its reply and its events.
    pub fn follow(
        &mut self,
        before: &State,
        command: &Command,
        reply: &Reply,
        told: &[Event],
    ) -> Result<(), TestCaseError> {
        match (command, reply) {
            (_, Reply::TaskManagerRegistered { created: true, epoch, .. }) => {
                self.register(before, command, *epoch, told)?;
            }
            (Command::DeregisterTaskManager { id }, _) => self.end(|_, held| held.task_manager == *id),
            (Command::LeaveTaskManager { id, epoch }, _) => {
                prop_assert_eq!(self.registrations.get(id).map(|known| known.epoch), Some(*epoch));
                self.end(|_, held| held.task_manager == *id);
            }
            (Command::Confirm { id, started, failed, .. }, _) => {
                self.report(id, started, &failed.iter().map(|(failed, _)| *failed).collect::<Vec<_>>());
            }
            (Command::Report { id, started, failed, exited, .. }, _) => {
                let failed = failed.iter().map(|failed| failed.allocation);
                self.report(id, started, &failed.chain(exited.iter().map(|(id, _)| *id)).collect::<Vec<_>>());
            }
            (Command::EndNotHeld { id, allocations, .. }, _) => self.end(|allocation, held| {
                held.task_manager == *id
                    && (held.is_confirmed || held.is_stopping)
                    && allocations.contains(allocation)
            }),
            (
                Command::DeleteJob { id }
                | Command::ExpireJob { id, .. }
                | Command::WriteJob { id, write: JobWrite::Delete, .. },
                _,
            ) => {
                self.end(|_, held| held.job == *id);
                self.cancel_revocations(id);
            }
            (
                Command::Release { job, allocations }
                | Command::WriteJob { id: job, write: JobWrite::Release(allocations), .. },
                Reply::Released { released, unknown },
            ) => {
                let mut asked = Vec::new();
                allocations.iter().for_each(|id| {
                    if !asked.contains(id) {
                        asked.push(*id)
                    }
                });
                let was_its_own = |id: &AllocationId| {
                    self.held.get(id).map(|held| &held.job).or(self.ended.get(id)) == Some(job)
                };
                let (its_own, others): (Vec<_>, Vec<_>) = asked.into_iter().partition(was_its_own);
                prop_assert_eq!((released, unknown), (&its_own, &others));
                self.release(before, &its_own);
            }
            (Command::Allocate(request), Reply::Allocated { allocations, missing, .. }) => {
                let granted = self.grant(&request.job, None, &request.placements);
                prop_assert_eq!(allocations.iter().map(|grant| grant.id).collect::<Vec<_>>(), granted);
                prop_assert_eq!(usize::try_from(request.slots - missing).unwrap(), allocations.len());
            }
            (Command::Fulfil(request), Reply::Fulfilled { allocations }) => {
                let granted = self.grant(&request.job, Some(&request.requirement), &request.placements);
                prop_assert_eq!(allocations, &granted);
            }
            _ => self.follow_other(before, command, told)?,
        }
        Ok(())
    }

    /// As [`Self::follow`], for the commands whose answer does not matter here.
    fn follow_other(
        &mut self,
        before: &State,
        command: &Command,
        told: &[Event],
    ) -> Result<(), TestCaseError> {
        match command {
            Command::ExpireTaskManager { id, .. } => {
                self.end(|allocation, held| held.task_manager == *id && !is_sole_copy(before, allocation));
                self.set_unreachable(id, true);
            }
            Command::Pool(PoolCommand::Report(id, WorkerReport::Stopped) | PoolCommand::Forget(id)) => {
                self.end_as_told(told, |held, _| held.task_manager == *id && held.is_unreachable)?;
            }
            Command::ReportStuck { id, slots, .. } => {
                let stuck: BTreeSet<u32> = slots.iter().map(|(index, _)| *index).collect();
                let is_stuck = |held: &Held| held.task_manager == *id && stuck.contains(&held.slot_index);
                self.end_as_told(told, |held, reason| {
                    *reason == EndReason::SlotStuck
                        && (is_stuck(held) || (held.task_manager == *id && !held.is_confirmed))
                })?;
                prop_assert!(!self.held.values().any(is_stuck));
                self.stuck.insert(id.clone(), stuck);
            }
            Command::Revoke { allocations, grace_ms: 0, for_job, .. } => {
                let is_victim =
                    |id: &AllocationId, held: &Held| allocations.contains(id) && held.revoked_for.is_none();
                self.end(|id, held| is_victim(id, held) && !is_sole_copy(before, id));
                for (_, held) in
                    self.held.iter_mut().filter(|(id, held)| is_victim(id, held) && !held.is_stopping)
                {
                    (held.is_stopping, held.revoked_for) = (true, Some(for_job.clone()));
                }
            }
            Command::Revoke { allocations, for_job, .. } => {
                for (_, held) in
                    self.held.iter_mut().filter(|(id, held)| allocations.contains(id) && !held.is_stopping)
                {
                    held.revoked_for.get_or_insert_with(|| for_job.clone());
                }
            }
            Command::CancelRevocations { for_job } => self.cancel_revocations(for_job),
            Command::PutRequirements(declared) => {
                self.end_as_told(told, |held, reason| {
                    *reason == EndReason::RequirementLowered
                        && held.line.is_some()
                        && held.job == declared.job
                })?;
            }
            Command::WithdrawNotices(spared) => self
                .held
                .iter_mut()
                .filter(|(id, _)| spared.contains(id))
                .for_each(|(_, held)| held.revoked_for = None),
            Command::Move(moving)
                if moving.step == slotkeeper_state::MoveStep::StopOld && !told.is_empty() =>
            {
                self.held.get_mut(&moving.old).unwrap().is_stopping = true;
                self.end(|id, _| *id == moving.old && !is_sole_copy(before, id));
            }
            Command::ExpireDue => self.expire(before, told)?,
            _ => {}
        }
        Ok(())
    }

    /// From level 4 on, a released task keeps its slot until its process has stopped.
    fn release(&mut self, before: &State, released: &[AllocationId]) {
        let lingers = |id: &AllocationId| {
            let slot = before.allocations().get(id);
            let is_task = slot.is_some_and(|slot| slot.task.is_some() && slot.requirement.is_some());
            before.feature_level() >= FeatureLevel::FOUR && is_task && is_sole_copy(before, id)
        };
        self.end(|id, _| released.contains(id) && !lingers(id));
        for (_, held) in self.held.iter_mut().filter(|(id, _)| released.contains(id)) {
            held.is_stopping = true;
        }
    }

    /// A new registration keeps the allocations that its process knows of, and the launches that still wait.
    fn register(
        &mut self,
        before: &State,
        command: &Command,
        epoch: Epoch,
        told: &[Event],
    ) -> Result<(), TestCaseError> {
        let Command::RegisterTaskManager { id, session, offer, capabilities, resumes, .. } = command.clone()
        else {
            return Err(TestCaseError::fail("another command has registered a TaskManager"));
        };
        if let Some(known) = self.registrations.remove(&id) {
            let resumed = resumes.filter(|resumed| resumed.sessions.contains(&known.session));
            if known.session != session && resumed.is_none() {
                let mut own = self.held.iter().filter(|(_, held)| held.task_manager == id);
                prop_assert!(!own.any(|(held, _)| is_sole_copy(before, held)), "its work may still run");
            }
            // What does not fit the new offer ends too.
            if known.offer != offer || known.capabilities.devices != capabilities.devices {
                self.end_as_told(told, |held, _| held.task_manager == id)?;
            }
            self.end(|allocation, held| {
                let waits = !held.is_confirmed && is_launched(before, allocation);
                let is_resumed =
                    resumed.as_ref().is_some_and(|resumed| waits || resumed.allocations.contains(allocation));
                held.task_manager == id && known.session != session && !is_resumed
            });
        }
        self.set_unreachable(&id, false);
        self.stuck.remove(&id);
        self.registrations.insert(id, Registered { epoch, session, offer, capabilities });
        Ok(())
    }

    /// A deadline ends a sole copy only if it is unreachable. Otherwise its work must stop first.
    fn expire(&mut self, before: &State, told: &[Event]) -> Result<(), TestCaseError> {
        for event in told {
            match event {
                Event::AllocationRevoking { id, at: Some(_), .. } => {
                    prop_assert!(is_sole_copy(before, id));
                    self.held.get_mut(id).unwrap().is_stopping = true;
                }
                Event::AllocationEnded { id, .. } => {
                    prop_assert_eq!(is_sole_copy(before, id), self.held[id].is_unreachable);
                }
                _ => {}
            }
        }
        self.end_as_told(told, |held, reason| match reason {
            _ if held.is_unreachable => held.is_stopping != (*reason == EndReason::TaskManagerLost),
            EndReason::ConfirmTimeout => !held.is_confirmed,
            EndReason::Revoked(notice) => held.revoked_for.as_ref() == Some(&notice.for_job),
            reason => matches!(reason, EndReason::DrainDeadline | EndReason::MaxDuration),
        })
    }

    fn set_unreachable(&mut self, id: &TaskManagerId, is_unreachable: bool) {
        for held in self.held.values_mut().filter(|held| held.task_manager == *id) {
            held.is_unreachable = is_unreachable;
        }
    }

    /// Whether the state says the same.
    pub fn compare(&self, state: &State) -> Result<(), TestCaseError> {
        let found = state.allocations().iter().map(|(id, allocation)| {
            let lingering = allocation.lingering.as_deref();
            let held = Held {
                job: allocation.job.clone(),
                line: allocation.requirement.clone(),
                task_manager: allocation.task_manager.clone(),
                slot_index: allocation.slot_index,
                token: allocation.fencing_token,
                is_confirmed: allocation.phase == AllocationPhase::Active,
                revoked_for: allocation.revocation.as_ref().map(|notice| notice.for_job.clone()),
                is_unreachable: lingering.is_some_and(|lingering| lingering.unreachable_until.is_some()),
                is_stopping: lingering.is_some_and(|lingering| lingering.stopping.is_some()),
            };
            (*id, held)
        });
        prop_assert_eq!(&self.held, &found.collect::<BTreeMap<_, _>>());
        Ok(())
    }

    /// Each placement gets the lowest slot there that is neither held nor stuck, and the next id and token.
    fn grant(
        &mut self,
        job: &JobId,
        line: Option<&RequirementName>,
        placements: &[Placement],
    ) -> Vec<AllocationId> {
        let grant = |place: &Placement| {
            let number = u64::try_from(self.held.len() + self.ended.len()).unwrap() + 1;
            let is_free = |index: &u32| {
                let mut held = self.held.values();
                !held.any(|held| held.task_manager == place.task_manager && held.slot_index == *index)
                    && !self.stuck.get(&place.task_manager).is_some_and(|stuck| stuck.contains(index))
            };
            let slot_index = (0..).find(is_free).unwrap();
            let id = AllocationId::minted(cluster(), number);
            let held = Held {
                job: job.clone(),
                line: line.cloned(),
                task_manager: place.task_manager.clone(),
                slot_index,
                token: FencingToken(number),
                is_confirmed: false,
                revoked_for: None,
                is_unreachable: false,
                is_stopping: false,
            };
            self.held.insert(id, held);
            id
        };
        placements.iter().map(grant).collect()
    }

    /// Confirms the started allocations and ends the failed ones. Failure wins if both are reported.
    fn report(&mut self, id: &TaskManagerId, started: &[AllocationId], failed: &[AllocationId]) {
        for started in started {
            if let Some(held) = self.held.get_mut(started).filter(|held| held.task_manager == *id) {
                held.is_confirmed = true;
            }
        }
        self.end(|allocation, held| held.task_manager == *id && failed.contains(allocation));
    }

    fn cancel_revocations(&mut self, job: &JobId) {
        for held in self.held.values_mut() {
            held.revoked_for.take_if(|asker| asker == job);
        }
    }

    fn end(&mut self, is_over: impl Fn(&AllocationId, &Held) -> bool) {
        let ended = self.held.extract_if(.., |id, held| is_over(id, held));
        self.ended.extend(ended.map(|(id, held)| (id, held.job)));
    }

    fn end_as_told(
        &mut self,
        told: &[Event],
        may_end: impl Fn(&Held, &EndReason) -> bool,
    ) -> Result<(), TestCaseError> {
        for event in told {
            let Event::AllocationEnded { id, reason, .. } = event else { continue };
            let held = self.held.get(id);
            prop_assert!(held.is_some_and(|held| may_end(held, reason)), "{:?} ended: {:?}", held, reason);
            self.end(|ended, _| ended == id);
        }
        Ok(())
    }
}
