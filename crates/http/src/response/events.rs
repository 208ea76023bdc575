//! The public form of each domain event: its kind, its job and its other members.
//!
//! Kinds and members are only added. `docs/reference/events.md` lists them, and a test compares the kinds.

use serde_json::{Value, json};
use slotkeeper_api::render;
use slotkeeper_raft::replica::RecordedEvent;
use slotkeeper_state::pool::WorkerPhase;
use slotkeeper_state::{
    Condition, ElectionChange as Change, ElectionEvent, Event, Health, JobEnd, JobId, PoolEvent, TokenEvent,
};

/// Declares each kind as `"kind", PATTERN, JOB => {MEMBERS};`. `JOB` is an `Option<&JobId>`; it becomes
/// `job_id` and serves the `job` filter. A member that is `null` is left out.
macro_rules! event_kinds {
    ($($kind:literal, $pattern:pat, $job:expr => $members:tt;)*) => {
        /// The names of all kinds.
        pub(crate) const KINDS: &[&str] = &[$($kind),*];

        #[allow(unused_variables)]
        fn kind_and_own_job(event: &Event) -> (&'static str, Option<&JobId>) {
            match event { $($pattern => ($kind, $job),)* }
        }

        #[allow(unused_variables)]
        fn own_members(event: &Event) -> Value {
            match event { $($pattern => json!($members),)* }
        }
    };
}

event_kinds! {
    "leader_elected", Event::SessionBegan { session, node_id }, None => {"node_id": node_id, "session": session};
    "task_manager_registered", Event::TaskManagerRegistered { id, epoch }, None =>
        {"task_manager_id": id, "epoch": epoch};
    "task_manager_changed", Event::TaskManagerChanged { id, condition }, None => {
        "task_manager_id": id, "state": render::task_manager_state(*condition),
        "drain_deadline": drain_deadline(*condition)
    };
    "task_manager_removed", Event::TaskManagerRemoved { id }, None => {"task_manager_id": id};
    "kept_cordon_changed", Event::KeptCordonChanged { id, condition }, None =>
        {"task_manager_id": id, "state": render::task_manager_state(*condition)};
    "job_put", Event::JobPut { id }, Some(id) => {};
    "job_finished", Event::JobFinished { id, reason }, Some(id) => {"reason": job_end(*reason)};
    "job_forgotten", Event::JobForgotten { id }, Some(id) => {};
    "requirements_put", Event::RequirementsPut { job, version }, Some(job) => {"version": version};
    "batch_changed", Event::BatchChanged { job, phase }, Some(job) => {"status": render::batches::status(*phase)};
    "replicas_changed", Event::ReplicasChanged { job }, Some(job) => {};
    "allocation_granted", Event::AllocationGranted { id, job, task_manager, slot_index, fencing_token }, Some(job) =>
        {"allocation_id": id, "task_manager_id": task_manager, "slot_index": slot_index, "fencing_token": fencing_token};
    "allocation_active", Event::AllocationActive { id }, None => {"allocation_id": id};
    "allocation_ended", Event::AllocationEnded { id, job, task_manager, reason }, Some(job) => {
        "allocation_id": id, "task_manager_id": task_manager, "reason": reason.code(),
        "reason_detail": render::reason_detail(reason), "cause": reason.cause()
    };
    "allocation_revoking", Event::AllocationRevoking { id, job, task_manager, at }, Some(job) =>
        {"allocation_id": id, "task_manager_id": task_manager, "revoke_at": at.map(render::timestamp)};
    "allocation_moving", Event::AllocationMoving(moving), Some(&moving.job) =>
        {"allocation_id": moving.old, "requirement": moving.requirement, "step": moving.step.name()};
    "task_manager_health_changed", Event::TaskManagerHealthChanged { id, health, stuck_slots }, None =>
        {"task_manager_id": id, "health": health_name(*health), "stuck_slots": stuck_slots};
    "queue_put", Event::QueuePut { name }, None => {"queue": name};
    "queue_deleted", Event::QueueDeleted { name }, None => {"queue": name};
    "election_won", Event::Election(ElectionEvent { name, term, change: Change::Won(candidate) }), None =>
        {"election": name, "term": term, "leader": candidate};
    "election_lease_changed", Event::Election(ElectionEvent { name, term, change: Change::LeaseChanged }), None =>
        {"election": name, "term": term};
    "election_lease_revoked", Event::Election(ElectionEvent { name, term, change: Change::LeaseRevoked }), None =>
        {"election": name, "term": term};
    "election_lease_ended", Event::Election(ElectionEvent { name, term, change: Change::LeaseEnded(reason) }), None =>
        {"election": name, "term": term, "reason": reason.code()};
    "election_deleted", Event::Election(ElectionEvent { name, term, change: Change::Deleted }), None =>
        {"election": name, "term": term};
    "record_put", Event::Election(ElectionEvent { name, term, change: Change::RecordPut(key) }), None =>
        {"election": name, "term": term, "key": key};
    "record_deleted", Event::Election(ElectionEvent { name, term, change: Change::RecordDeleted(key) }), None =>
        {"election": name, "term": term, "key": key};
    "pool_put", Event::Pool(PoolEvent::Put(name)), None => {"pool": name};
    "pool_deleted", Event::Pool(PoolEvent::Deleted(name)), None => {"pool": name};
    "worker_changed", Event::Pool(PoolEvent::Worker { id, pool, phase: Some(phase), cause }), None =>
        {"worker_id": id, "pool": pool, "state": worker_state(*phase), "cause": cause};
    "worker_removed", Event::Pool(PoolEvent::Worker { id, pool, phase: None, cause }), None =>
        {"worker_id": id, "pool": pool, "cause": cause};
    "token_created", Event::Token(TokenEvent { id, name, exists: true }), None =>
        {"token_id": id.to_string(), "name": name};
    "token_revoked", Event::Token(TokenEvent { id, name, exists: false }), None =>
        {"token_id": id.to_string(), "name": name};
    "settings_changed", Event::SettingsChanged, None => {};
    "node_id_assigned", Event::NodeIdMinted { node_id }, None => {"node_id": node_id};
    "feature_level_raised", Event::FeatureLevelRaised { level }, None => {"feature_level": level};
}

