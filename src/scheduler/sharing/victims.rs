//! Victim selection: the allocations to revoke so that blocked demand fits.
//!
//! - Between queues, the asker stays within its guarantee and each victim's queue stays at or above its own.
//!   The subtree that is furthest above gives first. A victim's priority is not above the asker's.
//! - Inside the asker's queue, victims have strictly lower priority, the lowest first.
//! - A victim that would leave its job below a minimum takes the whole gang with it.
//! - No victim can be left out of the result.
//!
//! An asker is never above its guarantee and a victim always is, so preemption between queues has no cycles.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::demand::gang_slots;
use super::tree::{Tree, dominant_share, guarantee_ratio};
use crate::domain::capacity::Capacity;
use crate::domain::quota::{Headroom, LimitKind};
use crate::domain::{
    Allocation, AllocationId, AllocationMode, Job, JobId, QueueName, State, TaskManagerId, Usage, check,
};
use crate::scheduler::gang::{Placer, assume_placed};
use crate::scheduler::need::Part;
use crate::scheduler::planner::Explains;
use crate::scheduler::shortfall::least_cost;

/// For one slot: the allocations that are looked at, and the TaskManagers that are compared.
const CANDIDATES_MAX: usize = 20_000;
const ALTERNATIVES_MAX: usize = 16;

/// Allocations that are revoked together.
pub(super) type Unit = Vec<AllocationId>;

/// The jobs that hold slots, by leaf: the lowest priority first, then the newest.
pub(super) type Holders = BTreeMap<QueueName, Vec<(i32, JobId)>>;

pub(super) fn holders(state: &State) -> Holders {
    let mut jobs: Vec<_> = state.jobs().iter().filter(|(_, job)| job.usage.slots > 0).collect();
    jobs.sort_by_key(|(_, job)| (job.priority, Reverse(job.epoch)));
    let mut holders = Holders::new();
    for (id, job) in jobs {
        holders.entry(job.queue.clone()).or_default().push((job.priority, id.clone()));
    }
    holders
}

/// The use of each queue after the assumed changes.
#[derive(Clone)]
struct Books<'a> {
    state: &'a State,
    changed: BTreeMap<&'a QueueName, Usage>,
}

impl<'a> Books<'a> {
    fn used(&self, queue: &QueueName) -> &Usage {
        self.changed.get(queue).unwrap_or(&self.state.queues()[queue].used)
    }

    fn change(&mut self, leaf: &QueueName, change: impl Fn(&Usage) -> Option<Usage>) {
        for (name, queue) in self.state.queue_path(leaf) {
            let used = self.changed.entry(name).or_insert_with(|| queue.used.clone());
            *used = change(used).unwrap_or_else(|| used.clone());
        }
    }

    fn end(&mut self, victims: &[AllocationId]) {
        for (allocation, job) in victims.iter().map(|id| held(self.state, *id)) {
            self.change(&job.queue, |used| used.checked_without(&allocation.profile));
        }
    }
}

fn held(state: &State, id: AllocationId) -> (&Allocation, &Job) {
    let allocation = state.allocations().get(&id).expect("a victim lives");
    (allocation, state.jobs().get(&allocation.job).expect("an allocation's job is known"))
}

fn free(capacity: &mut Capacity, state: &State, victims: &[AllocationId]) {
    for (allocation, _) in victims.iter().map(|id| held(state, *id)) {
        capacity.assume(&allocation.task_manager, |shape| shape.without(allocation));
    }
}

/// One search, for one asker.
pub(super) struct Search<'a> {
    /// Has no quota and no reservations.
    placer: Placer<'a>,
    tree: &'a Tree,
    job: &'a Job,
    /// What was revoked for this job before.
    pending: Vec<AllocationId>,
    /// What was revoked for other jobs, with each asker.
    promised: Vec<(&'a Job, AllocationId)>,
    books: Books<'a>,
    units: Vec<Unit>,
    taken: BTreeSet<AllocationId>,
}

