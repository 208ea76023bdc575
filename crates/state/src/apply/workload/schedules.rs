//! Creates, changes, pauses and deletes schedules. `scheduled_runs` submits their runs.
//!
//! A date is *served* once the schedule has submitted or skipped its run. A schedule remembers the spans of
//! served dates, so that no date gets a second run when the leader changes or a clock goes back.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_room, invalid};
use crate::runs::stage_id;
use crate::schedules::{
    PERIOD_MIN_MS, Recurrence, SCHEDULE_BYTES_MAX, SCHEDULE_NAME_BYTES_MAX, SCHEDULES_MAX, Schedule,
    ScheduleAction, ScheduleName, ScheduleSpec, Skipping, is_automatic_pause, manual_run_id, shortened,
};
use crate::{
    BatchOptions, FeatureLevel, JobSubmission, Name, QueueName, Rejection, Reply, StaleDecision, limits,
};

const JUST_CHANGED: &str = "the schedule has just changed; try again";
/// Only the leader sees this refusal. The released enum can get no variant for schedules.
const OUTDATED_DECISION: Rejection = Rejection::StaleDecision(StaleDecision::TooMany);

impl Transaction<'_> {
    pub(crate) fn schedule_command(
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
            (ScheduleAction::Change { earlier, .. }, Some(known)) if known.spec.digest() != *earlier => {
                return Err(invalid("name", JUST_CHANGED));
            }
            (ScheduleAction::Change { spec, next_ms, .. }, Some(known)) => {
                self.put_schedule(name, spec, *next_ms, Some(&known))?
            }
            (ScheduleAction::Pause(cause), Some(known)) => {
                if known.pause.is_none() && is_automatic_pause(cause) && self.reports_all_skips() {
                    self.report_skip(&known, name, &format!("the schedule is paused {cause}"));
                }
                self.pause_schedule(name, cause);
            }
            (ScheduleAction::Resume { next_ms }, Some(known)) => self.resume(name, &known, *next_ms)?,
            (ScheduleAction::Delete, Some(_)) => self.store_schedule(name, None),
            (ScheduleAction::RunNow, Some(known)) => return self.run_now(name, &known, None, None),
            (ScheduleAction::RunAt { date_ms, date, job }, Some(known)) => {
                return self.run_now(name, &known, Some((*date_ms, date)), job.as_ref());
            }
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
        self.check_schedule(name, spec)?;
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
            current: None,
            pipelines: VecDeque::new(),
            skipping: Skipping::No,
            ends: BTreeMap::new(),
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
    fn check_schedule(&self, name: &ScheduleName, spec: &ScheduleSpec) -> Result<(), Rejection> {
        match &spec.recurrence {
            Recurrence::Period { ms: ..PERIOD_MIN_MS } => return Err(invalid("every", "at least 5s")),
            Recurrence::Period { .. } => {}
            Recurrence::Cron { fields, zone } => check_length("every", fields.len() + zone.len(), 1_024)?,
        }

        if spec.is_pipeline() || !spec.later_stages.is_empty() {
            check_pipeline(name, spec)?;
        }
        spec.jobs().try_for_each(|job| self.check_scheduled_job(spec, job))
    }

    fn check_scheduled_job(&self, spec: &ScheduleSpec, job: &JobSubmission) -> Result<(), Rejection> {
        let JobSubmission { queue, priority, details, files, batch, .. } = job;
        let (batch, options) = batch.as_ref().ok_or_else(|| invalid("batch", "a schedule needs one"))?;
        let BatchOptions { after, hold, begin_ms, .. } = &**options;
        let waits_for_other_job =
            after.iter().any(|awaited| spec.jobs().all(|stage| stage.id.as_ref() != Some(&awaited.job)));
        if waits_for_other_job || *hold || begin_ms.is_some() {
            return Err(invalid("every", "a scheduled run cannot be on hold, or wait for another job"));
        }

        self.check_leaf(queue)?;
        self.check_priority(queue, *priority)?;
        self.check_owner_of(spec, queue)?;
        if let Some(Some(name)) = &details.name {
            crate::apply::check_job_name(name)?;
        }
        if !files.is_empty() {
            crate::apply::check_files(files)?;
        }
        super::batches::check_spec(&*self.within_queue_limits(queue, batch)?)?;
        super::batch_controls::check_options(batch, options)
    }

    /// Whether the owner may run a job in `queue`.
    pub(crate) fn check_owner_of(&self, spec: &ScheduleSpec, queue: &QueueName) -> Result<(), Rejection> {
        let Some(owner) = spec.owner().filter(|owner| owner.is_user) else { return Ok(()) };
        self.check_enabled(&owner.name)?;
        if self.reports_all_skips() {
            self.check_queue_access(&owner.name, queue)?;
        }
        Ok(())
    }

    /// Whether the owner's access is checked when a run is due, and every kind of skipped run is reported.
    pub(crate) fn reports_all_skips(&self) -> bool {
        self.state.feature_level() >= FeatureLevel::SEVEN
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

    /// A pause keeps its first cause, unless that is a restore.
    pub(crate) fn pause_schedule(&mut self, name: &ScheduleName, cause: &str) {
        self.change_schedule(name, |schedule| {
            if schedule.pause.is_none() || schedule.is_paused_by_restore() {
                schedule.pause = Some(shortened(cause));
            }
        });
    }

    /// The rule of feature level 6: pauses the schedules of a person, except those in a queue for which
    /// `may_go_on` holds.
    pub(crate) fn pause_schedules_of(
        &mut self,
        person: &Name,
        cause: &str,
        may_go_on: impl Fn(&Self, &QueueName) -> bool,
    ) {
        if self.reports_all_skips() {
            return;
        }
        for name in self.state.schedules_of(person) {
            if self.state.schedules().get(&name).is_some_and(|own| !may_go_on(self, own.queue())) {
                self.pause_schedule(&name, cause);
            }
        }
    }

    /// The dates of the pause get no run.
    fn resume(&mut self, name: &ScheduleName, known: &Schedule, next_ms: u64) -> Result<(), Rejection> {
        known.spec.jobs().try_for_each(|job| self.check_owner_of(&known.spec, &job.queue))?;
        if known.pause.is_none() {
            return Ok(());
        }
        if known.served_span(next_ms).is_some() {
            return Err(invalid("name", JUST_CHANGED));
        }

        let now = self.state.now;
        self.change_schedule(name, |schedule| {
            if schedule.next_ms < next_ms {
                schedule.note_served(schedule.next_ms, next_ms, now);
            }
            schedule.next_ms = next_ms;
            schedule.pause = None;
            schedule.skipping = Skipping::No;
        });
        Ok(())
    }

    pub(crate) fn change_schedule(&mut self, name: &ScheduleName, change: impl FnOnce(&mut Schedule)) {
        let mut schedule = Schedule::clone(self.state.schedules().get(name).expect("the schedule is known"));
        change(&mut schedule);
        self.store_schedule(name, Some(schedule));
    }

    /// `None` deletes it.
    fn store_schedule(&mut self, name: &ScheduleName, schedule: Option<Schedule>) {
        if let Some(earlier) = self.state.schedules.remove(name) {
            self.state.indexes.schedules.remove(name, &earlier);
        }
        if let Some(schedule) = schedule {
            self.state.indexes.schedules.add(name, &schedule);
            self.state.schedules.insert(name.clone(), Arc::new(schedule));
        }
    }
}

fn check_pipeline(name: &ScheduleName, spec: &ScheduleSpec) -> Result<(), Rejection> {
    super::pipelines::check_submissions(spec.jobs())?;

    let longest_run = manual_run_id(name, u64::MAX).expect("the name leaves room for a number");
    match spec.jobs().filter_map(|job| job.id.as_ref()).find(|stage| stage_id(&longest_run, stage).is_none())
    {
        Some(stage) => Err(invalid("stages", &format!("the job id of stage `{stage}` would be too long"))),
        None => Ok(()),
    }
}

/// Refuses a decision that the leader has made for an earlier state of the schedule.
pub(crate) fn check_decision(schedule: &Schedule, seen_next_ms: u64, next_ms: u64) -> Result<(), Rejection> {
    let has_changed = schedule.pause.is_some() || schedule.next_ms != seen_next_ms;
    if has_changed || schedule.served_span(next_ms).is_some() {
        return Err(OUTDATED_DECISION);
    }
    Ok(())
}
