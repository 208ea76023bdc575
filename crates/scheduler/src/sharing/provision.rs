//! The workers that waiting demand needs, found by asking the planner.
//!
//! Each demand is placed on a forecast of the fleet. If it does not fit, all workers that could help are
//! assumed, and then as many as possible are taken away again, the dearest first. So pools follow every rule
//! of placement and quota without knowing any.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::demand::{Demand, Kind};
use super::notices::without_victims;
use super::outlook::Outlook;
use super::victims::{self, Search};
use super::{Inputs, Scheduler};
use crate::blocklist::{Blocklist, Reserved};
use crate::exact::Placed;
use crate::filter::Part;
use crate::forecast::{assume_ended, assume_granted};
use crate::placer::{Placer, by_task_manager, slot_count};
use crate::supply::Supply;
use slotkeeper_state::capacity::Availability;
use slotkeeper_state::{
    AllocationId, AllocationMode, Condition, Forecast, Job, JobId, LogicalTime, Name, Preemption, Queue,
    RequirementName, RequirementState, State, TaskManagerId,
};

/// Searches for victims in one provision.
const SEARCHES_MAX: u32 = 16;

/// Slots of one part on one TaskManager.
#[derive(Debug)]
pub(crate) struct Assignment<'a> {
    pub(crate) job: &'a JobId,
    pub(crate) since: LogicalTime,
    pub(crate) part: Part<'a>,
    pub(crate) slots: u32,
}

/// Where the waiting demand would go.
#[derive(Debug)]
pub(crate) struct Provision<'a> {
    pub(crate) supplies: Vec<Supply<'a>>,
    /// The workers that are needed of each supply.
    counts: Vec<u32>,
    assignments: BTreeMap<TaskManagerId, Vec<Assignment<'a>>>,
    future: Forecast,
    ended: BTreeSet<AllocationId>,
}

impl<'a> Provision<'a> {
    fn new(state: &State, supplies: Vec<Supply<'a>>) -> Self {
        let ended = state.indexes().revoked().iter().map(|(_, victim)| *victim).collect();
        Self {
            counts: vec![0; supplies.len()],
            supplies,
            assignments: BTreeMap::new(),
            future: without_victims(state),
            ended,
        }
    }

    /// The starting and new workers that are needed, each with its supply.
    pub(crate) fn workers(&self) -> impl Iterator<Item = (usize, TaskManagerId)> {
        self.supplies
            .iter()
            .zip(&self.counts)
            .enumerate()
            .flat_map(|(index, (supply, count))| (0..*count).map(move |worker| (index, supply.id(worker))))
    }

    /// The waiting demand that would go to the TaskManager `id`.
    pub(crate) fn assigned_to(&self, id: &TaskManagerId) -> &[Assignment<'a>] {
        self.assignments.get(id).map_or(&[][..], Vec::as_slice)
    }

    /// How many waiting slots would go to the TaskManager `id`.
    pub(crate) fn slots_on(&self, id: &TaskManagerId) -> u32 {
        self.assigned_to(id).iter().map(|assigned| assigned.slots).sum()
    }

    fn resize(&mut self, supply: usize, to: u32) {
        let from = std::mem::replace(&mut self.counts[supply], to);
        self.supplies[supply].resize(self.future.capacity_mut(), from, to);
    }

