//! Failure detector: expires silent TaskManagers and jobs, under a rate limit.
//!
//! - No holder is expired before its lease runs out.
//! - At most `expiries_per_second_max` TaskManagers, and as many jobs, expire in any second.
//! - Nothing expires while more than `mass_loss_share_percent` of the TaskManagers are silent, because the
//!   fault is then more likely the leader's. Afterwards every holder gets a full lease again.
//! - After a process pause, nothing expires for as long again, so that the holders can send new heartbeats.
//!
//! An expiry is a command that names the epoch it applies to.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use slotkeeper_base::logging;
use slotkeeper_state::{Command, Epoch, JobId, Settings, TaskManagerId};

use super::leases::RateLimit;
use crate::alarms::Alarm;
use crate::context::Shared;
use crate::internal_queue::InternalQueue;
use crate::liveness::{self, LeaseTables};
use crate::session::{Session, Watchdog};

/// The minimum number of silent TaskManagers for a mass loss.
const MASS_LOSS_MIN: usize = 3;
/// How long a refused registration counts as a waiting replacement. A refused agent retries within 10 s.
const REPLACEMENT_COUNTS_FOR: Duration = Duration::from_secs(15);

/// A gap of more than this many intervals between checks means that the process was paused.
const PAUSE_CHECKS: u32 = 3;
/// The most checks for which a series of pauses holds back expiries. They last one default lease.
const HELD_CHECKS_MAX: u32 = 50;

/// The holder and epoch of an expired lease.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    TaskManager(TaskManagerId, Epoch),
    Job(JobId, Epoch),
}

impl Expiry {
    fn command(&self) -> Command {
        match self {
            Self::TaskManager(id, epoch) => Command::ExpireTaskManager { id: id.clone(), epoch: *epoch },
            Self::Job(id, epoch) => Command::ExpireJob { id: id.clone(), epoch: *epoch },
        }
    }

    fn cancel(&self, session: &Session) {
        match self {
            Self::TaskManager(id, epoch) => session.leases.cancel_task_manager_expiry(id, *epoch),
            Self::Job(id, epoch) => session.leases.cancel_job_expiry(id, *epoch),
        }
    }
}

/// The detector's state between two checks.
#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    task_managers: RateLimit,
    jobs: RateLimit,
    /// Whether the last check found a mass loss.
    is_alarmed: bool,
}

impl FailureDetector {
    /// Returns the holders that are lost at `now`, and marks them in `held`. Returns an alarm if too many are
    /// silent.
    pub(crate) fn check(
        &mut self,
        held: &mut LeaseTables,
        settings: &Settings,
        now: Instant,
    ) -> (Vec<Expiry>, Option<Alarm>) {
        held.note_timeout(liveness::timeout(settings), now);
        held.replaced.retain(|_, tried| now < *tried + REPLACEMENT_COUNTS_FOR);

        let alarm = mass_loss(held, settings, now);
        let was_alarmed = std::mem::replace(&mut self.is_alarmed, alarm.is_some());
        if alarm.is_some() {
            return (Vec::new(), alarm);
        }
        if was_alarmed {
            // The silent TaskManagers return one after another.
            let grace = Duration::from_millis(settings.lease_grace_ms);
            held.task_managers.suspend_expiries(now + liveness::timeout(settings) + grace);
            // An expired job loses its slots for good, and its master may have been cut off too. The caller
            // renews the jobs' leases.
            return (Vec::new(), None);
        }

        let rate = settings.expiries_per_second_max;
        let mut expiries = Vec::new();
        while held.task_managers.is_any_due(now) && self.task_managers.admits(now, rate) {
            if let Some((id, epoch)) = held.task_managers.begin_next_expiry(now) {
                expiries.push(Expiry::TaskManager(id, epoch));
            }
        }

        while held.jobs.is_any_due(now) && self.jobs.admits(now, rate) {
            if let Some((id, epoch)) = held.jobs.begin_next_expiry(now) {
                expiries.push(Expiry::Job(id, epoch));
            }
        }
        (expiries, alarm)
    }
}

/// Returns an alarm if too many TaskManagers are silent.
///
/// TaskManagers that fall silent together become due over one heartbeat interval. So once the first is due,
/// all that have missed a heartbeat count. A healthy TaskManager has more than two intervals left.
fn mass_loss(held: &LeaseTables, settings: &Settings, now: Instant) -> Option<Alarm> {
    if !held.task_managers.is_any_due(now) {
        return None;
    }

    let within = Duration::from_millis(settings.heartbeat_interval_ms * 3 / 2);
    // A waiting replacement does not count as silent: it reaches the leader, and needs the expiry to
    // register.
    let replaced = held.replaced.keys().filter_map(|id| held.task_managers.get(id));
    let replaced = replaced.filter(|lease| lease.due <= now + within).count();
    let silent = held.task_managers.due_until(now + within) - replaced;
    let task_managers = held.task_managers.len();

    let share_max = settings.mass_loss_share_percent as usize;
    let is_mass_loss = silent >= MASS_LOSS_MIN && silent * 100 > task_managers * share_max;
    if is_mass_loss { Some(Alarm::MassLoss { silent, task_managers }) } else { None }
}

