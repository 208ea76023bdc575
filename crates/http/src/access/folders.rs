//! Who may use an uploaded folder.
//!
//! Colleagues see the id of a job's folder, so the id alone opens nothing. On a cluster with tokens, the id
//! of each new folder is bound to its owner.

use slotkeeper_api::flink;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::work_files::StoredDir;
use slotkeeper_state::election::ElectionName;
use slotkeeper_state::{JobId, Launch, Name, QueueName, Rejection, State};

use super::{Actor, AuthMode};
use crate::response::error::Refusal;
use crate::{App, store};

/// The queue and the owner of a job.
pub(crate) type Holder<'a> = (&'a QueueName, Option<&'a Name>);

/// Whether a folder that is uploaded without `access` gets a private id.
pub(crate) fn are_private(app: &App) -> bool {
    app.security.auth != AuthMode::Off
}

/// The folder that a request of `job` names. A private id needs no store, so a service can recover without
/// one.
pub(crate) async fn named_by(
    app: &App,
    actor: &Actor,
    job: &JobId,
    id: Option<&str>,
) -> Result<Option<StoredDir>, Refusal> {
    let Some(id) = id else { return Ok(None) };
    let queue = app.state().jobs().get(job).map(|job| job.queue.clone());
    let queue = queue.ok_or_else(|| Refusal::from(&Rejection::UnknownJob(job.clone())))?;
    let person = app.state().person_of(job);
    usable(app, actor, (&queue, person.as_ref()), id).await.map(Some)
}

/// As [`named_by`], for a job that need not exist yet. If the store answers, it must have the folder.
pub(crate) async fn stored(
    app: &App,
    actor: &Actor,
    holder: Holder<'_>,
    id: &str,
) -> Result<StoredDir, Refusal> {
    let dir = usable(app, actor, holder, id).await?;
    let store = store::open(app)?;
    if store.is_available() && matches!(store.has_dir(&dir).await, Ok(false)) {
        return Err(unknown(&dir));
    }
    Ok(dir)
}

async fn usable(
    app: &App,
    actor: &Actor,
    (queue, owner): Holder<'_>,
    id: &str,
) -> Result<StoredDir, Refusal> {
    let id = id.parse().map_err(|problem: &str| Refusal::invalid("dir_id", problem))?;
    let dir = StoredDir { queue: queue.clone(), id };
    let caller = actor.person(&app.state());
    if [owner, caller.as_ref()].into_iter().any(|person| is_open_to(&app.state(), &dir, person)) {
        return Ok(dir);
    }

    // Any other id is the plain hash of a folder from an open cluster, or from a release before 0.8.
    let may_use = !are_private(app) || actor.sees_private() || is_used_by(&app.state(), &dir, owner);
    if may_use && store::open(app)?.has_unbound_dir(&dir).await? { Ok(dir) } else { Err(unknown(&dir)) }
}

fn unknown(dir: &StoredDir) -> Refusal {
    let problem = format!("queue `{}` has no such folder; upload it as the job's owner", dir.queue);
    Refusal::invalid("dir_id", problem)
}

/// Whether the id is bound to this person, or to the whole queue.
pub(crate) fn is_bound_to_owner(dir: &StoredDir, person: Option<&Name>) -> bool {
    is_bound(dir, None) || is_bound(dir, person)
}

fn is_bound(dir: &StoredDir, person: Option<&Name>) -> bool {
    dir.id.bound_to(&dir.queue, person) == dir.id
}

/// As [`is_bound_to_owner`]. But up to 0.7.0, `flink apply` bound a person's program to the whole queue.
pub(crate) fn is_open_to(state: &State, dir: &StoredDir, person: Option<&Name>) -> bool {
    if !is_bound(dir, None) {
        return is_bound(dir, person);
    }

    let owners = owners_of_applications(state, dir);
    owners.is_empty() || owners.iter().any(|owner| owner.as_ref() == person)
}

/// The owners of the Flink applications that have the folder in one of their versions.
fn owners_of_applications(state: &State, dir: &StoredDir) -> Vec<Option<Name>> {
    let first: ElectionName = "flink.".parse().expect("the name is valid");
    let of_flink =
        state.elections().all().range(&first..).take_while(|(name, _)| name.as_str().starts_with("flink."));

    let id = dir.id.to_string();
    let mut owners = Vec::new();
    for (name, election) in of_flink {
        let mut mentions = election.records.iter().filter(|(_, record)| record.value.contains(&id));
        if mentions
            .any(|(key, record)| flink::dir_in_record(key.as_str(), &record.value).as_ref() == Some(dir))
        {
            let of_job = state.jobs_of_election(name).first().map(|job| state.person_of(job));
            owners.push(of_job.unwrap_or_else(|| state.election_people().get(name).cloned()));
        }
    }
    owners
}

/// Whether a job of this owner already starts from the folder.
fn is_used_by(state: &State, dir: &StoredDir, owner: Option<&Name>) -> bool {
    let names_it =
        |launch: &Launch| LaunchTerms(&launch.env).files().is_ok_and(|files| files.dir.as_ref() == Some(dir));
    let mut own = state
        .jobs()
        .iter()
        .filter(|(id, job)| job.queue == dir.queue && state.person_of(id).as_ref() == owner);
    own.any(|(_, job)| {
        let declared = job.requirements.values().flat_map(|line| line.kept_terms());
        let declared = declared.filter_map(|terms| terms.work.as_ref()?.launch.as_ref());
        job.batch.iter().filter_map(|batch| batch.launch()).chain(declared).any(names_it)
    })
}
