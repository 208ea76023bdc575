//! Victim selection: the allocations to revoke so that blocked demand fits.
//!
//! - Between queues, `guarantees` says which must give. A gang or a slot that is only partly borrowed goes
//!   after all others. With `reclaim` at its default, a victim's priority is not above the asker's.
//! - Inside the asker's queue, victims have strictly lower priority, the lowest first.
//! - A victim that would leave its job below a minimum takes the whole gang with it.
//! - The search only proposes victims. The planner decides which of them are needed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::demand::{gang_slots, least_usage};
use super::guarantees::{Shortage, is_below_some_guarantee, lacking_on, resources_of};
use super::tree::Tree;
use crate::filter::Part;
use crate::forecast::{Unit, assume_ended, assume_granted};
use crate::placer::{Placer, hosts, slot_count};
use slotkeeper_state::capacity::Availability;
use slotkeeper_state::quota::LimitKind;
use slotkeeper_state::{
    Allocation, AllocationId, Epoch, Forecast, Job, JobId, Placement, QueueName, Reclaim, Resource, State,
    TaskManagerId, Usage, limits,
};

/// For one slot: the allocations that are looked at, and the TaskManagers that are compared.
const CANDIDATES_MAX: usize = 20_000;
const ALTERNATIVES_MAX: usize = 16;
/// The budget of each exact search among victims.
const SEARCH_STEPS: u32 = 2_000;
/// How often a failed search starts again, each time without one more job's slots.
const RESTARTS_MAX: usize = 3;

/// The jobs that hold slots, by leaf: the lowest priority first, then the newest.
pub(super) type Holders = BTreeMap<QueueName, Vec<(i32, JobId)>>;

pub(super) fn holders(state: &State) -> Holders {
    by_leaf(
        state.jobs().iter().filter(|(_, job)| job.usage.slots > 0).map(|(id, job)| (id, &**job)).collect(),
    )
}

/// The holders of these allocations.
pub(super) fn holders_of(state: &State, slots: &[AllocationId]) -> Holders {
    let ids: BTreeSet<_> = slots.iter().filter_map(|id| Some(&state.allocations().get(id)?.job)).collect();
    by_leaf(ids.into_iter().filter_map(|id| Some((id, &**state.jobs().get(id)?))).collect())
}

fn by_leaf(mut jobs: Vec<(&JobId, &Job)>) -> Holders {
    jobs.sort_by_key(|(_, job)| (job.priority, Reverse(job.epoch)));
    let mut holders = Holders::new();
    for (id, job) in jobs {
        holders.entry(job.queue.clone()).or_default().push((job.priority, id.clone()));
    }
    holders
}

fn held(state: &State, id: AllocationId) -> (&Allocation, &Job) {
    let allocation = state.allocations().get(&id).expect("a victim lives");
    (allocation, state.jobs().get(&allocation.job).expect("an allocation's job is known"))
}

/// Whether the asker may take from any job; a cheap test that spares most searches.
pub(super) fn is_promising(state: &State, tree: &Tree, holders: &Holders, job: &Job) -> bool {
    let lowest = holders.get(&job.queue).and_then(|jobs| jobs.first());
    lowest.is_some_and(|(priority, _)| *priority < job.priority)
        || is_below_some_guarantee(state, tree, &job.queue)
}

/// New victims, and the slots that the asker gets then.
#[derive(Debug, Clone)]
pub(super) struct Found {
    pub(super) victims: Vec<AllocationId>,
    pub(super) slots: u32,
    pub(super) near: Vec<TaskManagerId>,
}

/// The next slot of a search.
struct Step<'s> {
    holders: &'s Holders,
    /// The state with the victims and the slots so far.
    working: &'s Forecast,
    part: Part<'s>,
    /// The least that the later slots of a gang cost.
    rest: Usage,
    /// Whether a victim may take its queue below its guarantee.
    takes_partly_borrowed: bool,
}

/// The queue's place, the priority and the number of the victims for one slot.
type Cost = (usize, i32, usize);

