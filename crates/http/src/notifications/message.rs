//! The JSON of a notification. `docs/guides/notifications.md` lists its members.

use serde_json::{Value, json};
use slotkeeper_api::access::hidden;
use slotkeeper_api::render::batches::status;
use slotkeeper_api::units::Timestamp;
use slotkeeper_api::workload::notifications::NotifyEvent;
use slotkeeper_api::workload::tables::TaskRow;
use slotkeeper_state::notifications::{Notification, NotificationEvent, Subject};
use slotkeeper_state::{BatchPhase, ClusterId, JobId, QueueName, State};

use crate::access::Actor;
use crate::access::names::{UnknownJobs, quoted_after};
use crate::handlers::workload::batch_inputs::add_rows;
use crate::{App, history};

/// As the state names it in the cause of a task.
const TIME_LIMIT_CAUSE: &str = ": max_duration";

/// The row of the failed task, as the people of the job's queue may see it.
pub(super) async fn failed_row(app: &App, notification: &Notification) -> Option<TaskRow> {
    let Subject { job, failed_task, .. } = notification.subject.as_ref()?;
    let index = (*failed_task)?;
    let reader = Actor::reader_in_queue(&notification.queue);

    // A later job of another queue can have the same id.
    let mut row = None;
    let find = async {
        if reader.sees_job(&app.state(), job) {
            add_rows(app, &reader, job, vec![(index, &mut row)]).await;
        }
    };
    history::with_job(app, job, find).await.ok()?;
    row
}

pub(super) fn json_for(
    state: &State,
    cluster: Option<ClusterId>,
    number: u64,
    notification: &Notification,
    row: Option<TaskRow>,
) -> Value {
    let subject = notification.subject.as_ref();
    let Notification { event, job, name, owner, queue, mail_user, counts, detail, date_ms, .. } =
        notification;
    let cluster = cluster.map(|id| id.0).unwrap_or_default();
    let event = match event {
        NotificationEvent::Begin => NotifyEvent::Begin,
        NotificationEvent::End => NotifyEvent::End,
        NotificationEvent::Fail => NotifyEvent::Fail,
    };

    json!({
        // A restored cluster gives its numbers again, so the id also has the date.
        "id": format!("{cluster}-{date_ms}-{number}"),
        "event": event,
        "job_id": job,
        "owner": owner,
        "name": name,
        "queue": queue,
        "mail_user": mail_user,
        "at": Timestamp { unix_ms: *date_ms },
        "status": counts.map(|counts| status(counts.phase)),
        "tasks": counts.map(|counts| counts.tasks),
        "succeeded": counts.map(|counts| counts.succeeded),
        "failed": counts.map(|counts| counts.failed),
        "detail": detail.as_deref().map(|detail| detail_for(state, queue, detail).replace(TIME_LIMIT_CAUSE, ": it exceeded its time limit")),
        "run_id": subject.and_then(|subject| subject.run.as_ref()),
        "stage": subject.filter(|subject| !subject.is_whole_run).and_then(|subject| subject.stage.as_ref()),
        "task": subject.and_then(|subject| subject.failed_task),
        "row": row,
        "text": summary(notification, row.as_ref()),
    })
}

/// A receiver passes the message on to the people of the job's `queue`, so it names nothing of other queues.
fn detail_for(state: &State, queue: &QueueName, detail: &str) -> String {
    let reader = Actor::reader_in_queue(queue);
    let hidden_text = |job: &JobId| {
        let shown = reader.shown_job(state, job, UnknownJobs::Show);
        (shown != *job).then(|| hidden::job_text(&shown))
    };

    // The two texts of `obstacles`. The cause of a misfit names the other job's launcher and pools.
    if let Some((job, end)) = detail.strip_prefix("it waits for job ").and_then(|rest| rest.split_once(','))
        && let Some(job) = job.parse().ok().as_ref().and_then(hidden_text)
    {
        return format!("it waits for {job},{end}");
    }
    if detail.starts_with("job `")
        && let Some(job) = quoted_after(detail, "job `").first().and_then(hidden_text)
    {
        return format!("{job} cannot start on this fleet");
    }

    let mut detail = detail.to_owned();
    reader.hide_names(state, &mut detail, UnknownJobs::Show);
    detail
}

/// One line for a subject or a chat. Only ids come from a user, and an id has no markup.
fn summary(notification: &Notification, row: Option<&TaskRow>) -> String {
    let job = &notification.job;
    if notification.is_of_skipped_run {
        return format!("A scheduled run was skipped: {job}");
    }
    let Some(counts) = notification.counts else { return format!("Job {job} has failed") };

    let outcome = match (notification.event, counts.phase) {
        (NotificationEvent::Begin, _) => return format!("Job {job} has started"),
        (_, BatchPhase::Waiting | BatchPhase::Running) => return format!("Job {job} cannot start"),
        (_, BatchPhase::Succeeded) => "has succeeded",
        (_, BatchPhase::Failed) => "has failed",
        (_, BatchPhase::Cancelled) => "was cancelled",
    };
    let subject = match &notification.subject {
        Some(Subject { is_whole_run: true, run: Some(run), .. }) => format!("Run {run}"),
        Some(Subject { is_whole_run: true, .. }) => format!("The pipeline of job {job}"),
        Some(Subject { run: Some(run), stage: Some(stage), .. }) => format!("Stage {stage} of run {run}"),
        Some(subject) => format!("Job {}", subject.job),
        None => format!("Job {job}"),
    };
    let place = row.map(|row| format!(", and the first failure is in line {}", row.line)).unwrap_or_default();
    format!("{subject} {outcome}: {} of {} tasks succeeded{place}", counts.succeeded, counts.tasks)
}