impl<'a> Search<'a> {
    pub(super) fn new(placer: Placer<'a>, tree: &'a Tree, (id, job): (&JobId, &'a Job)) -> Self {
        let state = placer.state;
        let mut books = Books { state, changed: BTreeMap::new() };
        let (mut pending, mut promised, mut taken) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (asker, victim) in state.indexes().revoked() {
            books.end(&[*victim]);
            taken.insert(*victim);
            match state.jobs().get(asker) {
                // Another asker is about to get this much.
                Some(other) if asker != id => {
                    promised.push((&**other, *victim));
                    books.change(&other.queue, |used| used.checked_with(&held(state, *victim).0.profile))
                }
                _ => pending.push(*victim),
            }
        }
        let placer = Placer { search_steps: 0, ..placer };
        Self { placer, tree, job, pending, promised, books, units: Vec::new(), taken }
    }

    /// Whether the asker may take from anyone; a cheap test that spares most searches.
    pub(super) fn is_promising(state: &State, tree: &Tree, holders: &Holders, job: &Job) -> bool {
        let is_below = |(name, queue): (&QueueName, &crate::domain::Queue)| {
            guarantee_ratio(tree.guarantee(name), &queue.used).is_some_and(|ratio| ratio < 1.0)
        };
        let lowest = holders.get(&job.queue).and_then(|jobs| jobs.first());
        lowest.is_some_and(|(priority, _)| *priority < job.priority)
            || state.queue_path(&job.queue).any(is_below)
    }

    /// New victims for `parts`, and the number of slots that then fit. `is_elastic`: fewer slots of the one
    /// part will do, and the search ends at `victims_max`.
    pub(super) fn preempt(
        mut self,
        holders: &Holders,
        parts: &[Part<'a>],
        is_elastic: bool,
        victims_max: usize,
    ) -> Option<(Vec<AllocationId>, u32)> {
        let mut capacity = self.placer.capacity.clone();
        free(&mut capacity, self.placer.state, &self.pending);
        let mut parts = parts.to_vec();
        parts.sort_by_key(|part| (Reverse(part.profile), Reverse(part.rules.constraints.len())));
        let (mut served, mut slots): (Vec<Part<'a>>, u32) = (Vec::new(), 0);
        for part in &parts {
            served.push(Part { slots: 0, ..*part });
            let mut trial = self.placer.trial(*part);
            for _ in 0..part.slots {
                let units = self.units.clone();
                served.last_mut()?.slots += 1;
                let placed = self.add_slot(holders, &mut capacity, &served, &trial.need);
                let is_over =
                    self.units.iter().map(Vec::len).sum::<usize>() > victims_max && !units.is_empty();
                let Some(task_manager) = placed.filter(|_| !(is_elastic && is_over)) else {
                    served.last_mut()?.slots -= 1;
                    self.units = units;
                    return (is_elastic && slots > 0)
                        .then(|| self.smallest(&served).map(|victims| (victims, slots)))?;
                };
                trial.need.count(&capacity.seat(&task_manager)?.labels);
                slots += 1;
            }
        }
        Some((self.smallest(&served)?, slots))
    }

    /// The fewest of `gangs` that let `parts` fit. The last is spared first.
    pub(super) fn dissolve(mut self, gangs: Vec<Unit>, parts: &[Part<'a>]) -> Option<Vec<AllocationId>> {
        self.units =
            gangs.into_iter().filter(|gang| gang.iter().all(|id| !self.taken.contains(id))).collect();
        self.smallest(parts)
    }

    /// Makes room for one more slot of the last of `served`, and takes it. Returns its TaskManager.
    fn add_slot(
        &mut self,
        holders: &Holders,
        capacity: &mut Capacity,
        served: &[Part<'a>],
        need: &crate::scheduler::need::Filter<'a>,
    ) -> Option<TaskManagerId> {
        let state = self.placer.state;
        let part = Part { slots: 1, ..*served.last()? };
        let place = |capacity: &Capacity, placer: &Placer<'a>| {
            let plan =
                Placer { capacity, ..*placer }.plan(part, AllocationMode::AllOrNothing, Explains::Nothing);
            plan.placements.into_iter().next().filter(|found| {
                capacity.seat(&found.task_manager).is_some_and(|seat| need.spread_allows(&seat.labels))
            })
        };
        let placement = if let Some(found) = place(capacity, &self.placer) {
            found
        } else {
            let (task_manager, units) = self.best_task_manager(holders, capacity, need)?;
            units.into_iter().for_each(|unit| self.take(capacity, unit));
            crate::domain::Placement { epoch: capacity.seat(&task_manager)?.epoch, task_manager }
        };
        assume_placed(capacity, &part, std::slice::from_ref(&placement));
        let offer = capacity.seat(&placement.task_manager)?.shape.offer();
        let profile = part.charge(check::effective_profile(offer, part.profile).ok()?)?.into_owned();
        while let Some((queue, resource)) = self.exceeded_limit(served) {
            let leaves = self.victim_leaves(holders, &profile);
            let within = leaves.iter().filter(|leaf| state.is_within_queue(leaf, queue));
            let helps = |id: &AllocationId| held(state, *id).0.profile.amount(&resource) > 0;
            let mut candidates =
                within.flat_map(|leaf| self.candidates(holders, leaf)).take(CANDIDATES_MAX).filter(helps);
            let unit = candidates.find_map(|id| self.unit(id, &self.books, &[]))?;
            drop(candidates);
            self.take(capacity, unit);
        }
        self.books.change(&self.job.queue, |used| used.checked_with(&profile));
        Some(placement.task_manager)
    }

    fn take(&mut self, capacity: &mut Capacity, mut unit: Unit) {
        free(capacity, self.placer.state, &unit);
        self.books.end(&unit);
        self.taken.extend(&unit);
        // A gang absorbs its earlier victims, so that it is spared only as a whole.
        let (_, job) = held(self.placer.state, unit[0]);
        if gang_slots(job).all(|id| self.taken.contains(&id)) {
            let members: BTreeSet<_> = gang_slots(job).collect();
            if members.contains(&unit[0]) {
                unit.extend(self.units.extract_if(.., |earlier| members.contains(&earlier[0])).flatten());
            }
        }
        self.units.push(unit);
    }

    /// The limit of the asker's queues that `parts` still exceed after all victims have ended.
    fn exceeded_limit(&self, parts: &[Part<'_>]) -> Option<(&'a QueueName, crate::domain::Resource)> {
        let state = self.placer.state;
        let mut own = state.headrooms(self.job).into_iter().filter(|limit| limit.kind != LimitKind::Lending);
        let exceeded = own.find(|limit| {
            limit.kind == LimitKind::RunningJobs
                || self.left_after(limit) < least_cost(parts, &limit.resource)
        });
        exceeded.map(|limit| (limit.queue, limit.resource)).or_else(|| {
            // What a victim frees may go to a queue that withholds more than is free.
            let lent =
                state.lent_without(self.job, self.pending.iter().chain(self.units.iter().flatten()).copied());
            let (resource, _) =
                lent.into_iter().find(|(resource, left)| *left < least_cost(parts, resource))?;
            Some((&self.job.queue, resource))
        })
    }

    /// What a ceiling leaves once all victims have ended, and other askers have got theirs.
    fn left_after(&self, limit: &Headroom<'_>) -> u64 {
        let (state, resource) = (self.placer.state, &limit.resource);
        let victims = || self.pending.iter().chain(self.units.iter().flatten()).map(|id| held(state, *id));
        let freed_in = |queue: &QueueName| {
            let within = victims().filter(|(_, job)| state.is_within_queue(&job.queue, queue));
            within.map(|(allocation, _)| allocation.profile.amount(resource)).fold(0, u64::saturating_add)
        };

        let is_within = |job: &Job| state.is_within_queue(&job.queue, limit.queue);
        let promised = self.promised.iter().map(|(asker, id)| (asker, held(state, *id)));
        let incoming = promised.filter(|(asker, (_, victim))| is_within(asker) && !is_within(victim));
        // A queue may be above its ceiling, after that was lowered.
        let queue = &state.queues()[limit.queue];
        let ceiling = queue.ceilings().find(|(kind, limited, _)| *kind == limit.kind && limited == resource);
        let used = queue.used.amount(resource).saturating_sub(freed_in(limit.queue));
        let left = ceiling.map_or(0, |(.., ceiling)| ceiling.saturating_sub(used));
        incoming
            .map(|(_, (allocation, _))| allocation.profile.amount(resource))
            .fold(left, u64::saturating_sub)
    }

    /// The leaves that may give, in the order in which they do, for one more slot of `profile`.
    fn victim_leaves<'h>(
        &self,
        holders: &'h Holders,
        profile: &crate::domain::ResourceProfile,
    ) -> Vec<&'h QueueName> {
        let state = self.placer.state;
        let mut ranked = Vec::new();
        for leaf in
            holders.keys().filter(|leaf| **leaf != self.job.queue && state.queues().contains_key(*leaf))
        {
            let own =
                state.queue_path(&self.job.queue).take_while(|(name, _)| !state.is_within_queue(leaf, name));
            let (mut is_within, mut is_guaranteed) = (true, false);
            for (name, _) in own {
                let guarantee = self.tree.guarantee(name);
                let after = self.books.used(name).checked_with(profile).unwrap_or_default();
                is_within &= guarantee_ratio(guarantee, &after).is_none_or(|ratio| ratio <= 1.0);
                is_guaranteed |=
                    guarantee.iter().any(|(resource, amount)| amount > 0 && profile.amount(&resource) > 0);
            }
            let excess = |(name, _): (&QueueName, _)| {
                let used = self.books.used(name);
                (
                    guarantee_ratio(self.tree.guarantee(name), used).unwrap_or(f64::INFINITY),
                    dominant_share(state, used),
                )
            };
            // Ranked from the root down, so that a subtree above its guarantee gives before a sibling of the
            // asker does.
            let mut excesses: Vec<_> = state.queue_path(leaf).map(excess).collect();
            let is_above = excesses[..self.victim_path(leaf).count()].iter().all(|(ratio, _)| *ratio > 1.0);
            excesses.reverse();
            if is_within && is_guaranteed && is_above {
                ranked.push((excesses, leaf));
            }
        }
        ranked.sort_by(|(left, _), (right, _)| right.partial_cmp(left).unwrap_or(std::cmp::Ordering::Equal));
        ranked
            .into_iter()
            .map(|(_, leaf)| leaf)
            .chain(holders.get_key_value(&self.job.queue).map(|(own, _)| own))
            .collect()
    }

    /// `leaf` and its ancestors below the first that it shares with the asker.
    fn victim_path(
        &self,
        leaf: &QueueName,
    ) -> impl Iterator<Item = (&'a QueueName, &'a crate::domain::Queue)> + use<'a> {
        let (state, own) = (self.placer.state, &self.job.queue);
        state.queue_path(leaf).take_while(move |(name, _)| !state.is_within_queue(own, name))
    }

    /// The allocations of a leaf in the order in which they are taken: by job, the newest first.
    fn candidates<'s>(
        &'s self,
        holders: &'s Holders,
        leaf: &'s QueueName,
    ) -> impl Iterator<Item = AllocationId> + 's {
        let jobs = holders[leaf].iter().filter_map(|(_, id)| self.placer.state.jobs().get(id));
        let jobs = jobs.filter(move |job| job.queue == *leaf && self.may_take_from(job));
        jobs.flat_map(|job| job.allocations.iter().rev().copied()).filter(|id| !self.taken.contains(id))
    }

