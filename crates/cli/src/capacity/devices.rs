//! Devices on the command line: what a TaskManager offers, what a slot wants, and their text.

use std::collections::BTreeMap;

use slotkeeper_agent::{AMD_VISIBLE_GPUS, VISIBLE_GPUS};
use slotkeeper_api::capacity::devices::{Device, DeviceAmount, DeviceRequest, DeviceShare};
use slotkeeper_api::ids::Name;
use slotkeeper_api::workload::launchers::GPUS_RESTRICTED_LABEL;

use crate::failure::Failure;

/// The devices of one `--device KIND=ID,...`.
#[derive(Debug, Clone)]
pub(crate) struct Offered(Vec<Device>);

/// Reads `gpu=0,1`.
pub(crate) fn offered(text: &str) -> Result<Offered, String> {
    const FORM: &str =
        "devices are KIND=ID,ID,..., for example `gpu=0,1`; give each kind an option of its own";
    let (kind, ids) = text.split_once('=').filter(|(_, ids)| !ids.contains('=')).ok_or(FORM)?;
    let name = |what: &str, text: &str| {
        Name::new(text.trim())
            .map_err(|error| format!("the {what} `{}`: {error}", text.trim().escape_debug()))
    };
    let kind = name("kind", kind)?;
    let is_number = |text: &str| text.trim().parse::<u32>().is_ok();
    let is_range = |id: &&str| id.split_once('-').is_some_and(|(from, to)| is_number(from) && is_number(to));
    if let Some(range) = ids.split(',').find(is_range) {
        return Err(format!(
            "`{}` looks like a range; list each id, for example `gpu=0,1,2,3`",
            range.trim()
        ));
    }
    ids.split(',')
        .map(|id| Ok(Device::new(kind.clone(), name("id", id)?)))
        .collect::<Result<_, _>>()
        .map(Offered)
}

/// The devices of all options.
pub(crate) fn all(offered: &[Offered]) -> Result<Vec<Device>, Failure> {
    let mut all: Vec<Device> = Vec::new();
    for device in offered.iter().flat_map(|offered| &offered.0) {
        if all.contains(device) {
            return Err(Failure::usage(format!("`--device {}={}` comes twice", device.kind, device.id)));
        }
        all.push(device.clone());
    }
    Ok(all)
}

/// The GPUs of this machine, without those that a variable of this process hides.
pub(crate) fn found() -> Vec<Device> {
    let name = |text: &str| Name::new(text).expect("the name is valid");
    let all =
        (0..slotkeeper_agent::gpu_count()).map(|number| Device::new(name("gpu"), name(&number.to_string())));
    all.filter(|device| check_visible(std::slice::from_ref(device)).is_ok()).collect()
}

/// Refuses a GPU that this process was not given. The work's own variable replaces the agent's, so the work
/// would use a card of the machine that belongs to another program.
pub(crate) fn check_visible(devices: &[Device]) -> Result<(), Failure> {
    for variable in [VISIBLE_GPUS].into_iter().chain(AMD_VISIBLE_GPUS) {
        let Ok(visible) = std::env::var(variable) else { continue };
        let mut gpus = devices.iter().filter(|device| device.kind.as_str() == "gpu");
        if let Some(Device { id, .. }) = gpus.find(|device| is_hidden(device.id.as_str(), &visible)) {
            let problem =
                format!("`--device gpu={id}` is not in this agent's {variable}, which is {visible:?}");
            return Err(Failure::usage(problem).with_hint("offer the ids of that variable, or unset it"));
        }
    }
    Ok(())
}

/// An empty list hides all cards. A UUID may be shortened, and may be that of any number in the list.
fn is_hidden(id: &str, visible: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let mut given = visible.split(',').map(str::trim).filter(|given| !given.is_empty());
    match is_number(id) {
        true => !given.any(|given| given == id),
        false => !given.any(|given| is_number(given) || given.starts_with(id) || id.starts_with(given)),
    }
}

/// What an agent's labels say of the GPUs that its launched work can open.
pub(crate) fn gpu_restriction(labels: &BTreeMap<Name, String>) -> Option<&'static str> {
    let (_, value) = labels.iter().find(|(name, _)| name.as_str() == GPUS_RESTRICTED_LABEL)?;
    Some(if value == "true" { "restricted to their slots" } else { "not restricted" })
}

/// Reads `gpu=0.5`.
pub(crate) fn wanted(text: &str) -> Result<(Name, DeviceAmount), String> {
    let (kind, amount) =
        text.split_once('=').ok_or("expected KIND=AMOUNT, for example `gpu=2` or `gpu=0.5`")?;
    let kind = Name::new(kind.trim()).map_err(|error| format!("the kind: {error}"))?;
    Ok((kind, DeviceAmount::parse(amount.trim())?))
}

pub(crate) fn request(wanted: &[(Name, DeviceAmount)]) -> Result<DeviceRequest, Failure> {
    let mut request = DeviceRequest::new();
    for (kind, amount) in wanted {
        if request.insert(kind.clone(), *amount).is_some() {
            return Err(Failure::usage(format!("`--device {kind}` comes twice")));
        }
    }
    Ok(request)
}

/// `profile`, followed by `gpu:3=0.46` for each share.
pub(crate) fn beside(profile: String, shares: &[DeviceShare]) -> String {
    let shares = shares.iter().map(|share| format!("{}:{}={}", share.kind, share.id, share.share));
    let profile = Some(profile).filter(|profile| profile != "-" || shares.len() == 0);
    profile.into_iter().chain(shares).collect::<Vec<_>>().join(" ")
}

/// `profile`, followed by `+ gpu=0.5` for each kind that a slot wants.
pub(crate) fn with_wanted(profile: String, wanted: &DeviceRequest) -> String {
    wanted.iter().fold(profile, |text, (kind, amount)| format!("{text} + {kind}={amount}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_not_taken_for_one_id() {
        assert!(offered("gpu=0-3").unwrap_err().contains("looks like a range"));
        assert_eq!(offered("gpu=GPU-8f6b,1").unwrap().0.len(), 2);
    }

    #[test]
    fn wanted_devices_follow_the_profile() {
        let request = DeviceRequest::from([wanted("gpu=0.5").unwrap()]);
        assert_eq!(with_wanted("cpu=1".to_owned(), &request), "cpu=1 + gpu=0.5");
    }
}
