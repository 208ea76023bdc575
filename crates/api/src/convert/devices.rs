//! Validation of devices in requests, and their conversion to the domain's types.

use slotkeeper_state::apply::{check_demand, check_devices};
use slotkeeper_state::devices::WHOLE_DEVICE;
use slotkeeper_state::{DeviceDemand, Rejection};

use super::InvalidField;
use crate::capacity::devices::{Device, DeviceRequest, DeviceShare};

fn refusal(rejection: Rejection) -> InvalidField {
    match rejection {
        Rejection::InvalidCommand { field, problem } => InvalidField::new(field, problem),
        other => InvalidField::new("devices", other.to_string()),
    }
}

/// The devices of a TaskManager or a template.
pub fn offered(field: &str, given: Vec<Device>) -> Result<Vec<slotkeeper_state::Device>, InvalidField> {
    let devices: Vec<_> =
        given.into_iter().map(|Device { kind, id }| slotkeeper_state::Device { kind, id }).collect();
    check_devices(field, &devices).map_err(refusal)?;
    Ok(devices)
}

/// The devices of each slot; `within` is the path of the object that asks for them.
pub fn demand(within: &str, given: DeviceRequest) -> Result<DeviceDemand, InvalidField> {
    if given.is_empty() {
        return Ok(DeviceDemand::default());
    }
    let amounts =
        given.into_iter().map(|(kind, amount)| (kind, u32::try_from(amount.millis).unwrap_or(u32::MAX)));
    let demand = DeviceDemand(amounts.collect());
    check_demand(&format!("{within}devices"), &demand).map_err(refusal)?;
    Ok(demand)
}

/// The shares of a stuck slot. `apply` finds their positions.
pub fn stuck(given: Vec<DeviceShare>) -> Result<Vec<slotkeeper_state::DeviceShare>, InvalidField> {
    super::check_count("slots.devices", given.len(), slotkeeper_state::limits::DEVICES_MAX)?;
    let share = |DeviceShare { kind, id, share }| {
        let millis = u16::try_from(share.millis).ok().filter(|millis| *millis <= WHOLE_DEVICE);
        let millis = millis.ok_or_else(|| InvalidField::new("slots.devices.share", "at most 1"))?;
        Ok(slotkeeper_state::DeviceShare {
            device: slotkeeper_state::Device { kind, id },
            position: 0,
            millis,
        })
    };
    given.into_iter().map(share).collect()
}