/// One search, for one asker.
#[derive(Clone)]
pub(super) struct Search<'a> {
    /// Has no quota.
    placer: Placer<'a>,
    tree: &'a Tree,
    job: &'a Job,
    reclaim: Reclaim,
    /// The state after the victims so far, without the asker's slots.
    future: Forecast,
    units: Vec<Unit>,
    /// The allocations that have ended in `future`.
    pub(super) taken: BTreeSet<AllocationId>,
    /// The job of the first victim that was only partly borrowed.
    partly_borrowed_by: Option<Epoch>,
    spared_jobs: Vec<Epoch>,
    /// If it is set, the search looks only at the TaskManagers of these allocations.
    pub(super) proposed: Option<BTreeSet<AllocationId>>,
}

impl<'a> Search<'a> {
    /// In `future`, all allocations with notice have ended.
    pub(super) fn new(
        placer: Placer<'a>,
        tree: &'a Tree,
        job: &'a Job,
        future: Forecast,
        reclaim: Reclaim,
    ) -> Self {
        let taken = future.indexes().revoked().iter().map(|(_, victim)| *victim).collect();
        Self {
            placer: Placer { search_steps: SEARCH_STEPS, ..placer },
            tree,
            job,
            reclaim,
            future,
            units: Vec::new(),
            taken,
            partly_borrowed_by: None,
            spared_jobs: Vec::new(),
            proposed: None,
        }
    }

