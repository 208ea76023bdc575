//! `/v1/schedules/{name}`: creates, replaces and changes a schedule.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::convert::check_count;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::schedules::{Schedule, SchedulePatch, ScheduleRequest, changes};
use slotkeeper_api::workload::secrets::{SECRETS_MAX, StoredSecret};
use slotkeeper_api::workload::submission::Submission;
use slotkeeper_api::workload::work_files::StoredDir;
use slotkeeper_leader::schedules::{Calendar, time_zone};
use slotkeeper_state::schedules::{Recurrence, ScheduleAction, ScheduleName, ScheduleSpec};
use slotkeeper_state::{JobSubmission, Launch, Name, RequestKey};

use super::schedules::{changeable, described, may_use_all_queues, sees_all_stages, submit, visible};
use super::{batch_inputs, pipelines, schedule_versions, submission};
use crate::access::{Actor, folders, ownership, shares};
use crate::request::extract::{JsonBody, Key, PathParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, store};

routes! {
    put_schedule: Leader, Submit;
    patch_schedule: Leader, Submit;
}

/// Creates a schedule (201), or replaces it for its future runs (200).
///
/// The body may have 2 MiB. A new version keeps the owner, a pause, and the queue unless it names another.
#[utoipa::path(put, path = "/v1/schedules/{name}", tag = "Schedules", request_body = ScheduleRequest,
    responses((status = 201, body = Schedule), (status = 200, body = Schedule)))]
pub(crate) async fn put_schedule(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    Key(key): Key,
    JsonBody(mut request): JsonBody<ScheduleRequest>,
) -> Result<Answer<Schedule>, Refusal> {
    let name: ScheduleName = path.get("name")?;
    app.services.cluster.read_barrier().await?;
    let known = app.state().schedules().get(&name).cloned();
    if let Some(known) = &known {
        let state = app.state();
        let taken = |_| Refusal::forbidden(format!("the schedule name `{name}` is taken; choose another"));
        visible(&state, &actor, &name).map_err(taken)?;
        ownership::may_change_schedule(&state, &actor, &name, known)?;
    }

    let must_be_new = known.is_none();
    let earlier = known.as_ref().map(|known| &*known.spec);
    if let Some(earlier) = earlier {
        schedule_versions::keep_queues(&mut request, earlier);
    }
    let mut spec = spec_of(&app, &actor, request).await?;
    if let Some(earlier) = earlier {
        schedule_versions::keep_owner(&mut spec, earlier);
    }

    let put = |spec, next_ms| ScheduleAction::Put { spec, next_ms, must_be_new };
    Ok(write(&app, &actor, key, &name, (earlier, spec), &put).await?.created(must_be_new))
}

/// Changes some options of a schedule for its future runs, or gives it to another user.
#[utoipa::path(patch, path = "/v1/schedules/{name}", tag = "Schedules", request_body = SchedulePatch,
    responses((status = 200, body = Schedule)))]
pub(crate) async fn patch_schedule(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    Key(key): Key,
    JsonBody(patch): JsonBody<SchedulePatch>,
) -> Result<Answer<Schedule>, Refusal> {
    let name: ScheduleName = path.get("name")?;
    let known = changeable(&app, &actor, &name).await?;
    may_use_all_queues(&app.state(), &actor, &known.spec)?;

    let mut spec = ScheduleSpec::clone(&known.spec);
    set_dates(&mut spec, &patch)?;
    if let Some(owner) = &patch.owner {
        set_owner(&app, &actor, &mut spec, owner)?;
    }

    let caller = actor.person(&app.state());
    if let Some(id) = &patch.dir_id {
        set_dir(&mut spec, &folders::stored(&app, &actor, (known.queue(), caller.as_ref()), id).await?)?;
        batch_inputs::check_size(&patch.scripts)?;
        for launch in known.spec.jobs().filter_map(JobSubmission::launch).collect::<Vec<_>>() {
            let mut scripts = patch.scripts.clone();
            scripts.retain(|path, _| launch.args.iter().any(|word| word.contains(path)));
            batch_inputs::check_change(&app, Some(launch), &scripts, None).await?;
        }
    }
    for (variable, secret) in store::secrets_in(known.queue(), caller.as_ref(), &patch.env_files)? {
        set_secret(&mut spec, &variable, &secret)?;
    }

    let earlier = known.spec.digest();
    let change = |spec, next_ms| ScheduleAction::Change { earlier, spec, next_ms };
    write(&app, &actor, key, &name, (Some(&known.spec), spec), &change).await
}

