//! Submits or skips the runs of schedules. One command submits a run and advances its schedule, so no
//! failover can come between the two.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::schedules::check_decision;
use crate::apply::Transaction;
use crate::apply::shape::{check_length, invalid};
use crate::notifications::{Notification, NotificationEvent};
use crate::runs::{Run, Stage};
use crate::schedules::{DueRun, Schedule, ScheduleName, Skipping, manual_run_id};
use crate::{FeatureLevel, JobId, JobSubmission, Rejection, Reply, State};

const MISSED: &str =
    "the cluster was unavailable, or its clock jumped; one run was made up for all missed dates";
const DATE_BYTES_MAX: usize = 64;

impl State {
    /// A copy of the state in which the schedule has just submitted a run, and the jobs of that run.
    pub fn with_trial_run(
        &self,
        name: &ScheduleName,
        schedule: &Schedule,
    ) -> Result<(Self, Vec<JobId>), Rejection> {
        let mut state = self.clone();
        let mut transaction = Transaction {
            state: &mut state,
            revision: self.revision(),
            events: &mut Vec::new(),
            changed_batches: BTreeSet::new(),
            changed_notices: BTreeSet::new(),
            changed_rollouts: BTreeSet::new(),
        };

        let id = transaction.next_manual_run(name).1;
        let run = transaction.submit_run(name, schedule, &id, None)?;
        transaction.settle_batches();
        Ok((state, run.map_or(vec![id], |run| run.jobs())))
    }
}