    fn may_take_from(&self, job: &Job) -> bool {
        job.priority < self.job.priority || (job.priority == self.job.priority && job.queue != self.job.queue)
    }

    /// What goes with `id`, if its queues can give that much. `also` are victims beside those that are taken.
    fn unit(&self, id: AllocationId, books: &Books<'a>, also: &[Unit]) -> Option<Unit> {
        let (allocation, job) = held(self.placer.state, id);
        let stays =
            |id: &AllocationId| !self.taken.contains(id) && !also.iter().any(|unit| unit.contains(id));
        if !stays(&id) || !self.may_take_from(job) {
            return None;
        }
        let line = allocation.requirement.as_ref().and_then(|name| job.requirements.get(name));
        let is_needed = line.is_some_and(|line| {
            let min = usize::try_from(line.requirement.min).unwrap_or(usize::MAX);
            min > 0 && line.granted.iter().filter(|id| stays(id)).nth(min).is_none()
        });
        let unit: Unit = if is_needed { gang_slots(job).filter(stays).collect() } else { vec![id] };
        let keeps_guarantee = self.victim_path(&job.queue).all(|(name, _)| {
            let without = |used: Usage, id: &AllocationId| {
                used.checked_without(&held(self.placer.state, *id).0.profile)
            };
            let after = unit.iter().try_fold(books.used(name).clone(), without).unwrap_or_default();
            guarantee_ratio(self.tree.guarantee(name), &after).is_none_or(|ratio| ratio >= 1.0)
        });
        keeps_guarantee.then_some(unit)
    }

