//! Authorization. Every route declares one rule, and what a rule does not allow is denied.

use slotkeeper_api::access::tokens::Role;
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_api::framework::elections::Campaign;
use slotkeeper_api::framework::plan::DryRun;
use slotkeeper_api::workload::jobs::{PatchJob, PutJob};
use slotkeeper_state::election::ElectionName;
use slotkeeper_state::token::Access;
use slotkeeper_state::{AllocationId, JobId, QueueName, Rejection, State, TaskManagerId};

use super::ownership::{may_change, may_change_election, may_join_application};
use super::{Actor, Credentials};
use crate::request::extract::parse_json;
use crate::response::error::Refusal;

/// Which tokens may use a route. The subject is the first parameter of the path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// No token is needed.
    Public,
    /// Every token.
    Any,
    /// Viewers read it, operators also write it.
    Fleet,
    /// Admins.
    Admin,
    /// Admins, and a token is needed also in permissive mode.
    Tokens,
    /// As `Fleet`; a tenant gets the items of its queues, which the handler selects.
    Listing,
    /// As `Fleet`, and the tenant of the subject.
    Job,
    /// Reads as `Job`, and also the tenants to whom the service is visible.
    Endpoints,
    /// As `Job`, and the queue in the body must be the tenant's. The job need not exist.
    PutJob,
    /// Those who may create a job: operators and all tenants. The handler checks any queue or owner.
    Submit,
    /// Viewers, and the tenant of the job in the body.
    Plan,
    /// As `Fleet`; a tenant reads the subject if it is one of its queues.
    Queue,
    /// As `Job`, for an allocation.
    Allocation,
    /// As `Fleet`, and the tenant that owns the subject.
    Election,
    /// As `Fleet`, and the worker that is the subject.
    Worker,
    /// As `Worker`, without viewers: the answer has what people type.
    WorkerOnly,
    /// Operators, and the worker that the body names.
    Register,
}

/// What a rule says of a request that it does not deny.
pub(super) enum Verdict {
    Allowed,
    /// Allowed because no job has this id yet. It goes into this queue.
    NewJob(QueueName),
    /// Allowed once this queue of the tenant owns this election.
    Claim(ElectionName, QueueName),
}

impl Rule {
    /// Whether `role` may use the route for any subject at all.
    pub(crate) fn admits(self, role: Role, is_read: bool) -> bool {
        match (self, role) {
            (Self::Public | Self::Any, _) | (_, Role::Admin) => true,
            (Self::Admin | Self::Tokens, _) => false,
            (_, Role::Operator) => true,
            (Self::Submit, role) => role == Role::Tenant,
            (Self::WorkerOnly, role) => role == Role::Worker,
            (_, Role::Viewer) => is_read || self == Self::Plan,
            (_, Role::Worker) => matches!(self, Self::Worker | Self::Register),
            (Self::Listing | Self::Queue | Self::Allocation | Self::Endpoints, Role::Tenant) => is_read,
            (_, Role::Tenant) => matches!(self, Self::Job | Self::PutJob | Self::Plan | Self::Election),
            // A new role has no rights until it is listed here.
            _ => false,
        }
    }
}

/// Checks the subject of a request whose rule admits the actor's role. Another tenant's object looks like a
/// missing one.
pub(super) fn check_subject(
    state: &State,
    actor: &Actor,
    request: &Credentials<'_>,
) -> Result<Verdict, Refusal> {
    let subject = request.subject;
    match (actor.access(), request.rule) {
        (Access::Worker(own), Rule::Worker | Rule::WorkerOnly) => is_own(own, subject)?,
        (Access::Worker(own), Rule::Register) => {
            is_own(own, parse_json::<RegisterTaskManager>(request.body)?.task_manager_id.as_str())?;
        }
        (Access::Tenant(_), Rule::Job) => {
            let job: JobId = parsed("job_id", subject)?;
            sees_job(state, actor, job.clone())?;
            if !request.is_read() {
                may_change(state, actor, &job)?;
            }
        }
        (Access::Tenant(own), Rule::Endpoints) => {
            let job: JobId = parsed("job_id", subject)?;
            let service = state.jobs().get(&job).and_then(|job| job.service_line()?.service());
            let is_visible = service.iter().flat_map(|service| &service.visible_to).any(|named| {
                actor.sees_queue(state, named) || own.iter().any(|queue| state.is_within_queue(queue, named))
            });
            require(is_visible || actor.sees_job(state, &job), Rejection::UnknownJob(job))?;
        }
        (Access::Tenant(_), Rule::Plan) => {
            sees_job(state, actor, parse_json::<DryRun>(request.body)?.into_request().0)?
        }
        (Access::Tenant(_), Rule::PutJob) => return put_job(state, actor, request),
        (Access::Tenant(_), Rule::Queue) => {
            let queue: QueueName = parsed("name", subject)?;
            require(actor.sees_queue(state, &queue), Rejection::UnknownQueue(queue))?;
        }
        (Access::Tenant(_), Rule::Allocation) => {
            let id = AllocationId(parsed("id", subject)?);
            let is_own = match (state.allocations().get(&id), state.ended_allocation(id)) {
                (Some(living), _) => actor.sees_job(state, &living.job),
                (None, ended) => {
                    ended.is_some_and(|ended| actor.sees_past_of(state, &ended.job, ended.ended_at))
                }
            };
            require(is_own, Rejection::UnknownAllocation(id))?;
        }
        (Access::Tenant(_), Rule::Election) => return election(state, actor, request),
        _ => {}
    }
    Ok(Verdict::Allowed)
}

