//! Validation of decided placements, each against the capacity that the earlier ones leave.
//!
//! Validation changes nothing, and a validated slot can always be taken. A TaskManager is looked up once,
//! however often the command names it.

use std::borrow::Cow;
use std::sync::Arc;

use smallvec::SmallVec;

use super::Transaction;
use crate::check::{self, Room};
use crate::collections::lookup_cache::LookupCache;
use crate::command::Placement;
use crate::ids::TaskManagerId;
use crate::job::Job;
use crate::outcome::StaleDecision;
use crate::resources::{ResourceProfile, Usage};
use crate::state::State;
use crate::task_manager::TaskManager;
use crate::{Charging, DeviceDemand, DeviceRoom, DeviceShare, FeatureLevel, JobId, WorkSpec};

/// A list for one command. Most commands have one slot, which needs no heap allocation.
pub(super) type MostlyOne<T> = SmallVec<T, 1>;

/// Slots that passed every check.
pub(super) struct PlannedSlots {
    /// In the order of the decision.
    pub(super) slots: MostlyOne<PlannedSlot>,
    /// The distinct TaskManagers of the slots.
    pub(super) places: MostlyOne<PlannedPlace>,
    /// The total resources of the slots.
    pub(super) usage: Usage,
    /// The amount that the queues are charged for the slots.
    pub(super) cost: Usage,
    /// The work that each slot runs.
    pub(super) work: Option<Arc<WorkSpec>>,
}

/// A validated slot.
pub(super) struct PlannedSlot {
    /// The index of its TaskManager in `PlannedSlots::places`.
    pub(super) place: usize,
    pub(super) slot_index: u32,
    pub(super) profile: Arc<ResourceProfile>,
    pub(super) devices: Option<Arc<Vec<DeviceShare>>>,
}

/// A TaskManager with planned slots.
pub(super) struct PlannedPlace {
    /// The id as the state shares it. The id in a log record is a separate copy, which would live as long as
    /// the slot.
    pub(super) id: TaskManagerId,
    pub(super) address: Arc<str>,
    /// The free resources once all planned slots are taken.
    pub(super) free: ResourceProfile,
    /// The free device capacity once all planned slots are taken.
    pub(super) device_room: DeviceRoom,
    /// The charge for the whole TaskManager, if it is not charged by slot. Zero if the job already has it.
    pub(super) whole_charge: Option<Usage>,
}

impl Transaction<'_> {
    /// Checks all placements, in order.
    pub(super) fn plan_slots(
        &self,
        (job_id, job): (&JobId, &Job),
        wanted: Option<&ResourceProfile>,
        work: Option<&Arc<WorkSpec>>,
        placements: &[Placement],
    ) -> Result<PlannedSlots, StaleDecision> {
        let queue = &*self.state.quota_of(job).expect("a running job's queue exists");
        let (mut queue_used, mut usage) = (queue.used.clone(), Usage::default());
        let charging = Charging::of(self.state, job, wanted, work.map(Arc::as_ref));
        let demand = WorkSpec::devices_of(work.map(Arc::as_ref)).map(|demand| (demand, demand.charge()));
        let is_gang = job.is_gang_batch() && self.state.feature_level() >= FeatureLevel::FOUR;

        let mut places = LookupCache::default();
        let mut slots: MostlyOne<PlannedSlot> = MostlyOne::with_capacity(placements.len());
        let mut task_managers = self.state.task_managers.finder();
        for Placement { task_manager: id, epoch } in placements {
            let found = places.find(id, || {
                let (id, task_manager) = task_managers.find(id)?;
                Some((id, Target::of(task_manager, charging.completed(&task_manager.offer, wanted))))
            });
            let found = found.filter(|(_, place)| place.task_manager.epoch == *epoch);
            let (place_index, place) = found.ok_or(StaleDecision::TaskManager)?;

            // The first slot on a TaskManager checks that the job may use it, and pays any charge for all of
            // it.
            if place.slots == 0 {
                let owner = place.task_manager.status.owner.as_ref();
                let (room, work) = (Room::for_task_manager(place.task_manager), work.map(Arc::as_ref));
                room.serves(self.state.lineage_of(job, work), work)
                    .and(room.allows(owner, job_id, work))
                    .map_err(check::stale_decision)?;
                if owner.is_some() || charging.takes_workers() {
                    place.whole_charge =
                        self.state.indexes.capacity.seat(id).and_then(|seat| charging.of_worker(&seat.shape));
                }
                if let Some(whole) = &place.whole_charge {
                    queue_used =
                        check::queue_admits_cost(queue, &queue_used, whole).map_err(check::stale_decision)?;
                }
            }

            let slot_index = place.plan_slot()?;
            let charged;
            let (profile, devices) = match &demand {
                None => (place.profile()?, None),
                Some((demand, charge)) => {
                    charged = place.profile()?.checked_add(charge).ok_or(StaleDecision::QueueMaximum)?;
                    (&charged, Some(place.plan_devices(demand, is_gang)?))
                }
            };
            if place.whole_charge.is_none() {
                queue_used =
                    check::queue_admits(queue, &queue_used, profile).map_err(check::stale_decision)?;
            }
            usage = usage.checked_with(profile).ok_or(StaleDecision::QueueMaximum)?;
            let previous = slots.last().map(|slot| &slot.profile);
            let profile = shared_profile(self.state, place.task_manager, previous, profile);
            slots.push(PlannedSlot { place: place_index, slot_index, profile, devices });
        }

        let found = places.into_found();
        let mut places = MostlyOne::with_capacity(found.len());
        for (id, place) in found {
            places.push(place.into_planned(id)?);
        }

        // The totals of the ancestor queues and of the job must not overflow.
        let cost = queue_used.checked_sub(&queue.used).expect("more slots cost no less");
        if let Some(parent) = self.state.queues.get(&job.queue).and_then(|queue| queue.policy.parent.as_ref())
            && self.state.queue_path(parent).any(|(_, ancestor)| ancestor.used.checked_add(&cost).is_none())
        {
            return Err(StaleDecision::QueueMaximum);
        }
        job.usage.checked_add(&usage).ok_or(StaleDecision::QueueMaximum)?;
        Ok(PlannedSlots { slots, places, cost, usage, work: work.cloned() })
    }
}

