//! Applies the rules for work that outlives its TaskManager's lease or process.
//!
//! With `keep_for` and without `replace`, the cluster ends an allocation only after its work has stopped. It
//! learns that from the TaskManager, or waits until the TaskManager must have stopped the work by itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::attempts::TaskEnd;
use crate::apply::Transaction;
use crate::apply::capacity::registration::Registration;
use crate::capacity::Availability;
use crate::devices::position_of;
use crate::{
    Allocation, AllocationId, AllocationPhase, DeviceRoom, EndReason, Event, FeatureLevel, Job, Lingering,
    LogicalTime, Offer, OnDisconnect, Rejection, ResourceProfile, State, Stopping, TakenSlots, TaskManager,
    TaskManagerId, WorkSpec,
};

/// The time for a TaskManager to notice its deadline and kill the work.
const KILL_MARGIN_MS: u64 = 1_000;

/// The allocations that a new registration starts with, and what they leave free.
pub(crate) struct Adopted {
    pub(crate) slots: TakenSlots,
    pub(crate) free: ResourceProfile,
    pub(crate) device_room: DeviceRoom,
}

impl Adopted {
    pub(crate) fn nothing(registration: &Registration<'_>) -> Self {
        Self {
            slots: TakenSlots::default(),
            free: registration.offer.total().expect("the offer was checked"),
            device_room: DeviceRoom::of(&registration.capabilities.devices),
        }
    }

    /// Adds an allocation if it fits the new offer and devices.
    fn add(
        &mut self,
        id: AllocationId,
        allocation: &Allocation,
        registration: &Registration<'_>,
    ) -> Option<()> {
        let profile = allocation.profile_without_devices();
        let has_slot = allocation.slot_index < registration.offer.slots_max()
            && !matches!(registration.offer, Offer::Static { slot_profile, .. } if *slot_profile != *profile);
        let has_devices = allocation.devices().iter().all(|share| {
            position_of(&registration.capabilities.devices, &share.device) == Some(share.position)
        });
        let free = self.free.checked_sub(&profile).filter(|_| has_slot && has_devices)?;
        self.device_room = self.device_room.with(allocation.devices())?;
        self.free = free;
        self.slots.insert(allocation.slot_index, id);
        Some(())
    }
}

/// The allocations of one job on one lost TaskManager.
#[derive(Debug, Default)]
pub struct UnreachableWork {
    pub slots: u32,
    /// When the work has surely stopped.
    pub until: LogicalTime,
}

impl State {
    pub fn unreachable_work(&self, job: &Job) -> BTreeMap<&TaskManagerId, UnreachableWork> {
        let mut lost = BTreeMap::<_, UnreachableWork>::new();
        let has_lost = self.indexes.capacity.totals(Availability::Lost).task_managers > 0;
        for held in job.allocations.iter().take_while(|_| has_lost).filter_map(|id| self.allocations.get(id))
        {
            if let Some(until) = held.unreachable_until() {
                let work = lost.entry(&held.task_manager).or_default();
                work.slots += 1;
                work.until = work.until.max(until);
            }
        }
        lost
    }
}

