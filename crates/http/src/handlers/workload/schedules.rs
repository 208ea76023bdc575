//! `/v1/schedules`: reads, pauses, runs and deletes schedules. `schedule_changes` creates and changes them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::State;
use slotkeeper_api::access::hidden;
use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_api::workload::batches::BatchStatus;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::pipelines::{AwaitedStage, Pipeline, PipelineStage};
use slotkeeper_api::workload::schedules::{Schedule, ScheduleDeleted, ScheduleRunStarted, ScheduledJob};
use slotkeeper_api::{Page, ProblemCode, render};
use slotkeeper_base::sync::locked;
use slotkeeper_leader::Intent;
use slotkeeper_leader::schedules::{Calendar, CalendarError, parse_run_date, run_date, run_id};
use slotkeeper_state::runs::stage_id;
use slotkeeper_state::schedules::{
    self as domain, ScheduleAction, ScheduleName, ScheduleSpec, manual_run_id,
};
use slotkeeper_state::{Command, JobId, RequestKey, State as DomainState};
use tokio::time::Instant;

use crate::App;
use crate::access::names::UnknownJobs;
use crate::access::{Actor, hide_variables, ownership, shares};
use crate::app::{Written, unexpected};
use crate::request::extract::{Key, NoBody, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    list_schedules: Read, Listing;
    get_schedule: Read, Listing;
    delete_schedule: Leader, Submit;
    pause_schedule: Leader, Submit;
    resume_schedule: Leader, Submit;
    run_schedule: Leader, Submit;
}

const OBSTACLE_KEPT: Duration = Duration::from_secs(30);
/// A list that has not checked all its schedules by then leaves the others to the next list.
const LIST_CHECKS_MAX: Duration = Duration::from_millis(200);
const HIDDEN_OBSTACLE: &str = "a stage cannot start; a token for the queues of all stages gets the cause";

/// Lists schedules.
#[utoipa::path(get, path = "/v1/schedules", tag = "Schedules", params(
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<Schedule>)))]
pub(crate) async fn list_schedules(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<Page<Schedule>>, Refusal> {
    let page = PageOf::<ScheduleName>::take(&mut query)?;
    query.finish()?;

    let (revision, mut body) = {
        let state = app.state();
        // The cursor is a name, so the page must not end at another tenant's schedule.
        let schedules = state.schedules().range(page.range());
        let visible = schedules.filter(|(_, schedule)| actor.sees_queue(&state, schedule.queue()));
        (
            state.revision(),
            page.fill(visible, |name, schedule| Some((shown(&state, &actor, name, schedule), 0))),
        )
    };

    let deadline = Instant::now() + LIST_CHECKS_MAX;
    for schedule in &mut body.items {
        let known = app.schedule_obstacles.get(&schedule.name);
        let is_outdated = known.as_ref().is_none_or(|(checked_at, _)| checked_at.elapsed() >= OBSTACLE_KEPT);
        let cause = if is_outdated && Instant::now() < deadline {
            check_start(&app, &schedule.name).await
        } else {
            known.and_then(|(_, cause)| cause)
        };
        set_obstacle(schedule, cause);
    }
    Ok(Answer::read(revision, body))
}

/// Why each schedule could not start at its last check. A check for each list would cost too much.
#[derive(Default)]
pub(crate) struct Obstacles(Mutex<BTreeMap<ScheduleName, (Instant, Option<String>)>>);

impl Obstacles {
    fn get(&self, name: &ScheduleName) -> Option<(Instant, Option<String>)> {
        locked(&self.0).get(name).cloned()
    }

    fn set(&self, name: &ScheduleName, cause: Option<String>) {
        let mut all = locked(&self.0);
        // The names of deleted schedules must not pile up.
        if all.len() > domain::SCHEDULES_MAX {
            all.clear();
        }
        all.insert(name.clone(), (Instant::now(), cause));
    }
}

/// Only the leader knows a cause.
async fn check_start(app: &App, name: &ScheduleName) -> Option<String> {
    let cause = app.services.leader.why_run_cannot_start(name.clone()).await.ok()?;
    app.schedule_obstacles.set(name, cause.clone());
    cause
}

/// The cause does not say of which stage it is, and can name that stage's launcher and pools.
fn set_obstacle(shown: &mut Schedule, cause: Option<String>) {
    let hides_stage = shown.stages.iter().any(|stage| stage.stage == hidden::STAGE);
    shown.cannot_start = cause.map(|cause| if hides_stage { HIDDEN_OBSTACLE.to_owned() } else { cause });
}

/// One schedule, with its next run, its latest runs and the skipped ones.
#[utoipa::path(get, path = "/v1/schedules/{name}", tag = "Schedules",
    responses((status = 200, body = Schedule)))]
