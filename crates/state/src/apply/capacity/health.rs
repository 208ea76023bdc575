//! Applies what is known of a TaskManager's health: missed heartbeats, flapping, stuck slots and the end of a
//! drain.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_profile, cut_reason, invalid};
use crate::devices::{DeviceShare, WHOLE_DEVICE, position_of};
use crate::{
    AllocationPhase, Condition, EndReason, Epoch, Event, Generation, Health, LogicalTime, MachineHealth,
    Offer, Rejection, Reply, ResourceProfile, StuckSlot, TaskManager, TaskManagerId, WorkerStatus, limits,
};

/// Losses and restarts count as one series while they are at most this far apart, hold-back included.
const FLAP_WINDOW_MS: u64 = 600_000;
/// The series length from which a TaskManager is held back.
const FLAPS_MIN: u32 = 3;
/// The first hold-back. It doubles with each further flap.
const HOLD_BACK_MS: u64 = 10_000;
const HOLD_BACK_MAX_MS: u64 = 300_000;

/// What a new registration inherits from `known`, which it replaces at `now`. `lost_work`: a restart has just
/// ended slots.
pub(crate) fn inherited_status(
    known: &TaskManager,
    is_new_session: bool,
    lost_work: bool,
    now: LogicalTime,
) -> WorkerStatus {
    let old = &known.status;
    let mut status = WorkerStatus { flaps: old.flaps, last_flap: old.last_flap, ..WorkerStatus::default() };
    if !known.is_lost() && is_new_session {
        let kept = old.displaced.len().saturating_sub(limits::DISPLACED_SESSIONS_MAX - 1);
        status.displaced = old.displaced[kept..].iter().chain([&known.session]).cloned().collect();
    }
    if let Health::Flapping { .. } = old.health {
        status.health = old.health;
    }
    if known.is_lost() || lost_work {
        status.flaps =
            if now <= old.last_flap.after(FLAP_WINDOW_MS) { old.flaps.saturating_add(1) } else { 1 };
        status.last_flap = now;
        if let Some(doublings) = status.flaps.checked_sub(FLAPS_MIN) {
            let hold_back_ms = (HOLD_BACK_MS << doublings.min(8)).min(HOLD_BACK_MAX_MS);
            status.health = Health::Flapping { until: now.after(hold_back_ms) };
        }
    }
    status
}

/// The reported slots by index, with what the offer and the devices of `record` make of them.
fn stuck_slots(
    record: &TaskManager,
    slots: &[(u32, StuckSlot)],
) -> Result<BTreeMap<u32, StuckSlot>, Rejection> {
    let locate = |share: &DeviceShare| {
        let position = position_of(record.status.devices(), &share.device).ok_or_else(|| {
            invalid(
                "slots.devices",
                &format!("the TaskManager has no {} `{}`", share.device.kind, share.device.id),
            )
        })?;
        Ok(DeviceShare { device: share.device.clone(), position, millis: share.millis.min(WHOLE_DEVICE) })
    };
    let mut stuck = BTreeMap::new();
    for (index, slot) in slots {
        check_profile("slots.profile", &slot.profile)?;
        check_length("slots.devices", slot.devices.len(), limits::DEVICES_MAX)?;
        if *index >= record.offer.slots_max() || stuck.contains_key(index) {
            return Err(invalid("slots.slot_index", &format!("{index} is there twice or beyond the offer")));
        }
        let profile = match &record.offer {
            Offer::Static { slot_profile, .. } => slot_profile.clone(),
            Offer::Dynamic { .. } => slot.profile.clone(),
        };
        let devices = slot.devices.iter().map(locate).collect::<Result<_, Rejection>>()?;
        stuck.insert(
            *index,
            StuckSlot { allocation: slot.allocation, profile, detail: cut_reason(&slot.detail), devices },
        );
    }
    Ok(stuck)
}

/// Whether `stuck` needs more of a device in `shares` than the allocations of `record` leave.
fn competes_for_device(
    record: &TaskManager,
    stuck: &BTreeMap<u32, StuckSlot>,
    shares: &[DeviceShare],
) -> bool {
    shares.iter().any(|share| {
        let held = |slots: &BTreeMap<u32, StuckSlot>| -> u64 {
            let all = slots.values().flat_map(|slot| &slot.devices);
            all.filter(|other| other.device == share.device).map(|other| u64::from(other.millis)).sum()
        };
        held(stuck) > held(&record.status.stuck) + u64::from(record.status.device_room.free_at(share))
    })
}

