//! A forecast of the cluster in which slots end one after another, as they are expected to.
//!
//! Reservations and the expected start of a job both use it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::estimates::{Certainty, Estimates, Lifetime};
use crate::exact::Placed;
use crate::filter::Part;
use crate::forecast::assume_granted;
use crate::placer::{Placer, by_task_manager};
use slotkeeper_state::{Allocation, AllocationId, Forecast, JobId, LogicalTime, State, TaskManagerId, Usage};

/// In a large fleet, a timeline covers only the least loaded TaskManagers, with about so many slots.
const SLOTS_EXAMINED: usize = 8_192;

/// The expected end of slots on one TaskManager.
#[derive(Debug, Clone)]
pub(super) struct End<'a> {
    pub(super) job: &'a JobId,
    pub(super) task_manager: TaskManagerId,
    pub(super) certainty: Certainty,
    pub(super) granted_at: LogicalTime,
    pub(super) at: LogicalTime,
    /// Whether it has outlived its estimate, but not yet twice.
    pub(super) is_late: bool,
    slots: Slots<'a>,
}

#[derive(Debug, Clone)]
enum Slots<'a> {
    Held(&'a Allocation),
    /// Slots that the timeline has granted, and what their queue was charged.
    Assumed(Box<(Part<'a>, Usage)>),
}

/// Services end after all other work.
type Turn = (bool, LogicalTime);

#[derive(Debug, Clone)]
pub(super) struct Timeline<'a> {
    state: &'a State,
    pub(super) future: Forecast,
    all: Vec<End<'a>>,
    /// Positions in `all`.
    to_come: BinaryHeap<Reverse<(Turn, usize)>>,
    ended: Vec<usize>,
    /// The assumed slots of each TaskManager that have not ended.
    assumed: BTreeMap<TaskManagerId, Vec<usize>>,
    /// The held slots of each TaskManager that have ended.
    vacated: BTreeMap<TaskManagerId, Vec<&'a Allocation>>,
}

/// The slots on the TaskManagers that could hold a slot of `parts`.
pub(super) fn slots_in_the_way(placer: &Placer<'_>, parts: &[Part<'_>]) -> Vec<AllocationId> {
    let contexts: Vec<_> = parts.iter().map(|part| placer.context(*part)).collect();
    // Twice the room leaves a choice.
    let mut missing: Vec<u32> = parts.iter().map(|part| part.slots.saturating_mul(2)).collect();
    let mut slots = Vec::new();

    for (shape, group) in placer.capacity.open().iter().chain(placer.capacity.full().iter()) {
        let empty = shape.emptied();
        let rooms: Vec<u32> = parts.iter().map(|part| part.fits(&empty)).collect();
        if rooms.iter().all(|room| *room == 0) {
            continue;
        }

        for (labels, members) in group.by_labels() {
            for id in members.keys().map(|member| &member.task_manager) {
                let has_enough = slots.len() >= SLOTS_EXAMINED;
                let mut is_useful = false;
                for ((context, room), missing) in contexts.iter().zip(&rooms).zip(&mut missing) {
                    let is_wanted = *room > 0 && (*missing > 0 || !has_enough);
                    if is_wanted && context.filter.holds(id, labels) && !context.avoided.is_blocked(id) {
                        *missing = missing.saturating_sub(*room);
                        is_useful = true;
                    }
                }

                if is_useful && let Some(known) = placer.state.task_managers().get(id) {
                    slots.extend(known.slots.allocations());
                } else if has_enough && missing.iter().all(|missing| *missing == 0) {
                    return slots;
                }
            }
        }
    }
    slots
}

/// When a slot is expected to end, and the end that a demand counts on after it has waited so long.
fn expected_end(slot: &Allocation, lifetime: Lifetime, now: LogicalTime, waited_ms: u64) -> [LogicalTime; 2] {
    if slot.lingering.is_some() {
        return [slot.unreachable_until().unwrap_or(now).max(now); 2];
    }
    // The time limit does not run while the agent fetches an image.
    let began = if slot.is_preparing() { now } else { slot.granted_at };
    let lifetime = lifetime.at_age(now.0.saturating_sub(began.0));
    [began.after(lifetime.expected_ms), began.after(lifetime.after_wait(waited_ms))]
}

impl<'a> Timeline<'a> {
    /// A timeline in which only `slots` end, for a demand of `asker` that has waited so long.
    pub(super) fn new(
        (state, now): (&'a State, LogicalTime),
        estimates: &Estimates,
        asker: &JobId,
        slots: impl IntoIterator<Item = AllocationId>,
        waited_ms: u64,
    ) -> Self {
        let (mut all, mut to_come) = (Vec::new(), Vec::new());
        let mut last: Option<(&Allocation, Lifetime)> = None;
        // The room of a victim goes to its asker.
        let held = slots.into_iter().filter_map(|id| state.allocations().get(&id));
        for slot in held.filter(|slot| slot.revocation.is_none()) {
            let limit_of =
                |slot: &Allocation| slot.work.as_ref().map(|work| (work.max_duration_ms, work.is_ranked));
            let known = last.filter(|(other, _)| other.job == slot.job && limit_of(other) == limit_of(slot));
            let Some(lifetime) = known.map(|(_, lifetime)| lifetime).or_else(|| {
                Some(estimates.lifetime(state, &slot.job, state.jobs().get(&slot.job)?, slot.work.as_deref()))
            }) else {
                continue;
            };
            last = Some((slot, lifetime));
            if lifetime.is_service() && slot.job == *asker {
                continue;
            }

            let certainty = if slot.lingering.is_some() { Certainty::Estimate } else { lifetime.certainty };
            let [at, cautious] = expected_end(slot, lifetime, now, waited_ms);
            to_come.push(Reverse(((certainty == Certainty::Service, cautious), all.len())));
            all.push(End {
                job: &slot.job,
                task_manager: slot.task_manager.clone(),
                certainty,
                granted_at: slot.granted_at,
                at,
                is_late: certainty == Certainty::Estimate
                    && now.0.saturating_sub(slot.granted_at.0) / lifetime.expected_ms.max(1) == 1,
                slots: Slots::Held(slot),
            });
        }

        Self {
            state,
            future: Forecast::of(state),
            all,
            to_come: to_come.into(),
            ended: Vec::new(),
            assumed: BTreeMap::new(),
            vacated: BTreeMap::new(),
        }
    }

    /// What has ended so far, in order.
    pub(super) fn ended(&self) -> impl DoubleEndedIterator<Item = &End<'a>> {
        self.ended.iter().map(|index| &self.all[*index])
    }