impl Transaction<'_> {
    /// The terms of a new grant. They stay when the setting changes, because the TaskManager relies on them.
    pub(crate) fn with_default_keep_for(&self, work: Arc<WorkSpec>) -> Arc<WorkSpec> {
        let keep_for_ms = self.state.settings.keep_for_ms;
        if keep_for_ms == 0 || work.launch.is_none() || work.on_disconnect.is_some() {
            return work;
        }
        let on_disconnect = Some(OnDisconnect { keep_for_ms, replace: false });
        Arc::new(WorkSpec { on_disconnect, ..WorkSpec::clone(&work) })
    }

    /// Ends an allocation by the cluster's own decision: at once, or when its work has stopped.
    pub(crate) fn evict(&mut self, id: AllocationId, reason: EndReason) {
        let allocation = self.allocation(id);
        // If this member's machine is dead, that has made the others fail. So the verdict waits for it.
        let awaits_machine = matches!(reason, EndReason::GangStopped(_))
            && self.state.feature_level() >= FeatureLevel::FIVE
            && allocation.work.as_ref().is_some_and(|work| work.launch.is_some());
        if allocation.sole_copy_kept_for_ms().is_none() && !awaits_machine {
            return self.end_allocation(id, reason);
        }
        if allocation.stopping().is_some() {
            return;
        }
        let (job, task_manager) = (allocation.job.clone(), allocation.task_manager.clone());
        if allocation.batch_task().is_some() {
            self.note_task_eviction(&job);
        }
        let since = self.generation();
        self.change_lingering(id, |lingering| lingering.stopping = Some(Stopping { reason, since }));
        self.state.indexes.unconfirmed.remove(&id);
        let record = self.state.task_managers.get_mut(&task_manager).expect("its TaskManager is known");
        Arc::make_mut(record).generation = since;
        self.events.push(Event::AllocationRevoking { id, job, task_manager, at: Some(self.state.now) });
    }

    /// Ends an allocation whose work has stopped, for the reason of its eviction if there was one.
    pub(crate) fn end_stopped(&mut self, id: AllocationId, otherwise: EndReason) {
        self.end_stopped_with(id, otherwise, TaskEnd::default());
    }

    pub(crate) fn end_stopped_with(&mut self, id: AllocationId, otherwise: EndReason, task_end: TaskEnd<'_>) {
        let evicted_for = self.allocation(id).stopping().map(|stopping| stopping.reason.clone());
        // The loss of this member may be what made the others fail.
        let is_overruled = |reason: &EndReason| {
            matches!(reason, EndReason::GangStopped(_)) && otherwise != EndReason::NotHeld
        };
        let reason = evicted_for.filter(|reason| !is_overruled(reason)).unwrap_or(otherwise);
        self.end_allocations_with([id], &reason, task_end);
    }

    /// Ends the allocations of a TaskManager that has just been lost, or marks them as unreachable.
    pub(crate) fn lose_allocations(&mut self, held: Vec<AllocationId>) {
        let mut ended = Vec::new();
        for id in held {
            let Some(keep_for_ms) = self.allocation(id).sole_copy_kept_for_ms() else {
                ended.push(id);
                continue;
            };
            let until = self.state.now.after_at_least(keep_for_ms.saturating_add(KILL_MARGIN_MS));
            self.change_lingering(id, |lingering| lingering.unreachable_until = Some(until));
        }
        self.end_allocations(ended, &EndReason::TaskManagerLost);
    }

    /// What a new registration takes over from `known`.
    ///
    /// # Errors
    /// The process knows nothing of work of `known` that may still run, or has no room for it.
    pub(crate) fn adoptable(
        &self,
        id: &TaskManagerId,
        known: &TaskManager,
        registration: &Registration<'_>,
    ) -> Result<Adopted, Rejection> {
        let is_same_process = known.session == *registration.session;
        let resumed = registration.resumes.filter(|resumed| resumed.sessions.contains(&known.session));
        let mut adopted = Adopted::nothing(registration);
        for &held in known.slots.allocations() {
            let allocation = self.allocation(held);
            let is_adopted = match resumed {
                _ if is_same_process => true,
                // The process starts what was granted while no agent ran.
                Some(resumed) => {
                    resumed.allocations.contains(&held)
                        || (allocation.phase == AllocationPhase::Pending
                            && allocation.work.as_ref().is_some_and(|work| work.launch.is_some()))
                }
                None if allocation.sole_copy_kept_for_ms().is_some() => {
                    return Err(Rejection::WorkMayStillRun(id.clone()));
                }
                None => false,
            };
            let is_left_out = is_adopted && adopted.add(held, allocation, registration).is_none();
            if is_left_out && allocation.sole_copy_kept_for_ms().is_some() {
                let problem = format!(
                    "the allocation `{held}` has `keep_for` and does not fit the new resources; start the agent with the \
                     earlier ones, and drain it before you reduce them"
                );
                return Err(Rejection::InvalidCommand { field: "total_profile".to_owned(), problem });
            }
        }
        Ok(adopted)
    }

    /// Ends the allocations in `held` that the new registration does not take over.
    pub(crate) fn hand_over(&mut self, held: Vec<AllocationId>, adopted: &Adopted) {
        let kept: std::collections::BTreeSet<_> = adopted.slots.allocations().copied().collect();
        self.end_allocations(
            held.into_iter().filter(|id| !kept.contains(id)),
            &EndReason::TaskManagerRestarted,
        );
        for id in kept {
            self.change_lingering(id, |lingering| lingering.unreachable_until = None);
        }
    }

    fn change_lingering(&mut self, id: AllocationId, change: impl FnOnce(&mut Lingering)) {
        let allocation = Arc::make_mut(self.state.allocations.get_mut(&id).expect("the allocation lives"));
        self.state.indexes.remove_allocation(id, allocation);
        let mut lingering = allocation.lingering.as_deref().cloned().unwrap_or_default();
        change(&mut lingering);
        allocation.lingering = (lingering != Lingering::default()).then(|| Arc::new(lingering));
        self.state.indexes.add_allocation(id, allocation);

        let has_endpoint = allocation.replica.as_ref().is_some_and(|replica| replica.endpoint.is_some());
        if let Some(name) = allocation.requirement.clone().filter(|_| has_endpoint) {
            let job = allocation.job.clone();
            self.note_endpoints_change(&job, &name);
        }
    }

    pub(crate) fn allocation(&self, id: AllocationId) -> &Allocation {
        self.state.allocations.get(&id).expect("the allocation lives")
    }
}