/// What the filters compare. It allocates nothing, because most events fail a job filter.
pub(crate) fn kind_and_job(recorded: &RecordedEvent) -> (&'static str, Option<&JobId>) {
    let (kind, job) = kind_and_own_job(&recorded.event);
    (kind, job.or(recorded.holder.as_ref().map(|(job, _)| job)))
}

/// The JSON object of an event, without its id, revision and time.
pub(crate) fn members(recorded: &RecordedEvent) -> Value {
    let (kind, job) = kind_and_job(recorded);
    let mut members = own_members(&recorded.event);
    members["kind"] = json!(kind);
    members["job_id"] = json!(job);
    if let Some((_, task_manager)) = &recorded.holder {
        members["task_manager_id"] = json!(task_manager);
    }
    if let Some(members) = members.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    members
}

fn drain_deadline(condition: Condition) -> Value {
    match condition {
        Condition::Draining { deadline } => json!(deadline.map(render::timestamp)),
        _ => Value::Null,
    }
}

pub(crate) fn worker_state(phase: WorkerPhase) -> &'static str {
    match phase {
        WorkerPhase::Requested => "requested",
        WorkerPhase::Starting => "starting",
        WorkerPhase::Running => "running",
        WorkerPhase::Stopping => "stopping",
    }
}

fn job_end(reason: JobEnd) -> &'static str {
    match reason {
        JobEnd::Deleted => "deleted",
        JobEnd::LeaseExpired => "lease_expired",
    }
}

fn health_name(health: Health) -> &'static str {
    match health {
        Health::Healthy => "healthy",
        Health::Suspect => "suspect",
        Health::UNHEALTHY => "unhealthy",
        Health::Flapping { .. } => "flapping",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_kind() {
        let manual = include_str!("../../../../docs/reference/events.md");
        for kind in KINDS {
            assert!(
                manual.contains(&format!("| `{kind}` |")),
                "docs/reference/events.md has no row for `{kind}`"
            );
        }
    }
}
