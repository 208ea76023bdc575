//! Replicas and endpoints as answers show them.

use slotkeeper_state::{
    Allocation, AllocationId, EndReason, Job, JobId, LogicalTime, ReplicaHealth, ReplicaHistory,
    RequirementState, Standing, State, Trouble,
};

use crate::workload::launch::Exit;
use crate::workload::services::{Endpoint, REPLICAS_LISTED_MAX, Replica, Replicas, ReplicasStatus};

pub(crate) fn endpoint(id: AllocationId, slot: &Allocation) -> Option<Endpoint> {
    let slotkeeper_state::Endpoint { host, port } = slot.replica.as_ref()?.endpoint.as_ref()?;
    Some(Endpoint { allocation_id: id, host: host.to_string(), port: *port })
}

/// The endpoints of the replicas that are ready.
pub fn endpoints(state: &State, line: &RequirementState) -> Vec<Endpoint> {
    let ready = line.standings(state).filter(|(.., standing)| standing.is_ready());
    ready.filter_map(|(id, slot, _)| endpoint(id, slot)).collect()
}

pub fn replicas(state: &State, id: &JobId, job: &Job, now: LogicalTime) -> Replicas {
    let mut shown = Replicas {
        job_id: id.clone(),
        status: ReplicasStatus::Serving,
        failure: None,
        stderr_tail: None,
        version: job.service_line().and_then(|line| Some(line.rollout.as_ref()?.version)),
        desired: 0,
        serving: 0,
        outdated: 0,
        items: Vec::new(),
    };

    for line in job.requirements.values() {
        let is_launched = line.requirement.work.as_ref().is_some_and(|work| work.launch.is_some());
        // The owner of a slot without a launch starts the work itself, so the grant is all that it waits for.
        let serves =
            |standing| standing == Standing::Serving || (standing == Standing::Starting && !is_launched);
        let serving = line.standings(state).filter(|(.., standing)| serves(*standing)).count() as u64;
        let outdated = line.standings(state).filter(|(.., standing)| *standing == Standing::Outdated).count();
        shown.desired += u64::from(line.requirement.desired);
        shown.serving += serving;
        shown.outdated += outdated as u64;

        let trouble = line.trouble(now);
        let status = status(line, serving, trouble);
        if status > shown.status {
            shown.status = status;
            shown.failure = trouble.map(trouble_text);
            let exit = trouble.and_then(Trouble::cause).and_then(super::exit);
            shown.stderr_tail = exit.map(|exit| exit.stderr_tail).filter(|tail| !tail.is_empty());
        }

        if is_launched {
            shown.items.extend(items(state, line).take(REPLICAS_LISTED_MAX - shown.items.len()));
        }
    }
    shown
}

fn status(line: &RequirementState, serving: u64, trouble: Option<Trouble<'_>>) -> ReplicasStatus {
    match trouble {
        Some(Trouble::RolledBack { .. }) => ReplicasStatus::RolledBack,
        Some(Trouble::Halted(_)) => ReplicasStatus::Halted,
        Some(Trouble::CrashLoop(_)) => ReplicasStatus::CrashLoop,
        Some(Trouble::NeverReady(_)) => ReplicasStatus::NeverReady,
        None if line.moves != Default::default() => ReplicasStatus::Updating,
        None if line.pending() > 0 || serving < line.granted.len() as u64 => ReplicasStatus::Incomplete,
        None => ReplicasStatus::Serving,
    }
}

/// It quotes no output of the process.
pub fn trouble_text(trouble: Trouble<'_>) -> String {
    let what = match trouble {
        Trouble::RolledBack { version, .. } => format!("version {version} was rolled back"),
        Trouble::Halted(_) => "a replacement has ended, so the update has halted".to_owned(),
        Trouble::CrashLoop(_) => "its replicas keep failing".to_owned(),
        Trouble::NeverReady(_) => "no replica has become ready".to_owned(),
    };
    match trouble.cause() {
        Some(cause) => format!("{what}: {}", cause.failure_text()),
        None => what,
    }
}

fn items<'a>(state: &'a State, line: &'a RequirementState) -> impl Iterator<Item = Replica> + 'a {
    let living = line.standings(state).map(move |(id, slot, standing)| {
        let replica = slot.replica.as_deref();
        let problem = match replica.map(|replica| &replica.health) {
            Some(ReplicaHealth::Starting(Some(problem)) | ReplicaHealth::Failing(problem)) => Some(problem),
            _ => None,
        };
        Replica {
            allocation_id: Some(id),
            task_manager_id: Some(slot.task_manager.clone()),
            endpoint: endpoint(id, slot).map(|endpoint| endpoint.to_string()),
            version: replica.map(|replica| replica.version),
            health: standing_name(standing).to_owned(),
            problem: problem.map(ToString::to_string),
            ..waiting(line, replica.map_or(&ReplicaHistory::default(), |replica| &replica.history))
        }
    });

    let vacancies = line.rollout.iter().flat_map(|rollout| &rollout.vacancies);
    living.chain(vacancies.map(move |vacancy| Replica {
        restarts_at: Some(super::timestamp(vacancy.due_at)),
        ..waiting(line, &vacancy.history)
    }))
}

fn waiting(line: &RequirementState, history: &ReplicaHistory) -> Replica {
    let last_exit = history.last_end.as_ref().and_then(super::exit);
    Replica {
        requirement: line.requirement.name.clone(),
        allocation_id: None,
        task_manager_id: None,
        endpoint: None,
        version: None,
        health: "waiting".to_owned(),
        problem: None,
        restarts: history.restarts,
        last_end: history.last_end.as_ref().map(EndReason::failure_text),
        last_exit: last_exit.map(|exit| Exit { stderr_tail: String::new(), ..exit }),
        restarts_at: None,
    }
}

fn standing_name(standing: Standing) -> &'static str {
    match standing {
        Standing::Serving => "serving",
        Standing::Outdated => "outdated",
        Standing::Starting => "starting",
        Standing::Unhealthy => "unhealthy",
        Standing::Unreachable => "unreachable",
        Standing::Stopping => "stopping",
    }
}
