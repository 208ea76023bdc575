//! The backoff of requirements whose processes exit or fail to start.

use std::collections::BTreeMap;

use super::demand::{Demand, Kind};
use slotkeeper_state::{CRASH_LOOP_EXITS, Job, JobId, LogicalTime, RequirementName, RequirementState};

/// How long a requirement waits after its process has exited. It doubles with each further exit, up to the
/// maximum. A process that runs for the maximum resets it.
const DELAY_MS: u64 = 1_000;
const DELAY_MAX_MS: u64 = 60_000;
/// How long a job in a crash loop preempts nothing. It doubles with each further exit, up to 21 hours.
const NO_PREEMPTION_MS: u64 = 300_000;
const DOUBLINGS_MAX: u32 = 8;

#[derive(Debug, Clone, Copy)]
struct Exits {
    count: u32,
    /// The end of the delay.
    until: LogicalTime,
    /// The first grant after the last exit.
    restarted_at: Option<LogicalTime>,
}

/// Failed starts name no requirement, and count under `None`.
#[derive(Debug, Clone, Default)]
pub(super) struct Restarts(BTreeMap<JobId, BTreeMap<Option<RequirementName>, Exits>>);

impl Restarts {
    /// Returns whether the requirement is in a crash loop now. Exits during a delay are of the same start.
    pub(super) fn note_exit(
        &mut self,
        job: &JobId,
        name: Option<&RequirementName>,
        now: LogicalTime,
    ) -> bool {
        let first = Exits { count: 0, until: now, restarted_at: None };
        let exits = self.0.entry(job.clone()).or_default().entry(name.cloned()).or_insert(first);
        if now >= exits.until {
            let has_recovered = now >= exits.restarted_at.unwrap_or(exits.until).after(DELAY_MAX_MS);
            let earlier = if has_recovered { 0 } else { exits.count };
            let delay_ms = (DELAY_MS << earlier.min(DOUBLINGS_MAX)).min(DELAY_MAX_MS);
            *exits = Exits { count: earlier.saturating_add(1), until: now.after(delay_ms), ..first };
        }
        exits.count >= CRASH_LOOP_EXITS
    }

    pub(super) fn note_grant(&mut self, job: &JobId, name: Option<&RequirementName>, now: LogicalTime) {
        for (_, exits) in
            self.0.get_mut(job).into_iter().flatten().filter(|(own, _)| own.is_none() || own.as_ref() == name)
        {
            exits.restarted_at.get_or_insert(now);
        }
    }

    pub(super) fn has(&self, job: &JobId) -> bool {
        self.0.contains_key(job)
    }

    pub(super) fn forget(&mut self, job: &JobId) {
        self.0.remove(job);
    }

    fn of<'a>(&'a self, demand: &'a Demand, job: &'a Job) -> impl Iterator<Item = &'a Exits> {
        self.0.get(&demand.job).into_iter().flat_map(|own| {
            demand.requirements(job).filter_map(|required| own.get(&Some(required.requirement.name.clone())))
        })
    }

    /// The end of the restart delay of a demand, if it is in one.
    pub(super) fn delayed_until(&self, demand: &Demand, job: &Job, now: LogicalTime) -> Option<LogicalTime> {
        if let Some(batch) =
            job.batch.as_ref().filter(|batch| batch.is_restarting() && demand.kind == Kind::Gang)
        {
            // The state ends this delay, with an event. The time is an estimate.
            return batch.retries_at().max(Some(now.after(DELAY_MS)));
        }

        let delay_of = |line: &RequirementState| match line.rollout {
            // The state has the backoff of each replica.
            Some(_) if demand.kind == Kind::Gang => line.backoffs(now).next_back(),
            Some(_) => line.backoffs(now).next().filter(|_| line.startable(now) == 0),
            None => Some(self.0.get(&demand.job)?.get(&Some(line.requirement.name.clone()))?.until),
        };
        demand.requirements(job).filter_map(delay_of).max().filter(|until| *until > now)
    }

    /// As [`Self::delayed_until`], for a time in the past. The state has only the present backoffs.
    pub(super) fn was_delayed(&self, demand: &Demand, job: &Job, at: LogicalTime) -> bool {
        match job.batch {
            Some(_) => self.delayed_until(demand, job, at).is_some(),
            None => self.of(demand, job).any(|exits| exits.until > at),
        }
    }

    /// When a demand may preempt again, if it may not now. A failed start keeps no claim, so each further try
    /// would end other work: two in a row are enough.
    pub(super) fn preempts_again_at(
        &self,
        demand: &Demand,
        job: &Job,
        now: LogicalTime,
    ) -> Option<LogicalTime> {
        let failed = self.0.get(&demand.job).and_then(|own| own.get(&None)).map(|exits| (exits, 2));
        let all = self.of(demand, job).map(|exits| (exits, CRASH_LOOP_EXITS)).chain(failed);
        let ends = all.filter_map(|(exits, allowed)| {
            Some(exits.until.after(NO_PREEMPTION_MS << exits.count.checked_sub(allowed)?.min(DOUBLINGS_MAX)))
        });
        ends.max().filter(|at| *at > now)
    }
}
