//! Questions to the scheduler: a dry run of a request, why a job waits, and for how long.

use std::collections::BTreeSet;

use axum::extract::State;
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::framework::plan::{CandidateScore, DryRun, Plan, PlanDecision, PlannedSlot};
use slotkeeper_api::units::Timestamp;
use slotkeeper_api::workload::explain::{ExpectedStart, ExpectedStarts, JobExplanation, MissingSlots};
use slotkeeper_api::workload::listings::JOB_IDS_MAX;
use slotkeeper_api::{convert, render};
use slotkeeper_scheduler::Certainty;
use slotkeeper_state::check::effective_profile;
use slotkeeper_state::{JobId, Placement, Rejection, ResourceProfile, State as DomainState};

use crate::App;
use crate::access::Actor;
use crate::access::names::UnknownJobs;
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    plan: Leader, Plan;
    explain_job: Read, Job;
    expected_start: Read, Job;
    expected_starts: Read, Listing;
}

/// Dry run: shows what the leader would decide now.
#[utoipa::path(post, path = "/v1/plan", tag = "Allocations", request_body = DryRun,
    responses((status = 200, body = Plan)))]
pub(crate) async fn plan(
    State(app): State<App>,
    JsonBody(request): JsonBody<DryRun>,
) -> Result<Answer<Plan>, Refusal> {
    let (job, request) = request.into_request();
    app.check_strategy("strategy", request.strategy.as_ref())?;
    let request = convert::allocation(job, request, None, Default::default())?;
    let (slots, strategy, profile) = (request.slots, request.rules.strategy.clone(), request.profile.clone());
    let job = request.job.clone();
    let (planned, detail) =
        app.services.leader.dry_run(request).await?.map_err(|rejection| Refusal::from(&rejection))?;
    let state = app.state();
    let shown = |placement: &Placement| slot(&state, placement, profile.as_ref());
    let of_queue = || state.queue_strategy(&state.jobs().get(&job)?.queue).cloned();
    let scores = planned
        .scores
        .iter()
        .map(|(id, score)| CandidateScore { task_manager_id: id.clone(), score: *score });
    let body = Plan {
        scores: scores.collect(),
        decision: decision(planned.placements.len(), slots),
        placements: planned.placements.iter().map(shown).collect(),
        missing: planned.missing,
        detail,
        reasons: render::reasons(&planned.reasons),
        strategy: strategy.or_else(of_queue).unwrap_or_else(|| state.settings().strategy.clone()),
        revision: state.revision(),
    };
    Ok(Answer::read(state.revision(), body))
}

/// Why a job lacks slots: one cause for each, with amounts and the place in its queue.
///
/// Only the leader knows, so a follower refuses `consistency=stale` with `no_leader`.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/explain", tag = "Jobs",
    responses((status = 200, body = JobExplanation)))]
pub(crate) async fn explain_job(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<JobExplanation>, Refusal> {
    query.finish()?;
    let job_id: JobId = path.get("job_id")?;
    let found = match app.services.leader.explain_job(job_id.clone()).await? {
        Err(_) if app.state().history().has(&job_id) => Default::default(),
        found => found.map_err(|rejection| Refusal::from(&rejection))?,
    };
    let is_disk_full = app.services.leader.alarms().contains(&slotkeeper_leader::Alarm::DiskFull);
    let disk = if is_disk_full { "; the leader's disk is full, so ended work keeps its slots" } else { "" };
    let mut causes: Vec<_> = found
        .missing
        .into_iter()
        .map(|missing| MissingSlots {
            requirement: missing.requirement,
            slots: missing.slots,
            cause: missing.cause.code().to_owned(),
            detail: missing.detail + disk,
            position: missing.position,
            reasons: render::reasons(&missing.reasons),
        })
        .collect();
    let state = app.state();
    let job =
        state.jobs().get(&job_id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(job_id.clone())))?;
    for cause in &mut causes {
        actor.hide_names(&state, &mut cause.detail, UnknownJobs::Hide);
    }
    causes.extend(job.batch.as_ref().and_then(|batch| kept_waiting(&state, &actor, &job_id, batch)));

    let missing: u64 = causes.iter().map(|cause| u64::from(cause.slots)).sum();
    let body = JobExplanation {
        queue: job.queue.clone(),
        priority: job.priority,
        job_id,
        required: found.held + missing,
        held: found.held,
        missing,
        causes,
        preempting: found.preempting,
        would_preempt: found.would_preempt,
        revision: state.revision(),
    };
    Ok(Answer::read(state.revision(), body))
}

/// When a waiting job is expected to start, and which jobs are in its way.
///
/// Only the leader knows, so a follower refuses `consistency=stale` with `no_leader`.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/expected-start", tag = "Jobs",
    responses((status = 200, body = ExpectedStart)))]