pub(crate) async fn get_schedule(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Schedule>, Refusal> {
    query.finish()?;
    let name = path.get("name")?;

    let revision = app.state().revision();
    Ok(Answer::read(revision, described(&app, &actor, &name).await?))
}

impl From<CalendarError> for Refusal {
    fn from(error: CalendarError) -> Self {
        let field = match error {
            CalendarError::UnknownZone => "zone",
            CalendarError::InvalidDate => "at",
            _ => "every",
        };
        Self::invalid(field, error.to_string())
    }
}

/// Deletes a schedule. Its runs stay, also an active one.
#[utoipa::path(delete, path = "/v1/schedules/{name}", tag = "Schedules",
    responses((status = 200, body = ScheduleDeleted)))]
pub(crate) async fn delete_schedule(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    Key(key): Key,
    _body: NoBody,
) -> Result<Answer<ScheduleDeleted>, Refusal> {
    let name = path.get("name")?;
    app.services.cluster.read_barrier().await?;
    let is_retry = key.as_ref().is_some_and(|key| app.state().replay(key).is_some());
    if !is_retry {
        changeable(&app, &actor, &name).await?;
    }

    let written = submit(&app, key, &name, ScheduleAction::Delete).await?;
    Ok(Answer::written(written.revision, written.replayed, ScheduleDeleted { name }))
}

/// Pauses a schedule. An active run goes on.
#[utoipa::path(post, path = "/v1/schedules/{name}/pause", tag = "Schedules",
    responses((status = 200, body = Schedule)))]
pub(crate) async fn pause_schedule(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    Key(key): Key,
    _body: NoBody,
) -> Result<Answer<Schedule>, Refusal> {
    let name = path.get("name")?;
    changeable(&app, &actor, &name).await?;

    let written = submit(&app, key, &name, ScheduleAction::Pause("by `schedules pause`".into())).await?;
    answer(&app, &actor, &name, &written).await
}

/// Resumes a schedule at its next date. The dates of the pause get no run.
#[utoipa::path(post, path = "/v1/schedules/{name}/resume", tag = "Schedules",
    responses((status = 200, body = Schedule)))]
pub(crate) async fn resume_schedule(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    Key(key): Key,
    _body: NoBody,
) -> Result<Answer<Schedule>, Refusal> {
    let name = path.get("name")?;
    let schedule = changeable(&app, &actor, &name).await?;
    may_use_all_queues(&app.state(), &actor, &schedule.spec)?;
    let calendar = Calendar::of(&schedule.spec.recurrence)?;
    let next_ms = calendar.upcoming_run(&schedule, app.services.clock.wall_ms())?;

    let written = submit(&app, key, &name, ScheduleAction::Resume { next_ms }).await?;
    answer(&app, &actor, &name, &written).await
}

/// Submits a run now, also while the schedule is paused. It is refused while another run is active.
#[utoipa::path(post, path = "/v1/schedules/{name}/run", tag = "Schedules",
    params(("at" = Option<String>, Query, description = "The run's date or day, by default in the schedule's zone"),
        ("repeat" = Option<bool>, Query, description = "Whether to run `at` even if a run of that date has succeeded, or is no longer known")),
    responses((status = 201, body = ScheduleRunStarted)))]
pub(crate) async fn run_schedule(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    Key(key): Key,
    mut query: QueryParameters,
    _body: NoBody,
) -> Result<Answer<ScheduleRunStarted>, Refusal> {
    let at: Option<String> = query.take("at")?;
    let repeats = query.take("repeat")?.unwrap_or(false);
    query.finish()?;
    let name = path.get("name")?;
    let schedule = changeable(&app, &actor, &name).await?;
    may_use_all_queues(&app.state(), &actor, &schedule.spec)?;
    let mut guards = Vec::new();
    if actor.is_tenant() {
        for job in schedule.spec.jobs() {
            guards.push(shares::take_job(&app, &job.queue)?);
        }
    }

    let (action, dated_id) = manual_run(&app, &name, &schedule, at.as_deref())?;
    let is_retry = key.as_ref().is_some_and(|key| app.state().replay(key).is_some());
    if let (ScheduleAction::RunAt { date_ms, date, .. }, Some(dated_id)) = (&action, &dated_id)
        && !repeats
        && !is_retry
        && let Some(earlier) = earlier_success(&app.state(), &schedule, *date_ms, dated_id)
    {
        return Err(Refusal::invalid("repeat", format!("the run of {date} {earlier}")));
    }

    let written = submit(&app, key, &name, action).await?;
    let job_id = written.reply.as_job_number().and_then(|number| manual_run_id(&name, number));
    let job_id = job_id.or(dated_id).ok_or_else(|| unexpected(&written.reply))?;
    Ok(Answer::written(written.revision, written.replayed, ScheduleRunStarted { job_id }).created(true))
}

