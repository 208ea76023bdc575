//! Allocations as their TaskManager gets them.

use std::sync::Arc;

use slotkeeper_state::{Grant, Name, Owner, QueueName, State};

use crate::framework::allocations::Allocation;
use crate::units::Timestamp;
use crate::workload::services::Endpoint;
use crate::workload::stop::StopNotice;

/// What a TaskManager should hold, with the notices of its tasks.
pub fn assignments(state: &State, grants: &[Grant]) -> Vec<Allocation> {
    grants.iter().map(|grant| AssignmentDetails::of(state, grant).render(grant)).collect()
}

/// What the rest of the state adds to a grant.
#[derive(Debug, PartialEq)]
pub(crate) struct AssignmentDetails {
    revoke_at: Option<Timestamp>,
    owner: Option<(QueueName, Option<Owner>)>,
    user: Option<Name>,
    notice: Option<StopNotice>,
    run_at: Option<Arc<str>>,
    endpoint: Option<Endpoint>,
    submission_key: Option<String>,
}

impl AssignmentDetails {
    pub(crate) fn of(state: &State, grant: &Grant) -> Self {
        let revoke_at = grant.deadline.map(|deadline| Timestamp { unix_ms: state.dates().of(deadline) });
        let owner = queue_and_owner(state, grant);
        Self {
            revoke_at,
            owner,
            user: unix_user(state, grant),
            notice: notice(state, grant),
            run_at: run_at(state, grant),
            endpoint: endpoint(state, grant),
            submission_key: submission_key(state, grant),
        }
    }

    pub(crate) fn render(&self, grant: &Grant) -> Allocation {
        let mut allocation = Allocation { revoke_at: self.revoke_at, ..super::allocation(grant) };
        let files = grant.work.as_ref().and_then(|work| work.files).filter(|_| grant.task.is_none());
        allocation.files_id = files.map(|id| hex::encode(id.0));
        allocation.endpoint = self.endpoint.clone().map(Box::new);
        allocation.submission_key.clone_from(&self.submission_key);
        allocation.owner_key = self.owner.as_ref().map(|(queue, owner)| match owner {
            Some(Owner { name, is_user: true }) => format!("user {name}"),
            // Tokens of different queues can have the same name.
            Some(Owner { name, is_user: false }) => format!("token {name} of queue {queue}"),
            None => format!("queue {queue}"),
        });
        if let (Some(launch), Some(user)) = (&mut allocation.launch, &self.user) {
            launch.terms_mut().set_user(user.as_str());
        }
        if let Some(task) = &mut allocation.task {
            task.notice = self.notice;
            task.run_at = self.run_at.as_deref().map(str::to_owned);
        }
        allocation
    }
}

/// `None` for work that no agent launches.
fn queue_and_owner(state: &State, grant: &Grant) -> Option<(QueueName, Option<Owner>)> {
    grant.work.as_ref()?.launch.as_ref()?;
    Some((state.jobs().get(&grant.job)?.queue.clone(), state.sole_owner_of(&grant.job)))
}

/// The job's owner, for a launcher with `as_owner`.
fn unix_user(state: &State, grant: &Grant) -> Option<Name> {
    let launch = grant.work.as_ref()?.launch.as_ref()?;
    if !state
        .task_managers()
        .get(&grant.task_manager)?
        .launcher_rules
        .as_ref()?
        .get(&launch.launcher)?
        .as_owner
    {
        return None;
    }

    let name = state.person_of(&grant.job)?;
    let account = state.people().get(&name).and_then(|person| person.unix_user.clone());
    Some(account.unwrap_or(name))
}

fn endpoint(state: &State, grant: &Grant) -> Option<Endpoint> {
    grant.requirement.as_ref().filter(|_| grant.task.is_none())?;
    super::replicas::endpoint(grant.id, state.allocations().get(&grant.id)?)
}

/// Tells a job from an earlier one with its id, and each version of a service and each `run` from the others.
fn submission_key(state: &State, grant: &Grant) -> Option<String> {
    grant.work.as_ref()?.launch.as_ref().filter(|launch| launch.has_setup())?;
    let allocation = state.allocations().get(&grant.id)?;
    let number = match &allocation.replica {
        Some(replica) => replica.version,
        None if allocation.requirement.is_some() => 0,
        None => allocation.granted_in.0,
    };
    Some(format!("{}-{number}", state.jobs().get(&grant.job)?.created_at.0))
}

fn run_at(state: &State, grant: &Grant) -> Option<Arc<str>> {
    grant.task.as_ref()?;
    state.jobs().get(&grant.job)?.batch.as_ref()?.controls.options.run.as_ref()?.date.clone()
}

fn notice(state: &State, grant: &Grant) -> Option<StopNotice> {
    grant.task.as_ref()?;
    Some(match state.stop_notice(state.allocations().get(&grant.id)?)? {
        slotkeeper_state::StopNotice::Drain => StopNotice::Drain,
        slotkeeper_state::StopNotice::Preemption => StopNotice::Preemption,
    })
}