pub(crate) async fn expected_start(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<ExpectedStart>, Refusal> {
    query.finish()?;
    let job_id: JobId = path.get("job_id")?;
    let found = app.services.leader.expected_starts([job_id.clone()].into()).await?;
    let state = app.state();
    let body = shown_start(&state, &actor, &job_id, found.get(&job_id));
    let body = body.ok_or_else(|| Refusal::from(&Rejection::UnknownJob(job_id)))?;
    Ok(Answer::read(state.revision(), body))
}

/// The expected starts of several jobs, which costs about as much as that of the last one alone.
///
/// Only the leader knows, so a follower refuses `consistency=stale` with `no_leader`.
#[utoipa::path(get, path = "/v1/expected-starts", tag = "Jobs",
    params(("job_ids" = Option<Vec<String>>, Query, description = "The jobs, at most 100; may be repeated")),
    responses((status = 200, body = ExpectedStarts)))]
pub(crate) async fn expected_starts(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<ExpectedStarts>, Refusal> {
    let ids: Result<BTreeSet<_>, _> = query.take_all("job_ids").iter().map(|id| JobId::new(id)).collect();
    let ids = ids.map_err(|error| Refusal::invalid("job_ids", error.to_string()))?;
    convert::check_count("job_ids", ids.len(), JOB_IDS_MAX)?;
    query.finish()?;

    let found = app.services.leader.expected_starts(ids.clone()).await?;
    let state = app.state();
    let visible = ids.into_iter().filter(|id| actor.sees_job(&state, id));
    let jobs =
        visible.filter_map(|id| shown_start(&state, &actor, &id, found.get(&id)).map(|start| (id, start)));
    Ok(Answer::read(state.revision(), ExpectedStarts { jobs: jobs.collect() }))
}

/// `None` if the job is unknown.
fn shown_start(
    state: &DomainState,
    actor: &Actor,
    id: &JobId,
    found: Option<&slotkeeper_scheduler::ExpectedStart>,
) -> Option<ExpectedStart> {
    let job = state.jobs().get(id);
    if job.is_none() && !state.history().has(id) {
        return None;
    }

    let mut body = ExpectedStart::default();
    let batch = job.and_then(|job| job.batch.as_ref()).filter(|batch| !batch.controls.is_held);
    if let Some(found) = found {
        let basis = match found.certainty {
            Certainty::Limit => "limits",
            Certainty::Service => "service",
            _ if found.at.is_none() => "backlog",
            _ => "estimates",
        };
        body.start_at = found.at.map(|at| Timestamp { unix_ms: state.dates().of(at) });
        body.basis = Some(basis.to_owned());
        body.in_the_way =
            found.in_the_way.iter().map(|id| actor.shown_job(state, id, UnknownJobs::Hide)).collect();
    } else if let Some(unix_ms) = batch.and_then(|batch| batch.awaited_begin_ms()) {
        body.start_at = Some(Timestamp { unix_ms });
        body.basis = Some("begin".to_owned());
    }
    Some(body)
}

/// The scheduler sees no demand of a batch that is on hold, or waits for a date or another job.
fn kept_waiting(
    state: &DomainState,
    actor: &Actor,
    id: &JobId,
    batch: &slotkeeper_state::BatchJob,
) -> Option<MissingSlots> {
    use slotkeeper_api::render::batches;
    let cause = batches::waits_for(batch)?;
    let running = u32::try_from(batch.running.len()).unwrap_or(u32::MAX);
    let slots = batch.parallel().min(batch.unfinished()).checked_sub(running).filter(|slots| *slots > 0)?;
    let unmet = || batch.dependencies().map(batches::dependency).find(|other| other.state != "met");
    let detail = match batch.awaited_begin_ms() {
        _ if batch.is_held_by_restore() => format!(
            "it is on hold after a restore, because its tasks may have run since the backup; \
             `slotkeeper jobs resume {id}` releases it, and `slotkeeper resume-restored` all such work"
        ),
        _ if batch.controls.is_held => "it is on hold; `slotkeeper jobs resume` releases it".to_owned(),
        Some(unix_ms) => format!("it begins at {}", Timestamp { unix_ms }),
        None => {
            let mut awaited = batches::blocked_by(state, batch).or_else(unmet)?;
            actor.hide_dependencies(state, id, [&mut awaited]);
            format!("it waits for {}", awaited.describe())
        }
    };
    let requirement = Some(batch.spec.requirement.name.clone());
    Some(MissingSlots {
        requirement,
        slots,
        cause: cause.to_owned(),
        detail,
        position: 0,
        reasons: Vec::new(),
    })
}

fn decision(placed: usize, slots: u32) -> PlanDecision {
    match placed {
        0 => PlanDecision::Refused,
        placed if u32::try_from(placed).is_ok_and(|placed| placed < slots) => PlanDecision::Partial,
        _ => PlanDecision::Granted,
    }
}

fn slot(state: &DomainState, placement: &Placement, wanted: Option<&ResourceProfile>) -> PlannedSlot {
    let task_manager = state.task_managers().get(&placement.task_manager);
    let profile = task_manager.and_then(|task_manager| effective_profile(&task_manager.offer, wanted).ok());
    PlannedSlot {
        task_manager_id: placement.task_manager.clone(),
        profile: profile.map(Profile::from).unwrap_or_default(),
    }
}
