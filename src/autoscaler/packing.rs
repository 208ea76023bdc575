//! Places the waiting demand on paper: first on free capacity, then on starting workers, then on new ones.
//!
//! Demand counts only as far as its queues allow it, and a gang only if all of it finds a place. This
//! first-fit pass decides what is served; `cheapest` then looks for a cheaper set of workers for the same
//! slots.

use std::collections::{BTreeMap, BTreeSet};

use super::cheapest::{self, Group};
use super::supply::{Bin, Supply};
use crate::domain::check::Room;
use crate::domain::pool::WORKER_ID_VALUE;
use crate::domain::{
    Constraint, Job, JobId, Labels, LogicalTime, Name, PoolName, QueueName, QueuePhase, ResourceProfile,
    TaskManager, TaskManagerId, Usage,
};
use crate::scheduler::{Outlook, UnmetDemand, UnmetPart};

/// What the demand needs of the pools.
#[derive(Debug, Default)]
pub(super) struct Packing {
    pub(super) by_pool: BTreeMap<PoolName, Share>,
    /// Running and starting workers that demand is about to use.
    pub(super) claimed: BTreeSet<TaskManagerId>,
}

/// What the demand needs of one pool.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Share {
    pub(super) new_workers: u32,
    /// Slots that wait for its workers.
    pub(super) waiting_slots: u32,
    pub(super) waiting_since: Option<LogicalTime>,
}

#[derive(Debug, Clone, Copy)]
enum Origin<'a> {
    Registered(&'a TaskManagerId, &'a TaskManager),
    Supply(usize),
}

#[derive(Debug, Clone)]
struct Place<'a> {
    origin: Origin<'a>,
    bin: Bin<'a>,
    owner: Option<&'a JobId>,
    content: Vec<(&'a UnmetDemand, &'a UnmetPart, u32)>,
}

/// One demand while it is placed, with all that is needed to take it back.
struct Attempt<'a> {
    demand: &'a UnmetDemand,
    job: &'a Job,
    usage: Usage,
    replaced: Vec<(usize, Place<'a>)>,
}

/// For each `SpreadBy` of a part: the label, the limit, and the slots by value.
type Spreads<'a> = Vec<(&'a Name, u32, BTreeMap<String, u32>)>;

struct Packer<'a> {
    outlook: &'a Outlook,
    supplies: &'a [Supply<'a>],
    left: Vec<u32>,
    places: Vec<Place<'a>>,
    /// What earlier demand adds to the use of each queue.
    charged: BTreeMap<&'a QueueName, Usage>,
    started_jobs: BTreeMap<&'a QueueName, BTreeSet<&'a JobId>>,
}

pub(super) fn pack(outlook: &Outlook) -> Packing {
    if outlook.demand.is_empty() {
        return Packing::default();
    }
    let supplies = Supply::all(outlook);
    let open = outlook
        .state
        .task_managers()
        .iter()
        .filter(|(_, known)| known.is_accepting() && Room::of(known).has_free_slot());
    let mut places: Vec<_> = open
        .map(|(id, known)| Place {
            origin: Origin::Registered(id, known),
            bin: Bin::of(known),
            owner: known.status.owner.as_ref(),
            content: Vec::new(),
        })
        .collect();
    // Idle workers come last, so that they stay idle if they can.
    places.sort_by_key(|place| place.bin.used == 0);
    let left = supplies.iter().map(|supply| supply.count).collect();
    let mut packer = Packer {
        outlook,
        supplies: &supplies,
        left,
        places,
        charged: BTreeMap::new(),
        started_jobs: BTreeMap::new(),
    };
    outlook.demand.iter().for_each(|demand| packer.admit(demand));
    packer.finish()
}

impl<'a> Packer<'a> {
    fn admit(&mut self, demand: &'a UnmetDemand) {
        let state = &self.outlook.state;
        let Some(job) = state.jobs().get(&demand.job).filter(|job| self.may_run(&demand.job, job)) else {
            return;
        };
        let (places, left) = (self.places.len(), self.left.clone());
        let mut attempt = Attempt { demand, job, usage: Usage::default(), replaced: Vec::new() };
        let mut parts: Vec<_> = demand.parts.iter().map(|part| (part, self.spreads(part))).collect();
        parts.sort_by_key(|(part, _)| {
            std::cmp::Reverse((&part.devices, part.profile.as_ref().map(ResourceProfile::plain)))
        });
        if !parts.iter_mut().all(|(part, spreads)| self.place(&mut attempt, part, spreads, part.min)) {
            attempt.replaced.into_iter().rev().for_each(|(index, before)| self.places[index] = before);
            self.places.truncate(places);
            self.left = left;
            return;
        }
        for (part, spreads) in &mut parts {
            self.place(&mut attempt, part, spreads, part.slots - part.min);
        }
        for (name, _) in state.queue_path(&job.queue).filter(|_| attempt.usage.slots > 0) {
            let charged = self.charged.entry(name).or_default();
            *charged = charged.checked_add(&attempt.usage).unwrap_or_else(|| charged.clone());
            if job.usage.slots == 0 {
                self.started_jobs.entry(name).or_default().insert(&demand.job);
            }
        }
    }