    fn assume_useful_workers(&mut self, parts: &[Part<'_>]) {
        for index in 0..self.supplies.len() {
            let supply = &self.supplies[index];
            self.resize(
                index,
                self.counts[index].saturating_add(supply.useful(&self.future, parts)).min(supply.count),
            );
        }
    }

    fn end(&mut self, slots: impl IntoIterator<Item = AllocationId>) {
        assume_ended(&mut self.future, slots.into_iter().filter(|id| self.ended.insert(*id)));
    }

    /// Places as much of `parts` as the pools allow, with the fewest and cheapest further workers.
    fn place(&mut self, placer: &Placer<'_>, parts: &[Part<'_>], is_elastic: bool) -> Option<Placed> {
        let place = |future: &Forecast| Placer { packs: true, ..*placer }.place_in(future, parts, is_elastic);
        let served = |placed: &Option<Placed>| placed.as_ref().map_or(0, slot_count);
        let present = place(&self.future);
        let before = self.counts.clone();
        if served(&present) < parts.iter().map(|part| part.slots).sum() {
            self.assume_useful_workers(parts);
        }
        if self.counts == before {
            return present;
        }
        let most = served(&place(&self.future));
        let slot_price = |supply: &Supply<'_>| {
            let slots = parts.iter().map(|part| supply.fits(part).min(part.slots)).max().unwrap_or(0);
            (supply.cost / u128::from(slots.max(1)), Reverse(slots))
        };
        let mut dearest_first: Vec<_> = (0..before.len()).collect();
        dearest_first.sort_by_key(|index| Reverse((slot_price(&self.supplies[*index]), *index)));
        for index in dearest_first {
            let mut least = before[index];
            let mut enough = if most > served(&present) { self.counts[index] } else { before[index] };
            while least < enough {
                let middle = least.midpoint(enough);
                self.resize(index, middle);
                if served(&place(&self.future)) >= most { enough = middle } else { least = middle + 1 }
            }
            self.resize(index, enough);
        }
        place(&self.future)
    }

    fn assign(&mut self, parts: &[Part<'a>], placed: &Placed, since: LogicalTime) {
        assume_granted(&mut self.future, parts, placed);
        for (index, placements) in placed {
            let part = parts[*index];
            for (id, slots) in by_task_manager(placements) {
                self.assignments.entry(id.clone()).or_default().push(Assignment {
                    job: part.job,
                    since,
                    part,
                    slots,
                });
            }
        }
    }

    /// Places a demand, and after a gang the slots above its minimums. False if it gets nothing.
    fn serve(
        &mut self,
        placer: &Placer<'_>,
        state: &'a State,
        demand: &'a Demand,
        job: &'a Job,
        near: &'a [TaskManagerId],
    ) -> bool {
        let is_elastic = demand.is_elastic()
            || matches!(&demand.kind, Kind::Request(request) if request.mode == AllocationMode::BestEffort);
        let parts: Vec<_> =
            demand.parts(state, job, u32::MAX).into_iter().map(|part| Part { near, ..part }).collect();
        let Some(placed) = self.place(placer, &parts, is_elastic) else { return false };
        self.assign(&parts, &placed, demand.since);
        let growing = job
            .requirements
            .values()
            .filter(|required| required.requirement.min > 0 && required.pending() > required.below_minimum());
        for required in growing.filter(|_| demand.kind == Kind::Gang) {
            let part = Part::of_requirement(
                state,
                &demand.job,
                required,
                required.pending() - required.below_minimum(),
            );
            let own = demand.requirements(job).position(|short| std::ptr::eq(short, required));
            let assumed = placed
                .iter()
                .find(|(index, _)| Some(*index) == own)
                .map_or(&[][..], |(_, placements)| placements);
            if let Some(placed) = self.place(placer, &[Part { assumed, ..part }], true) {
                self.assign(&[part], &placed, demand.since);
            }
        }
        true
    }

    /// Ends `slots` of a requirement, and places the replacements that are no demand yet.
    fn replace(
        &mut self,
        placer: &Placer<'_>,
        state: &'a State,
        (job, required): (&'a JobId, &'a RequirementState),
        mut slots: Vec<AllocationId>,
        now: LogicalTime,
    ) {
        self.end(slots.iter().copied());
        slots.retain(|id| required.moves.under_way.iter().all(|moving| moving.old != *id));
        let count = u32::try_from(slots.len()).unwrap_or(0);
        let part = [Part { replaces: true, ..Part::of_requirement(state, job, required, count) }];
        let is_elastic = required.migrate().is_some() || required.held() - count >= required.requirement.min;
        if count > 0
            && let Some(placed) = self.place(placer, &part, is_elastic)
        {
            self.assign(&part, &placed, now);
        }
    }

    /// Assumes the victims that `parts` need beside all workers. False if no victims would do.
    fn preempt(
        &mut self,
        placer: &Placer<'_>,
        scheduler: &Scheduler,
        holders: &victims::Holders,
        job: &Job,
        parts: &[Part<'_>],
    ) -> bool {
        let before = self.counts.clone();
        self.assume_useful_workers(parts);
        if self.counts == before {
            return false;
        }
        let future = self.future.clone();
        let reclaim = self.future.settings().scheduling.reclaim;
        before.into_iter().enumerate().for_each(|(index, count)| self.resize(index, count));
        let mut search = Search::new(*placer, &scheduler.backlog.tree, job, future, reclaim);
        search.taken.extend(&self.ended);
        search.preempt(holders, parts, None).map(|found| self.end(found.victims)).is_some()
    }
}

/// The slots of requirements that a drain or a notice is going to end.
fn leaving(state: &State) -> BTreeMap<(&JobId, &RequirementName), Vec<AllocationId>> {
    let has_drains = state.indexes().capacity().totals(Availability::Draining).task_managers > 0;
    let drained = state.task_managers().values().take_while(|_| has_drains).flat_map(|known| {
        let has_deadline = if let Condition::Draining { deadline } = known.condition {
            Some(deadline.is_some())
        } else {
            None
        };
        known.slots.allocations().map_while(move |id| Some((*id, has_deadline?)))
    });
    let ending: BTreeMap<_, _> =
        drained.chain(state.indexes().revoked().iter().map(|(_, id)| (*id, true))).collect();
    let mut leaving = BTreeMap::<_, Vec<_>>::new();
    for (id, has_deadline) in ending {
        if let Some(slot) = state.allocations().get(&id)
            && let Some(name) = &slot.requirement
            && let Some(required) = state.jobs().get(&slot.job).and_then(|job| job.requirements.get(name))
            && (has_deadline || required.migrate().is_some())
        {
            leaving.entry((&slot.job, name)).or_default().push(id);
        }
    }
    leaving
}

impl Outlook {
    /// `None` if no demand needs room. The jobs in `backed_off` get no new worker for failing on the present
    /// ones, and those that are `postponed` get none at all.
    pub(crate) fn provision(
        &self,
        backed_off: impl Fn(&JobId) -> bool,
        postponed: impl Fn(&JobId) -> bool,
    ) -> Option<Provision<'_>> {
        let scheduler = &self.scheduler;
        let state = self.present.as_deref()?;
        let now = self.now;
        let leaving = leaving(state);
        let no_quota = Queue::default();
        let no_blocks = Blocklist::default();

        let required_by =
            |(job, name): (&JobId, &RequirementName)| state.jobs().get(job)?.requirements.get(name);
        let mut launchers = scheduler.wanted_launchers(state);
        launchers.extend(leaving.keys().filter_map(|key| {
            Some(required_by(*key)?.requirement.work.as_ref()?.launch.as_ref()?.launcher.clone())
        }));
        let mut supplies = Supply::all(state, now, &launchers);
        supplies.retain(|supply| !supply.starting.is_empty() || now >= supply.pool.retry_at);
        let mut provision = Provision::new(state, supplies);
        let inputs = |job| Inputs {
            state,
            now,
            blocklist: if backed_off(job) { &no_blocks } else { &self.blocklist },
        };
        let preempts = state.settings().scheduling.preemption == Preemption::On;
        let mut served = BTreeSet::new();
        let mut searches = 0;
        let holders = std::cell::LazyCell::new(|| victims::holders(state));
        // Ranks are computed on demand, so the bindings need a copy.
        let mut ranks = (!scheduler.reservations.is_empty()).then(|| scheduler.clone());
        let demands = self.tickets.iter().filter_map(|ticket| scheduler.backlog.get(*ticket));
        for demand in demands.filter(|demand| !postponed(&demand.job)) {
            let job = state.jobs().get(&demand.job)?;
            let mut binding = ranks
                .as_mut()
                .map(|ranks| ranks.binding(inputs(&demand.job), demand, job))
                .unwrap_or_default();
            if binding.quota.is_some_and(|holder| !served.contains(&holder)) {
                continue;
            }
            binding.fleet.retain(|index| !served.contains(&scheduler.reservations[*index].holder));
            // A move that its limits do not allow stops its old slot first.
            for required in demand.requirements(job) {
                let old = leaving.get(&(&demand.job, &required.requirement.name)).into_iter().flatten();
                provision
                    .end(old.copied().filter(|id| required.unreplaced().any(|moving| moving.old == *id)));
            }
            let reserved = scheduler.reserved(&binding);
            let placer = scheduler.placer(inputs(&demand.job), &no_quota, &reserved);
            let near = scheduler.claim_of(demand.ticket()).map_or(&[][..], |claim| &claim.near);
            let mut is_served = provision.serve(&placer, state, demand, job, near);
            let may_preempt = preempts && scheduler.restarts.preempts_again_at(demand, job, now).is_none();
            let may_search = !is_served && may_preempt && searches < SEARCHES_MAX;
            if may_search && victims::is_promising(state, &scheduler.backlog.tree, &holders, job) {
                searches += 1;
                let placer = Placer { reserved: &[], ..placer };
                is_served =
                    provision.preempt(&placer, scheduler, &holders, job, &demand.parts(state, job, 1))
                        && provision.serve(&placer, state, demand, job, near);
            }
            served.extend(is_served.then_some(demand.ticket()));
        }
        for (key, slots) in leaving {
            provision.replace(
                &scheduler.placer(inputs(key.0), &no_quota, &[]),
                state,
                (key.0, required_by(key)?),
                slots,
                now,
            );
        }
        Some(provision)
    }
}

