//! The metric ports that Flink's processes publish, each as the record `metrics.ALLOCATION` of their inbox.

use slotkeeper_api::flink::{PrometheusTarget, is_host_and_port};
use slotkeeper_state::election::ElectionName;
use slotkeeper_state::{AllocationId, State};

use crate::access::Actor;

pub(super) fn all(state: &State, actor: &Actor) -> Vec<PrometheusTarget> {
    let elections = state.elections().all().iter();
    let inboxes =
        elections.filter(|(name, _)| application_of(name).is_some() && actor.sees_election(state, name));
    let targets = inboxes.flat_map(|(name, inbox)| {
        let records = inbox.records.iter();
        records.filter_map(move |(key, record)| target(state, actor, name, key.as_str(), &record.value))
    });
    targets.collect()
}

fn application_of(inbox: &ElectionName) -> Option<&str> {
    inbox.as_str().strip_prefix("flink.")?.strip_suffix(".inbox")
}

/// `None` unless the record is that of a living process of the inbox's own application.
fn target(
    state: &State,
    actor: &Actor,
    inbox: &ElectionName,
    key: &str,
    address: &str,
) -> Option<PrometheusTarget> {
    let application = application_of(inbox)?;
    let id = AllocationId(key.strip_prefix("metrics.")?.parse().ok()?);
    let job = &state.allocations().get(&id)?.job;
    let role = match job.as_str().strip_prefix("flink.")?.strip_prefix(application)? {
        ".jobmanagers" => "jobmanager",
        ".taskmanagers" => "taskmanager",
        _ => return None,
    };
    let queue = &state.jobs().get(job)?.queue;

    let labels = [
        ("application", application),
        ("role", role),
        ("queue", queue.as_str()),
        ("allocation", &id.to_string()),
    ];
    (actor.sees_queue(state, queue) && is_host_and_port(address)).then(|| PrometheusTarget {
        targets: vec![address.to_owned()],
        labels: labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
    })
}
