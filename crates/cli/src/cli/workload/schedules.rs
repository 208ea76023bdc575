//! `slotkeeper schedules`: shows, pauses, runs and deletes the schedules that `submit --every` creates.

use slotkeeper_api::ProblemCode;
use slotkeeper_api::schedules::Schedule;
use slotkeeper_api::units::Timestamp;
use slotkeeper_client::client::ClientError;
use slotkeeper_raft::leader::schedules::time_zone;

use super::batch::quoted;
use super::batch::sizes::size_text;
use crate::cli::context::Context;
use crate::cli::failure::Failure;
use crate::cli::output::table::{Details, Table};

#[derive(Debug, clap::Args)]
pub(crate) struct Named {
    /// The schedule
    name: String,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Schedules {
    /// List schedules
    List,
    /// Show a schedule with its next run, its last runs and the skipped ones
    Get(Named),
    /// Submit no further runs; an active run goes on
    Pause(Named),
    /// Submit runs again, from the next date on
    Resume(Named),
    /// Submit a run now, and print its job
    Run(Named),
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
        Schedules::Pause(Named { name }) => {
            let schedule = client.pause_schedule(name).await.map_err(failure)?;
            printer.done(&schedule, &summary(&schedule));
        }
        Schedules::Resume(Named { name }) => {
            let schedule = client.resume_schedule(name).await.map_err(failure)?;
            printer.done(&schedule, &summary(&schedule));
        }
        Schedules::Run(Named { name }) => {
            let run = client.run_schedule(name).await.map_err(failure)?;
            let id = &run.job_id;
            if printer.is_for_people() {
                printer.line(id, ToString::to_string);
            }
            printer.done(&run, &format!("job {id} is submitted; `slotkeeper wait job {id}` waits for it"));
        }
        Schedules::Delete(Named { name }) => {
            context.confirm(&format!("Delete schedule `{name}`?"))?;
            let deleted = client.delete_schedule(name).await.map_err(failure)?;
            printer.done(&deleted, &format!("schedule {name} is deleted; its runs stay"));
        }
    }
    Ok(())
}

pub(super) fn failure(error: ClientError) -> Failure {
    match error.code() {
        Some(ProblemCode::NotFound) => Failure::from(error)
            .with_hint("`slotkeeper schedules list` shows the schedules, which need servers of release 0.6"),
        _ => error.into(),
    }
}

pub(super) fn summary(schedule: &Schedule) -> String {
    let name = &schedule.name;
    match (&schedule.paused, schedule.next_run_at) {
        (None, Some(date)) => format!("schedule {name} runs next at {}", local_date(schedule, date)),
        (cause, _) => format!(
            "schedule {name} is paused {}; `slotkeeper schedules resume {name}` resumes it",
            cause.as_deref().unwrap_or_default()
        ),
    }
}

pub(super) fn replacement_note(earlier: &Schedule, new: &Schedule) -> String {
    match earlier.owner.as_ref().filter(|_| earlier.owner != new.owner) {
        Some(owner) => format!("warning: this has replaced the schedule of `{owner}`, and you now own it"),
        None => "note: this has replaced the schedule's earlier command and options".to_owned(),
    }
}

/// `2027-01-04 02:00:00 CET`, in the schedule's time zone.
fn local_date(schedule: &Schedule, date: Timestamp) -> String {
    let local = || {
        let zone = time_zone(schedule.zone.as_deref().unwrap_or("UTC")).ok()?;
        let instant = jiff::Timestamp::from_millisecond(date.unix_ms.try_into().ok()?).ok()?;
        Some(instant.to_zoned(zone).strftime("%Y-%m-%d %H:%M:%S %Z").to_string())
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

fn described(schedule: &Schedule) -> String {
    let words = schedule.launch.iter().flat_map(|launch| &launch.args).map(|word| quoted(word));
    let details = Details::default()
        .with("schedule", &schedule.name)
        .with("every", &schedule.every)
        .with_some("zone", schedule.zone.as_ref())
        .with_some("owner", schedule.owner.as_ref())
        .with("queue", &schedule.queue)
        .with("command", words.collect::<Vec<_>>().join(" "))
        .with_some("requested", schedule.requested.as_ref().map(size_text).filter(|text| !text.is_empty()))
        .with("tasks", schedule.tasks)
        .with("retries", schedule.retries)
        .with_some("notify", (!schedule.notify.is_empty()).then(|| schedule.notify.join(",")))
        .with_some("next run", schedule.next_run_at.map(|date| local_date(schedule, date)))
        .with_some("paused", schedule.paused.as_ref())
        .with_some("cannot start", schedule.cannot_start.as_ref())
        .with("runs", schedule.run_count)
        .with("skipped", schedule.skip_count);
    let mut parts = vec![details.render()];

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