/// `action` gets the new spec, and the date of the first run if the dates have changed.
async fn write(
    app: &App,
    actor: &Actor,
    key: Option<RequestKey>,
    name: &ScheduleName,
    (earlier, mut spec): (Option<&ScheduleSpec>, ScheduleSpec),
    action: &(dyn Fn(Arc<ScheduleSpec>, u64) -> ScheduleAction + Sync),
) -> Result<Answer<Schedule>, Refusal> {
    let next_ms = Calendar::of(&spec.recurrence)?.first_run(spec.begin_ms, app.services.clock.wall_ms())?;
    // A stored schedule keeps its dates.
    if earlier.is_none_or(|earlier| earlier.recurrence != spec.recurrence) {
        check_days(&spec.recurrence)?;
    }

    if let Some(earlier) = earlier {
        schedule_versions::keep_uploads(app, actor, &mut spec, earlier).await;
        schedule_versions::give_new_uploads_to_owner(app, &mut spec, earlier).await?;
    }

    // The guards count the schedule against the caller's shares until the write is applied.
    let _shares = if actor.is_tenant() { Some(shares::take_schedule(app, name, &spec)?) } else { None };
    // The changes name the earlier stages.
    let comparable = earlier.filter(|earlier| sees_all_stages(&app.state(), actor, earlier));
    let changes = comparable.map(|earlier| changes(earlier, &spec));
    let written = submit(app, key, name, action(Arc::new(spec), next_ms)).await?;

    let mut body = described(app, actor, name).await?;
    // After a replay, `earlier` was the new version already.
    body.changes = if written.replayed { None } else { changes };
    Ok(Answer::written(written.revision, written.replayed, body))
}

async fn spec_of(app: &App, actor: &Actor, request: ScheduleRequest) -> Result<ScheduleSpec, Refusal> {
    let ScheduleRequest { every, zone, mut job, mut stages } = request;
    let recurrence = recurrence(&every, zone.as_deref())?;
    let period_zone = period_zone(&recurrence, zone.as_deref())?;

    let first = job.as_mut().or(stages.first_mut()).and_then(|first| first.batch.as_mut());
    let begin_ms = first.and_then(|batch| batch.begin.take()).map(|date| date.unix_ms);
    let mut jobs = match job {
        Some(job) if stages.is_empty() => vec![validate_job(app, actor, job).await?],
        None if !stages.is_empty() => pipelines::validate_stages(app, actor, stages, &[]).await?,
        _ => return Err(Refusal::invalid("job", "a schedule has either `job` or `stages`")),
    };
    Ok(ScheduleSpec { recurrence, begin_ms, submission: jobs.remove(0), later_stages: jobs, period_zone })
}

async fn validate_job(app: &App, actor: &Actor, mut job: Submission) -> Result<JobSubmission, Refusal> {
    if job.job_id.is_some() || job.allocation.is_some() {
        return Err(Refusal::invalid(
            "job",
            "it has no `job_id` or `allocation`; each run gets an id of its own",
        ));
    }
    if job.job_master_id.is_some() || job.lease.is_some() {
        return Err(Refusal::invalid("job", "a scheduled run has no `job_master_id` or `lease`"));
    }

    submission::complete_launches(app, actor, &mut job)?;
    submission::validate(app, actor, job, &[]).await
}

fn set_dates(spec: &mut ScheduleSpec, patch: &SchedulePatch) -> Result<(), Refusal> {
    let zone = patch.zone.as_deref().or(spec.zone()).map(str::to_owned);
    let every = match (&patch.every, &spec.recurrence) {
        (Some(every), _) => Some(every.as_str()),
        (None, Recurrence::Cron { fields, .. }) if patch.zone.is_some() => Some(&**fields),
        (None, _) => None,
    };

    if let Some(every) = every {
        spec.recurrence = recurrence(every, zone.as_deref())?;
    }
    spec.period_zone = period_zone(&spec.recurrence, zone.as_deref())?;
    Ok(())
}

/// The runs act as their owner, so only a caller who can do that anyway may choose one.
fn set_owner(app: &App, actor: &Actor, spec: &mut ScheduleSpec, owner: &Name) -> Result<(), Refusal> {
    if actor.is_tenant() && actor.person(&app.state()).as_ref() != Some(owner) {
        return Err(Refusal::forbidden(format!("only an operator can let a schedule run as `{owner}`")));
    }
    if !app.state().people().contains_key(owner) {
        return Err(Refusal::invalid("owner", format!("there is no user `{owner}`")));
    }

    for job in spec.jobs_mut() {
        job.details.owner = Some(owner.clone());
        job.details.is_owned_by_user = true;
    }
    Ok(())
}

fn set_dir(spec: &mut ScheduleSpec, dir: &StoredDir) -> Result<(), Refusal> {
    let files_of = |launch: &Launch| LaunchTerms(&launch.env).files().unwrap_or_default();
    let mut earlier: Vec<_> =
        spec.jobs().filter_map(|job| files_of(job.launch()?).dir).map(|dir| dir.id).collect();
    earlier.dedup();
    if earlier.len() > 1 {
        return Err(Refusal::invalid(
            "dir_id",
            "the stages have different folders; submit the pipeline again",
        ));
    }

    for job in spec.jobs_mut() {
        let has_input_files = !job.files.is_empty();
        let Some(launch) = job.launch_mut() else { continue };
        let mut files = files_of(launch);
        if files.dir.is_none() && !earlier.is_empty() {
            continue;
        }

        // Without a store, `--dir` became input files, which would hide those of the new folder.
        if files.dir.is_none() && has_input_files {
            return Err(Refusal::invalid(
                "dir_id",
                "the schedule has input files and no folder; submit it again",
            ));
        }
        files.dir = Some(dir.clone());
        let has_image = launch.image().is_some();
        files.check(true, has_image).map_err(|(field, problem)| Refusal::invalid(field, problem))?;
        LaunchTerms(&mut launch.env).set_files(&files);
    }
    Ok(())
}

