//! When a waiting job is expected to start, and which work is in its way.
//!
//! The demand that is ahead and competes for the same room starts in its order on a `timeline`. Later
//! arrivals and backfilling are not foreseen.

use std::collections::BTreeSet;

use super::demand::{Demand, Status};
use super::estimates::Certainty;
use super::explain::Cause;
use super::reservation::Scope;
use super::timeline::{End, Timeline, slots_in_the_way};
use super::{Inputs, Scheduler};
use crate::blocklist::Blocklist;
use crate::exact::Placed;
use crate::filter::Part;
use crate::placer::{Placer, hosts};
use slotkeeper_state::{Job, JobId, LogicalTime, Queue, State};

/// With more tasks and gangs ahead of a job, it has no expected start yet.
const STARTS_AHEAD_MAX: u32 = 1_000;
const JOBS_NAMED_MAX: usize = 5;

/// When the next slots of a job are expected to be granted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExpectedStart {
    /// `None` if a service is in the way, or too many tasks are ahead.
    pub at: Option<LogicalTime>,
    /// The least certain of the ends that it waits for.
    pub certainty: Certainty,
    /// The jobs that must end first, the last one first.
    pub in_the_way: Vec<JobId>,
}

/// How many times a demand starts: once, or once for each task of a batch.
fn start_count(demand: &Demand, job: &Job) -> u32 {
    match &job.batch {
        _ if !demand.is_elastic() => 1,
        // Its later tasks keep its place, although it may ask for fewer at a time.
        Some(batch) => batch.unfinished().saturating_sub(u32::try_from(batch.running.len()).unwrap_or(0)),
        None => demand.slots,
    }
}

