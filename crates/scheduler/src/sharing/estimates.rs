//! How long work is expected to hold its slots.
//!
//! An estimate orders work and places reservations. It never stops a task. The estimates are the leader's own
//! memory, and a new leader starts from the attempts in the working state.

use std::collections::BTreeMap;

use slotkeeper_state::{
    Allocation, AllocationId, AttemptOutcome, CowMap, EndReason, Job, JobId, LogicalTime, Name, State,
    WorkSpec,
};

/// The estimate for an owner who has no ended task.
const FIRST_ESTIMATE_MS: u64 = 3_600_000;
/// Also the shortest time between two reviews of a reservation's start.
pub(super) const ESTIMATE_MIN_MS: u64 = 1_000;
/// No estimate counts as less than the wait of a reservation's holder, divided by this.
const WAIT_PER_ESTIMATE: u64 = 16;
/// Up to this time, no estimate counts as less than half of that wait. So short a backfill gains little.
const SHORT_ESTIMATE_MS: u64 = 60_000;
const OWNERS_MAX: usize = 10_000;

/// What is known about the end of a slot, from the most to the least certain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Certainty {
    /// A time limit.
    Limit,
    /// The run times of earlier tasks.
    Estimate,
    /// Nothing: it belongs to a service, which is expected to stay.
    Service,
}

/// How long a slot is expected to be held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lifetime {
    pub(super) certainty: Certainty,
    /// 0 for a service.
    pub(super) expected_ms: u64,
    /// `u64::MAX` without a time limit.
    limit_ms: u64,
}

impl Lifetime {
    pub(super) const OF_SERVICE: Self =
        Self { certainty: Certainty::Service, expected_ms: 0, limit_ms: u64::MAX };

    pub(super) fn is_service(self) -> bool {
        self.certainty == Certainty::Service
    }

    /// The time that a demand counts on after it has waited so long. It grows with the wait, so that in the
    /// end no work passes the demand on a wrong estimate, and the demand stays with the oldest slots.
    pub(super) fn after_wait(self, waited_ms: u64) -> u64 {
        let of_task = (waited_ms / WAIT_PER_ESTIMATE).max((waited_ms / 2).min(SHORT_ESTIMATE_MS));
        self.at_least(if self.is_service() { waited_ms } else { of_task })
    }

    fn at_least(self, least_ms: u64) -> u64 {
        self.expected_ms.max(least_ms).min(self.limit_ms)
    }

    /// A slot that has outlived its estimate is expected to be held for as long again.
    pub(super) fn at_age(self, age_ms: u64) -> Self {
        if age_ms < self.expected_ms {
            return self;
        }
        Self { expected_ms: self.at_least(age_ms.saturating_mul(2)), ..self }
    }

    /// The lifetime of slots that are granted together.
    pub(super) fn longest(self, other: Self) -> Self {
        Self {
            certainty: self.certainty.max(other.certainty),
            expected_ms: self.expected_ms.max(other.expected_ms),
            limit_ms: self.limit_ms.max(other.limit_ms),
        }
    }
}

/// The run times of one owner's last two tasks, each with its start. The members of a gang count as one.
#[derive(Debug, Clone, Copy)]
struct LastRuns([(LogicalTime, u64); 2]);

#[derive(Debug, Clone, Default)]
pub(super) struct Estimates {
    by_owner: BTreeMap<Option<Name>, LastRuns>,
    /// The start of each running task, which the state forgets at its end.
    starts: CowMap<AllocationId, LogicalTime>,
}

/// Whether the work ends by itself: a batch, `run` or `shell`.
fn is_task(job: &Job, work: Option<&WorkSpec>) -> bool {
    job.batch.is_some() || work.is_some_and(|work| work.is_ranked)
}

