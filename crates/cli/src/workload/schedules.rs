//! `slotkeeper schedules`: shows, changes, pauses, runs and deletes the schedules that `submit --every` creates.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use slotkeeper_api::ProblemCode;
use slotkeeper_api::ids::{JobId, Name};
use slotkeeper_api::units::Timestamp;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::schedules::{Schedule, SchedulePatch, ScheduleRunStarted};
use slotkeeper_base::shell::quoted;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::ClientError;
use slotkeeper_leader::schedules::time_zone;

use super::batch::sizes::size_text;
use super::{input_dir, secrets, warnings};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::{Details, Table};

#[derive(Debug, clap::Args)]
pub(crate) struct Named {
    /// The schedule
    name: String,
}

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("change").required(true).multiple(true)))]
pub(crate) struct Set {
    /// The schedule
    name: String,
    /// Its new dates: crontab's five fields, or a period such as `15m`
    #[arg(long, value_name = "WHEN", group = "change")]
    every: Option<String>,
    /// Its new time zone, for example `Europe/Berlin`
    #[arg(long, value_name = "ZONE", group = "change")]
    zone: Option<String>,
    /// Its new folder, for example with a corrected script
    #[arg(long, value_name = "FOLDER", group = "change")]
    dir: Option<PathBuf>,
    /// Add a secret variable to all stages, or replace it in the stages that have it; may be repeated
    #[arg(long = "env-file", value_name = "NAME=PATH", value_parser = secrets::env_file, group = "change")]
    env_files: Vec<(String, PathBuf)>,
    /// Hand it over to this user; for operators
    #[arg(long, value_name = "USER", value_parser = Name::of_person, group = "change")]
    owner: Option<Name>,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Schedules {
    /// List schedules
    List,
    /// Show a schedule with its next run, its last runs and the skipped ones
    Get(Named),
    /// Change a schedule for its future runs, and keep all that is not named
    Set(Set),
    /// Submit no further runs; an active run goes on
    Pause(Named),
    /// Submit runs again, from the next date on
    Resume(Named),
    /// Submit a run now, and print its job
    Run {
        /// The schedule
        name: String,
        /// Make up the run of this day or time in the schedule's zone, such as `2027-01-31` or
        /// `2027-01-31T02:00`; asks before it repeats a date that has succeeded
        #[arg(long, value_name = "DATE")]
        at: Option<String>,
    },
    /// Delete a schedule; its runs stay
    Delete(Named),
}

pub(crate) async fn run(verb: &Schedules, context: &Context) -> Result<(), Failure> {
    let Context { client, printer, .. } = context;
    match verb {
        Schedules::List => printer.list(&client.all_schedules().await.map_err(failure)?, table),
        Schedules::Get(Named { name }) => {
            printer.data(&client.schedule(name).await.map_err(failure)?, described)
        }
        Schedules::Set(verb) => set(verb, context).await?,
        Schedules::Pause(Named { name }) => {
            let schedule = client.pause_schedule(name).await.map_err(failure)?;
            printer.done(&schedule, &summary(&schedule));
        }
        Schedules::Resume(Named { name }) => {
            let schedule = client.resume_schedule(name).await.map_err(failure)?;
            printer.done(&schedule, &summary(&schedule));
        }
        Schedules::Run { name, at } => {
            let run = submit_run(name, at.as_deref(), context).await?;
            let id = &run.job_id;
            if printer.is_for_people() {
                printer.line(id, ToString::to_string);
            }
            printer.done(&run, &format!("job {id} is submitted; `slotkeeper wait job {id}` waits for it"));
            if at.is_some()
                && let Ok(schedule) = client.schedule(name).await
            {
                tell_date(&schedule, id, context);
            }
        }
        Schedules::Delete(Named { name }) => {
            context.confirm(&format!("Delete schedule `{name}`?"))?;
            let deleted = client.delete_schedule(name).await.map_err(failure)?;
            printer.done(&deleted, &format!("schedule {name} is deleted; its runs stay"));
        }
    }
    Ok(())
}

/// Asks before it repeats a date that has succeeded.
async fn submit_run(name: &str, at: Option<&str>, context: &Context) -> Result<ScheduleRunStarted, Failure> {
    match context.client.run_schedule(name, at, false).await {
        Err(ClientError::Refused(problem)) if problem.field.as_deref() == Some("repeat") => {
            let earlier = problem.detail.trim_start_matches("repeat: ");
            context.confirm(&format!("In schedule `{name}`, {}. Run it again?", printable(earlier)))?;
            context.client.run_schedule(name, at, true).await.map_err(failure)
        }
        answer => answer.map_err(failure),
    }
}

pub(super) fn failure(error: ClientError) -> Failure {
    match error.code() {
        Some(ProblemCode::NotFound) => {
            Failure::from(error).with_hint("`slotkeeper schedules list` shows the schedules")
        }
        _ => error.into(),
    }
}

fn summary(schedule: &Schedule) -> String {
    let name = &schedule.name;
    match (&schedule.paused, schedule.next_run_at) {
        (None, Some(date)) => format!("schedule {name} runs next at {}", local_date(schedule, date)),
        (cause, _) => format!(
            "schedule {name} is paused {}; `slotkeeper schedules resume {name}` resumes it",
            cause.as_deref().unwrap_or_default()
        ),
    }
}

/// Prints the schedule after a write, and what has changed since `earlier`.
pub(super) fn report_change(schedule: &Schedule, earlier: Option<&Schedule>, context: &Context) {
    let printer = context.printer;
    printer.done(schedule, &summary(schedule));
    match (schedule.changes.as_deref(), earlier) {
        (Some([]), _) => printer.talk("note: nothing has changed"),
        (Some(changes), _) => {
            printer.talk("note: this has replaced the schedule's earlier version, with these changes:");
            changes.iter().for_each(|change| printer.talk(&format!("  {}", printable(change))));
        }
        // A replayed answer lists none, nor does one to a caller who may not read the earlier version.
        (None, Some(_)) => printer.talk("note: this has replaced the schedule's earlier command and options"),
        (None, None) => {}
    }

    if let Some(cause) = &schedule.cannot_start {
        printer.talk(&format!("warning: no run can start on this fleet: {}", printable(cause)));
    }
}

async fn set(verb: &Set, context: &Context) -> Result<(), Failure> {
    let Set { name, every, zone, owner, .. } = verb;
    let earlier = context.client.schedule(name).await.map_err(failure)?;
    let mut patch = SchedulePatch {
        every: every.clone(),
        zone: zone.clone(),
        owner: owner.clone(),
        ..SchedulePatch::default()
    };

    let has_private_values = earlier.private_env
        || !earlier.env_files.is_empty()
        || earlier.stages.iter().any(|stage| stage.private_env || !stage.env_files.is_empty());
    let new_owner = owner.as_ref().filter(|new| earlier.owner.as_deref() != Some(new.as_str()));
    if let (Some(new_owner), true) = (new_owner, has_private_values) {
        context.confirm(&format!(
            "`{new_owner}` can then read the secrets and private variables of `{name}`. Hand it over?"
        ))?;
    }

    let env_files = secrets::by_name(&verb.env_files)?;
    let mut local_secrets = secrets::read_all(&env_files, context)?;
    let goes_to_owner = owner.is_some() || belongs_to_user(&earlier, context).await;
    local_secrets.iter_mut().for_each(|secret| secret.goes_to_owner = goes_to_owner);
    check_added_secrets(&earlier, &env_files)?;
    if let Some(folder) = &verb.dir {
        let mut secret_files = secrets::local_paths(env_files.values());
        secret_files.extend(secret_paths(&earlier));
        patch.dir_id = Some(send_dir(folder, &secret_files, &earlier, context).await?);
    }
    patch.env_files = secrets::upload(&local_secrets, Some(&earlier.queue), None, context).await?;

    report_change(&context.client.patch_schedule(name, &patch).await?, None, context);
    Ok(())
}

/// The owner of a schedule can also be a token without a user.
pub(super) async fn belongs_to_user(schedule: &Schedule, context: &Context) -> bool {
    let Some(owner) = &schedule.owner else { return false };
    context.client.user(owner).await.is_ok()
}

/// A secret that no stage has goes to all of them.
fn check_added_secrets(schedule: &Schedule, new: &BTreeMap<String, PathBuf>) -> Result<(), Failure> {
    let own: Vec<_> =
        schedule.stages.iter().map(|stage| &stage.env_files).chain([&schedule.env_files]).collect();
    let added = new.keys().filter(|name| own.iter().all(|files| !files.contains_key(*name))).count();
    if added == 0 {
        return Ok(());
    }
    own.iter().try_for_each(|files| secrets::check_count(files.len() + added))
}

/// The files that the secrets of a schedule came from.
pub(super) fn secret_paths(schedule: &Schedule) -> Vec<PathBuf> {
    let recorded = schedule.stages.iter().map(|stage| &stage.env_files).chain([&schedule.env_files]);
    recorded.flat_map(secrets::recorded_paths).collect()
}

/// Says which date a run has got.
fn tell_date(schedule: &Schedule, id: &JobId, context: &Context) {
    let Some(run) = schedule.runs.iter().find(|run| run.job_id == *id) else { return };
    let date = local_date(schedule, run.at);

    context.printer.talk(&if schedule.next_run_at.is_some_and(|next| next <= run.at) {
        format!("warning: this run has the date {date}, and replaces no regular run")
    } else {
        format!("note: this run has the date {date}")
    });
}

async fn send_dir(
    folder: &Path,
    secret_files: &[PathBuf],
    schedule: &Schedule,
    context: &Context,
) -> Result<String, Failure> {
    let no_store = || Failure::new(Exit::Refused, "`schedules set --dir` needs a cluster with a store");
    let launch = schedule.launch.as_ref().ok_or_else(no_store)?;
    if schedule.stages.is_empty() {
        warnings::check_folder(folder, launch, &schedule.table_variables, context)?;
    }
    for stage in &schedule.stages {
        if let Some(launch) = &stage.launch {
            warnings::check_folder(folder, launch, &stage.table_variables, context)?;
        }
    }

    let sent = input_dir::send(
        folder,
        (secret_files, None),
        (launch, &mut Vec::new()),
        (Some(&schedule.queue), None),
        context,
    )
    .await?;
    sent.ok_or_else(no_store)
}

/// `2027-01-04 02:00:00 CET`, in the schedule's time zone.
fn local_date(schedule: &Schedule, date: Timestamp) -> String {
    let local = || {
        let zone = time_zone(schedule.zone.as_deref().unwrap_or("UTC")).ok()?;
        let instant = jiff::Timestamp::from_millisecond(date.unix_ms.try_into().ok()?).ok()?;
        Some(instant.to_zoned_datetime(zone).strftime("%Y-%m-%d %H:%M:%S %Z").to_string())
    };
    local().unwrap_or_else(|| date.to_string())
}

fn next_run(schedule: &Schedule) -> String {
    schedule.next_run_at.map_or("paused".to_owned(), |date| local_date(schedule, date))
}

fn table(schedules: &[Schedule]) -> String {
    let mut table =
        Table::new(&["SCHEDULE", "EVERY", "OWNER", "QUEUE", "NEXT RUN", "LAST RUN", "RUNS", "SKIPPED"]);
    for schedule in schedules {
        table.row([
            schedule.name.to_string(),
            schedule.every.clone(),
            schedule.owner.clone().unwrap_or_default(),
            schedule.queue.to_string(),
            next_run(schedule),
            schedule.runs.first().and_then(|run| run.status.clone()).unwrap_or_default(),
            schedule.run_count.to_string(),
            schedule.skip_count.to_string(),
        ]);
    }
    table.render()
}

fn command_text(launch: Option<&Launch>) -> String {
    launch.iter().flat_map(|launch| &launch.args).map(|word| quoted(word)).collect::<Vec<_>>().join(" ")
}

fn stages_table(schedule: &Schedule) -> String {
    let mut table = Table::new(&["STAGE", "QUEUE", "TASKS", "REQUESTED", "SECRETS", "NOTIFY", "COMMAND"]);
    for stage in &schedule.stages {
        if stage.stage == slotkeeper_api::access::hidden::STAGE {
            table.row(std::iter::once(stage.stage.clone()).chain(std::iter::repeat_n(String::new(), 6)));
            continue;
        }
        table.row([
            stage.stage.clone(),
            stage.queue.to_string(),
            stage.tasks.to_string(),
            stage.requested.as_ref().map(size_text).unwrap_or_default(),
            stage.env_files.keys().cloned().collect::<Vec<_>>().join(","),
            stage.notify.join(","),
            command_text(stage.launch.as_ref()),
        ]);
    }
    table.render()
}

fn with_job(details: Details, schedule: &Schedule) -> Details {
    let secrets: Vec<_> = schedule.env_files.keys().cloned().collect();
    details
        .with("queue", &schedule.queue)
        .with("command", command_text(schedule.launch.as_ref()))
        .with_some("secrets", (!secrets.is_empty()).then(|| secrets.join(" ")))
        .with_some("requested", schedule.requested.as_ref().map(size_text).filter(|text| !text.is_empty()))
        .with("tasks", schedule.tasks)
        .with("retries", schedule.retries)
        .with_some("notify", (!schedule.notify.is_empty()).then(|| schedule.notify.join(",")))
}

fn described(schedule: &Schedule) -> String {
    let details = Details::default()
        .with("schedule", &schedule.name)
        .with("every", &schedule.every)
        .with_some("zone", schedule.zone.as_ref())
        .with_some("owner", schedule.owner.as_ref());
    let details = if schedule.stages.is_empty() { with_job(details, schedule) } else { details };
    let details = details
        .with_some("next run", schedule.next_run_at.map(|date| local_date(schedule, date)))
        .with_some("paused", schedule.paused.as_ref())
        .with_some("cannot start", schedule.cannot_start.as_ref())
        .with("runs", schedule.run_count)
        .with("skipped", schedule.skip_count);
    let mut parts = vec![details.render()];
    if !schedule.stages.is_empty() {
        parts.push(stages_table(schedule));
    }

    if !schedule.runs.is_empty() {
        let mut table = Table::new(&["RUN AT", "JOB", "STATUS"]);
        for run in &schedule.runs {
            table.row([
                local_date(schedule, run.at),
                run.job_id.to_string(),
                run.status.clone().unwrap_or_default(),
            ]);
        }
        parts.push(table.render());
    }

    if !schedule.skipped.is_empty() {
        let mut table = Table::new(&["SKIPPED AT", "REASON"]);
        for skipped in &schedule.skipped {
            table.row([local_date(schedule, skipped.at), skipped.reason.clone()]);
        }
        parts.push(table.render());
    }
    parts.join("\n")
}
