//! Check C4: TaskManager expiries obey the rate limit, and none occurs during mass silence.
//!
//! An observer sees when an expiry is in the log, not when it was decided. So the check uses the earliest
//! possible decision time and the latest possible end of each silent lease.

use std::collections::{BTreeMap, VecDeque};

use slotkeeper_state::{SessionNumber, Settings, State, TaskManagerId};

/// Fewer silent TaskManagers are never taken for a mass loss.
const MASS_LOSS_MIN: usize = 3;
/// For so long after the refusal of its replacement, a TaskManager does not count as silent.
const REPLACEMENT_COUNTS_MS: u64 = 15_000;

/// The longest delay from the commit of a leader's session to the start of its leases.
const BEGIN_MS: u64 = 50;

/// A TaskManager was declared lost.
#[derive(Debug)]
pub struct Loss {
    pub id: TaskManagerId,
    /// The process whose registration was lost.
    pub process: Option<slotkeeper_state::TaskManagerSession>,
    pub session: SessionNumber,
    pub settings: Settings,
    /// The TaskManagers that were not lost before this expiry.
    pub tracked: Vec<TaskManagerId>,
}

impl Loss {
    pub fn of(id: &TaskManagerId, before: &State) -> Self {
        let tracked = before.task_managers().iter().filter(|(_, task_manager)| !task_manager.is_lost());
        Self {
            id: id.clone(),
            process: before.task_managers().get(id).map(|known| known.session.clone()),
            session: before.session(),
            settings: before.settings().clone(),
            tracked: tracked.map(|(id, _)| id.clone()).collect(),
        }
    }
}

#[derive(Default)]
pub struct Losses {
    rate_off_percent: u64,
    session: SessionNumber,
    begun_at_ms: u64,
    /// The duration of the session's initial leases. They have all expired by `first_due_at_ms`.
    first_lease_ms: u64,
    first_due_at_ms: u64,
    /// When a server last resumed from a pause. It may have handled older messages only then.
    steady_since_ms: u64,
    /// The timeouts, and since when each is in force.
    timeouts: Vec<(u64, u64)>,
    rate_max: usize,
    /// When TaskManagers last registered.
    registered: BTreeMap<TaskManagerId, u64>,
    /// When their replacements were last refused in this session.
    replaced: BTreeMap<TaskManagerId, u64>,
    /// The earliest possible decision time of each expiry in this session.
    verdicts: VecDeque<u64>,
}

impl Losses {
    pub fn new(rate_off_percent: u64) -> Self {
        Self { rate_off_percent, ..Self::default() }
    }

    /// Records the session and the settings at `now_ms`.
    pub fn follow(&mut self, now_ms: u64, state: &State) {
        let settings = state.settings();
        let rate = usize::try_from(settings.expiries_per_second_max).unwrap();
        if state.session() != self.session {
            (self.session, self.begun_at_ms, self.rate_max) = (state.session(), now_ms, rate);
            self.first_lease_ms = state.promised_timeout_ms() + settings.lease_grace_ms;
            self.first_due_at_ms = now_ms + BEGIN_MS + self.slow(self.first_lease_ms);
            self.verdicts.clear();
            self.replaced.clear();
        }
        self.rate_max = self.rate_max.max(rate);
        if self.timeouts.last().is_none_or(|(_, timeout_ms)| *timeout_ms != settings.heartbeat_timeout_ms) {
            self.timeouts.push((now_ms, settings.heartbeat_timeout_ms));
        }
    }

    /// The real time that `ms` takes on the slowest clock.
    fn slow(&self, ms: u64) -> u64 {
        ms * 100 / (100 - self.rate_off_percent) + 1
    }

    /// The real time that `ms` takes on the fastest clock.
    fn fast(&self, ms: u64) -> u64 {
        ms * 100 / (100 + self.rate_off_percent)
    }

    fn registered_at_ms(&self, id: &TaskManagerId) -> u64 {
        self.registered.get(id).copied().unwrap_or_default()
    }

    /// Records the end of a server's pause, which may have delayed heartbeats or the start of its session.
    pub fn stood_still(&mut self, now_ms: u64) {
        self.steady_since_ms = now_ms;
        self.first_due_at_ms = self.first_due_at_ms.max(now_ms + self.slow(self.first_lease_ms));
    }

    pub fn registered(&mut self, now_ms: u64, id: TaskManagerId) {
        self.registered.insert(id, now_ms);
    }

    pub fn replaced(&mut self, now_ms: u64, id: TaskManagerId) {
        self.replaced.insert(id, now_ms);
    }

    /// Checks the committed expiry of a TaskManager whose lease lasted until `deadline_ms`. `heard_at_ms`
    /// returns the latest possible arrival of a TaskManager's last message.
    pub fn check(
        &mut self,
        now_ms: u64,
        loss: &Loss,
        deadline_ms: u64,
        heard_at_ms: impl Fn(&TaskManagerId) -> u64,
    ) {
        if loss.session != self.session {
            return;
        }
        let mut fell_at_ms = deadline_ms;
        if self.registered_at_ms(&loss.id) < self.begun_at_ms {
            fell_at_ms = fell_at_ms.max(self.begun_at_ms + self.fast(self.first_lease_ms));
        }
        if self.verdicts.len() >= self.rate_max {
            let before_ms = self.verdicts[self.verdicts.len() - self.rate_max];
            fell_at_ms = fell_at_ms.max(before_ms + self.fast(1_000));
        }
        assert!(
            now_ms >= fell_at_ms,
            "C4: {} was declared lost at {now_ms}; at {} a second it could not be before {fell_at_ms}",
            loss.id,
            self.rate_max
        );
        self.verdicts.push_back(fell_at_ms);
        let ahead_ms = self.fast(loss.settings.heartbeat_interval_ms * 3 / 2);
        let is_silent = |id: &&TaskManagerId| self.due_at_ms(id, heard_at_ms(id)) <= fell_at_ms + ahead_ms;
        let is_replaced = |id: &TaskManagerId| {
            self.replaced.get(id).is_some_and(|at_ms| fell_at_ms <= at_ms + self.slow(REPLACEMENT_COUNTS_MS))
        };
        let silent = loss.tracked.iter().filter(is_silent).filter(|id| !is_replaced(id)).count();
        let share_percent = silent * 100 / loss.tracked.len().max(1);
        assert!(
            silent < MASS_LOSS_MIN || share_percent <= loss.settings.mass_loss_share_percent as usize,
            "C4: {} was declared lost while {silent} of {} were silent",
            loss.id,
            loss.tracked.len()
        );
    }

    /// The latest possible end of the lease of a TaskManager that was last heard at `heard_at_ms`.
    fn due_at_ms(&self, id: &TaskManagerId, heard_at_ms: u64) -> u64 {
        let registered_at_ms = self.registered_at_ms(id);
        let heard_at_ms = heard_at_ms.max(registered_at_ms).max(self.steady_since_ms);
        let ends = self.timeouts.iter().skip(1).map(|(from_ms, _)| *from_ms).chain([u64::MAX]);
        let periods = self.timeouts.iter().zip(ends).filter(|((from_ms, _), _)| *from_ms <= heard_at_ms);
        let renewed =
            periods.map(|((_, timeout_ms), end_ms)| heard_at_ms.min(end_ms) + self.slow(*timeout_ms));
        // A new registration does not shorten the session's initial lease.
        renewed.max().unwrap_or(0).max(self.first_due_at_ms)
    }
}
