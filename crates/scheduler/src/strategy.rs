//! The `Strategy` trait: picks one TaskManager from the candidates for the next slot.
//!
//! - Candidates are ordered by load and already filtered by capacity, queue, constraints and preferences.
//! - The strategy is called for each slot that its batch hint does not settle, and sees the earlier slots.
//! - It must depend only on the `View`, so that the same state gives the same decision.
//!
//! To add one, implement `Strategy` and register it in `Registry`. `strategies/` has short examples,
//! and `tests/placement/fixtures.rs` has an external one.

use std::cmp::Ordering;
use std::iter::Peekable;

pub use crate::candidate::{BatchHint, Candidate};
use crate::context::{PlacementContext, Score};
use crate::filter::PendingDemand;
use crate::workload::Estimate;
use slotkeeper_state::{Allocation, DeviceDemand, JobId, Labels, ResourceProfile, TaskManagerId};

/// Decides where the next slot goes.
pub trait Strategy: Send + Sync {
    /// Its name in requests and settings; a valid [`StrategyName`](slotkeeper_state::StrategyName), unique in
    /// a registry.
    fn name(&self) -> &'static str;

    /// One of the candidates of the view; `None` leaves the slot and all further ones without a place.
    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>>;

    /// How it rates a candidate, for dry runs; the lowest is its choice. `None` if it does not score.
    fn score(&self, _view: &View<'_>, _candidate: Candidate<'_>) -> Option<i64> {
        None
    }

    /// Where the slots after a choice go, if that can be said beforehand. It spares the walk for each, and
    /// changes nothing.
    fn batch_hint(&self) -> BatchHint {
        BatchHint::PerSlot
    }
}

/// In which direction a walk goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The least loaded first.
    LeastLoaded,
    /// The most loaded first.
    MostLoaded,
}

/// What a strategy sees.
#[derive(Debug, Clone, Copy)]
pub struct View<'v> {
    context: &'v PlacementContext<'v>,
    slots_left: u32,
}

impl<'v> View<'v> {
    pub(crate) fn new(context: &'v PlacementContext<'v>, slots_left: u32) -> Self {
        Self { context, slots_left }
    }

    /// How many slots of the request have no place yet; at least one.
    pub fn slots_left(&self) -> u32 {
        self.slots_left
    }