/// Holds back expiries after a pause of this process.
#[derive(Debug)]
pub(crate) struct PauseGuard {
    /// The time between two checks.
    interval: Duration,
    last: Instant,
    /// Checks that must still run on time before a lease may expire.
    checks_left: u32,
}

impl PauseGuard {
    pub(crate) fn new(interval: Duration, now: Instant) -> Self {
        Self { interval, last: now, checks_left: 0 }
    }

    /// Records a check at `now`. Returns true once the checks that were missed in pauses are made up.
    pub(crate) fn allows_expiry(&mut self, now: Instant) -> bool {
        let since = now.saturating_duration_since(std::mem::replace(&mut self.last, now));
        self.checks_left = if since > self.interval * PAUSE_CHECKS {
            let missed = u32::try_from(since.as_nanos() / self.interval.as_nanos()).unwrap_or(u32::MAX);
            self.checks_left.saturating_add(missed).min(HELD_CHECKS_MAX)
        } else {
            self.checks_left.saturating_sub(1)
        };
        self.checks_left == 0
    }
}

/// Runs the failure detector until the session ends.
pub async fn run(shared: Arc<Shared>, session: Arc<Session>, internal_queue: InternalQueue) {
    let mut detector = FailureDetector::default();
    let mut suspect_submission: Option<tokio::task::JoinHandle<()>> = None;
    let watchdog = Watchdog::new(shared.deps.clock.clone());
    let interval = shared.options.lease_check_interval;
    let mut pause_guard = PauseGuard::new(interval, shared.deps.clock.now());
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
        if !pause_guard.allows_expiry(now) {
            continue;
        }

        if suspect_submission.as_ref().is_none_or(tokio::task::JoinHandle::is_finished) {
            suspect_submission = internal_queue.spawn_all(session.leases.new_suspects(now));
        }

        let was_alarmed = detector.is_alarmed;
        let (expiries, alarm) = detector.check(&mut session.leases.held(), &settings, now);
        if was_alarmed && alarm.is_none() {
            session.leases.renew_jobs(now);
        }

        let metrics = &shared.deps.metrics.leases;
        shared.alarms.set(alarm, metrics);
        metrics.tracked.set(i64::try_from(session.leases.held().task_managers.len()).unwrap_or(i64::MAX));

        for expiry in expiries {
            tokio::spawn(submit(shared.clone(), session.clone(), internal_queue.clone(), expiry).boxed());
        }
    }

    shared.alarms.set(None, &shared.deps.metrics.leases);
    shared.deps.metrics.leases.tracked.set(0);
}

