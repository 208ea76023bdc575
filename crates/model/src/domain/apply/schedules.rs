//! Applies the commands of schedules. One command submits a run and advances its schedule, so no failover can
//! come between the two.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::Transaction;
use super::shape::{check_length, check_room, invalid};
use crate::domain::notifications::{Notification, NotificationEvent};
use crate::domain::schedules::{
    DueRun, PERIOD_MIN_MS, Recurrence, SCHEDULE_BYTES_MAX, SCHEDULE_NAME_BYTES_MAX, SCHEDULES_MAX, Schedule,
    ScheduleAction, ScheduleName, ScheduleSpec, manual_run_id, shortened,
};
use crate::domain::{
    BatchOptions, ExtendedReply, JobId, JobSubmission, Name, QueueName, Rejection, Reply, StaleDecision,
    State, limits,
};

const MISSED: &str =
    "the cluster was unavailable, or its clock jumped; one run was made up for all missed dates";

impl State {
    /// A copy of the state in which the schedule has just submitted a run, and the job of that run.
    pub(crate) fn with_trial_run(&self, schedule: &Schedule) -> Result<(Self, JobId), Rejection> {
        let mut state = self.clone();
        let mut transaction = Transaction {
            state: &mut state,
            revision: self.revision(),
            events: &mut Vec::new(),
            changed_batches: BTreeSet::new(),
            changed_notices: BTreeSet::new(),
        };

        let job = JobId::new(&transaction.next_job_number().to_string()).expect("a number is an id");
        transaction.submit_run(schedule, &job)?;
        transaction.settle_batches();
        Ok((state, job))
    }
}