/// Interns `profile`, because a million slots have few distinct profiles. Tries the previous slot, the newest
/// allocation, and then a slot of the TaskManager. The newest allocation comes earlier because it is still in
/// the CPU cache.
fn shared_profile(
    state: &State,
    task_manager: &TaskManager,
    previous: Option<&Arc<ResourceProfile>>,
    profile: &ResourceProfile,
) -> Arc<ResourceProfile> {
    let is_same = |shared: &&Arc<ResourceProfile>| ***shared == *profile;
    let newest = || state.allocations.last_key_value().map(|(_, newest)| &newest.profile);
    let on_task_manager = || {
        let id = task_manager.slots.allocations().next_back()?;
        state.allocations.get(id).map(|allocation| &allocation.profile)
    };

    let shared = previous.filter(is_same).or_else(|| newest().filter(is_same));
    shared.or_else(|| on_task_manager().filter(is_same)).cloned().unwrap_or_else(|| Arc::new(profile.clone()))
}

/// A TaskManager, and what earlier placements of the same decision take of it.
struct Target<'a> {
    task_manager: &'a TaskManager,
    wanted: Option<Cow<'a, ResourceProfile>>,
    /// The maximum number of slots that this decision can place here.
    slots_max: u32,
    /// The number of slots planned here so far.
    slots: u32,
    next_index: u32,
    whole_charge: Option<Usage>,
    device_room: DeviceRoom,
}

impl<'a> Target<'a> {
    fn of(task_manager: &'a TaskManager, wanted: Option<Cow<'a, ResourceProfile>>) -> Self {
        let slots_max = if task_manager.is_accepting() {
            Room::for_task_manager(task_manager).slots_possible(wanted.as_deref())
        } else {
            0
        };
        Self {
            task_manager,
            wanted,
            slots_max,
            slots: 0,
            next_index: 0,
            whole_charge: None,
            device_room: task_manager.status.device_room.clone(),
        }
    }

    /// Plans the devices of one more slot, without changing the state.
    fn plan_devices(
        &mut self,
        demand: &DeviceDemand,
        is_gang: bool,
    ) -> Result<Arc<Vec<DeviceShare>>, StaleDecision> {
        let status = &self.task_manager.status;
        // NCCL refuses two ranks on one card.
        let shares =
            self.device_room.take_apart(demand, status.devices(), is_gang.then_some(&status.device_room));
        shares.map(Arc::new).ok_or(StaleDecision::Resources)
    }

    /// Plans one more slot, without changing the state, and returns its index.
    fn plan_slot(&mut self) -> Result<u32, StaleDecision> {
        if self.slots == self.slots_max {
            return Err(self.refusal());
        }

        let index = self.task_manager.lowest_free_index(self.next_index).ok_or(StaleDecision::Slot)?;
        self.next_index = index.saturating_add(1);
        self.slots += 1;
        Ok(index)
    }

    /// The resources of each slot on this TaskManager.
    fn profile(&self) -> Result<&ResourceProfile, StaleDecision> {
        check::effective_profile(&self.task_manager.offer, self.wanted.as_deref())
            .map_err(check::stale_decision)
    }

    /// The free resources once the planned slots are taken.
    fn free(&self) -> Result<ResourceProfile, StaleDecision> {
        let taken = self.profile()?.checked_mul(u64::from(self.slots));
        let free = taken.and_then(|taken| self.task_manager.free.checked_sub(&taken));
        free.ok_or(StaleDecision::Resources)
    }

    /// The reason why no further slot fits.
    fn refusal(&self) -> StaleDecision {
        if !self.task_manager.is_accepting() {
            return StaleDecision::TaskManager;
        }

        let slots_used = self.task_manager.slots_used().saturating_add(self.slots);
        // If not even one slot fits, `free` fails for lack of a profile, and nothing was taken.
        let free = self.free().unwrap_or_else(|_| self.task_manager.free.clone());
        let refused = Room { slots_used, free: &free, ..Room::for_task_manager(self.task_manager) }
            .takes(self.wanted.as_deref());
        refused.map_or_else(check::stale_decision, |_| StaleDecision::Slot)
    }

    fn into_planned(self, id: &TaskManagerId) -> Result<PlannedPlace, StaleDecision> {
        let (id, address) = (id.clone(), self.task_manager.address.clone());
        Ok(PlannedPlace {
            id,
            address,
            free: self.free()?,
            device_room: self.device_room,
            whole_charge: self.whole_charge,
        })
    }
}
