//! The invariant on devices. What is taken is summed by id from the allocations, not read from the running
//! totals.

use std::collections::BTreeMap;

use super::{Checked, Finding, require};
use crate::devices::position_of;
use crate::{Allocation, DeviceDemand, DeviceRoom, Name, WorkSpec};

pub(super) fn no_device_is_oversold(state: &Checked<'_>) -> Finding {
    let mut shares = BTreeMap::<_, Vec<_>>::new();
    for (id, allocation) in state.each(&state.allocations) {
        require(has_what_it_asked_for(allocation), || {
            format!("allocation {id} holds other devices than it asked for")
        })?;
        if allocation.devices.is_some() {
            shares.entry(&allocation.task_manager).or_default().extend(allocation.devices());
        }
    }
    for (id, task_manager) in state.each(&state.task_managers) {
        let status = &task_manager.status;
        let stuck = status.stuck.values().flat_map(|slot| &slot.devices);
        let mut room = DeviceRoom::of(status.devices());
        for share in shares.remove(id).unwrap_or_default().into_iter().chain(stuck) {
            let (kind, device) = (&share.device.kind, &share.device.id);
            require(position_of(status.devices(), &share.device) == Some(share.position), || {
                format!("{id} has no {kind} {device} at position {}", share.position)
            })?;
            room = room
                .with(std::slice::from_ref(share))
                .ok_or_else(|| format!("more than the whole {kind} {device} of {id} is granted"))?;
        }
        require(room == status.device_room, || {
            format!("{id} claims {:?} free, its allocations leave {room:?}", status.device_room)
        })?;
    }
    Ok(())
}

fn has_what_it_asked_for(allocation: &Allocation) -> bool {
    let held = allocation.devices();
    let Some(demand) = WorkSpec::devices_of(allocation.work.as_deref()) else { return held.is_empty() };
    let has_kind = |(kind, millis): (&Name, &u32)| {
        let (count, each) = DeviceDemand::split(*millis);
        let own = held.iter().filter(|share| share.device.kind == *kind).map(|share| share.millis);
        own.eq((0..count).map(|_| each))
    };
    demand.0.iter().all(has_kind)
        && held.iter().all(|share| demand.0.contains_key(&share.device.kind))
        && demand.charge().fits_within(&allocation.profile)
}