    fn may_run(&self, id: &JobId, job: &Job) -> bool {
        self.outlook.state.queue_path(&job.queue).all(|(name, queue)| {
            let started = self.started_jobs.get(name);
            let running = self.outlook.running_jobs.get(name).copied().unwrap_or(0)
                + started.map_or(0, BTreeSet::len) as u64;
            let is_counted = job.usage.slots > 0 || started.is_some_and(|started| started.contains(id));
            queue.phase == QueuePhase::Running
                && (is_counted || queue.policy.running_jobs_max.is_none_or(|max| running < max))
        })
    }

    /// How many more slots of this charge the job's queues allow.
    fn quota(&self, attempt: &Attempt<'_>, charge: &ResourceProfile) -> u32 {
        let one = Usage { slots: 1, profile: charge.clone() };
        let mut allowed = u64::from(u32::MAX);
        for (name, queue) in self.outlook.state.queue_path(&attempt.job.queue) {
            for (_, resource, limit) in queue.ceilings() {
                let uses = [Some(&queue.used), self.charged.get(name), Some(&attempt.usage)];
                let left = uses
                    .into_iter()
                    .flatten()
                    .fold(limit, |left, used| left.saturating_sub(used.amount(&resource)));
                allowed = allowed.min(left.checked_div(one.amount(&resource)).unwrap_or(u64::MAX));
            }
        }
        u32::try_from(allowed).unwrap_or(u32::MAX)
    }

