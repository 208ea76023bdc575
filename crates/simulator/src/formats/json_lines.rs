//! The project's own format: each line is a JSON object, a job or a group of TaskManagers, in the units of
//! the API.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use slotkeeper_api::capacity::devices::{Device, DeviceRequest};
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::convert::{self, devices};
use slotkeeper_api::framework::constraints::Constraint;
use slotkeeper_api::units::{DurationText, in_words_of_json};
use slotkeeper_state::{Labels, Offer, QueueName, ResourceProfile, limits};

use super::{ReadError, at, lines, push};
use crate::trace::{Job, NodeGroup, Trace};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JobLine {
    submit: DurationText,
    run: DurationText,
    slots: Option<u32>,
    min: Option<u32>,
    tenant: Option<QueueName>,
    #[serde(default)]
    priority: i32,
    profile: Option<Profile>,
    #[serde(default)]
    #[serde(deserialize_with = "slotkeeper_api::framework::constraints::list")]
    constraints: Vec<Constraint>,
    max_duration: Option<DurationText>,
    #[serde(default, deserialize_with = "slotkeeper_api::unique_map")]
    devices: DeviceRequest,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeLine {
    task_managers: u32,
    slots: Option<u32>,
    slot_profile: Option<Profile>,
    total_profile: Option<Profile>,
    #[serde(default)]
    labels: Labels,
    #[serde(default)]
    devices: Vec<Device>,
}

pub(super) fn is_format_of(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
}

pub(super) fn read(text: &str) -> Result<Trace, ReadError> {
    let mut trace = Trace::default();
    for (number, line) in lines(text) {
        read_line(&mut trace, number, line).map_err(at(number))?;
    }
    Ok(trace)
}

fn read_line(trace: &mut Trace, number: u64, line: &str) -> Result<(), String> {
    let members: Map<String, Value> =
        parse(line).map_err(|problem| format!("expected one JSON object on each line: {problem}"))?;
    if members.contains_key("task_managers") {
        trace.nodes.push(nodes(parse(line)?)?);
        Ok(())
    } else {
        push(trace, job(number, parse(line)?)?)
    }
}

fn parse<T: DeserializeOwned>(line: &str) -> Result<T, String> {
    // serde_json counts lines within this one.
    let words = |error: &serde_json::Error| {
        let message = error.to_string().replace(char::is_control, "?");
        in_words_of_json(message.rsplit_once(" at line ").map_or(&message, |(start, _)| start)).into_owned()
    };
    let mut deserializer = serde_json::Deserializer::from_str(line);
    let value = serde_path_to_error::deserialize(&mut deserializer).map_err(|error| {
        match error.path().to_string().trim_end_matches(['.', '?']) {
            "" => words(error.inner()),
            path => format!("`{}`: {}", path.escape_debug(), words(error.inner())),
        }
    })?;
    deserializer.end().map_err(|error| words(&error))?;
    Ok(value)
}

fn job(line: u64, job: JobLine) -> Result<Job, String> {
    let desired = job.slots.unwrap_or(1);
    let min = job.min.unwrap_or(desired);
    if !(1..=limits::DESIRED_SLOTS_MAX).contains(&desired) {
        return Err(format!("`slots` must be 1 to {}", limits::DESIRED_SLOTS_MAX));
    }
    if min > desired {
        return Err("`min` must be at most `slots`".to_owned());
    }
    if job.max_duration.is_some_and(|duration| duration.ms < 100) {
        return Err("`max_duration` must be at least 100ms".to_owned());
    }
    Ok(Job {
        line,
        submit_ms: job.submit.ms,
        run_ms: job.run.ms,
        tenant: job.tenant,
        priority: job.priority,
        min,
        desired,
        profile: job.profile.as_ref().map(ResourceProfile::from).filter(|profile| !profile.is_zero()),
        constraints: job.constraints.into_iter().map(convert::constraint).collect(),
        max_duration_ms: job.max_duration.map(|duration| duration.ms),
        devices: devices::demand("", job.devices).map_err(|error| error.to_string())?,
    })
}

fn nodes(line: NodeLine) -> Result<NodeGroup, String> {
    if !(1..=limits::TASK_MANAGERS_MAX).contains(&(line.task_managers as usize)) {
        return Err(format!("`task_managers` must be 1 to {}", limits::TASK_MANAGERS_MAX));
    }
    let offer: Offer = convert::offer(line.slots, line.slot_profile.as_ref(), line.total_profile.as_ref())
        .map_err(|error| error.to_string())?;
    let devices = devices::offered("devices", line.devices).map_err(|error| error.to_string())?;
    Ok(NodeGroup { count: line.task_managers, offer, labels: line.labels, devices })
}