/// Where a stage gets the value of a variable from.
#[derive(PartialEq)]
pub(super) enum Origin {
    Plain(String),
    /// Each stage has its own copy of a file's secret, so the ids differ.
    File(String),
    Secret(String),
}

pub(super) fn origin(launch: &Launch, variable: &str) -> Option<Origin> {
    match LaunchTerms(&launch.env).secrets().remove(variable) {
        Some(StoredSecret { path: Some(path), .. }) => Some(Origin::File(path)),
        Some(StoredSecret { dir, .. }) => Some(Origin::Secret(dir.id.to_string())),
        None => launch.env.get(variable).cloned().map(Origin::Plain),
    }
}

fn set_secret(spec: &mut ScheduleSpec, variable: &str, secret: &StoredSecret) -> Result<(), Refusal> {
    let mut earlier: Vec<_> = spec.jobs().filter_map(|job| origin(job.launch()?, variable)).collect();
    earlier.dedup();
    if earlier.len() > 1 {
        let problem = format!("the stages have different values of `{variable}`; submit the pipeline again");
        return Err(Refusal::invalid("env_files", problem));
    }

    for launch in spec.jobs_mut().filter_map(JobSubmission::launch_mut) {
        if earlier.is_empty() || origin(launch, variable).is_some() {
            let secrets = LaunchTerms(&launch.env).secrets();
            if !secrets.contains_key(variable) {
                check_count("env_files", secrets.len() + 1, SECRETS_MAX)?;
            }
            LaunchTerms(&mut launch.env).set_secret(variable, secret);
        }
    }
    Ok(())
}

/// Crontab's fields have their zone in the recurrence.
fn period_zone(recurrence: &Recurrence, zone: Option<&str>) -> Result<Option<Arc<str>>, Refusal> {
    let (Recurrence::Period { .. }, Some(zone)) = (recurrence, zone) else { return Ok(None) };
    Ok(time_zone(zone.trim())?.iana_name().map(Arc::from))
}

fn recurrence(every: &str, zone: Option<&str>) -> Result<Recurrence, Refusal> {
    let fields: Vec<_> = every.split_whitespace().collect();
    let zone = time_zone(zone.unwrap_or("UTC").trim())?;
    let is_crontab = every.contains(['*', '@']) || fields.len() >= 5;
    if is_crontab {
        check_steps(&fields)?;
        return Ok(Recurrence::Cron {
            fields: fields.join(" ").into(),
            zone: zone.iana_name().unwrap_or("UTC").into(),
        });
    }

    // `02:00` reads as a duration, but means a time of day.
    let period = if every.contains(':') { None } else { DurationText::parse(every).ok() };
    let problem =
        "it is a period such as `15m`, or crontab's five fields, such as `0 2 * * *` for 02:00 each day";
    period
        .map(|period| Recurrence::Period { ms: period.ms })
        .ok_or_else(|| Refusal::invalid("every", problem))
}

/// Cron would run `*/90 * * * *` once an hour.
fn check_steps(fields: &[&str]) -> Result<(), Refusal> {
    const FIELD_SIZES: [u32; 5] = [60, 24, 31, 12, 7];

    for (field, size) in fields.iter().zip(FIELD_SIZES) {
        let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
        if let Some(step) = steps.find(|step| *step > size) {
            let problem =
                format!("the step {step} is larger than its field; use a period such as `90m` or `36h`");
            return Err(Refusal::invalid("every", problem));
        }
    }
    Ok(())
}

/// If a day field begins with `*`, cron needs both day fields to match. Our calendar needs only one.
fn check_days(recurrence: &Recurrence) -> Result<(), Refusal> {
    let Recurrence::Cron { fields, .. } = recurrence else { return Ok(()) };
    let [_, _, of_month, _, of_week] = fields.split(' ').collect::<Vec<_>>()[..] else { return Ok(()) };

    let are_both_restricted = [of_month, of_week].iter().all(|field| !matches!(*field, "*" | "?"));
    if are_both_restricted && (of_month.starts_with('*') || of_week.starts_with('*')) {
        let problem = format!(
            "cron runs `{of_month}` and `{of_week}` only on the days that match both, which a schedule cannot do; \
             write `*` in one day field, or name a day such as `SUN#1` for the first Sunday"
        );
        return Err(Refusal::invalid("every", problem));
    }
    Ok(())
}
