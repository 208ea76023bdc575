//! The rule of ownership: among tenants, only a user and that user's work change the user's objects.
//!
//! It covers jobs with their stored files, schedules, and elections with their records. A change of any of
//! them can run a program as that user.

use std::fmt::Arguments;

use slotkeeper_api::flink::KEY_RECORD;
use slotkeeper_state::election::{ElectionName, RecordKey};
use slotkeeper_state::people::Application;
use slotkeeper_state::schedules::{Schedule, ScheduleName};
use slotkeeper_state::{JobId, Owner, State};

use super::Actor;
use crate::response::error::Refusal;

fn check(state: &State, actor: &Actor, owner: Option<Owner>, object: Arguments<'_>) -> Result<(), Refusal> {
    if !actor.is_tenant() {
        return Ok(());
    }

    let (Some(owner), Some(token)) = (owner, &actor.0) else { return Ok(()) };
    if state.owner_behind(token).as_ref() == Some(&owner) {
        return Ok(());
    }
    Err(Refusal::forbidden(format!(
        "{object} belongs to `{}`; only its owner and operators change it",
        owner.name
    )))
}

/// The id of a job that has finished is free for any tenant of its queue.
fn protecting_owner(state: &State, job: &JobId) -> Option<Owner> {
    let is_running = || state.jobs().get(job).is_some_and(|job| job.is_registered());
    if is_running() { state.sole_owner_of(job) } else { None }
}

pub(crate) fn may_change(state: &State, actor: &Actor, job: &JobId) -> Result<(), Refusal> {
    check(state, actor, protecting_owner(state, job), format_args!("job `{job}`"))
}

/// Whether the actor may read what was uploaded for a job, and the files that are not its results.
pub(crate) fn sees_files(state: &State, actor: &Actor, job: &JobId) -> bool {
    actor.sees_private() || state.sole_owner_of(job).is_none() || actor.owns(state, job)
}

pub(crate) fn may_change_schedule(
    state: &State,
    actor: &Actor,
    name: &ScheduleName,
    schedule: &Schedule,
) -> Result<(), Refusal> {
    let has_private_env = schedule.spec.jobs().any(|job| job.details.hides_env);
    let owner = schedule.spec.owner().filter(|owner| owner.is_user || has_private_env);
    check(state, actor, owner, format_args!("schedule `{name}`"))
}

/// While a Flink cluster runs, its elections follow its jobs, which an operator may have made.
pub(super) fn may_change_election(state: &State, actor: &Actor, name: &ElectionName) -> Result<(), Refusal> {
    let mut jobs = state.jobs_of_election(name);
    jobs.retain(|job| actor.sees_job(state, job));
    // The processes of a disabled owner have lost their tokens, and use no shared one.
    let is_disabled = |job| {
        state.person_of(job).and_then(|name| state.people().get(&name)).is_some_and(|own| own.is_disabled)
    };
    let uses_shared_token = |job| state.has_process_without_token(job) && !is_disabled(job);
    let may_be_its_process =
        |job| actor.owns(state, job) || (actor.person(state).is_none() && uses_shared_token(job));
    if jobs.iter().any(may_be_its_process) {
        return Ok(());
    }

    let creator =
        || state.election_people().get(name).map(|person| Owner { name: person.clone(), is_user: true });
    let owner = jobs.iter().find_map(|job| protecting_owner(state, job)).or_else(creator);
    check(state, actor, owner, format_args!("election `{name}`"))
}

/// The key of a Flink cluster's ports runs programs as the owner, so reading it needs the right to change it.
pub(crate) fn may_read_record(
    state: &State,
    actor: &Actor,
    name: &ElectionName,
    key: &RecordKey,
) -> Result<(), Refusal> {
    if key.as_str() != KEY_RECORD || Application::of_election(name).is_none() || actor.sees_private() {
        return Ok(());
    }
    if actor.is_tenant() && may_change_election(state, actor, name).is_ok() {
        return Ok(());
    }
    Err(Refusal::forbidden("only the owner and operators read the key of a Flink cluster"))
}

/// A job of a Flink cluster opens that cluster's elections to its owner.
pub(super) fn may_join_application(state: &State, actor: &Actor, job: &JobId) -> Result<(), Refusal> {
    let elections = Application::of_job(job).into_iter().flat_map(Application::elections);
    elections
        .filter(|name| actor.sees_election(state, name))
        .try_for_each(|name| may_change_election(state, actor, &name))
}