/// The starts and run times of the job's attempts that ran to their end, the newest first.
fn recorded_runs<'a>(state: &'a State, id: &JobId) -> impl Iterator<Item = (LogicalTime, u64)> + use<'a> {
    /// A gang leaves a record for each member.
    const EXAMINED_MAX: usize = 16;

    let records = state.attempts_of(id).into_iter().flat_map(|own| own.records.iter().rev());
    let completed =
        records.take(EXAMINED_MAX).filter(|(_, record)| record.outcome == AttemptOutcome::Succeeded);
    completed.map(|(_, record)| (record.started_at, record.duration_ms))
}

impl Estimates {
    pub(super) fn of(state: &State) -> Self {
        let mut estimates = Self::default();
        let mut runs = Vec::new();
        for (id, job) in state.jobs().iter().filter(|(_, job)| job.batch.is_some()) {
            runs.extend(recorded_runs(state, id).take(2).map(|run| (run, id)));
            for slot in job.allocations.iter() {
                estimates.note_grant(state, *slot);
            }
        }

        runs.sort_by_key(|((started_at, run_ms), _)| started_at.after(*run_ms));
        for (run, id) in runs {
            estimates.note_run(state.job_owner(id), run);
        }
        estimates
    }

    pub(super) fn note_grant(&mut self, state: &State, id: AllocationId) {
        let is_of_task =
            |slot: &Allocation| slot.task.is_some() || slot.work.as_ref().is_some_and(|work| work.is_ranked);
        if let Some(slot) = state.allocations().get(&id).filter(|slot| is_of_task(slot)) {
            self.starts.insert(id, slot.granted_at);
        }
    }

    pub(super) fn note_end(&mut self, state: &State, id: AllocationId, job: &JobId, reason: &EndReason) {
        let Some(started_at) = self.starts.remove(&id) else { return };

        let has_run_to_its_end = matches!(
            reason,
            EndReason::Exited { .. } | EndReason::MaxDuration | EndReason::Released | EndReason::JobFinished
        );
        if has_run_to_its_end {
            self.note_run(state.job_owner(job), (started_at, state.now().0.saturating_sub(started_at.0)));
        }
    }

    fn note_run(&mut self, owner: Option<&Name>, run: (LogicalTime, u64)) {
        if self.by_owner.len() >= OWNERS_MAX {
            self.by_owner.pop_first();
        }
        let LastRuns([newest, earlier]) = self.by_owner.entry(owner.cloned()).or_insert(LastRuns([run; 2]));
        if newest.0 != run.0 {
            *earlier = *newest;
        }
        *newest = run;
    }

    /// The mean of the last two tasks of the job, or else of its owner.
    fn estimate_ms(&self, state: &State, id: &JobId) -> u64 {
        let mut own = recorded_runs(state, id).map(|(_, run_ms)| run_ms);
        let of_owner = || {
            let LastRuns([newest, earlier]) = self.by_owner.get(&state.job_owner(id).cloned())?;
            Some((newest.1, earlier.1))
        };
        let last_two = own.next().zip(own.next()).or_else(of_owner);
        last_two.map_or(FIRST_ESTIMATE_MS, |(newest, earlier)| newest.midpoint(earlier).max(ESTIMATE_MIN_MS))
    }

    /// The lifetime of a slot of the job with these terms.
    pub(super) fn lifetime(&self, state: &State, id: &JobId, job: &Job, work: Option<&WorkSpec>) -> Lifetime {
        // The queue's default limit says nothing about one task.
        let is_default = |limit_ms| {
            is_task(job, work) && state.effective_queue_limits(&job.queue).time_default_ms == Some(limit_ms)
        };
        match work.and_then(|work| work.max_duration_ms) {
            Some(limit_ms) if !is_default(limit_ms) => {
                Lifetime { certainty: Certainty::Limit, expected_ms: limit_ms, limit_ms }
            }
            limit_ms if is_task(job, work) => {
                let limit_ms = limit_ms.unwrap_or(u64::MAX);
                let expected_ms = self.estimate_ms(state, id).min(limit_ms);
                Lifetime { certainty: Certainty::Estimate, expected_ms, limit_ms }
            }
            _ => Lifetime::OF_SERVICE,
        }
    }
}
