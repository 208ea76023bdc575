//! Reads a worker's state from the status of its pod.

use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};

use super::CONTAINER;
use crate::InstanceState;
use crate::message::{head, with_output};

pub(super) fn state(status: &PodStatus) -> InstanceState {
    let containers = || status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let ended = matches!(status.phase.as_deref(), Some("Failed" | "Succeeded"));
    // Such as `Evicted`, which says more than the exit code that follows from it.
    if ended && status.reason.is_some() {
        return InstanceState::Failed(words(status.reason.as_deref(), status.message.as_deref()));
    }
    // Another container can keep the pod running after the agent has ended.
    if let Some((_, cause)) = containers().filter(|container| container.name == CONTAINER).find_map(exit) {
        return InstanceState::Failed(cause);
    }
    if ended {
        let failed = containers().filter_map(exit).find(|(code, _)| *code != 0);
        return InstanceState::Failed(
            failed.map_or_else(|| "the pod has ended".to_owned(), |(_, cause)| cause),
        );
    }
    if status.phase.as_deref() == Some("Running") {
        return InstanceState::Alive;
    }
    for waiting in containers().filter_map(|container| container.state.as_ref()?.waiting.as_ref()) {
        let cause = words(waiting.reason.as_deref(), waiting.message.as_deref());
        match waiting.reason.as_deref() {
            None | Some("ContainerCreating" | "PodInitializing") => {}
            Some("InvalidImageName" | "ErrImageNeverPull") => return InstanceState::Failed(cause),
            Some(_) => return InstanceState::Blocked(cause),
        }
    }
    let mut conditions = status.conditions.iter().flatten();
    match conditions.find(|condition| condition.type_ == "PodScheduled" && condition.status == "False") {
        Some(condition) => {
            InstanceState::Blocked(words(condition.reason.as_deref(), condition.message.as_deref()))
        }
        None => InstanceState::Alive,
    }
}

/// The exit code of an ended container, and the cause.
fn exit(container: &ContainerStatus) -> Option<(i32, String)> {
    let end = container.state.as_ref()?.terminated.as_ref()?;
    let reason = end.reason.as_deref().unwrap_or("Terminated");
    let cause = format!("{reason}, exit code {} of the container {}", end.exit_code, container.name);
    Some((end.exit_code, with_output(&cause, end.message.as_deref().unwrap_or_default())))
}

fn words(reason: Option<&str>, message: Option<&str>) -> String {
    head(&reason.into_iter().chain(message).collect::<Vec<_>>().join(": "))
}