/// Ends slots until `parts` fit, and places them.
fn place_when_free(timeline: &mut Timeline<'_>, placer: &Placer<'_>, parts: &[Part<'_>]) -> Option<Placed> {
    let fits = timeline.advance_until(placer, parts, |future| placer.fits_in(future, parts));
    fits.then(|| placer.place_in(&timeline.future, parts, false))?
}

impl Scheduler {
    /// `None` unless the job waits for other work to end.
    pub fn expected_start(
        &mut self,
        state: &State,
        blocklist: &Blocklist,
        now: LogicalTime,
        id: &JobId,
    ) -> Option<ExpectedStart> {
        let inputs = Inputs { state, blocklist, now };
        let job = state.jobs().get(id).filter(|job| job.is_registered())?;
        let demand = self.backlog.of_job(id).next()?.clone();
        self.follow_decay(state);
        self.build_empty_fleet(state);
        let waits_for_work = self.findings(inputs, &demand, job).iter().all(|(cause, ..)| {
            matches!(cause, Cause::NoCapacity | Cause::QueueLimit | Cause::Reserved | Cause::Gang)
        });
        if !waits_for_work {
            return None;
        }

        let scope = self.scope_of(state, &demand, job);
        let ahead = self.demand_ahead(inputs, &demand, job)?;
        let starts = ahead.iter().filter_map(|other| Some(start_count(other, state.jobs().get(&other.job)?)));
        if starts.fold(0, u32::saturating_add) > STARTS_AHEAD_MAX {
            let in_the_way = first_distinct(ahead.iter().rev().map(|other| &other.job));
            return Some(ExpectedStart { at: None, certainty: Certainty::Estimate, in_the_way });
        }

        let parts = demand.parts(state, job, 1);
        let no_quota = Queue::default();
        let placer = Placer { search_steps: 0, ..self.placer(inputs, &no_quota, &[]) };
        let mut slots: BTreeSet<_> = slots_in_the_way(&placer, &parts).into_iter().collect();
        if let Some(Scope::Quota(quota)) = &scope {
            slots.extend(quota.slots(state));
        }
        let mut timeline = Timeline::new((state, now), &self.backlog.estimates, id, slots, 0);
        start_in_order(&mut timeline, &placer, &ahead, now);

        let placed = place_when_free(&mut timeline, &placer, &parts)?;
        let used: BTreeSet<_> = hosts(&placed).collect();
        let lacks_room = matches!(scope, Some(Scope::Fleet(_)));
        let is_in_the_way = |end: &&End<'_>| !lacks_room || used.contains(&end.task_manager);
        let mut ends: Vec<_> = timeline.ended().rev().filter(is_in_the_way).collect();
        if ends.is_empty() {
            ends.extend(timeline.ended().rev());
        }

        let certainty = timeline.ended().map(|end| end.certainty).max()?;
        let is_service_in_the_way = certainty == Certainty::Service;
        ends.retain(|end| end.certainty == Certainty::Service || !is_service_in_the_way);
        Some(ExpectedStart {
            at: (!is_service_in_the_way).then(|| clock(&timeline, now)),
            certainty,
            in_the_way: first_distinct(ends.into_iter().map(|end| end.job)),
        })
    }

    /// The demand that goes before `demand` and competes with it, in order. It ends beyond the limit.
    fn demand_ahead(&mut self, inputs: Inputs<'_>, demand: &Demand, job: &Job) -> Option<Vec<Demand>> {
        let state = inputs.state;
        let binding = self.binding(inputs, demand, job);
        let holders = binding.fleet.iter().map(|index| self.reservations[*index].holder);
        let holders: BTreeSet<_> = holders.chain(binding.quota).collect();
        let scope = self.scope_of(state, demand, job);
        let own = self.backlog.place(state, demand)?;

        let waiting = self.backlog.iter().filter(|other| other.status != Status::Infeasible);
        let places: Vec<_> = waiting.filter_map(|other| self.backlog.place(state, other)).collect();
        let mut ahead = Vec::new();
        for (leaf, key) in places {
            let is_holder = holders.contains(&key.arrival.1);
            if !is_holder && !self.backlog.tree.precedes(state, (leaf, &key), (own.0, &own.1)) {
                continue;
            }

            let (other, other_job) = self.backlog.get(key.arrival.1).zip(state.jobs().get(&key.job))?;
            if is_holder || is_same_room(self.scope_of(state, other, other_job).as_ref(), scope.as_ref()) {
                ahead.push(((!is_holder, key), other.clone()));
            }
            if ahead.len() > STARTS_AHEAD_MAX as usize {
                break;
            }
        }
        ahead.sort_by(|left, right| left.0.cmp(&right.0));
        Some(ahead.into_iter().map(|(_, other)| other).collect())
    }
}

/// Whether demand that lacks the one room competes with demand that lacks the other.
fn is_same_room(left: Option<&Scope>, right: Option<&Scope>) -> bool {
    match (left, right) {
        (Some(Scope::Fleet(left)), Some(Scope::Fleet(right))) => left.is_like(right),
        _ => left == right,
    }
}

fn first_distinct<'a>(jobs: impl Iterator<Item = &'a JobId>) -> Vec<JobId> {
    let mut named = BTreeSet::new();
    jobs.filter(|job| named.insert(*job)).take(JOBS_NAMED_MAX).cloned().collect()
}

fn clock(timeline: &Timeline<'_>, now: LogicalTime) -> LogicalTime {
    timeline.ended().next_back().map_or(now, |end| end.at.max(now))
}

/// Demand that has a service in its way does not start, and delays nothing.
fn start_in_order<'a>(
    timeline: &mut Timeline<'a>,
    placer: &Placer<'a>,
    ahead: &'a [Demand],
    now: LogicalTime,
) {
    let state = placer.state;
    let mut without_tasks = timeline.clone();
    without_tasks.end_all_tasks();

    for demand in ahead {
        let Some(job) = state.jobs().get(&demand.job) else { continue };
        let parts = demand.parts(state, job, 1);
        for _ in 0..start_count(demand, job) {
            let can_start = placer.fits_in(&without_tasks.future, &parts);
            let Some(placed) = can_start.then(|| place_when_free(timeline, placer, &parts)).flatten() else {
                break;
            };
            if demand.lifetime.is_service()
                && let Some(lasting) = placer.place_in(&without_tasks.future, &parts, false)
            {
                without_tasks.grant(&parts, &lasting, now, demand.lifetime);
            }
            timeline.grant(&parts, &placed, clock(timeline, now), demand.lifetime);
        }
    }
}
