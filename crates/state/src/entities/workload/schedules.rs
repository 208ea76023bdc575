//! Schedules: batches that the leader submits again and again.
//!
//! All dates are milliseconds since the Unix epoch. The state knows no calendar, so the leader names each
//! date.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{self, FeatureLevel, level_7, level_8};
use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::runs::Run;
use crate::{Holdings, JobId, JobSubmission, LogicalTime, Owner, QueueName, StageStatus, State, limits};

/// Schedules (`schedules`). Beyond it: `limit_reached`.
pub const SCHEDULES_MAX: usize = 20_000;
/// Commands, variables and input files of all schedules (`bytes_of_schedules`). Beyond it: `limit_reached`.
pub const SCHEDULE_BYTES_MAX: usize = 256 << 20;
pub const PERIOD_MIN_MS: u64 = 5_000;
/// Name of a schedule. It leaves room for the date in the id of a run.
pub const SCHEDULE_NAME_BYTES_MAX: usize = limits::NAME_BYTES_MAX - 28;
/// Runs that a schedule lists, and skipped runs that it lists.
pub const RUNS_KEPT: usize = 10;
/// The cause of the pause that a restore begins.
pub const RESTORE_PAUSE: &str = "because the cluster was restored from a backup";
const CAUSE_BYTES_MAX: usize = 256;
/// A schedule loses present dates only if wrong clocks have left this many spans in the future.
pub(crate) const SPANS_MAX: usize = 64;
/// So long a schedule remembers the dates that it has served under a wrong clock.
const SPAN_KEPT_MS: u64 = 7 * 86_400_000;

/// The start of the ids of its runs.
pub type ScheduleName = JobId;

/// When a schedule runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recurrence {
    Period {
        ms: u64,
    },
    /// The five fields of crontab, in the time zone with this name.
    Cron {
        fields: Arc<str>,
        zone: Arc<str>,
    },
}

/// What the owner of a schedule has submitted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ScheduleSpec {
    pub recurrence: Recurrence,
    /// No run is earlier.
    pub begin_ms: Option<u64>,
    /// The job of each run, or the first stage of a pipeline. Only a stage has an `id`, which is its name.
    pub submission: JobSubmission,
    #[serde(with = "level_7")]
    pub later_stages: Vec<JobSubmission>,
    /// The time zone in which the runs of a period get their dates.
    #[serde(with = "level_7")]
    pub period_zone: Option<Arc<str>>,
}

impl ScheduleSpec {
    /// Its size at the lowest feature level that holds it.
    pub fn bytes(&self) -> usize {
        self.encoded_from(FeatureLevel::SIX).len()
    }

    pub fn digest(&self) -> [u8; 32] {
        blake3::hash(&self.encoded_from(FeatureLevel::SEVEN)).into()
    }

    /// At the first level from `lowest` on that holds it.
    fn encoded_from(&self, lowest: FeatureLevel) -> Vec<u8> {
        let levels = [FeatureLevel::SIX, FeatureLevel::SEVEN, FeatureLevel::EIGHT].into_iter();
        let encode = |level| codec::at_level(level, || codec::encode(self)).ok();
        levels.filter(|level| *level >= lowest).find_map(encode).unwrap_or_default()
    }

    pub fn is_pipeline(&self) -> bool {
        self.submission.id.is_some()
    }

    /// The jobs of each run.
    pub fn jobs(&self) -> impl Iterator<Item = &JobSubmission> {
        std::iter::once(&self.submission).chain(&self.later_stages)
    }

    pub fn jobs_mut(&mut self) -> impl Iterator<Item = &mut JobSubmission> {
        std::iter::once(&mut self.submission).chain(&mut self.later_stages)
    }

    pub fn zone(&self) -> Option<&str> {
        match &self.recurrence {
            Recurrence::Period { .. } => self.period_zone.as_deref(),
            Recurrence::Cron { zone, .. } => Some(zone),
        }
    }

    pub fn owner(&self) -> Option<Owner> {
        let details = &self.submission.details;
        Some(Owner { name: details.owner.clone()?, is_user: details.is_owned_by_user })
    }
}