    /// Ends all slots but those of services.
    pub(super) fn end_all_tasks(&mut self) {
        while self.to_come.peek().is_some_and(|Reverse(((is_service, _), _))| !is_service) {
            self.end_next();
        }
    }

    /// Ends slots until `is_enough` holds, and returns whether it does. To save time, it asks only once the
    /// fleet has room for each of `parts` alone.
    pub(super) fn advance_until(
        &mut self,
        placer: &Placer<'_>,
        parts: &[Part<'_>],
        is_enough: impl Fn(&Forecast) -> bool,
    ) -> bool {
        let lack = |part: &Part<'_>| {
            part.slots.saturating_sub(placer.on(&self.future).context(*part).slots_possible(part.slots))
        };
        let mut missing: Vec<u32> = parts.iter().map(lack).collect();

        while missing.iter().any(|missing| *missing > 0) || !is_enough(&self.future) {
            let Some(&Reverse((turn, _))) = self.to_come.peek() else { return false };
            while let Some(&Reverse((_, index))) = self.to_come.peek().filter(|next| next.0.0 == turn) {
                let before = self.rooms(index, parts);
                self.end_next();
                for ((missing, before), after) in missing.iter_mut().zip(before).zip(self.rooms(index, parts))
                {
                    *missing = missing.saturating_sub(after.saturating_sub(before));
                }
                // Equal estimates of different jobs are a coincidence, and so are those of services.
                let End { certainty, job, .. } = &self.all[index];
                let is_same_job = self.to_come.peek().is_some_and(|next| self.all[next.0.1].job == *job);
                if *certainty == Certainty::Service || (*certainty == Certainty::Estimate && !is_same_job) {
                    break;
                }
            }
        }
        true
    }

    /// How many slots of each part fit on the TaskManager of an end.
    fn rooms(&self, index: usize, parts: &[Part<'_>]) -> smallvec::SmallVec<u32, 2> {
        let seat = self.future.indexes().capacity().seat(&self.all[index].task_manager);
        parts.iter().map(|part| seat.map_or(0, |seat| part.fits(&seat.shape))).collect()
    }

    fn end_next(&mut self) {
        let Some(Reverse((_, index))) = self.to_come.pop() else { return };
        self.ended.push(index);
        let End { job, task_manager: id, slots, .. } = &self.all[index];

        let cost = match slots {
            Slots::Held(slot) => {
                self.vacated.entry(id.clone()).or_default().push(slot);
                return self.future.assume_end(slot);
            }
            Slots::Assumed(assumed) => &assumed.1,
        };

        // Assumed slots have no devices by name, so the TaskManager is filled again without them.
        let others = self.assumed.entry(id.clone()).or_default();
        others.retain(|other| *other != index);
        let Some(seat) = self.state.indexes().capacity().seat(id) else { return };
        let vacated = self.vacated.get(id).into_iter().flatten();
        let mut shape = vacated.fold((*seat.shape).clone(), |shape, slot| shape.without(slot));
        for other in others.iter() {
            if let Slots::Assumed(assumed) = &self.all[*other].slots {
                shape = assumed.0.placed_on(&shape, assumed.0.slots).unwrap_or(shape);
            }
        }
        self.future.assume_release(job, id, shape, cost);
    }

    /// Grants `placed` at `now`. The slots end after `lifetime`.
    pub(super) fn grant(
        &mut self,
        parts: &[Part<'a>],
        placed: &Placed,
        now: LogicalTime,
        lifetime: Lifetime,
    ) {
        let at = now.after(lifetime.expected_ms);
        for (position, placements) in placed {
            for (id, slots) in by_task_manager(placements) {
                let part = Part { slots, ..parts[*position] };
                let seat = self.future.indexes().capacity().seat(id);
                let cost = seat.and_then(|seat| part.cost_on(&seat.shape, slots)).unwrap_or_default();

                self.to_come.push(Reverse(((lifetime.is_service(), at), self.all.len())));
                self.assumed.entry(id.clone()).or_default().push(self.all.len());
                self.all.push(End {
                    job: part.job,
                    task_manager: id.clone(),
                    certainty: lifetime.certainty,
                    granted_at: now,
                    at,
                    is_late: false,
                    slots: Slots::Assumed(Box::new((part, cost))),
                });
            }
        }
        assume_granted(&mut self.future, parts, placed);
    }
}