impl Scheduler {
    /// The launchers that waiting demand names, if some pool's launchers are not known yet.
    pub(super) fn wanted_launchers(&self, state: &State) -> BTreeSet<Name> {
        let is_needed = state.pools().all().values().any(|pool| pool.launchers.is_none());
        let waiting = self
            .backlog
            .iter()
            .take_while(|_| is_needed)
            .filter_map(|demand| Some(demand.parts(state, state.jobs().get(&demand.job)?, 1)));
        waiting.flatten().filter_map(|part| part.launcher().cloned()).collect()
    }

    /// Whether starting or further workers would let `parts` fit.
    pub(super) fn pools_can_serve(
        &self,
        inputs: Inputs<'_>,
        parts: &[Part<'_>],
        reserved: &[&Reserved],
        counts_failed: bool,
    ) -> bool {
        let mut supplies = Supply::for_parts(inputs.state, inputs.now, parts);
        supplies.retain(|supply| supply.count > 0 && (counts_failed || supply.pool.failures == 0));
        if supplies.is_empty() {
            return false;
        }
        let mut future = Forecast::of(inputs.state);
        supplies.iter().for_each(|supply| {
            supply.resize(future.capacity_mut(), 0, supply.useful(inputs.state, parts).min(supply.count))
        });
        self.placer(inputs, &Queue::default(), reserved).fits_in(&future, parts)
    }
}
