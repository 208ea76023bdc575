//! Commands for services.

use std::sync::Arc;

use slotkeeper_state::*;

use crate::level_2::launching;
use crate::support::{job, queue, requirement};

/// Replicas with a port and a check, which are replaced one at a time after two seconds.
pub fn replicas(launcher: &str, version: &str, desired: u32) -> Requirement {
    let mut work = launching(launcher, version);
    let variables = [(Launch::PORT, "0"), (Launch::HEALTH, "{}")];
    work.launch.as_mut().unwrap().env.extend(variables.map(|(name, value)| (name.into(), value.into())));
    work.migrate = Some(Migrate { max_parallel: 1, ready_after_ms: 2_000 });
    work.on_disconnect = Some(OnDisconnect { keep_for_ms: limits::KEEP_FOR_MAX_MS, replace: true });
    Requirement { work: Some(Arc::new(work)), ..requirement("replicas", 0, desired) }
}

pub fn submit_service(id: &str, replicas: Requirement) -> Command {
    let submission = JobSubmission {
        id: Some(job(id)),
        queue: queue("default"),
        priority: 0,
        details: JobDetailsPatch::default(),
        files: Arc::default(),
        batch: None,
    };
    Command::Service(ServiceCommand::Submit(Box::new((submission, replicas, Vec::new()))))
}

/// The report of a replica's agent. `None` unless the allocation lives and has a check.
pub fn check(
    state: &State,
    allocation: AllocationId,
    problem: Option<&str>,
    is_overdue: bool,
) -> Option<Command> {
    let slot = state.allocations().get(&allocation)?;
    slot.replica.as_ref().filter(|replica| replica.health != ReplicaHealth::Unchecked)?;
    let epoch = state.task_managers().get(&slot.task_manager)?.epoch;
    let result = CheckResult { allocation, problem: problem.map(Arc::from), is_overdue };
    Some(Command::Service(ServiceCommand::Report(slot.task_manager.clone(), epoch, vec![result])))
}

/// One of each variant.
pub fn examples() -> Vec<Command> {
    let result = CheckResult {
        allocation: AllocationId::minted(crate::support::cluster(), 1),
        problem: Some("status 500".into()),
        is_overdue: true,
    };
    let others = [
        ServiceCommand::Scale(job("web"), 5),
        ServiceCommand::Restart(job("web")),
        ServiceCommand::RollBack(job("web")),
        ServiceCommand::Report(crate::support::task_manager("tm"), Epoch(1), vec![result]),
    ];
    others.into_iter().map(Command::Service).chain([submit_service("web", replicas("sh", "v1", 3))]).collect()
}