fn parsed<T: std::str::FromStr<Err: ToString>>(field: &str, text: &str) -> Result<T, Refusal> {
    text.parse().map_err(|error: T::Err| Refusal::invalid(field, error.to_string()))
}

fn require(holds: bool, otherwise: Rejection) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(Refusal::from(&otherwise)) }
}

fn is_own(own: &TaskManagerId, named: &str) -> Result<(), Refusal> {
    if own.as_str() == named {
        Ok(())
    } else {
        Err(Refusal::forbidden(format!("this token acts only as TaskManager `{own}`")))
    }
}

fn sees_job(state: &State, actor: &Actor, job: JobId) -> Result<(), Refusal> {
    require(actor.sees_job(state, &job), Rejection::UnknownJob(job))
}

fn put_job(state: &State, actor: &Actor, request: &Credentials<'_>) -> Result<Verdict, Refusal> {
    let id: JobId = parsed("job_id", request.subject)?;
    let queue = if request.method == "PUT" {
        parse_json::<PutJob>(request.body)?.queue.or_else(|| Some(actor.default_queue(state)))
    } else {
        sees_job(state, actor, id.clone())?;
        parse_json::<PatchJob>(request.body)?.queue
    };
    may_use(state, actor, queue.as_ref())?;

    let is_new = is_new_id(state, actor, &id)?;
    Ok(if is_new {
        Verdict::NewJob(queue.unwrap_or_else(|| actor.default_queue(state)))
    } else {
        Verdict::Allowed
    })
}

/// Refuses the id of a job that the actor may not change.
pub(crate) fn is_new_id(state: &State, actor: &Actor, id: &JobId) -> Result<bool, Refusal> {
    may_join_application(state, actor, id)?;
    if !state.jobs().contains_key(id) {
        return Ok(true);
    }
    if !actor.sees_job(state, id) {
        return Err(Refusal::forbidden(format!("the job id `{id}` is taken; choose another")));
    }
    may_change(state, actor, id).map(|()| false)
}

/// An election belongs to a queue, and tenants of other queues cannot use its name. The first campaign for a
/// free name claims that name for a queue.
fn election(state: &State, actor: &Actor, request: &Credentials<'_>) -> Result<Verdict, Refusal> {
    let name: ElectionName = parsed("name", request.subject)?;
    let is_campaign = request.route.ends_with("/campaign");
    let named = if is_campaign { queue_of_campaign(state, actor, parse_json(request.body)?)? } else { None };

    let is_visible = actor.sees_election(state, &name);
    if !is_visible && is_taken(state, &name) {
        return Err(Refusal::forbidden(format!("the election name `{name}` is taken; choose another")));
    }
    if !request.is_read() {
        may_change_election(state, actor, &name)?;
    }
    if is_visible {
        return Ok(Verdict::Allowed);
    }

    // The name is free. Other requests than these need a term, so they change nothing.
    let takes_name = is_campaign || (request.method == "DELETE" && request.route.ends_with("{name}"));
    if !takes_name {
        return Ok(Verdict::Allowed);
    }
    let owner = named.or_else(|| actor.tenant().cloned());
    Ok(owner.map_or(Verdict::Allowed, |queue| Verdict::Claim(name, queue)))
}

fn is_taken(state: &State, name: &ElectionName) -> bool {
    state.tokens().owner_of(name).is_some()
        || state.elections().get(name).is_some_and(|found| !found.is_deleted)
}

/// An operator's campaign that names a queue gives a new election to that queue.
pub(super) fn election_for_tenant(state: &State, request: &Credentials<'_>) -> Option<Verdict> {
    let name = request.subject.parse().ok().filter(|name| !is_taken(state, name))?;
    let queue = parse_json::<Campaign>(request.body).ok()?.queue?;
    state.queues().contains_key(&queue).then_some(Verdict::Claim(name, queue))
}

/// The queue that a campaign names, or else that of its allocation. Both must be the tenant's.
fn queue_of_campaign(state: &State, actor: &Actor, campaign: Campaign) -> Result<Option<QueueName>, Refusal> {
    may_use(state, actor, campaign.queue.as_ref())?;
    let Some(id) = campaign.allocation_id else { return Ok(campaign.queue) };
    let job = state.allocations().get(&id).and_then(|slot| state.jobs().get(&slot.job));
    // Refused here, so that a process that outlives its deleted election does not claim the name again.
    let ended = Rejection::Election(slotkeeper_state::ElectionRejection::AllocationEnded(id));
    require(job.is_some() || !state.was_ever_allocated(id), ended)?;
    let is_own = job.is_some_and(|job| actor.sees_queue(state, &job.queue));
    require(is_own, Rejection::UnknownAllocation(id))?;
    Ok(campaign.queue.or_else(|| job.map(|job| job.queue.clone())))
}

pub(crate) fn may_use(state: &State, actor: &Actor, queue: Option<&QueueName>) -> Result<(), Refusal> {
    match queue.filter(|queue| !actor.sees_queue(state, queue)) {
        Some(queue) => Err(Refusal::forbidden(format!(
            "this token may not use the queue `{queue}`; name one of its queues"
        ))),
        None => Ok(()),
    }
}
