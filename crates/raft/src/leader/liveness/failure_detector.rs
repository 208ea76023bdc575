//! Failure detector: expires silent TaskManagers and jobs, under a rate limit.
//!
//! - No holder is expired before its lease runs out.
//! - At most `expiries_per_second_max` TaskManagers, and as many jobs, expire in any second.
//! - Nothing expires while more than `mass_loss_share_percent` of the TaskManagers are silent, because the
//!   fault is then more likely the leader's. Afterwards every job gets a full lease again.
//! - After a process pause, nothing expires until heartbeats sent during the pause can have been read.
//!
//! An expiry is a command that names the epoch it applies to.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;

use super::leases::RateLimit;
use crate::domain::{Command, Epoch, JobId, Settings, TaskManagerId};
use crate::leader::alarms::Alarm;
use crate::leader::context::Shared;
use crate::leader::internal_queue::InternalQueue;
use crate::leader::liveness::{self, Held};
use crate::leader::session::{Session, Watchdog};
use crate::logging;

/// Fewer silent TaskManagers than this are never taken for a mass loss.
const MASS_LOSS_MIN: usize = 3;
/// A refused agent tries again within 10 s.
const REPLACEMENT_COUNTS_FOR: Duration = Duration::from_secs(15);

/// A gap of more than this many intervals between checks means that the process was paused. Messages sent
/// during the pause are read within as many checks.
const LATE_LOOKS: u32 = 3;

/// The holder and epoch of an expired lease.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    TaskManager(TaskManagerId, Epoch),
    Job(JobId, Epoch),
}

impl Verdict {
    fn command(&self) -> Command {
        match self {
            Self::TaskManager(id, epoch) => Command::ExpireTaskManager { id: id.clone(), epoch: *epoch },
            Self::Job(id, epoch) => Command::ExpireJob { id: id.clone(), epoch: *epoch },
        }
    }

    fn acquit(&self, session: &Session) {
        match self {
            Self::TaskManager(id, epoch) => session.leases.acquit_task_manager(id, *epoch),
            Self::Job(id, epoch) => session.leases.acquit_job(id, *epoch),
        }
    }
}

/// The detector's state between two checks.
#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    task_managers: RateLimit,
    jobs: RateLimit,
    /// Whether too many were silent at the last look.
    is_alarmed: bool,
}

impl FailureDetector {
    /// Returns the holders that are lost at `now`, and marks them in `held`. Returns an alarm if too many are
    /// silent.
    pub(crate) fn judge(
        &mut self,
        held: &mut Held,
        settings: &Settings,
        now: Instant,
    ) -> (Vec<Verdict>, Option<Alarm>) {
        held.note_timeout(liveness::timeout(settings), now);
        let mut verdicts = Vec::new();
        held.replaced.retain(|_, tried| now < *tried + REPLACEMENT_COUNTS_FOR);
        let alarm = mass_loss(held, settings, now);
        let rate = settings.expiries_per_second_max;
        let was_alarmed = std::mem::replace(&mut self.is_alarmed, alarm.is_some());
        if alarm.is_some() {
            return (verdicts, alarm);
        }
        while held.task_managers.is_any_due(now) && self.task_managers.admits(now, rate) {
            let judged = held.task_managers.judge_next(now);
            verdicts.extend(judged.map(|(id, epoch)| Verdict::TaskManager(id, epoch)));
        }
        // The job masters were behind the same network, and what a job held is gone for good when it ends.
        while !was_alarmed && held.jobs.is_any_due(now) && self.jobs.admits(now, rate) {
            verdicts.extend(held.jobs.judge_next(now).map(|(id, epoch)| Verdict::Job(id, epoch)));
        }
        (verdicts, alarm)
    }
}

/// TaskManagers that fall silent together become due over one interval. So once the first is due, all that
/// have missed a heartbeat count. One that reports in time has more than two intervals left.
fn mass_loss(held: &Held, settings: &Settings, now: Instant) -> Option<Alarm> {
    if !held.task_managers.is_any_due(now) {
        return None;
    }
    let within = Duration::from_millis(settings.heartbeat_interval_ms * 3 / 2);
    // A replacement reaches the leader, and can only register after the expiry.
    let replaced = held.replaced.keys().filter_map(|id| held.task_managers.get(id));
    let replaced = replaced.filter(|lease| lease.due <= now + within).count();
    let (silent, task_managers) =
        (held.task_managers.due_until(now + within) - replaced, held.task_managers.len());
    let share_max = settings.mass_loss_share_percent as usize;
    let is_mass = silent >= MASS_LOSS_MIN && silent * 100 > task_managers * share_max;
    is_mass.then_some(Alarm::MassLoss { silent, task_managers })
}