/// Says whether a run of this date has succeeded, or may have. `dated_id` is the id of its regular run.
fn earlier_success(
    state: &DomainState,
    schedule: &domain::Schedule,
    date_ms: u64,
    dated_id: &JobId,
) -> Option<&'static str> {
    let status = |id: &JobId| match state.pipeline(id) {
        Some(run) => Pipeline::of(state, &run).status,
        None => state
            .stage_status(id, Some(schedule))
            .map(|own| render::batches::status(own.phase).as_str().to_owned()),
    };
    let listed = schedule.runs.iter().filter(|(at_ms, _)| *at_ms == date_ms);
    let mut statuses: Vec<_> = listed.map(|(_, id)| status(id)).collect();

    // The schedule lists only its latest runs. An older one has left its job, or at least a served date.
    let first_stage = schedule.spec.submission.id.as_ref().and_then(|stage| stage_id(dated_id, stage));
    let is_in_history = state.history().has(first_stage.as_ref().unwrap_or(dated_id));
    let is_before_list = schedule.run_count > domain::RUNS_KEPT as u64
        && schedule.runs.front().is_some_and(|(first_ms, _)| date_ms < *first_ms)
        && schedule.served_span(date_ms).is_some();
    let regular = status(dated_id);
    if regular.is_some() || is_in_history || (is_before_list && statuses.is_empty()) {
        statuses.push(regular);
    }

    if statuses.iter().flatten().any(|status| status == BatchStatus::Succeeded.as_str()) {
        Some("has succeeded")
    } else {
        statuses.contains(&None).then_some("may have succeeded, and its job is deleted or archived")
    }
}

/// The command for a run by hand, and the id that the run has unless the reply has a number.
fn manual_run(
    app: &App,
    name: &ScheduleName,
    schedule: &domain::Schedule,
    at: Option<&str>,
) -> Result<(ScheduleAction, Option<JobId>), Refusal> {
    let now_ms = app.services.clock.wall_ms();
    let date_ms = at.map(|text| parse_run_date(schedule, text)).transpose()?;
    let dated_id = date_ms.map(|date_ms| run_id(name, date_ms)).transpose()?;

    // The id of a date that is still to come belongs to that date's regular run.
    let first_open_ms = if schedule.pause.is_some() { now_ms } else { now_ms.min(schedule.next_ms) };
    let date_ms = date_ms.unwrap_or(now_ms);
    let job = if date_ms < first_open_ms { dated_id.clone() } else { None };
    Ok((ScheduleAction::RunAt { date_ms, date: run_date(&schedule.spec, date_ms)?, job }, dated_id))
}

/// - Alarm `schedule_runs_skipped`: A schedule has [skipped runs](../guides/schedules.md#skipped-runs).
pub(crate) const ALARM: &str = "schedule_runs_skipped";

/// Names only the schedules that `actor` may see.
pub(crate) fn alarm(state: &DomainState, actor: &Actor) -> Option<Alarm> {
    const NAMED_MAX: usize = 20;
    // After a restore, no run need have been due. The alarm `work_on_hold` reports those schedules.
    let is_reported =
        |name: &&ScheduleName| visible(state, actor, name).is_ok_and(|own| !own.is_paused_by_restore());
    let mut names = state.schedule_index().missing_runs.iter().filter(is_reported);
    let named: Vec<_> = names.by_ref().take(NAMED_MAX).map(|name| format!("`{name}`")).collect();
    if named.is_empty() {
        return None;
    }

    let more = match names.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let detail = format!(
        "the latest run of these schedules has not happened: {}{more}; `slotkeeper schedules get NAME` gives the cause",
        named.join(", ")
    );
    Some(Alarm { code: ALARM.to_owned(), detail })
}

/// Another tenant's schedule looks like a missing one.
pub(crate) fn visible(
    state: &DomainState,
    actor: &Actor,
    name: &ScheduleName,
) -> Result<Arc<domain::Schedule>, Refusal> {
    let schedule = state.schedules().get(name).filter(|schedule| actor.sees_queue(state, schedule.queue()));
    schedule
        .cloned()
        .ok_or_else(|| Refusal::new(ProblemCode::NotFound, format!("there is no schedule `{name}`")))
}

pub(crate) fn sees_all_stages(state: &DomainState, actor: &Actor, spec: &ScheduleSpec) -> bool {
    spec.jobs().all(|job| actor.sees_queue(state, &job.queue))
}