impl Transaction<'_> {
    pub(super) fn schedule_command(
        &mut self,
        name: &ScheduleName,
        action: &ScheduleAction,
    ) -> Result<Reply, Rejection> {
        let known = self.state.schedules().get(name).cloned();
        match (action, known) {
            (ScheduleAction::Put { must_be_new: true, .. }, Some(_)) => {
                return Err(invalid("name", "another schedule has just taken it"));
            }
            (ScheduleAction::Put { spec, next_ms, .. }, known) => {
                self.put_schedule(name, spec, *next_ms, known.as_deref())?
            }
            (_, None) => return Err(invalid("name", &format!("there is no schedule `{name}`"))),
            (ScheduleAction::Pause(cause), Some(_)) => self.pause_schedule(name, cause),
            (ScheduleAction::Resume { next_ms }, Some(known)) => self.resume(name, &known, *next_ms)?,
            (ScheduleAction::Delete, Some(_)) => self.store_schedule(name, None),
            (ScheduleAction::RunNow, Some(known)) => return self.run_now(name, &known),
            (ScheduleAction::Fire(run), Some(known)) => self.fire(name, &known, run)?,
            (ScheduleAction::Reschedule { from_ms, next_ms }, Some(known)) => {
                check_decision(&known, *from_ms, *next_ms)?;
                self.change_schedule(name, |schedule| schedule.next_ms = *next_ms);
            }
        }
        Ok(Reply::Done)
    }

    fn put_schedule(
        &mut self,
        name: &ScheduleName,
        spec: &Arc<ScheduleSpec>,
        next_ms: u64,
        known: Option<&Schedule>,
    ) -> Result<(), Rejection> {
        check_length("name", name.as_str().len(), SCHEDULE_NAME_BYTES_MAX)?;
        // A job with such an id would give its owner the elections of that application.
        if name.as_str().starts_with("flink.") {
            return Err(invalid("name", "names that start with `flink.` are kept for Flink applications"));
        }
        self.check_schedule(spec)?;
        let bytes = limits::to_u64(spec.bytes());
        self.check_room_for_schedule(bytes, known)?;

        let now = self.state.now;
        let now_ms = self.state.dates().of(now);
        let mut schedule = known.cloned().unwrap_or_else(|| Schedule {
            spec: Arc::clone(spec),
            bytes,
            created_ms: now_ms,
            next_ms,
            pause: None,
            served: Vec::new(),
            runs: VecDeque::new(),
            skips: VecDeque::new(),
            run_count: 0,
            skip_count: 0,
        });

        // A new version with the same dates neither postpones nor loses the next run.
        let has_same_dates = known.is_some_and(|known| {
            known.spec.recurrence == spec.recurrence && known.spec.begin_ms == spec.begin_ms
        });
        if !has_same_dates {
            schedule.next_ms = next_ms;
            schedule.served.clear();
            schedule.note_served(now_ms.min(next_ms.saturating_sub(1)), next_ms, now);
        }
        schedule.spec = Arc::clone(spec);
        schedule.bytes = bytes;
        self.store_schedule(name, Some(schedule));
        Ok(())
    }

    /// Refuses now what would refuse every run.
    fn check_schedule(&self, spec: &ScheduleSpec) -> Result<(), Rejection> {
        match &spec.recurrence {
            Recurrence::Period { ms: ..PERIOD_MIN_MS } => return Err(invalid("every", "at least 5s")),
            Recurrence::Period { .. } => {}
            Recurrence::Cron { fields, zone } => check_length("every", fields.len() + zone.len(), 1_024)?,
        }

        let JobSubmission { queue, priority, details, files, batch, .. } = &spec.submission;
        let (batch, options) = batch.as_ref().ok_or_else(|| invalid("batch", "a schedule needs one"))?;
        let BatchOptions { after, hold, begin_ms, .. } = &**options;
        if !after.is_empty() || *hold || begin_ms.is_some() {
            return Err(invalid("every", "a scheduled run cannot be on hold, or wait for another job"));
        }

        self.check_leaf(queue)?;
        self.check_priority(queue, *priority)?;
        self.check_owner_of(spec)?;
        if let Some(Some(name)) = &details.name {
            super::check_job_name(name)?;
        }
        if !files.is_empty() {
            super::check_files(files)?;
        }
        super::batches::check_spec(&*self.within_queue_limits(queue, batch)?)?;
        super::batch_controls::check_options(batch, options)
    }

    fn check_owner_of(&self, spec: &ScheduleSpec) -> Result<(), Rejection> {
        spec.owner().filter(|owner| owner.is_user).map_or(Ok(()), |owner| self.check_enabled(&owner.name))
    }

    fn check_room_for_schedule(&self, bytes: u64, known: Option<&Schedule>) -> Result<(), Rejection> {
        if known.is_none() {
            check_room("schedules", self.state.schedules().len(), SCHEDULES_MAX)?;
        }

        let limit = limits::to_u64(SCHEDULE_BYTES_MAX);
        let others = self.state.schedule_index().bytes() - known.map_or(0, |known| known.bytes);
        if others + bytes > limit {
            return Err(Rejection::LimitReached { what: "bytes of schedules".to_owned(), limit });
        }
        Ok(())
    }

    fn pause_schedule(&mut self, name: &ScheduleName, cause: &str) {
        self.change_schedule(name, |schedule| {
            schedule.pause.get_or_insert_with(|| shortened(cause));
        });
    }

    /// Pauses the schedules of a person, except those in a queue for which `may_go_on` holds.
    pub(super) fn pause_schedules_of(
        &mut self,
        person: &Name,
        cause: &str,
        may_go_on: impl Fn(&Self, &QueueName) -> bool,
    ) {
        for name in self.state.schedules_of(person) {
            if self.state.schedules().get(&name).is_some_and(|own| !may_go_on(self, own.queue())) {
                self.pause_schedule(&name, cause);
            }
        }
    }

    /// The dates of the pause get no run.
    fn resume(&mut self, name: &ScheduleName, known: &Schedule, next_ms: u64) -> Result<(), Rejection> {
        self.check_owner_of(&known.spec)?;
        if known.pause.is_none() {
            return Ok(());
        }
        if known.served_span(next_ms).is_some() {
            return Err(invalid("name", "the schedule has just changed; try again"));
        }

        let now = self.state.now;
        self.change_schedule(name, |schedule| {
            if schedule.next_ms < next_ms {
                schedule.note_served(schedule.next_ms, next_ms, now);
            }
            schedule.next_ms = next_ms;
            schedule.pause = None;
        });
        Ok(())
    }

    fn run_now(&mut self, name: &ScheduleName, known: &Schedule) -> Result<Reply, Rejection> {
        if let Some(active) = self.active_run(known) {
            return Err(invalid(
                "name",
                &format!("its run `{active}` is still active; wait for it, or cancel it"),
            ));
        }

        let last_number = self.state.extension.last_job_number;
        let number = self.next_job_number();
        let job = manual_run_id(name, number).expect("the name leaves room for a number");
        if let Err(rejection) = self.submit_run(known, &job) {
            self.state.extension.last_job_number = last_number;
            return Err(rejection);
        }

        let now_ms = self.state.dates().of(self.state.now);
        self.change_schedule(name, |schedule| schedule.note_run(now_ms, job));
        Ok(ExtendedReply::JobNumber(number).into())
    }

    fn fire(&mut self, name: &ScheduleName, known: &Schedule, run: &DueRun) -> Result<(), Rejection> {
        let &DueRun { due_ms, following_ms, next_ms, ref job } = run;
        check_decision(known, due_ms, next_ms)?;
        if following_ms <= due_ms || next_ms < following_ms {
            return Err(invalid("next_ms", "the dates of a schedule ascend"));
        }

        let skip = match self.active_run(known) {
            Some(active) => Some(format!("run `{active}` was still active")),
            None => {
                self.submit_run(known, job).err().map(|rejection| self.report_refusal(known, job, &rejection))
            }
        };

        let now = self.state.now;
        self.change_schedule(name, |schedule| {
            match skip {
                Some(cause) => schedule.note_skip(due_ms, &cause),
                None => schedule.note_run(due_ms, job.clone()),
            }
            if following_ms < next_ms && schedule.served_span(following_ms).is_none() {
                schedule.note_skip(following_ms, MISSED);
            }

            // The missed dates stay open, because the clock may only have been ahead.
            schedule.note_served(due_ms, following_ms, now);
            schedule.note_served(next_ms - 1, next_ms, now);
            schedule.next_ms = next_ms;
        });
        Ok(())
    }

    /// A retry can make an earlier run active again.
    fn active_run(&self, schedule: &Schedule) -> Option<JobId> {
        let is_active =
            |job: &&JobId| self.batch_of(job).is_some_and(|batch| batch.end_for_dependents().phase.is_none());
        schedule.runs.iter().rev().map(|(_, job)| job).find(is_active).cloned()
    }

    fn submit_run(&mut self, schedule: &Schedule, job: &JobId) -> Result<(), Rejection> {
        let mut submission = schedule.spec.submission.clone();
        submission.id = Some(job.clone());
        submission.details.must_be_new = true;
        self.submit_job(&submission).map(drop)
    }

    /// Notifies the owner, and returns the cause in words.
    fn report_refusal(&mut self, schedule: &Schedule, job: &JobId, rejection: &Rejection) -> String {
        let cause = match rejection {
            Rejection::BatchConflict(_) => format!("the run was refused: job `{job}` exists"),
            other => format!("the run was refused: {other}"),
        };

        let JobSubmission { queue, details, batch, .. } = &schedule.spec.submission;
        if let Some((_, options)) = batch.as_ref().filter(|(_, options)| options.notify.on_fail) {
            let notification = Notification {
                name: details.name.clone().flatten(),
                owner: details.owner.clone(),
                mail_user: options.notify.mail_user.clone(),
                ..self.new_notification(NotificationEvent::Fail, job, queue, Some(&cause))
            };
            self.state.extension.outbox.push(notification);
        }
        cause
    }

    fn change_schedule(&mut self, name: &ScheduleName, change: impl FnOnce(&mut Schedule)) {
        let mut schedule = Schedule::clone(self.state.schedules().get(name).expect("the schedule is known"));
        change(&mut schedule);
        self.store_schedule(name, Some(schedule));
    }

    /// `None` deletes it.
    fn store_schedule(&mut self, name: &ScheduleName, schedule: Option<Schedule>) {
        if let Some(earlier) = self.state.extension.schedules.remove(name) {
            self.state.indexes.schedules.remove(name, &earlier);
        }
        if let Some(schedule) = schedule {
            self.state.indexes.schedules.add(name, &schedule);
            self.state.extension.schedules.insert(name.clone(), Arc::new(schedule));
        }
    }
}

/// Refuses a decision that the leader has made for an earlier state of the schedule.
fn check_decision(schedule: &Schedule, seen_next_ms: u64, next_ms: u64) -> Result<(), Rejection> {
    if schedule.pause.is_some() || schedule.next_ms != seen_next_ms || schedule.served_span(next_ms).is_some()
    {
        return Err(Rejection::StaleDecision(StaleDecision::TooMany));
    }
    Ok(())
}