    /// What the slot must have; `None` is the default slot of the TaskManager.
    pub fn wanted(&self) -> Option<&'v ResourceProfile> {
        self.context.filter.wanted
    }

    /// The devices that the slot must have, if any.
    pub fn devices(&self) -> Option<&'v DeviceDemand> {
        self.context.filter.part.devices()
    }

    /// How many more slots a candidate takes without two of this request on one device.
    pub(crate) fn room_apart(&self, candidate: Candidate<'_>) -> u32 {
        let part = &self.context.filter.part;
        let room = part.fits(candidate.shape);
        let before = self.context.capacity.seat(candidate.id());
        let Some((devices, before)) = part.devices().zip(before) else { return room };
        let given = candidate.slots_used().saturating_sub(before.shape.slots_used());
        room.min(before.shape.devices().slots_apart(devices).saturating_sub(given))
    }

    pub(crate) fn lowest(&self, score: &impl Score) -> Option<Candidate<'v>> {
        self.context.lowest(score, self.slots_left)
    }

    pub(crate) fn score(&self, score: &impl Score, candidate: Candidate<'_>) -> Option<i64> {
        self.context.score(score, candidate)
    }

    /// Grows with the kinds of scarce resources that the slot would not use.
    pub(crate) fn penalty(&self, candidate: Candidate<'_>) -> i64 {
        self.context.penalty(candidate.shape)
    }

    /// 0 unless another TaskManager has fewer scarce resources that the slot would not use.
    pub(crate) fn extra_penalty(&self, candidate: Candidate<'_>) -> i64 {
        self.context.extra_penalty(candidate.shape)
    }

    /// The TaskManager of each slot of the job, those of this request included.
    pub(crate) fn job_hosts(&self) -> impl Iterator<Item = &'v TaskManagerId> + use<'v> {
        let placed = self.context.placed().iter().map(|placement| &placement.task_manager);
        placed.chain(self.job_slots().map(|(slot, _)| &slot.task_manager))
    }

    /// What recent arrivals say about later demand. Outside a [`Scheduler`](crate::Scheduler) there were
    /// none.
    pub(crate) fn estimate(&self) -> &'v Estimate {
        static NOTHING: std::sync::LazyLock<Estimate> = std::sync::LazyLock::new(Estimate::default);
        let filter = &self.context.filter;
        filter.waiting.map_or(&NOTHING, |waiting| waiting.workload().estimate(filter.state))
    }

    /// The job that asks.
    pub fn job_id(&self) -> &'v JobId {
        self.context.filter.part.job
    }

    /// The allocations that the job held before this request, each with the labels of its TaskManager.
    pub fn job_slots(&self) -> impl Iterator<Item = (&'v Allocation, &'v Labels)> + use<'v> {
        let state = self.context.filter.state;
        let held = state.jobs().get(self.job_id()).into_iter().flat_map(|job| job.allocations.iter());
        held.filter_map(move |id| {
            let allocation = state.allocations().get(id)?;
            Some((&**allocation, &state.task_managers().get(&allocation.task_manager)?.labels))
        })
    }

    /// The labels of the TaskManager of each slot that this request has got so far.
    pub fn placed(&self) -> impl Iterator<Item = &'v Labels> + use<'v> {
        let capacity = self.context.capacity;
        self.context
            .placed()
            .iter()
            .filter_map(move |placement| Some(&*capacity.seat(&placement.task_manager)?.labels))
    }

    /// All waiting demand, this request included. Empty outside a [`Scheduler`](crate::Scheduler).
    pub fn pending(&self) -> impl Iterator<Item = PendingDemand<'v>> + use<'v> {
        let state = self.context.filter.state;
        self.context.filter.waiting.into_iter().flat_map(move |waiting| waiting.demands(state))
    }

    /// One of the settings' `strategy_parameters`.
    pub fn parameter(&self, name: &str) -> Option<&'v str> {
        let parameters = &self.context.filter.state.settings().scheduling.strategy_parameters;
        parameters.iter().find(|(key, _)| key.as_str() == name).map(|(_, value)| value.as_str())
    }

    /// Every candidate, for a strategy that chooses by labels or names. It costs time in proportion to the
    /// fleet, and does not go with [`BatchHint::RoundRobin`].
    pub fn all_candidates(&self) -> impl Iterator<Item = Candidate<'v>> + use<'v> {
        self.context.all()
    }

    /// The TaskManager that got the last slot of this request, if it takes another.
    pub fn last(&self) -> Option<Candidate<'v>> {
        self.context.last()
    }

    /// One candidate from each group of TaskManagers that differ only in names and labels: the first by
    /// labels and name. Ordered by load, then offer and usage. The iterator is lazy.
    pub fn candidates(&self, order: Order) -> impl Iterator<Item = Candidate<'v>> + use<'v> {
        let settled = Directed { candidates: self.context.settled(), order }.peekable();
        let moved = Directed { candidates: self.context.moved(), order }.peekable();
        Merged { settled, moved, order }
    }
}

/// A walk in one of the two directions.
struct Directed<I> {
    candidates: I,
    order: Order,
}

impl<I: DoubleEndedIterator> Iterator for Directed<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        match self.order {
            Order::LeastLoaded => self.candidates.next(),
            Order::MostLoaded => self.candidates.next_back(),
        }
    }
}

/// Two walks as one.
struct Merged<A: Iterator, B: Iterator> {
    settled: Peekable<A>,
    moved: Peekable<B>,
    order: Order,
}

impl<'v, A, B> Iterator for Merged<A, B>
where
    A: Iterator<Item = Candidate<'v>>,
    B: Iterator<Item = Candidate<'v>>,
{
    type Item = Candidate<'v>;

    fn next(&mut self) -> Option<Candidate<'v>> {
        let (Some(settled), Some(moved)) = (self.settled.peek(), self.moved.peek()) else {
            return self.settled.next().or_else(|| self.moved.next());
        };
        let by_shape = match self.order {
            Order::LeastLoaded => settled.shape.cmp(moved.shape),
            Order::MostLoaded => moved.shape.cmp(settled.shape),
        };
        match by_shape.then_with(|| (settled.labels, settled.member).cmp(&(moved.labels, moved.member))) {
            Ordering::Greater => self.moved.next(),
            Ordering::Less | Ordering::Equal => self.settled.next(),
        }
    }
}