pub(crate) fn may_use_all_queues(
    state: &DomainState,
    actor: &Actor,
    spec: &ScheduleSpec,
) -> Result<(), Refusal> {
    if sees_all_stages(state, actor, spec) {
        return Ok(());
    }
    Err(Refusal::forbidden("the schedule has a stage in a queue that this token may not use"))
}

pub(crate) async fn changeable(
    app: &App,
    actor: &Actor,
    name: &ScheduleName,
) -> Result<Arc<domain::Schedule>, Refusal> {
    app.services.cluster.read_barrier().await?;
    let state = app.state();
    let schedule = visible(&state, actor, name)?;
    ownership::may_change_schedule(&state, actor, name, &schedule)?;
    Ok(schedule)
}

pub(crate) async fn submit(
    app: &App,
    key: Option<RequestKey>,
    name: &ScheduleName,
    action: ScheduleAction,
) -> Result<Written, Refusal> {
    app.submit(key, Intent::Command(Command::Schedule(name.clone(), action))).await
}

async fn answer(
    app: &App,
    actor: &Actor,
    name: &ScheduleName,
    written: &Written,
) -> Result<Answer<Schedule>, Refusal> {
    Ok(Answer::written(written.revision, written.replayed, described(app, actor, name).await?))
}

/// One schedule, with the scheduler's opinion of its next run.
pub(crate) async fn described(app: &App, actor: &Actor, name: &ScheduleName) -> Result<Schedule, Refusal> {
    let (mut body, may_change) = {
        let state = app.state();
        let schedule = visible(&state, actor, name)?;
        let may_change = ownership::may_change_schedule(&state, actor, name, &schedule).is_ok();
        (shown(&state, actor, name, &schedule), may_change)
    };

    if may_change {
        let table_of = |launch: &Option<Launch>| launch.as_ref()?.terms().table();
        body.table_variables = super::batch_inputs::table_variables(app, table_of(&body.launch)).await;
        for stage in &mut body.stages {
            stage.table_variables = super::batch_inputs::table_variables(app, table_of(&stage.launch)).await;
        }
    }
    set_obstacle(&mut body, check_start(app, name).await);
    Ok(body)
}

fn shown(state: &DomainState, actor: &Actor, name: &ScheduleName, schedule: &domain::Schedule) -> Schedule {
    let sees_private = actor.sees_private() || actor.is_owner(state, schedule.spec.owner());

    let mut shown = Schedule::of(state, name, schedule);
    if shown.private_env && !sees_private {
        shown.launch.iter_mut().for_each(hide_variables);
    }
    for stage in shown.stages.iter_mut().filter(|stage| stage.private_env && !sees_private) {
        stage.launch.iter_mut().for_each(hide_variables);
    }

    if actor.is_tenant() {
        hide_other_queues(state, actor, &schedule.spec, &mut shown);
    }
    shown
}

fn hide_other_queues(state: &DomainState, actor: &Actor, spec: &ScheduleSpec, shown: &mut Schedule) {
    let unknown = if actor.is_owner(state, spec.owner()) { UnknownJobs::Show } else { UnknownJobs::Hide };
    let sees_stage = |name: &str| {
        let stage = spec.jobs().find(|job| job.id.as_ref().is_some_and(|id| id.as_str() == name));
        stage.map(|stage| actor.sees_queue(state, &stage.queue))
    };

    // A stage reads the results of an earlier stage, or of a job outside the schedule.
    let shown_source = |source: &JobId| match sees_stage(source.as_str()) {
        Some(true) => source.clone(),
        Some(false) => PipelineStage::hidden().job_id,
        None => actor.shown_job(state, source, unknown),
    };
    for stage in &mut shown.stages {
        if !actor.sees_queue(state, &stage.queue) {
            *stage = ScheduledJob::hidden();
        }
    }
    let names: Vec<_> = shown.stages.iter().map(|stage| stage.stage.clone()).collect();
    shown.stages.iter_mut().for_each(|stage| AwaitedStage::hide_others(&mut stage.waits_for, &names));
    for launch in shown.stages.iter_mut().map(|stage| &mut stage.launch).chain([&mut shown.launch]).flatten()
    {
        launch.terms_mut().hide_input_sources(&shown_source);
    }

    // An earlier run can have had other stages and queues than the schedule has now.
    for stage in shown.runs.iter_mut().flat_map(|run| &mut run.stages) {
        let of_job = state.origin_of(&stage.job_id).map(|(queue, _)| actor.sees_queue(state, queue));
        if !of_job.or_else(|| sees_stage(&stage.stage)).unwrap_or(unknown == UnknownJobs::Show) {
            *stage = PipelineStage::hidden();
        }
    }
    for skipped in &mut shown.skipped {
        actor.hide_names(state, &mut skipped.reason, UnknownJobs::Hide);
    }
}