/// Consecutive dates for which a schedule has had its run, or has skipped it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedSpan {
    pub from_ms: u64,
    /// The first date that it does not include.
    pub until_ms: u64,
    noted_at: LogicalTime,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    pub spec: Arc<ScheduleSpec>,
    pub(crate) bytes: u64,
    pub created_ms: u64,
    /// The date of its next run. A pause keeps it, so that a period keeps its phase.
    pub next_ms: u64,
    /// Why it is paused.
    pub pause: Option<Arc<str>>,
    /// In the order of their dates. There are several only after an outage, a pause or a jump of the clock.
    pub(crate) served: Vec<ServedSpan>,
    /// The latest runs with their dates, oldest first.
    pub runs: VecDeque<(u64, JobId)>,
    /// The latest dates without a run, each with its cause, oldest first.
    pub skips: VecDeque<(u64, Arc<str>)>,
    pub run_count: u64,
    pub skip_count: u64,
    /// The run that was submitted or retried last. No other run can be active.
    #[serde(with = "level_7")]
    pub(crate) current: Option<Arc<Run>>,
    /// Those of `runs` that have stages.
    #[serde(with = "level_7")]
    pub pipelines: VecDeque<Arc<Run>>,
    #[serde(with = "level_7")]
    pub(crate) skipping: Skipping,
    /// How the jobs of `runs` have ended.
    #[serde(with = "level_8")]
    pub(crate) ends: BTreeMap<JobId, StageStatus>,
}

/// Whether a schedule has skipped a run since it last submitted one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Skipping {
    #[default]
    No,
    /// Only the dates of an outage. The next skipped run has another cause, and is reported.
    AfterOutage,
    /// The owner has been told, and is not told of the following ones.
    Reported,
}

impl Schedule {
    pub fn queue(&self) -> &QueueName {
        &self.spec.submission.queue
    }

    /// Whether it has skipped its latest run, or is paused although no user has asked for that.
    pub fn misses_runs(&self) -> bool {
        self.pause.as_deref().map_or(self.skipping != Skipping::No, is_automatic_pause)
    }

    pub fn is_paused_by_restore(&self) -> bool {
        self.pause.as_deref() == Some(RESTORE_PAUSE)
    }

    /// The span that has this date, if the schedule has served it.
    pub fn served_span(&self, date_ms: u64) -> Option<&ServedSpan> {
        self.served.iter().find(|span| (span.from_ms..span.until_ms).contains(&date_ms))
    }

    pub(crate) fn note_served(&mut self, from_ms: u64, until_ms: u64, now: LogicalTime) {
        let mut new = ServedSpan { from_ms, until_ms, noted_at: now };
        self.served.retain(|span| {
            let touches = span.from_ms <= new.until_ms && new.from_ms <= span.until_ms;
            if touches {
                new.from_ms = new.from_ms.min(span.from_ms);
                new.until_ms = new.until_ms.max(span.until_ms);
            }
            let is_from_old_fault = span.from_ms > until_ms && span.noted_at.after(SPAN_KEPT_MS) <= now;
            !touches && !is_from_old_fault
        });
        self.served.insert(self.served.partition_point(|span| span.from_ms < new.from_ms), new);

        // The dates between the two earliest spans then count as served too.
        if self.served.len() > SPANS_MAX {
            let earliest = self.served.remove(0);
            self.served[0].from_ms = earliest.from_ms;
        }
    }

    /// `run` is `None` below feature level 7.
    pub(crate) fn note_run(&mut self, date_ms: u64, job: JobId, run: Option<Arc<Run>>) {
        self.run_count += 1;
        push_bounded(&mut self.runs, (date_ms, job));

        if let Some(pipeline) = run.clone().filter(|run| !run.stages.is_empty()) {
            push_bounded(&mut self.pipelines, pipeline);
        }
        self.current = run;
        self.skipping = Skipping::No;

        let mut ends = std::mem::take(&mut self.ends);
        ends.retain(|job, _| self.lists_job(job));
        self.ends = ends;
    }

    /// Whether `job` belongs to one of the latest runs.
    pub(crate) fn lists_job(&self, job: &JobId) -> bool {
        self.runs.iter().any(|(_, id)| id == job) || self.pipelines.iter().any(|run| run.has_job(job))
    }

    pub(crate) fn note_skip(&mut self, date_ms: u64, cause: &str) {
        self.skip_count += 1;
        push_bounded(&mut self.skips, (date_ms, shortened(cause)));
    }
}

/// The cause of a user's pause begins with "by".
pub(crate) fn is_automatic_pause(cause: &str) -> bool {
    cause.starts_with("because")
}

pub(crate) fn shortened(cause: &str) -> Arc<str> {
    cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)].into()
}