impl Transaction<'_> {
    /// The run gets `dated_id` if that is free, and otherwise a number.
    pub(crate) fn run_now(
        &mut self,
        name: &ScheduleName,
        known: &Schedule,
        date: Option<(u64, &Arc<str>)>,
        dated_id: Option<&JobId>,
    ) -> Result<Reply, Rejection> {
        if let Some(active) = self.active_run(known) {
            let problem = format!("its run `{active}` is still active; wait for it, or cancel it");
            return Err(invalid("name", &problem));
        }

        let last_number = self.state.last_job_number;
        let is_free = |id: &&JobId| !self.is_id_in_use(id) && self.state.pipeline(id).is_none();
        let (reply, id) = match dated_id.filter(is_free) {
            Some(id) => (Reply::Done, id.clone()),
            None => self.next_manual_run(name),
        };
        let run = self
            .submit_run(name, known, &id, date.map(|(_, text)| text))
            .inspect_err(|_| self.state.last_job_number = last_number)?;

        let date_ms = date.map_or(self.state.dates().of(self.state.now), |(date_ms, _)| date_ms);
        self.change_schedule(name, |schedule| schedule.note_run(date_ms, id, run));
        Ok(reply)
    }

    /// The reply that has the run's number, and the run's id.
    fn next_manual_run(&mut self, name: &ScheduleName) -> (Reply, JobId) {
        let number = self.next_job_number();
        let id = manual_run_id(name, number).expect("the name leaves room for a number");
        (Reply::job_number(number), id)
    }

    pub(crate) fn fire(
        &mut self,
        name: &ScheduleName,
        known: &Schedule,
        due: &DueRun,
    ) -> Result<(), Rejection> {
        let &DueRun { due_ms, following_ms, next_ms, .. } = due;
        check_decision(known, due_ms, next_ms)?;
        if following_ms <= due_ms || next_ms < following_ms {
            return Err(invalid("next_ms", "the dates of a schedule ascend"));
        }

        let has_run = self.submit_or_skip(name, known, due);
        let has_missed_dates = following_ms < next_ms && known.served_span(following_ms).is_none();
        // After a skipped run, the owner has had a message for this series.
        let reports_outage = has_missed_dates && has_run && self.reports_all_skips();
        if reports_outage {
            self.report_skip(known, name, MISSED);
        }

        let now = self.state.now;
        self.change_schedule(name, |schedule| {
            if has_missed_dates {
                schedule.note_skip(following_ms, MISSED);
            }
            if reports_outage {
                schedule.skipping = Skipping::AfterOutage;
            }

            // The missed dates stay open, because the clock may only have been ahead.
            schedule.note_served(due_ms, following_ms, now);
            schedule.note_served(next_ms - 1, next_ms, now);
            schedule.next_ms = next_ms;
        });
        Ok(())
    }

    /// Returns whether the run was submitted.
    fn submit_or_skip(&mut self, name: &ScheduleName, known: &Schedule, due: &DueRun) -> bool {
        let active = self.active_run(known);
        let cause = match &active {
            Some(active) => format!("run `{active}` was still active"),
            None => match self.submit_run(name, known, &due.job, due.date.as_ref()) {
                Ok(run) => {
                    self.change_schedule(name, |schedule| {
                        schedule.note_run(due.due_ms, due.job.clone(), run)
                    });
                    return true;
                }
                Err(Rejection::BatchConflict(job)) => format!("the run was refused: job `{job}` exists"),
                Err(other) => format!("the run was refused: {other}"),
            },
        };

        // Feature level 6 reports every refusal, and nothing else.
        let reports_all = self.reports_all_skips();
        let is_news = if reports_all { known.skipping != Skipping::Reported } else { active.is_none() };
        if is_news {
            self.report_skip(known, &due.job, &cause);
        }

        self.change_schedule(name, |schedule| {
            schedule.note_skip(due.due_ms, &cause);
            if reports_all {
                schedule.skipping = Skipping::Reported;
            }
        });
        false
    }

    fn active_run(&self, schedule: &Schedule) -> Option<JobId> {
        if let Some(current) = &schedule.current {
            return self.state.is_run_active(current).then(|| current.id.clone());
        }

        // At feature level 6, a retry could make any earlier run active again.
        let is_active =
            |job: &&JobId| self.batch_of(job).is_some_and(|batch| batch.end_for_dependents().phase.is_none());
        schedule.runs.iter().rev().map(|(_, job)| job).find(is_active).cloned()
    }

    /// Returns no run below feature level 7.
    fn submit_run(
        &mut self,
        name: &ScheduleName,
        schedule: &Schedule,
        id: &JobId,
        date: Option<&Arc<str>>,
    ) -> Result<Option<Arc<Run>>, Rejection> {
        let spec = &schedule.spec;
        let mut jobs = spec.jobs().cloned().map(|mut job| {
            job.details.must_be_new = true;
            job
        });
        if !self.reports_all_skips() {
            return self.submit_job_as(id, &jobs.next().expect("a schedule has a job")).map(|_| None);
        }

        check_length("date", date.map_or(0, |date| date.len()), DATE_BYTES_MAX)?;
        spec.jobs().try_for_each(|job| self.check_owner_of(spec, &job.queue))?;
        let run = Arc::new(Run {
            id: id.clone(),
            stages: Stage::list(spec.jobs()),
            schedule: Some((name.clone(), schedule.created_ms)),
            date: date.cloned(),
            is_unnamed: false,
        });

        if spec.is_pipeline() {
            self.submit_stages(Some(&run), jobs)?;
        } else {
            let mut job = jobs.next().expect("a schedule has a job");
            if let Some((_, options)) = &mut job.batch {
                Arc::make_mut(options).run = Some(Arc::clone(&run));
            }
            self.submit_job_as(id, &job)?;
        }
        Ok(Some(run))
    }

    /// Notifies the owner, if a job of the schedule asks for `fail`.
    pub(crate) fn report_skip(&mut self, schedule: &Schedule, run: &JobId, cause: &str) {
        let watched = schedule.spec.jobs().find_map(|job| {
            let notify = &job.batch.as_ref()?.1.notify;
            notify.on_fail.then_some((job, notify))
        });
        let Some((JobSubmission { queue, details, .. }, notify)) = watched else { return };

        let notification = Notification {
            name: details.name.clone().flatten(),
            owner: details.owner.clone(),
            mail_user: notify.mail_user.clone(),
            is_of_skipped_run: self.reports_all_skips(),
            ..self.new_notification(NotificationEvent::Fail, run, queue, Some(cause))
        };
        self.state.outbox.push(notification);
    }

    /// The schedule that has submitted a job, and the job's run.
    fn scheduled_run_of(&self, job: &JobId) -> Option<(ScheduleName, &Schedule, Arc<Run>)> {
        if !self.reports_all_skips() {
            return None;
        }

        if let Some(run) = &self.batch_of(job)?.controls.options.run {
            let (name, _) = run.schedule.as_ref()?;
            return Some((name.clone(), self.state.schedule_of_run(run)?, Arc::clone(run)));
        }

        // A run of feature level 6 does not name its schedule.
        let (name, schedule) = self.state.schedule_named_in(job)?;
        let run = Run { id: job.clone(), stages: Vec::new(), schedule: None, date: None, is_unnamed: false };
        schedule.runs.iter().any(|(_, id)| id == job).then(|| (name.clone(), &**schedule, Arc::new(run)))
    }

    /// Refuses a retry that would overlap another run of the job's schedule.
    pub(crate) fn check_no_other_run(&self, job: &JobId) -> Result<(), Rejection> {
        let Some((name, schedule, run)) = self.scheduled_run_of(job) else { return Ok(()) };
        match self.active_run(schedule) {
            Some(active) if active != run.id => {
                let problem =
                    format!("run `{active}` of schedule `{name}` is active; wait for it, or cancel it");
                Err(invalid("job_id", &problem))
            }
            _ => Ok(()),
        }
    }

    /// A stage with `after_any` can become ready long after its run, when the stage that it awaits is
    /// cancelled. It is cancelled too if another run is active by then.
    pub(crate) fn prevent_overlap(&mut self, stage: &JobId) {
        let Some((_, schedule, run)) = self.scheduled_run_of(stage) else { return };
        if schedule.current.as_ref() == Some(&run) || !self.state.is_run_active(&run) {
            return;
        }

        if self.check_no_other_run(stage).is_ok() {
            self.make_run_current(stage);
        } else if self.batch_of(stage).is_some_and(|batch| batch.ended_at.is_none()) {
            let now = self.state.now;
            self.change_batch(stage, |batch| batch.end(now));
        }
    }

    /// A schedule shows the status of its latest runs for longer than the cluster keeps their jobs in memory.
    pub(crate) fn note_end_in_schedule(&mut self, job: &JobId) {
        let Some(batch) = self.batch_of(job) else { return };
        if batch.controls.options.run.is_none() || self.state.feature_level() < FeatureLevel::EIGHT {
            return;
        }

        let status = batch.stage_status();
        if let Some((name, schedule, _)) = self.scheduled_run_of(job)
            && schedule.lists_job(job)
            && schedule.ends.get(job) != Some(&status)
        {
            self.change_schedule(&name, |schedule| schedule.ends.extend([(job.clone(), status)]));
        }
    }

    pub(crate) fn make_run_current(&mut self, job: &JobId) {
        if let Some((name, _, run)) = self.scheduled_run_of(job) {
            self.change_schedule(&name, |schedule| schedule.current = Some(run));
        }
    }
}
