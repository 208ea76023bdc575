//! The JSON of a notification. `docs/notifications.md` lists its members.

use serde_json::{Value, json};
use slotkeeper_api::access::hidden;
use slotkeeper_api::render::batches::status;
use slotkeeper_api::units::Timestamp;
use slotkeeper_api::workload::notifications::NotifyEvent;
use slotkeeper_state::notifications::{Notification, NotificationEvent};
use slotkeeper_state::{BatchPhase, ClusterId, JobId, QueueName, State};

use crate::access::Actor;
use crate::access::names::{UnknownJobs, quoted_after};

pub(super) fn of(
    state: &State,
    cluster: Option<ClusterId>,
    number: u64,
    notification: &Notification,
) -> Value {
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
        "detail": detail.as_deref().map(|detail| detail_for(state, queue, detail)),
        "text": summary(notification),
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

/// One line for a subject or a chat. Only the job's id comes from a user, and an id has no markup.
fn summary(notification: &Notification) -> String {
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
    format!("Job {job} {outcome}: {} of {} tasks succeeded", counts.succeeded, counts.tasks)
}
