//! The long polls for the allocations that a TaskManager should hold: as a full list, or as changes.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use axum::extract::State;
use slotkeeper_api::capacity::assignments::{AssignmentChanges, SentAssignments};
use slotkeeper_api::capacity::task_managers::{AssignedAllocations, LONG_POLL_WAIT_MS_MAX};
use slotkeeper_api::render;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::relay::Question;
use slotkeeper_base::sync::locked;
use slotkeeper_state::{Generation, Rejection, TaskManagerId};
use uuid::Uuid;

use crate::App;
use crate::access::Actor;
use crate::relay::while_leading;
use crate::request::extract::{PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    get_assigned_allocations: Read, Worker;
    get_assignment_changes: Read, Worker;
}

/// Lists the allocations that a TaskManager should hold.
///
/// With `generation` and `wait` a long poll: it answers when the generation differs, or when the wait is
/// over.
#[utoipa::path(get, path = "/v1/task-managers/{id}/allocations", tag = "TaskManagers", params(
        ("generation" = Option<u64>, Query, description = "The version that the TaskManager has seen"),
        ("wait" = Option<String>, Query, description = "How long to wait for another version, at most `60s`; default `0s`")),
    responses((status = 200, body = AssignedAllocations)))]
pub(crate) async fn get_assigned_allocations(
    State(app): State<App>,
    path: PathParameters,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<AssignedAllocations>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let seen = query.take::<u64>("generation")?.map(Generation);
    let wait = take_wait(query)?;

    wait_for_generation(&app, &id, wait, |generation| Some(generation) != seen).await;
    assigned(&app, &actor, &id)
}

fn assigned(app: &App, actor: &Actor, id: &TaskManagerId) -> Result<Answer<AssignedAllocations>, Refusal> {
    let state = app.state();
    let known = state.task_managers().get(id);
    let task_manager = known.ok_or_else(|| Refusal::from(&Rejection::UnknownTaskManager(id.clone())))?;

    let mut body = AssignedAllocations {
        epoch: task_manager.epoch,
        generation: task_manager.generation,
        allocations: render::assignments(&state, &state.assigned(id)),
    };
    for slot in &mut body.allocations {
        actor.hide_private(&state, &slot.job_id, slot.launch.as_mut());
    }
    Ok(Answer::read(state.revision(), body))
}

/// Lists how the allocations that a TaskManager should hold have changed.
///
/// A long poll that answers when the generation is above `generation`, or after `wait`. If `since` is
/// not the version that this server last sent, the answer has the full list. The read is not linearizable, so
/// ignore a list with an older generation.
#[utoipa::path(get, path = "/v1/task-managers/{id}/assignments", tag = "TaskManagers", params(
        ("generation" = Option<u64>, Query, description = "The generation that the TaskManager has seen"),
        ("since" = Option<Uuid>, Query, description = "The `version` of the last answer"),
        ("questions_after" = Option<u64>, Query, description = "Also wait for the leader's questions above this number, and for a change of the members. Only `slotkeeper agent` needs this"),
        ("wait" = Option<String>, Query, description = "How long to wait for a newer generation, at most `60s`; default `0s`")),
    responses((status = 200, body = AssignmentChanges)))]
pub(crate) async fn get_assignment_changes(
    State(app): State<App>,
    path: PathParameters,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<AssignmentChanges>, Refusal> {
    if !actor.sees_private() {
        return Err(Refusal::new(
            slotkeeper_api::ProblemCode::Forbidden,
            "a viewer reads `/allocations` instead",
        ));
    }

    let id: TaskManagerId = path.get("id")?;
    let seen = query.take::<u64>("generation")?.map(Generation);
    let since = query.take::<Uuid>("since")?;
    let questions_after = query.take::<u64>("questions_after")?;
    let wait = take_wait(query)?;

    let changed = wait_for_generation(&app, &id, wait, |generation| Some(generation) > seen);
    let mut questions = BTreeMap::new();
    let mut servers = None;
    if let Some(after) = questions_after {
        questions = while_leading(&app, wait_for_questions(&app, &id, after, changed)).await?;
        servers = Some(crate::handlers::cluster::status::api_addresses(&app).join(","));
    } else {
        changed.await;
    }

    let state = app.state();
    let changes = app.sent_lists.advance(&state, &id, since);
    let changes = changes.ok_or_else(|| Refusal::from(&Rejection::UnknownTaskManager(id)))?;
    Ok(Answer::read(state.revision(), AssignmentChanges { questions, servers, ..changes }))
}

/// Returns no questions if the list or the members change first.
async fn wait_for_questions(
    app: &App,
    id: &TaskManagerId,
    after: u64,
    list_changed: impl Future<Output = ()>,
) -> BTreeMap<u64, Question> {
    tokio::select! {
        biased;
        questions = app.relay.questions(id, after) => questions,
        () = list_changed => BTreeMap::new(),
        // All servers may be replaced between two heartbeats.
        () = app.services.cluster.members_changed() => BTreeMap::new(),
    }
}

/// The last list that this server sent to each TaskManager.
#[derive(Default)]
pub(crate) struct SentLists(Mutex<BTreeMap<TaskManagerId, SentAssignments>>);

impl SentLists {
    fn advance(
        &self,
        state: &slotkeeper_state::State,
        id: &TaskManagerId,
        since: Option<Uuid>,
    ) -> Option<AssignmentChanges> {
        let lock = || locked(&self.0);
        let mut sent = lock().remove(id).unwrap_or_default();
        let changes = sent.advance(state, id, since, Uuid::new_v4())?;

        let mut lists = lock();
        lists.insert(id.clone(), sent);
        if lists.len() > 2 * state.task_managers().len() {
            lists.retain(|id, _| state.task_managers().contains_key(id));
        }
        Some(changes)
    }
}

fn take_wait(mut query: QueryParameters) -> Result<Duration, Refusal> {
    let wait = query.take_with("wait", DurationText::parse)?.unwrap_or_default();
    query.finish()?;
    if wait.ms > LONG_POLL_WAIT_MS_MAX {
        return Err(Refusal::invalid("wait", "at most 60s"));
    }
    Ok(Duration::from_millis(wait.ms))
}

/// Also returns when the TaskManager is removed, or the server stops.
async fn wait_for_generation(
    app: &App,
    id: &TaskManagerId,
    wait: Duration,
    is_new: impl Fn(Generation) -> bool,
) {
    let poll = app.long_polls.register(id);
    let deadline = tokio::time::Instant::now() + wait;
    loop {
        // Subscribe before the check, so that no change is missed.
        let touched = poll.touched();
        tokio::pin!(touched);
        touched.as_mut().enable();

        if app.state().task_managers().get(id).is_none_or(|known| is_new(known.generation)) {
            return;
        }
        tokio::select! {
            () = touched => {}
            () = app.stopping.cancelled() => return,
            () = tokio::time::sleep_until(deadline) => return,
        }
    }
}
