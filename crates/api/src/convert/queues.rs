//! Validation of queues, and their conversion to the domain's types.

use slotkeeper_state::{
    JobOrdering, QueueChange, QueueConfig, QueueLimits, QueueLimitsPatch, QueuePhase, QueuePolicy,
    ResourceLimit, limits,
};

use super::InvalidField;
use crate::capacity::queues::{ChangeQueues, PatchQueue, QueueOrdering, QueueSpec, QueueState};
use crate::capacity::resources::Ceiling;

/// The domain's form of a change of the tree.
pub fn queue_change(request: ChangeQueues) -> Result<QueueChange, InvalidField> {
    super::check_count("put", request.put.len(), limits::QUEUES_MAX)?;
    super::check_count("delete", request.delete.len(), limits::QUEUES_MAX)?;
    let mut change = QueueChange { put: Vec::new(), delete: request.delete, force: request.force };
    for (name, spec) in request.put {
        let config = config(&format!("put.{name}."), spec)?;
        change.put.push((name, config));
    }
    Ok(change)
}

/// `within` is the path of the object in the request.
pub fn config(within: &str, spec: QueueSpec) -> Result<QueueConfig, InvalidField> {
    let limits = limits_of(within, &spec)?;
    let policy = QueuePolicy {
        parent: spec.parent,
        weight: spec.weight.unwrap_or(1),
        guaranteed: limit(within, "guaranteed", spec.guaranteed)?,
        borrowing_limit: limit(within, "borrowing_limit", spec.borrowing_limit)?,
        lending_limit: limit(within, "lending_limit", spec.lending_limit)?,
        ordering: ordering(spec.ordering),
        running_jobs_max: spec.running_jobs_max,
        pending_max: spec.pending_max,
        priority_max: spec.priority_max,
        strategy: spec.strategy,
    };
    Ok(QueueConfig {
        maximum: limit(within, "maximum", spec.maximum)?,
        phase: phase(spec.state),
        policy,
        limits,
    })
}

fn limits_of(within: &str, spec: &QueueSpec) -> Result<QueueLimits, InvalidField> {
    Ok(QueueLimits {
        time_default_ms: spec.time_default.map(|time| time.0.ms),
        time_max_ms: spec.time_max.map(|time| time.0.ms),
        memory_per_core_default_bytes: spec.memory_per_core_default.map(|memory| memory.0.bytes),
        owner_maximum: limit(within, "owner_maximum", spec.owner_maximum.clone())?,
        tasks_only: spec.tasks_only,
    })
}

pub fn limits_patch(request: &PatchQueue) -> Result<QueueLimitsPatch, InvalidField> {
    let owner_maximum = request.owner_maximum.clone().map(|given| limit("", "owner_maximum", given));
    Ok(QueueLimitsPatch {
        time_default_ms: request.time_default.map(|given| given.map(|time| time.0.ms)),
        time_max_ms: request.time_max.map(|given| given.map(|time| time.0.ms)),
        memory_per_core_default_bytes: request
            .memory_per_core_default
            .map(|given| given.map(|memory| memory.0.bytes)),
        owner_maximum: owner_maximum.transpose()?,
        tasks_only: request.tasks_only,
    })
}

pub fn limit(within: &str, field: &str, given: Option<Ceiling>) -> Result<ResourceLimit, InvalidField> {
    super::ceiling(&format!("{within}{field}"), &given.unwrap_or_default())
}

pub fn phase(state: QueueState) -> QueuePhase {
    match state {
        QueueState::Running => QueuePhase::Running,
        QueueState::Stopped => QueuePhase::Stopped,
    }
}

pub fn ordering(given: Option<QueueOrdering>) -> JobOrdering {
    match given.unwrap_or_default() {
        QueueOrdering::Fifo => JobOrdering::Fifo,
        QueueOrdering::Fair => JobOrdering::Fair,
    }
}