    fn spreads(&self, part: &'a UnmetPart) -> Spreads<'a> {
        let state = &self.outlook.state;
        let mut spreads = Spreads::new();
        for constraint in &part.constraints {
            let Constraint::SpreadBy { label, per_value_max } = constraint else { continue };
            let mut counts = BTreeMap::new();
            let hosts = part
                .held
                .iter()
                .filter_map(|id| state.task_managers().get(&state.allocations().get(id)?.task_manager));
            for value in hosts.filter_map(|host| host.labels.get(label)) {
                *counts.entry(value.clone()).or_default() += 1;
            }
            spreads.push((label, *per_value_max, counts));
        }
        spreads
    }

    /// The value of `label` on the place at `index`.
    fn label(&self, origin: Origin<'a>, index: usize, label: &Name) -> String {
        let labels: &Labels = match origin {
            Origin::Registered(_, known) => &known.labels,
            Origin::Supply(supply) => &self.supplies[supply].template.labels,
        };
        match labels.get(label).map_or("", String::as_str) {
            WORKER_ID_VALUE => format!("{WORKER_ID_VALUE}{index}"),
            value => value.to_owned(),
        }
    }

    /// How many slots of `part` may go on `place`, which has or gets this index.
    fn allowance(
        &self,
        attempt: &Attempt<'a>,
        part: &UnmetPart,
        spreads: &Spreads<'_>,
        (index, place): (usize, &Place<'a>),
    ) -> u32 {
        let (job, fits) = (&attempt.demand.job, place.bin.fits(part));
        let is_shared = place.owner.map_or(part.exclusive && place.bin.used > 0, |owner| owner != job);
        let is_eligible = || match place.origin {
            Origin::Supply(supply) => self.supplies[supply].can_serve(part),
            Origin::Registered(id, known) => {
                let has_launcher = |name| {
                    known.status.capabilities.as_ref().is_some_and(|known| known.launchers.contains(name))
                };
                part.constraints.iter().all(|constraint| constraint.admits(id, &known.labels))
                    && part.launcher.as_ref().is_none_or(has_launcher)
                    && !self.outlook.blocklist.blocks(job, id)
            }
        };
        if fits == 0 || is_shared || !is_eligible() {
            return 0;
        }
        let by_spread = spreads.iter().map(|(label, max, counts)| {
            max.saturating_sub(counts.get(&self.label(place.origin, index, label)).copied().unwrap_or(0))
        });
        by_spread.fold(fits, u32::min).min(self.quota(attempt, &place.bin.charge(part)))
    }

    /// Places up to `slots`, and tells whether all have a place.
    fn place(
        &mut self,
        attempt: &mut Attempt<'a>,
        part: &'a UnmetPart,
        spreads: &mut Spreads<'a>,
        mut slots: u32,
    ) -> bool {
        let mut index = 0;
        while slots > 0 {
            if index == self.places.len() && !self.open(attempt, part, spreads, slots) {
                return false;
            }
            let count = self.allowance(attempt, part, spreads, (index, &self.places[index])).min(slots);
            if count > 0 {
                for (label, _, counts) in spreads.iter_mut() {
                    *counts.entry(self.label(self.places[index].origin, index, label)).or_default() += count;
                }
                let place = &mut self.places[index];
                attempt.replaced.push((index, place.clone()));
                let profile = place.bin.charge(part).checked_mul(count.into()).unwrap_or_default();
                let added = attempt.usage.checked_add(&Usage { slots: count.into(), profile });
                attempt.usage = added.unwrap_or_else(|| attempt.usage.clone());
                place.bin.take(part, count);
                place.owner = place.owner.or(part.exclusive.then_some(&attempt.demand.job));
                place.content.push((attempt.demand, part, count));
                slots -= count;
            }
            index += 1;
        }
        true
    }

    /// Adds the worker with the lowest cost for each slot that it would take.
    fn open(&mut self, attempt: &Attempt<'a>, part: &UnmetPart, spreads: &Spreads<'_>, slots: u32) -> bool {
        let available = self.supplies.iter().enumerate().filter(|(index, _)| self.left[*index] > 0);
        let offers = available.filter_map(|(index, supply)| {
            let place = Place {
                origin: Origin::Supply(index),
                bin: supply.empty_bin(),
                owner: None,
                content: Vec::new(),
            };
            let count = self.allowance(attempt, part, spreads, (self.places.len(), &place)).min(slots);
            Some((supply.cost.checked_div(count.into())?, index, place))
        });
        let Some((_, supply, place)) = offers.min_by_key(|(cost, ..)| *cost) else { return false };
        self.left[supply] -= 1;
        self.places.push(place);
        true
    }

    fn finish(mut self) -> Packing {
        let mut packing = Packing::default();
        // Workers as (supply, slots). Those without spread or exclusive slots may be packed again.
        let (mut fixed, mut movable, mut groups) = (Vec::new(), Vec::new(), Vec::<Group<'_>>::new());
        let mut since = vec![None::<LogicalTime>; self.supplies.len()];
        for place in self.places.iter().filter(|place| !place.content.is_empty()) {
            let supply = match place.origin {
                Origin::Supply(supply) => supply,
                Origin::Registered(id, _) => {
                    packing.claimed.insert(id.clone());
                    if let Some(worker) = self.outlook.state.pools().workers().get(id) {
                        let slots: u32 = place.content.iter().map(|(.., slots)| slots).sum();
                        packing.by_pool.entry(worker.pool.clone()).or_default().waiting_slots += slots;
                    }
                    continue;
                }
            };
            let is_spread = |constraint: &Constraint| matches!(constraint, Constraint::SpreadBy { .. });
            let is_fixed = place
                .content
                .iter()
                .any(|(_, part, _)| part.exclusive || part.constraints.iter().any(is_spread));
            for (demand, part, count) in &place.content {
                let eligible: Vec<bool> = self.supplies.iter().map(|supply| supply.can_serve(part)).collect();
                for (since, _) in since.iter_mut().zip(&eligible).filter(|(_, eligible)| **eligible) {
                    *since = Some(since.map_or(demand.since, |known| known.min(demand.since)));
                }
                if !is_fixed {
                    Group::add(&mut groups, Group { part, eligible, slots: *count });
                }
            }
            if is_fixed {
                fixed.push((supply, place.bin.used));
            } else {
                movable.push((supply, place.bin.used));
                self.left[supply] += 1;
            }
        }
        let cost = movable.iter().map(|(supply, _)| self.supplies[*supply].cost).sum();
        let workers = cheapest::below(cost, groups, self.supplies, self.left).unwrap_or(movable);
        let mut starting: Vec<_> = self.supplies.iter().map(|supply| supply.starting.iter()).collect();
        for (supply, slots) in fixed.into_iter().chain(workers) {
            let share = packing.by_pool.entry(self.supplies[supply].name.clone()).or_default();
            share.waiting_slots += slots;
            share.waiting_since = share.waiting_since.into_iter().chain(since[supply]).min();
            match starting[supply].next() {
                Some(id) => packing.claimed.extend([(*id).clone()]),
                None => share.new_workers += 1,
            }
        }
        packing
    }
}