impl Transaction<'_> {
    pub(crate) fn set_suspect(
        &mut self,
        id: &TaskManagerId,
        epoch: Epoch,
        is_suspect: bool,
    ) -> Result<Reply, Rejection> {
        self.living(id, epoch)?;
        self.change_status(id, |record| {
            record.status.health = match record.status.health {
                Health::Healthy | Health::Flapping { .. } if is_suspect => Health::Suspect,
                Health::Suspect if !is_suspect => Health::Healthy,
                unchanged => unchanged,
            };
        });
        Ok(Reply::Done)
    }

    /// Ends the hold-back of one flapping TaskManager, if one is due.
    pub(crate) fn expire_hold_back(&mut self) -> bool {
        let due = self.state.indexes.flapping.first().filter(|(until, _)| *until <= self.state.now);
        let Some((_, id)) = due.cloned() else { return false };
        self.change_status(&id, |record| record.status.health = Health::Healthy);
        true
    }

    /// An operator's uncordon also ends a hold-back.
    pub(crate) fn forget_flaps(&mut self, id: &TaskManagerId) {
        self.change_status(id, |record| {
            if let Health::Flapping { .. } = record.status.health {
                record.status.health = Health::Healthy;
            }
            record.status.flaps = 0;
        });
    }

    pub(crate) fn note_held(
        &mut self,
        id: &TaskManagerId,
        epoch: Epoch,
        idle_at: Option<Generation>,
    ) -> Result<Reply, Rejection> {
        self.living(id, epoch)?;
        self.change_status(id, |record| record.status.reports_held = true);
        let record = self.task_manager(id)?;
        let is_idle = record.slots_used() == 0 && idle_at == Some(record.generation);
        if is_idle && matches!(record.condition, Condition::Draining { .. }) {
            self.set_condition(id, Condition::Drained);
        }
        Ok(Reply::Done)
    }

    /// Withholds the reported slots. Unconfirmed grants that need their indexes or resources can not start,
    /// and end.
    pub(crate) fn report_stuck(
        &mut self,
        id: &TaskManagerId,
        epoch: Epoch,
        slots: &[(u32, StuckSlot)],
    ) -> Result<Reply, Rejection> {
        self.living(id, epoch)?;
        let record = self.task_manager(id)?;
        let mut stuck = stuck_slots(record, slots)?;
        let sum = |slots: &BTreeMap<u32, StuckSlot>| {
            slots.values().try_fold(ResourceProfile::default(), |sum, slot| sum.checked_add(&slot.profile))
        };
        let needed = sum(&stuck).ok_or_else(|| invalid("slots.profile", "their sum exceeds 64 bits"))?;
        let withheld = sum(&record.status.stuck).expect("what is withheld fits into the total");
        let available =
            |record: &TaskManager| record.free.checked_add(&withheld).expect("both are parts of the total");
        let mut granted: Vec<_> = record.slots.iter().collect();
        granted.sort_by_key(|(index, allocation)| (stuck.contains_key(index), *allocation));
        for (index, allocation) in granted.into_iter().rev() {
            let free = available(self.task_manager(id)?);
            let grant = self.state.allocations.get(&allocation).expect("a taken slot has an allocation");
            let competes = needed.amounts().any(|(resource, amount)| {
                amount > free.amount(&resource) && grant.profile.amount(&resource) > 0
            });
            let competes = competes || competes_for_device(self.task_manager(id)?, &stuck, grant.devices());
            if stuck.contains_key(&index) || (competes && grant.phase == AllocationPhase::Pending) {
                self.end_allocation(allocation, EndReason::SlotStuck);
            }
        }
        self.change_status(id, |record| {
            record.free = available(record);
            let status = &mut record.status;
            let mut room = status
                .stuck
                .values()
                .fold(status.device_room.clone(), |room, slot| room.without(&slot.devices));
            for slot in stuck.values_mut() {
                slot.profile = slot.profile.capped_at(&record.free);
                record.free = record.free.checked_sub(&slot.profile).expect("it was capped");
                for share in &mut slot.devices {
                    share.millis = share.millis.min(room.free_at(share));
                    room = room.with(std::slice::from_ref(share)).expect("it was capped");
                }
            }
            (status.stuck, status.device_room) = (stuck, room);
        });
        if !slots.is_empty() && self.task_manager(id)?.condition == Condition::Drained {
            self.set_condition(id, Condition::Draining { deadline: None });
        }
        self.finish_drain(id);
        Ok(Reply::Done)
    }

    /// Changes a known TaskManager and its index entries, with an event if its health or stuck slots differ.
    pub(crate) fn change_status(&mut self, id: &TaskManagerId, change: impl FnOnce(&mut TaskManager)) {
        let record = self.state.task_managers.get_mut(id).expect("the TaskManager is known");
        let before = record.clone();
        let changed = Arc::make_mut(record);
        change(changed);
        if changed.machine_health.as_deref().is_some_and(MachineHealth::takes_no_work) {
            changed.status.health = Health::UNHEALTHY;
        } else if changed.status.health == Health::UNHEALTHY {
            changed.status.health = Health::Healthy;
        }
        self.state.indexes.replace_task_manager(id, &before, record);
        let WorkerStatus { health, stuck, .. } = &record.status;
        if (health, stuck) != (&before.status.health, &before.status.stuck) {
            let stuck_slots = u32::try_from(stuck.len()).unwrap_or(u32::MAX);
            self.events.push(Event::TaskManagerHealthChanged {
                id: id.clone(),
                health: *health,
                stuck_slots,
            });
        }
    }
}