/// Submits an expiry, and restores the lease if the expiry does not take effect.
async fn submit(shared: Arc<Shared>, session: Arc<Session>, internal_queue: InternalQueue, expiry: Expiry) {
    let metrics = &shared.deps.metrics.leases;
    let took_effect =
        internal_queue.submit(expiry.command()).await.is_ok_and(|outcome| outcome.result.is_ok());
    if !took_effect {
        expiry.cancel(&session);
        return;
    }

    match &expiry {
        Expiry::TaskManager(id, epoch) => {
            metrics.task_managers_expired.inc();
            logging::warn!(task_manager = %id, %epoch, "the TaskManager is lost: its lease ran out");
        }
        Expiry::Job(id, _) => {
            metrics.jobs_expired.inc();
            logging::warn!(job = %id, "the job has ended: its lease ran out");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(task_managers: usize, due: Instant) -> LeaseTables {
        let mut held = LeaseTables::new(liveness::timeout(&Settings::default()));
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
        let judge = |held: &mut LeaseTables| {
            FailureDetector::default().check(held, &Settings::default(), now).0.len()
        };
        assert_eq!(judge(&mut held), 0);
        held.replaced.insert(TaskManagerId::new("tm-0").unwrap(), now);
        assert_eq!(judge(&mut held), 3);
    }

    #[test]
    fn no_more_than_the_rate_are_judged_in_one_second() {
        let now = Instant::now();
        let (mut detector, mut held) = (FailureDetector::default(), held(25, now));
        let settings = settings(100, 10);
        let mut count = |ms| detector.check(&mut held, &settings, later(now, ms)).0.len();
        assert_eq!([count(0), count(500), count(1_000), count(1_500), count(2_000)], [10, 0, 10, 0, 5]);
    }

    #[test]
    fn nobody_is_judged_while_too_many_are_silent() {
        let now = Instant::now();
        let (mut detector, mut held) = (FailureDetector::default(), held(10, later(now, 60_000)));
        for number in 0..4 {
            let id = TaskManagerId::new(&format!("silent-{number}")).unwrap();
            held.task_managers.start(&id, Epoch(1), later(now, number * 400));
        }
        // Only one is due, but three more have missed a heartbeat.
        let (expiries, alarm) = detector.check(&mut held, &settings(25, 10), now);
        assert_eq!(expiries, []);
        assert_eq!(alarm, Some(Alarm::MassLoss { silent: 4, task_managers: 14 }));

        // When the alarm ends, all four get a whole lease and the grace.
        let settings = settings(30, 10);
        let lease_ms = settings.heartbeat_timeout_ms + settings.lease_grace_ms;
        let mut check = |ms| detector.check(&mut held, &settings, later(now, ms));
        assert_eq!(check(0), (Vec::new(), None));
        assert_eq!(check(lease_ms - 1), (Vec::new(), None));
        assert_eq!(check(lease_ms).0.len(), 4);
    }

    #[test]
    fn after_the_process_stood_still_nobody_is_judged_before_it_has_listened_again() {
        let now = Instant::now();
        let mut pause_guard = PauseGuard::new(Duration::from_millis(100), now);
        let mut look = |ms| pause_guard.allows_expiry(later(now, ms));
        assert_eq!([100, 200, 500].map(&mut look), [true; 3], "a little late is nothing");
        assert_eq!([900, 1_000, 1_100, 1_200, 1_300].map(look), [false, false, false, false, true]);
    }

    #[test]
    fn a_series_of_pauses_holds_back_expiries_for_one_lease() {
        let now = Instant::now();
        let mut pause_guard = PauseGuard::new(Duration::from_millis(100), now);
        let mut look = |ms| pause_guard.allows_expiry(later(now, ms));
        for second in 0..20 {
            assert!(!look(second * 1_000 + 900) && !look(second * 1_000 + 1_000));
        }
        assert_eq!((20_100..30_000).step_by(100).find(|ms| look(*ms)), Some(24_900));
    }

    #[test]
    fn a_small_cluster_can_lose_a_few() {
        let now = Instant::now();
        let (expiries, alarm) = FailureDetector::default().check(&mut held(2, now), &settings(30, 10), now);
        assert_eq!((expiries.len(), alarm), (2, None));
    }

    #[test]
    fn a_timeout_that_is_raised_counts_from_then_on_for_every_task_manager() {
        let now = Instant::now();
        let (mut detector, mut held) = (FailureDetector::default(), held(1, later(now, 5_000)));
        let raised = Settings { heartbeat_timeout_ms: 60_000, ..settings(30, 10) };
        let mut count = |settings: &Settings, ms| detector.check(&mut held, settings, later(now, ms)).0.len();
        assert_eq!(count(&settings(30, 10), 4_000), 0);
        assert_eq!([count(&raised, 5_000), count(&raised, 64_999), count(&raised, 65_000)], [0, 0, 1]);
    }

    #[test]
    fn a_timeout_that_is_raised_lengthens_no_lease_of_a_job() {
        let now = Instant::now();
        let mut held = held(1, later(now, 5_000));
        held.jobs.start(&JobId::new("job").unwrap(), Epoch(7), now);
        let raised = Settings { heartbeat_timeout_ms: 600_000, ..settings(30, 10) };
        let (expiries, _) = FailureDetector::default().check(&mut held, &raised, now);
        assert!(matches!(expiries[..], [Expiry::Job(..)]), "{expiries:?}");
    }

    #[test]
    fn jobs_are_not_judged_either_while_too_many_are_silent() {
        let now = Instant::now();
        let mut held = held(5, now);
        let job = JobId::new("job").unwrap();
        held.jobs.start(&job, Epoch(7), now);
        let (expiries, alarm) = FailureDetector::default().check(&mut held, &settings(30, 10), now);
        assert!(expiries.is_empty() && alarm.is_some());
        let mut detector = FailureDetector { is_alarmed: true, ..FailureDetector::default() };
        let (expiries, alarm) = detector.check(&mut held, &settings(100, 10), now);
        let is_job = |expiry: &Expiry| matches!(expiry, Expiry::Job(..));
        assert!(!expiries.iter().any(is_job) && alarm.is_none(), "the first check only renews the leases");
        let (expiries, _) = detector.check(&mut held, &settings(100, 10), now);
        assert!(expiries.contains(&Expiry::Job(job, Epoch(7))));
    }
}