/// Detects recent pauses of this process.
#[derive(Debug)]
pub(crate) struct Attention {
    /// The time between two checks.
    interval: Duration,
    last: Instant,
    /// Checks that must still run on time before a lease may expire.
    looks_missing: u32,
}

impl Attention {
    pub(crate) fn new(interval: Duration, now: Instant) -> Self {
        Self { interval, last: now, looks_missing: 0 }
    }

    /// Records a check at `now`. Returns true if no pause can have left a heartbeat unread.
    pub(crate) fn is_undivided(&mut self, now: Instant) -> bool {
        let since = now.saturating_duration_since(std::mem::replace(&mut self.last, now));
        let is_late = since > self.interval * LATE_LOOKS;
        self.looks_missing = if is_late { LATE_LOOKS } else { self.looks_missing.saturating_sub(1) };
        self.looks_missing == 0
    }
}

/// Runs the failure detector until the session ends.
pub async fn run(shared: Arc<Shared>, session: Arc<Session>, internal_queue: InternalQueue) {
    let mut judge = FailureDetector::default();
    let mut marking: Option<tokio::task::JoinHandle<()>> = None;
    let watchdog = Watchdog::new(shared.deps.clock.clone());
    let interval = shared.options.lease_check_interval;
    let mut attention = Attention::new(interval, shared.deps.clock.now());
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = session.end.cancelled() => break,
            _ = ticks.tick() => {}
        }
        // Read before the clock, so that these settings were in force by that time.
        let settings = shared.deps.replica.read().settings().clone();
        let now = match watchdog.look() {
            Ok(now) => now,
            Err(gap) => {
                logging::warn!(
                    gap_ms = gap.as_millis(),
                    "the process stood still; the leadership session ends"
                );
                session.end.cancel();
                break;
            }
        };
        if !attention.is_undivided(now) {
            continue;
        }
        if marking.as_ref().is_none_or(tokio::task::JoinHandle::is_finished) {
            marking = internal_queue.spawn_all(session.leases.new_suspects(now));
        }
        let was_alarmed = judge.is_alarmed;
        let (verdicts, alarm) = judge.judge(&mut session.leases.held(), &settings, now);
        if was_alarmed && alarm.is_none() {
            session.leases.renew_jobs(now);
        }
        let metrics = &shared.deps.metrics.leases;
        shared.alarms.set(alarm, metrics);
        metrics.tracked.set(i64::try_from(session.leases.held().task_managers.len()).unwrap_or(i64::MAX));
        for verdict in verdicts {
            tokio::spawn(submit(shared.clone(), session.clone(), internal_queue.clone(), verdict).boxed());
        }
    }
    shared.alarms.set(None, &shared.deps.metrics.leases);
    shared.deps.metrics.leases.tracked.set(0);
}

