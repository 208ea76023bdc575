//! Puts notifications into the outbox, in the same command as the change that they report.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::election::{ElectionName, RecordKey};
use crate::notifications::{
    DETAIL_BYTES_MAX, FLINK_RECORD, Notification, NotificationCommand, NotificationEvent, Notified, Notify,
    Subject, TaskCounts,
};
use crate::runs::Run;
use crate::{AwaitedEnd, BatchJob, BatchPhase, FeatureLevel, JobId, QueueName, Reply};

impl Transaction<'_> {
    pub(crate) fn notification_command(&mut self, command: &NotificationCommand) -> Reply {
        match command {
            NotificationCommand::Delivered(number) => drop(self.state.outbox.pending.remove(number)),
            NotificationCommand::Obstacle(id, cause) => self.note_obstacle(id, cause.as_deref()),
        }
        Reply::Done
    }

    fn note_obstacle(&mut self, id: &JobId, cause: Option<&str>) {
        // The batch may have started since the leader looked at it.
        let Some(batch) = self.batch_of(id).filter(|batch| batch.is_watched()) else { return };
        let notified = batch.controls.notified;
        if cause.is_some() && !notified.of_obstacle {
            self.notify_of_job(id, NotificationEvent::Fail, cause);
        }
        self.set_notified(id, Notified { of_obstacle: cause.is_some(), ..notified });
    }

    /// Reports the first start and the end of a changed batch, and the end of its pipeline.
    pub(crate) fn notify_of_progress(&mut self, id: &JobId) {
        self.notify_of_own_progress(id);
        if let Some(last) = self.batch_of(id).and_then(BatchJob::last_stage).filter(|last| last != id) {
            self.notify_of_own_progress(&last);
        }
    }

    fn notify_of_own_progress(&mut self, id: &JobId) {
        let Some(batch) =
            self.batch_of(id).filter(|batch| batch.controls.options.notify != Notify::default())
        else {
            return;
        };
        let before = batch.controls.notified;
        let after = Notified {
            of_begin: batch.has_started(),
            of_end: batch.end_for_dependents().phase.is_some()
                && !batch.run_that_it_reports(id).is_some_and(|run| self.state.is_run_active(run)),
            of_obstacle: before.of_obstacle && batch.is_watched(),
        };
        if after == before {
            return;
        }

        let reports_begin = after.of_begin && !before.of_begin && batch.controls.options.notify.on_begin;
        let end = if after.of_end && !before.of_end { self.end_to_report(id, batch) } else { None };
        if reports_begin {
            self.notify_of_job(id, NotificationEvent::Begin, None);
        }
        if let Some(notification) = end {
            self.state.outbox.push(notification);
        }
        self.set_notified(id, after);
    }

    fn set_notified(&mut self, id: &JobId, notified: Notified) {
        self.change_work_of(id, |job| {
            Arc::make_mut(job.batch.as_mut().expect("the job has a batch")).controls.notified = notified;
        });
    }

    /// Reports each new value of the record in which a Flink application's controller names a failure.
    pub(crate) fn notify_of_record(&mut self, name: &ElectionName, key: &RecordKey, value: &str) {
        let is_of_controller = name.as_str().starts_with("flink.") && name.as_str().ends_with(".controller");
        if key.as_str() != FLINK_RECORD || !is_of_controller || self.state.feature_level() < FeatureLevel::SIX
        {
            return;
        }

        // The controller's job has the name of its election.
        if let Some(job) = self.state.jobs_of_election(name).iter().find(|job| job.as_str() == name.as_str())
        {
            self.notify_of_job(job, NotificationEvent::Fail, Some(value));
        }
    }

    pub(crate) fn notify_of_trouble(&mut self, id: &JobId, detail: &str) {
        self.notify_of_job(id, NotificationEvent::Fail, Some(detail));
    }

    fn notify_of_job(&mut self, id: &JobId, event: NotificationEvent, detail: Option<&str>) {
        if let Some(notification) = self.notification_for_job(id, event, detail) {
            self.state.outbox.push(notification);
        }
    }

    fn notification_for_job(
        &self,
        id: &JobId,
        event: NotificationEvent,
        detail: Option<&str>,
    ) -> Option<Notification> {
        let job = self.state.jobs.get(id)?;
        let batch = job.batch.as_deref();
        Some(Notification {
            name: job.name.clone(),
            owner: job.owner.clone(),
            mail_user: batch.and_then(|batch| batch.controls.options.notify.mail_user.clone()),
            counts: batch.map(task_counts),
            subject: batch.and_then(|batch| self.subject_for(id, batch)),
            ..self.new_notification(event, id, &job.queue, detail)
        })
    }

    /// The one message for the end of a batch. A stage also reports a failure that has kept it from running,
    /// and the last stage reports the whole pipeline.
    fn end_to_report(&self, id: &JobId, batch: &BatchJob) -> Option<Notification> {
        let notify = &batch.controls.options.notify;
        let whole_run = batch.run_that_it_reports(id);
        let is_skipped = batch.stage_status().is_skipped;
        let other = match whole_run {
            Some(run) => self.failed_stage_to_report(id, run.jobs()),
            None if is_skipped => self.failed_stage_to_report(id, self.state.stages_before(batch)),
            None => None,
        };
        let (failed_id, failed) = other.as_ref().map_or((id, batch), |(id, batch)| (id, batch));

        let cause = failure_cause(failed_id, failed);
        let is_reported = failed_id != id && failed.controls.options.notify.on_fail;
        let event = match cause {
            Some(_) if notify.on_fail && is_reported => return None,
            Some(_) if notify.on_fail => NotificationEvent::Fail,
            _ if notify.on_end && (whole_run.is_some() || !is_skipped) => NotificationEvent::End,
            _ => return None,
        };

        // The receiver passes the message on to the people of this job's queue.
        let queue = |job| self.state.origin_of(job).map(|(queue, _)| queue);
        if queue(failed_id) != queue(id) {
            let mut notification =
                self.notification_for_job(id, event, Some("a stage of another queue has failed"))?;
            notification.counts = Some(TaskCounts { phase: BatchPhase::Failed, ..task_counts(batch) });
            return Some(notification);
        }

        let mut notification = self.notification_for_job(id, event, cause.flatten().as_deref())?;
        notification.counts = Some(task_counts(failed));
        notification.subject = self.subject_for(failed_id, failed);
        if let (Some(run), Some(subject)) = (whole_run, &mut notification.subject)
            && failed.phase() != BatchPhase::Failed
        {
            notification.counts = Some(self.counts_of_run(run));
            subject.is_whole_run = true;
        }
        Some(notification)
    }

    /// The first of these stages that has failed, and rather one that `reporter` alone can report.
    fn failed_stage_to_report(&self, reporter: &JobId, stages: Vec<JobId>) -> Option<(JobId, Arc<BatchJob>)> {
        let batches =
            stages.into_iter().filter_map(|id| self.state.batch_in_memory(&id).map(|batch| (id, batch)));
        let failed = batches.filter(|(_, batch)| batch.phase() == BatchPhase::Failed);
        failed.min_by_key(|(id, batch)| id != reporter && batch.controls.options.notify.on_fail)
    }

    /// Of a pipeline in which no stage has failed. It has succeeded only if each needed stage has.
    fn counts_of_run(&self, run: &Run) -> TaskCounts {
        let mut counts = TaskCounts { phase: BatchPhase::Succeeded, tasks: 0, succeeded: 0, failed: 0 };
        for id in run.jobs() {
            let batch = self.state.batch_in_memory(&id);
            let has_succeeded = batch.as_ref().is_some_and(|batch| batch.phase() == BatchPhase::Succeeded);
            if run.is_conditional(&id) && !has_succeeded {
                continue;
            }

            if !has_succeeded {
                counts.phase = BatchPhase::Cancelled;
            }
            counts.tasks += batch.as_ref().map_or(0, |batch| batch.spec.tasks);
            counts.succeeded += batch.map_or(0, |batch| batch.succeeded);
        }

        if counts.succeeded == 0 {
            counts.phase = BatchPhase::Cancelled;
        }
        counts
    }

    fn subject_for(&self, id: &JobId, batch: &BatchJob) -> Option<Subject> {
        let run = batch.controls.options.run.as_ref();
        let failed = batch.failed_ranges.values().find(|range| !range.is_cancelled);
        (self.state.feature_level() >= FeatureLevel::EIGHT).then(|| Subject {
            job: id.clone(),
            failed_task: failed.filter(|_| batch.phase() == BatchPhase::Failed).map(|range| range.first),
            run: run.filter(|run| !run.is_unnamed).map(|run| run.id.clone()),
            stage: run.and_then(|run| run.stage_with_job(id)).map(|stage| stage.name.clone()),
            is_whole_run: false,
        })
    }

    pub(crate) fn new_notification(
        &self,
        event: NotificationEvent,
        job: &JobId,
        queue: &QueueName,
        detail: Option<&str>,
    ) -> Notification {
        Notification {
            event,
            job: job.clone(),
            name: None,
            owner: None,
            queue: queue.clone(),
            mail_user: None,
            counts: None,
            detail: detail.map(|text| text[..text.floor_char_boundary(DETAIL_BYTES_MAX)].into()),
            created_at: self.state.now,
            date_ms: self.state.dates().of(self.state.now),
            is_of_skipped_run: false,
            subject: None,
        }
    }

    /// Gives up the oldest notification if it is too old. Returns whether it was.
    pub(crate) fn expire_notification(&mut self) -> bool {
        let now = self.state.now;
        let is_due = self.state.outbox().expires_at().is_some_and(|at| at <= now);
        if is_due {
            self.state.outbox.drop_oldest(now);
        }
        is_due
    }
}

fn task_counts(batch: &BatchJob) -> TaskCounts {
    TaskCounts {
        phase: batch.phase(),
        tasks: batch.spec.tasks,
        succeeded: batch.succeeded,
        failed: batch.failed,
    }
}

/// `None` if the end of the batch is no failure. The inner value is the cause in words.
fn failure_cause(id: &JobId, batch: &BatchJob) -> Option<Option<String>> {
    if batch.phase() == BatchPhase::Failed {
        let first = batch.failed_ranges.values().find(|range| !range.is_cancelled);
        return Some(first.map(|range| format!("task {}: {}", range.first, range.cause)));
    }

    // A job that waits for another's failure is cancelled whenever all goes well.
    if batch.controls.options.run.as_ref().is_some_and(|run| run.is_conditional(id)) {
        return None;
    }
    match (batch.impossible_dependency(), batch.stage_in_the_way()) {
        (Some(dependency), _) if dependency.awaits == AwaitedEnd::Success => {
            Some(Some(format!("it needs job `{}`, which can no longer succeed", dependency.job)))
        }
        (None, Some(stage)) if batch.controls.resumes_itself => {
            Some(Some(format!("it needs job `{stage}`, which was cancelled")))
        }
        _ => None,
    }
}