    /// With `elastic_max`, fewer slots of the one part will do, and the search ends at that many victims.
    pub(super) fn preempt(
        mut self,
        holders: &Holders,
        parts: &[Part<'a>],
        elastic_max: Option<usize>,
    ) -> Option<Found> {
        let mut parts = parts.to_vec();
        // The part with the fewest places goes first. If that order fails, the opposite one is tried.
        parts.sort_by_key(|part| {
            Reverse((part.is_exclusive(), part.devices(), part.profile, part.rules.constraints.len()))
        });
        if parts.len() > 1 {
            if let Some(found) = self.clone().in_order(holders, &parts, None) {
                return Some(found);
            }
            parts.reverse();
        }
        for _ in 0..=RESTARTS_MAX {
            let mut search = self.clone();
            if let Some(found) = search.in_order(holders, &parts, elastic_max) {
                return Some(found);
            }
            // A partly borrowed victim is the last that its queues give. Another one may free more.
            self.spared_jobs.push(search.partly_borrowed_by?);
        }
        None
    }

    fn in_order(
        &mut self,
        holders: &Holders,
        parts: &[Part<'a>],
        elastic_max: Option<usize>,
    ) -> Option<Found> {
        let mut working = self.future.clone();
        let mut left = parts.to_vec();
        for (index, part) in parts.iter().enumerate() {
            let mut assumed = Vec::new();
            while left[index].slots > 0 {
                left[index].slots -= 1;
                // A gang needs quota for its later slots too. Whole workers have no cost that is known ahead.
                let is_whole =
                    elastic_max.is_none() && !parts.iter().any(|part| part.charging.takes_workers());
                let rest = if is_whole { least_usage(&left) } else { Usage::default() };
                let had_victims = !self.units.is_empty();
                let placed = self.add_slot(
                    holders,
                    &mut working,
                    Part { slots: 1, assumed: &assumed, ..*part },
                    &rest,
                );
                // The first slot of growth may take any number of victims, or it could never get room.
                let is_over = elastic_max
                    .is_some_and(|max| had_victims && self.units.iter().map(Vec::len).sum::<usize>() > max);
                match placed.filter(|_| !is_over) {
                    Some(placement) => assumed.push(placement),
                    None if elastic_max.is_some() => {
                        return self.smallest(&[Part {
                            slots: u32::try_from(assumed.len()).ok().filter(|slots| *slots > 0)?,
                            ..*part
                        }]);
                    }
                    // Slot by slot it does not fit, but the planner may know better.
                    None => return self.smallest(parts),
                }
            }
        }
        self.smallest(parts)
    }

    /// The fewest of `gangs` that let `parts` fit. The last is spared first.
    pub(super) fn dissolve(mut self, gangs: Vec<Unit>, parts: &[Part<'a>]) -> Option<Found> {
        self.units = gangs.into_iter().filter(|gang| gang.iter().all(|id| self.stays(*id))).collect();
        assume_ended(&mut self.future, self.units.concat());
        self.smallest(parts)
    }

    /// Makes room and quota for one more slot, and takes it.
    fn add_slot(
        &mut self,
        holders: &Holders,
        working: &mut Forecast,
        part: Part<'_>,
        rest: &Usage,
    ) -> Option<Placement> {
        let packer = Placer { packs: true, ..self.placer };
        loop {
            if let Some(mut placed) = packer.place_in(working, &[part], false) {
                assume_granted(working, &[part], &placed);
                return placed.pop()?.1.pop();
            }
            // If it fits without its quota, a limit is in the way; otherwise room is lacking.
            let has_room = packer.on(working).place_all(&[part]);
            let search = |takes_partly_borrowed| {
                let step = Step { holders, working, part, rest: rest.clone(), takes_partly_borrowed };
                match has_room.as_ref().and_then(|placed| hosts(placed).next()) {
                    Some(id) => Some(vec![self.for_quota(&step, id)?]),
                    None => self.for_room(&step),
                }
            };
            let units = if let Some(units) = search(false) {
                units
            } else {
                let units = search(true)?;
                let (_, job) = held(self.placer.state, *units.last()?.first()?);
                self.partly_borrowed_by.get_or_insert(job.epoch);
                units
            };
            units.into_iter().for_each(|unit| self.take(working, unit));
        }
    }

    fn take(&mut self, working: &mut Forecast, mut unit: Unit) {
        assume_ended(working, unit.iter().copied());
        assume_ended(&mut self.future, unit.iter().copied());
        self.taken.extend(&unit);
        // A gang absorbs its earlier victims, so that it is spared only as a whole.
        let (_, job) = held(self.placer.state, unit[0]);
        if !gang_slots(job).any(|id| self.stays(id)) {
            let members: BTreeSet<_> = gang_slots(job).collect();
            if members.contains(&unit[0]) {
                unit.extend(self.units.extract_if(.., |earlier| members.contains(&earlier[0])).flatten());
            }
        }
        self.units.push(unit);
    }

    fn shortage<'s>(&'s self, step: &Step<'s>, cost: &Usage, lacking: Vec<Resource>) -> Shortage<'s> {
        let cost = cost.checked_add(&step.rest).unwrap_or_else(|| cost.clone());
        Shortage { state: step.working, tree: self.tree, leaf: &self.job.queue, cost, lacking }
    }

    /// The leaves that may give, in the order in which they do.
    fn leaves<'s>(&'s self, step: &Step<'s>, shortage: &Shortage<'_>) -> Vec<&'s QueueName> {
        let mut leaves =
            shortage.borrowers(step.holders.keys().filter(|leaf| step.working.queues().contains_key(*leaf)));
        leaves.push(&self.job.queue);
        leaves
    }

    /// A victim under a limit that the slot would exceed on the TaskManager `id`.
    fn for_quota(&self, step: &Step<'_>, id: &TaskManagerId) -> Option<Unit> {
        let working = step.working;
        let cost = step.part.cost_on(&working.indexes().capacity().seat(id)?.shape, 1)?;
        let mut exceeded = working.headrooms(working.jobs().get(step.part.job)?);
        exceeded.retain(|limit| limit.left < cost.amount(&limit.resource));
        if exceeded.iter().any(|limit| limit.kind == LimitKind::RunningJobs) {
            return None;
        }

        let limit = exceeded.first()?;
        let shortage = self.shortage(step, &cost, vec![limit.resource.clone()]);
        let mut leaves = self.leaves(step, &shortage);
        leaves.retain(|leaf| limit.kind == LimitKind::Lending || working.is_within_queue(leaf, limit.queue));
        let candidates =
            leaves.into_iter().flat_map(|leaf| self.candidates(step.holders, leaf)).take(CANDIDATES_MAX);
        let helps = |id: &AllocationId| {
            let slot = held(working, *id).0;
            let is_under_limit = limit.owner.is_none() || limit.owner == working.job_owner(&slot.job);
            let is_exclusive = slot.work.as_ref().is_some_and(|work| work.exclusive);
            is_under_limit && (slot.profile.amount(&limit.resource) > 0 || is_exclusive)
        };
        candidates.filter(helps).find_map(|id| self.unit(step, &shortage, id, &[]))
    }

    /// The allocations of a leaf in the order in which they are taken: by job, the newest first.
    fn candidates<'s>(
        &'s self,
        holders: &'s Holders,
        leaf: &'s QueueName,
    ) -> impl Iterator<Item = AllocationId> + 's {
        let jobs =
            holders.get(leaf).into_iter().flatten().filter_map(|(_, id)| self.placer.state.jobs().get(id));
        let jobs = jobs.filter(move |job| job.queue == *leaf && self.may_take_from(job));
        let slots = jobs.flat_map(|job| {
            let all = job.allocations.iter().rev().take_while(|_| self.proposed.is_none());
            all.chain(self.proposed.iter().flatten().rev().filter(|id| job.allocations.contains(*id)))
        });
        slots.copied().filter(|id| !self.taken.contains(id))
    }

    fn may_take_from(&self, job: &Job) -> bool {
        let may_reclaim = job.queue != self.job.queue
            && (job.priority == self.job.priority || self.reclaim == Reclaim::Any);
        (job.priority < self.job.priority || may_reclaim) && !self.spared_jobs.contains(&job.epoch)
    }

    /// Whether an allocation is neither a victim nor stopping already.
    fn stays(&self, id: AllocationId) -> bool {
        !self.taken.contains(&id) && held(self.placer.state, id).0.stopping().is_none()
    }

    /// What goes with `id`, if its queues must give that much. `also` are victims beside those that are
    /// taken.
    fn unit(
        &self,
        step: &Step<'_>,
        shortage: &Shortage<'_>,
        id: AllocationId,
        also: &[AllocationId],
    ) -> Option<Unit> {
        let (allocation, job) = held(self.placer.state, id);
        let stays = |id: &AllocationId| self.stays(*id) && !also.contains(id);
        if !self.may_take_from(job) || !stays(&id) || allocation.lingering.is_some() {
            return None;
        }
        let required = allocation.requirement.as_ref().and_then(|name| job.requirements.get(name));
        let is_needed = required.is_some_and(|required| {
            let min = usize::try_from(required.requirement.min).unwrap_or(usize::MAX);
            min > 0 && required.granted.iter().filter(|id| stays(id)).nth(min).is_none()
        });
        let unit: Unit = if is_needed { gang_slots(job).filter(stays).collect() } else { vec![id] };

        let excess = |ended: &[AllocationId]| shortage.excess(&job.queue, |queue| self.refund(queue, ended));
        (excess(also) > 1.0 && (step.takes_partly_borrowed || excess(&[also, &unit].concat()) >= 1.0))
            .then_some(unit)
    }

    /// What `queue` gets back for the end of these allocations.
    fn refund(&self, queue: &QueueName, ended: &[AllocationId]) -> Usage {
        let state = self.placer.state;
        let mut sum = Usage::default();
        let mut emptied = BTreeSet::new();
        for (slot, _) in ended
            .iter()
            .map(|id| held(state, *id))
            .filter(|(_, job)| state.is_within_queue(&job.queue, queue))
        {
            let Some(host) = state.task_managers().get(&slot.task_manager) else { continue };
            let is_empty =
                || host.slots.allocations().all(|id| ended.contains(id) || self.taken.contains(id));
            let more = match &host.status.whole_charge {
                None => sum.checked_with(&slot.profile),
                Some(whole) => {
                    sum.checked_add(whole).filter(|_| emptied.insert(&slot.task_manager) && is_empty())
                }
            };
            sum = more.unwrap_or(sum);
        }
        sum
    }

    /// The victims on the TaskManager where one slot costs the least.
    fn for_room(&self, step: &Step<'_>) -> Option<Vec<Unit>> {
        let capacity = step.working.indexes().capacity();
        let least = least_usage(&[step.part]);
        let context = self.placer.on(step.working).context(step.part);
        // What the slot lacks depends on the TaskManager. The borrowers of the scarcest resource come first.
        let is_sized = step.part.profile.is_some() && !step.part.is_exclusive();
        let mut resources: Vec<_> = if is_sized {
            resources_of(&least).collect()
        } else {
            capacity.offered().iter().map(|(resource, _)| resource).collect()
        };
        resources.sort_by_key(|resource| {
            (
                *resource == Resource::Slots,
                capacity.free().get(resource) * 1_000 / capacity.offered().get(resource).max(1),
            )
        });
        let mut leaves: Vec<_> = resources
            .into_iter()
            .flat_map(|resource| self.leaves(step, &self.shortage(step, &least, vec![resource])))
            .collect();
        let mut listed = BTreeSet::new();
        leaves.retain(|leaf| listed.insert(*leaf));
        leaves.sort_by_key(|leaf| **leaf == self.job.queue);
        if step.takes_partly_borrowed && leaves.len() == 1 {
            return None;
        }
        let mut seen = BTreeSet::new();
        let mut found = Vec::new();
        for id in leaves.iter().flat_map(|leaf| self.candidates(step.holders, leaf)).take(CANDIDATES_MAX) {
            let host = &self.placer.state.allocations().get(&id)?.task_manager;
            let Some(entry) = seen.insert(host).then(|| capacity.seat(host)).flatten() else { continue };
            let is_eligible = entry.standing == Availability::Active
                && context.filter.holds(host, &entry.labels)
                && context.filter.spread_allows(&entry.labels)
                && !context.avoided.contains(host);
            let Some((cost, units)) = is_eligible.then(|| self.clear(step, host)).flatten() else { continue };
            let is_cheapest = units == [vec![id]];
            found.push((cost, units));
            if is_cheapest || found.len() == ALTERNATIVES_MAX {
                break;
            }
        }
        found.into_iter().min_by_key(|(cost, _)| *cost).map(|(_, units)| units)
    }

    /// The cheapest victims that make room for one slot on one TaskManager.
    fn clear(&self, step: &Step<'_>, id: &TaskManagerId) -> Option<(Cost, Vec<Unit>)> {
        let state = self.placer.state;
        let part = &step.part;
        let shape = &step.working.indexes().capacity().seat(id)?.shape;
        let cost = part.cost_on(&Some(shape.emptied()).filter(|empty| part.fits(empty) > 0)?, 1)?;
        let shortage = self.shortage(step, &cost, lacking_on(shape, part, &cost));
        let here: Vec<_> = state
            .task_managers()
            .get(id)?
            .slots
            .allocations()
            .map(|victim| (*victim, held(state, *victim).1))
            .filter(|(_, job)| self.may_take_from(job))
            .collect();
        let leaves = self.leaves(step, &shortage);
        let class = |job: &Job| {
            let place = leaves.iter().position(|leaf| **leaf == job.queue)?;
            Some((if job.queue == self.job.queue { usize::MAX } else { place }, job.priority))
        };
        let mut alone: Vec<_> = here
            .into_iter()
            .filter_map(|(victim, job)| Some((class(job)?, self.unit(step, &shortage, victim, &[])?, victim)))
            .collect();
        alone.sort_by_key(|(class, unit, victim)| (*class, unit.len(), Reverse(*victim)));
        let makes_room = |units: &[Unit]| {
            let ended = units
                .iter()
                .flatten()
                .map(|victim| held(state, *victim).0)
                .filter(|victim| victim.task_manager == *id);
            part.fits(&ended.fold((**shape).clone(), |shape, victim| shape.without(victim))) > 0
        };

        let mut units: Vec<Unit> = Vec::new();
        let worst = alone.iter().find_map(|(class, _, victim)| {
            units.push(self.unit(step, &shortage, *victim, &units.concat())?);
            makes_room(&units).then_some(*class)
        });
        // One large victim may do the work of several small ones, or what they cannot.
        let count = units.iter().map(Vec::len).sum();
        let single = alone.into_iter().filter(|(class, unit, _)| {
            worst.is_none_or(|worst| *class <= worst && unit.len() < count)
                && makes_room(std::slice::from_ref(unit))
        });
        let (worst, units) = match single.min_by_key(|(_, unit, _)| unit.len()) {
            Some((class, unit, _)) => (worst.unwrap_or(class), vec![unit]),
            None => (worst?, units),
        };
        Some(((worst.0, worst.1, units.iter().map(Vec::len).sum()), units))
    }

    /// Leaves out every victim that `parts` do not need. `None` if they do not fit, or need no victim.
    fn smallest(&mut self, parts: &[Part<'a>]) -> Option<Found> {
        if self.units.is_empty() || !self.placer.fits_in(&self.future, parts) {
            return None;
        }
        self.placer.spare_needless(&mut self.future, &mut self.units, parts);
        let victims = Some(self.units.concat())
            .filter(|victims| (1..=limits::ALLOCATIONS_PER_REQUEST_MAX).contains(&victims.len()))?;
        let placed = self.placer.place_in(&self.future, parts, false)?;
        let near: BTreeSet<_> = hosts(&placed).cloned().collect();
        Some(Found { victims, slots: slot_count(&placed), near: near.into_iter().collect() })
    }
}