    /// The TaskManager on which one slot costs the least: the first queue, the lowest priority, the fewest
    /// victims.
    fn best_task_manager(
        &self,
        holders: &Holders,
        capacity: &Capacity,
        need: &crate::scheduler::need::Filter<'a>,
    ) -> Option<(TaskManagerId, Vec<Unit>)> {
        let state = self.placer.state;
        let mut offers =
            capacity.offers().filter_map(|offer| check::effective_profile(offer, need.wanted).ok());
        let leaves = self.victim_leaves(holders, need.part.charge(offers.next()?)?.as_ref());
        let avoided = self.placer.blocklist.of(need.part.job);
        let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
        for id in leaves.iter().flat_map(|leaf| self.candidates(holders, leaf)).take(CANDIDATES_MAX) {
            let task_manager = &held(state, id).0.task_manager;
            let seat = capacity.seat(task_manager)?;
            let is_eligible = seen.insert(task_manager)
                && state.task_managers().get(task_manager).is_some_and(|known| known.is_accepting())
                && need.holds(task_manager, &seat.labels)
                && need.spread_allows(&seat.labels)
                && !avoided.contains(task_manager)
                && need.part.fits(&seat.shape.emptied()) > 0;
            let Some((cost, units)) =
                is_eligible.then(|| self.clear(task_manager, capacity, &need.part, &leaves)).flatten()
            else {
                continue;
            };
            let is_cheapest = units == [vec![id]];
            found.push((cost, task_manager.clone(), units));
            if is_cheapest || found.len() == ALTERNATIVES_MAX {
                break;
            }
        }
        found.into_iter().min_by_key(|(cost, ..)| *cost).map(|(_, task_manager, units)| (task_manager, units))
    }