async fn submit(shared: Arc<Shared>, session: Arc<Session>, internal_queue: InternalQueue, verdict: Verdict) {
    let metrics = &shared.deps.metrics.leases;
    match (internal_queue.submit(verdict.command()).await.map(|outcome| outcome.result.is_ok()), &verdict) {
        (Ok(true), Verdict::TaskManager(id, epoch)) => {
            metrics.task_managers_expired.inc();
            logging::warn!(task_manager = %id, %epoch, "the TaskManager is lost: its lease ran out");
        }
        (Ok(true), Verdict::Job(id, _)) => {
            metrics.jobs_expired.inc();
            logging::warn!(job = %id, "the job has ended: its lease ran out");
        }
        _ => verdict.acquit(&session),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(task_managers: usize, due: Instant) -> Held {
        let mut held = Held::new(liveness::timeout(&Settings::default()));
        for number in 0..task_managers {
            held.task_managers.start(&TaskManagerId::new(&format!("tm-{number}")).unwrap(), Epoch(1), due);
        }
        held
    }

    fn settings(share: u32, rate: u32) -> Settings {
        Settings { mass_loss_share_percent: share, expiries_per_second_max: rate, ..Settings::default() }
    }

    fn later(now: Instant, ms: u64) -> Instant {
        now + Duration::from_millis(ms)
    }

    #[test]
    fn task_managers_whose_replacements_wait_are_no_mass_loss() {
        let now = Instant::now();
        let mut held = held(3, now);
        let judge =
            |held: &mut Held| FailureDetector::default().judge(held, &Settings::default(), now).0.len();
        assert_eq!(judge(&mut held), 0);
        held.replaced.insert(TaskManagerId::new("tm-0").unwrap(), now);
        assert_eq!(judge(&mut held), 3);
    }

    #[test]
    fn no_more_than_the_rate_are_judged_in_one_second() {
        let now = Instant::now();
        let (mut judge, mut held) = (FailureDetector::default(), held(25, now));
        let settings = settings(100, 10);
        let mut count = |ms| judge.judge(&mut held, &settings, later(now, ms)).0.len();
        assert_eq!([count(0), count(500), count(1_000), count(1_500), count(2_000)], [10, 0, 10, 0, 5]);
    }

    #[test]
    fn nobody_is_judged_while_too_many_are_silent() {
        let now = Instant::now();
        let (mut judge, mut held) = (FailureDetector::default(), held(10, later(now, 60_000)));
        for number in 0..4 {
            let id = TaskManagerId::new(&format!("silent-{number}")).unwrap();
            held.task_managers.start(&id, Epoch(1), later(now, number * 400));
        }
        // Only one is due, but three more have missed a heartbeat.
        let (verdicts, alarm) = judge.judge(&mut held, &settings(25, 10), now);
        assert_eq!(verdicts, []);
        assert_eq!(alarm, Some(Alarm::MassLoss { silent: 4, task_managers: 14 }));
        let (verdicts, alarm) = judge.judge(&mut held, &settings(30, 10), now);
        assert_eq!((verdicts.len(), alarm), (1, None));
    }

    #[test]
    fn after_the_process_stood_still_nobody_is_judged_before_it_has_listened_again() {
        let now = Instant::now();
        let mut attention = Attention::new(Duration::from_millis(100), now);
        let mut look = |ms| attention.is_undivided(later(now, ms));
        assert_eq!([100, 200, 500].map(&mut look), [true; 3], "a little late is nothing");
        assert_eq!([1_900, 2_000, 2_100, 2_200].map(&mut look), [false, false, false, true]);
        assert_eq!(
            [2_600, 2_700, 3_100, 3_200, 3_300, 3_400].map(look),
            [false, false, false, false, false, true]
        );
    }

    #[test]
    fn a_small_cluster_can_lose_a_few() {
        let now = Instant::now();
        let (verdicts, alarm) = FailureDetector::default().judge(&mut held(2, now), &settings(30, 10), now);
        assert_eq!((verdicts.len(), alarm), (2, None));
    }

    #[test]
    fn a_timeout_that_is_raised_counts_from_then_on_for_everybody() {
        let now = Instant::now();
        let (mut judge, mut held) = (FailureDetector::default(), held(1, later(now, 5_000)));
        let raised = Settings { heartbeat_timeout_ms: 60_000, ..settings(30, 10) };
        let mut count = |settings: &Settings, ms| judge.judge(&mut held, settings, later(now, ms)).0.len();
        assert_eq!(count(&settings(30, 10), 4_000), 0);
        assert_eq!([count(&raised, 5_000), count(&raised, 64_999), count(&raised, 65_000)], [0, 0, 1]);
    }

    #[test]
    fn jobs_are_not_judged_either_while_too_many_are_silent() {
        let now = Instant::now();
        let mut held = held(5, now);
        let job = JobId::new("job").unwrap();
        held.jobs.start(&job, Epoch(7), now);
        let (verdicts, alarm) = FailureDetector::default().judge(&mut held, &settings(30, 10), now);
        assert!(verdicts.is_empty() && alarm.is_some());
        let mut judge = FailureDetector { is_alarmed: true, ..FailureDetector::default() };
        let (verdicts, alarm) = judge.judge(&mut held, &settings(100, 10), now);
        let is_job = |verdict: &Verdict| matches!(verdict, Verdict::Job(..));
        assert!(!verdicts.iter().any(is_job) && alarm.is_none(), "first they get their leases anew");
        let (verdicts, _) = judge.judge(&mut held, &settings(100, 10), now);
        assert!(verdicts.contains(&Verdict::Job(job, Epoch(7))));
    }
}