fn push_bounded<T>(latest: &mut VecDeque<T>, item: T) {
    if latest.len() == RUNS_KEPT {
        latest.pop_front();
    }
    latest.push_back(item);
}

/// One due date of a schedule, as the leader has computed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueRun {
    /// It must be the schedule's `next_ms`, so no date is served twice.
    pub due_ms: u64,
    /// The schedule's date after `due_ms`.
    pub following_ms: u64,
    /// The date of the next run. After an outage it is later than `following_ms`.
    pub next_ms: u64,
    pub job: JobId,
    /// `due_ms` in the schedule's time zone.
    #[serde(with = "level_7")]
    pub date: Option<Arc<str>>,
}

/// A change of a schedule. Append only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ScheduleAction {
    /// Creates or replaces it. `must_be_new` says that the caller's rights were checked for a free name.
    Put {
        spec: Arc<ScheduleSpec>,
        next_ms: u64,
        must_be_new: bool,
    },
    /// With its cause.
    Pause(Arc<str>),
    Resume {
        next_ms: u64,
    },
    Delete,
    /// Submits a run without a date. Only logs of level 6 hold it.
    RunNow,
    /// Submits or skips a run, and advances the schedule.
    Fire(DueRun),
    /// Moves the next run after a step of the clock, if that is still at `from_ms`.
    Reschedule {
        from_ms: u64,
        next_ms: u64,
    },
    /// Submits a run now, under a date. The reply has a number, unless the run gets the id `job`.
    RunAt {
        #[serde(with = "level_7::variant")]
        date_ms: u64,
        /// `date_ms` in the schedule's time zone.
        date: Arc<str>,
        /// The id of the run, if that is free.
        job: Option<JobId>,
    },
    /// Replaces its spec, if that still has the digest `earlier`.
    Change {
        #[serde(with = "level_7::variant")]
        earlier: [u8; 32],
        spec: Arc<ScheduleSpec>,
        next_ms: u64,
    },
}

/// The id of a run that was started by hand.
pub fn manual_run_id(name: &ScheduleName, number: u64) -> Option<JobId> {
    JobId::new(&format!("{name}-{number}")).ok()
}

/// What is derived from the schedules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScheduleIndex {
    /// Those that are not paused, by their next run.
    pub due: CowSet<(u64, ScheduleName)>,
    /// See [`Schedule::misses_runs`].
    pub missing_runs: CowSet<ScheduleName>,
    pub count_by_queue: Holdings,
    pub bytes_by_queue: Holdings,
}

impl ScheduleIndex {
    pub(crate) fn add(&mut self, name: &ScheduleName, schedule: &Schedule) {
        if schedule.pause.is_none() {
            self.due.insert((schedule.next_ms, name.clone()));
        }
        if schedule.misses_runs() {
            self.missing_runs.insert(name.clone());
        }
        self.count_by_queue.add(schedule.queue(), 1);
        self.bytes_by_queue.add(schedule.queue(), schedule.bytes);
    }

    pub(crate) fn remove(&mut self, name: &ScheduleName, schedule: &Schedule) {
        self.due.remove(&(schedule.next_ms, name.clone()));
        self.missing_runs.remove(name);
        self.count_by_queue.subtract(schedule.queue(), 1);
        self.bytes_by_queue.subtract(schedule.queue(), schedule.bytes);
    }

    pub fn bytes(&self) -> u64 {
        self.bytes_by_queue.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl State {
    pub fn schedules(&self) -> &CowMap<ScheduleName, Arc<Schedule>> {
        &self.schedules
    }

    pub fn schedule_index(&self) -> &ScheduleIndex {
        &self.indexes.schedules
    }

    /// The schedule whose name a run's id begins with.
    pub(crate) fn schedule_named_in(&self, run: &JobId) -> Option<(&ScheduleName, &Arc<Schedule>)> {
        let (name, _date_or_number) = run.as_str().rsplit_once('-')?;
        self.schedules().get_key_value(&JobId::new(name).ok()?)
    }

    /// The schedules of a person.
    pub fn schedules_of(&self, person: &crate::Name) -> Vec<ScheduleName> {
        let owner = Some(Owner { name: person.clone(), is_user: true });
        let own = self.schedules().iter().filter(|(_, schedule)| schedule.spec.owner() == owner);
        own.map(|(name, _)| name.clone()).collect()
    }
}