    /// The cheapest victims that make room for one slot on one TaskManager, with their cost.
    fn clear(
        &self,
        id: &TaskManagerId,
        capacity: &Capacity,
        part: &Part<'_>,
        leaves: &[&QueueName],
    ) -> Option<((usize, i32, usize), Vec<Unit>)> {
        let state = self.placer.state;
        let class = |victim: AllocationId| {
            let (_, job) = held(state, victim);
            Some((leaves.iter().position(|leaf| **leaf == job.queue)?, job.priority))
        };
        let here = state.task_managers().get(id)?.slots.allocations();
        let mut alone: Vec<_> = here
            .filter_map(|victim| Some((class(*victim)?, self.unit(*victim, &self.books, &[])?, *victim)))
            .collect();
        alone.sort_by_key(|(class, unit, victim)| (*class, unit.len(), Reverse(*victim)));
        let shape = &capacity.seat(id)?.shape;
        let makes_room = |units: &[Unit]| {
            let ended = units
                .iter()
                .flatten()
                .map(|victim| held(state, *victim).0)
                .filter(|victim| victim.task_manager == *id);
            part.fits(&ended.fold((**shape).clone(), |shape, victim| shape.without(victim))) > 0
        };
        let (mut books, mut units) = (self.books.clone(), Vec::new());
        let worst = alone.iter().find_map(|(class, _, victim)| {
            let unit = self.unit(*victim, &books, &units)?;
            books.end(&unit);
            units.push(unit);
            makes_room(&units).then_some(*class)
        })?;
        // One large victim may do the work of several small ones.
        let count = units.iter().map(Vec::len).sum();
        let single = alone.into_iter().filter(|(class, unit, _)| {
            *class <= worst && unit.len() < count && makes_room(std::slice::from_ref(unit))
        });
        let units = single.min_by_key(|(_, unit, _)| unit.len()).map_or(units, |(_, unit, _)| vec![unit]);
        Some(((worst.0, worst.1, units.iter().map(Vec::len).sum()), units))
    }

    /// Leaves out every unit that `parts` do not need, the last first. `None` if they do not fit, or need no
    /// victim.
    fn smallest(&mut self, parts: &[Part<'a>]) -> Option<Vec<AllocationId>> {
        let state = self.placer.state;
        let mut capacity = self.placer.capacity.clone();
        free(&mut capacity, state, &self.pending);
        self.units.iter().for_each(|unit| free(&mut capacity, state, unit));
        let fits = |search: &Self, capacity: &Capacity| {
            search.exceeded_limit(parts).is_none() && Placer { capacity, ..search.placer }.fits(parts)
        };
        if !fits(self, &capacity) {
            return None;
        }
        for index in (0..self.units.len()).rev() {
            let unit = self.units.remove(index);
            for (allocation, _) in unit.iter().map(|id| held(state, *id)) {
                let owner = state
                    .task_managers()
                    .get(&allocation.task_manager)
                    .and_then(|known| known.status.owner.as_ref());
                capacity.assume(&allocation.task_manager, |shape| {
                    let restored = shape.with(allocation).expect("it was there before");
                    owner.into_iter().fold(restored, |shape, owner| shape.owned_by(owner))
                });
            }
            if !fits(self, &capacity) {
                free(&mut capacity, state, &unit);
                self.units.insert(index, unit);
            }
        }
        (!self.units.is_empty()).then(|| self.units.concat())
    }
}
