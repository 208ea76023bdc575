//! Slot accounting: the only code that creates and ends allocations.
//!
//! - A validated slot can always be taken.
//! - Slot, free capacity, generation, job, requirement, queue and indexes change together, in O(log n) each.
//!
//! The state is not observable in the middle of a command. So only ordered effects (ids, tokens, events,
//! history) happen slot by slot, and shared updates happen once per command.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Transaction;
use super::placing::{MostlyOne, PlannedPlace, PlannedSlot, PlannedSlots};
use super::workload::attempts::TaskEnd;
use crate::allocation::{Allocation, AllocationPhase, EndReason, EndedAllocation};
use crate::collections::cow_map::CowMap;
use crate::event::Event;
use crate::ids::{AllocationId, Generation, JobId, LogicalTime, RequirementName, Revision, TaskManagerId};
use crate::indexes::PendingRequirement;
use crate::job::{Job, RequirementState};
use crate::limits;
use crate::resources::Usage;
use crate::task_manager::{Condition, TaskManager};
use crate::{FeatureLevel, QueueName};

/// An allocation that has just been taken out of the state.
type Ended = (AllocationId, Arc<Allocation>);

/// An allocation that has just begun: the number of its place, its slot there, its id.
type Taken = (usize, u32, AllocationId);

impl Transaction<'_> {
    /// Takes planned slots for a job, in order, and returns the result of `answer` for each.
    pub(super) fn take_slots<T>(
        &mut self,
        job: &JobId,
        requirement: Option<&RequirementName>,
        mut planned: PlannedSlots,
        answer: impl Fn(AllocationId, &Allocation, &PlannedPlace) -> T,
    ) -> Vec<T> {
        let (known, _) = self.state.jobs.finder().find(job).expect("slots are planned for a known job");
        let job = known.clone();
        planned.work = planned.work.take().map(|work| self.with_default_keep_for(work));
        let mut tasks = self.assign_tasks(&job, requirement.is_some(), &mut planned).into_iter();
        self.avoid_vacated_slots(&mut planned);
        let PlannedSlots { slots, places, usage, cost, work } = planned;
        self.note_wait(
            &job,
            requirement,
            usage.slots,
            work.as_ref().is_some_and(|work| work.launch.is_some()),
        );
        let mut taken: MostlyOne<Taken> = MostlyOne::with_capacity(slots.len());
        let mut begun = MostlyOne::with_capacity(slots.len());
        let mut answers = Vec::with_capacity(slots.len());
        self.events.reserve(slots.len());
        for (position, slot) in slots.into_iter().enumerate() {
            let place = places.get(slot.place).expect("a planned slot has its place");
            let id = self.mint_allocation_id();
            taken.push((slot.place, slot.slot_index, id));
            let replica = requirement
                .and_then(|name| self.begin_replica((&job, name), work.as_deref(), &place.id, position));
            let allocation = Allocation {
                work: work.clone(),
                replica: replica.map(Arc::new),
                task: tasks.next().map(Arc::new),
                ..self.begin_allocation(id, (&job, requirement), place, slot)
            };
            self.state.indexes.add_allocation(id, &allocation);
            if let Some(task) = allocation.batch_task() {
                self.change_batch(&job, |batch| {
                    batch.running.insert(task.index, id);
                    batch.task_managers.insert(place.id.clone(), allocation.fencing_token);
                });
            }
            answers.push(answer(id, &allocation, place));
            begun.push((id, Arc::new(allocation)));
        }
        self.state.indexes.unconfirmed.extend(begun.iter().map(|(id, _)| (*id, ())));
        self.state.allocations.extend(begun);
        if !taken.is_empty() {
            self.enter(&job, requirement, &taken, &usage, &cost);
            let owner = work.is_some_and(|work| work.exclusive).then_some(&job);
            // Stable, so the slots of each stay in order.
            taken.sort_by_key(|(place, ..)| *place);
            self.fill(&places, &taken, owner);
        }
        answers
    }

    /// Charges new allocations to their job, requirement and queues.
    fn enter(
        &mut self,
        id: &JobId,
        requirement: Option<&RequirementName>,
        taken: &[Taken],
        usage: &Usage,
        cost: &Usage,
    ) {
        let ids = || taken.iter().map(|(_, _, id)| *id);
        let queue = self.change_job(id, |job| {
            job.usage = job.usage.checked_add(usage).expect("the sums were checked");
            job.allocations.extend(ids());
        });
        self.charge_queues(id, queue, |used| used.checked_add(cost));
        if let Some(name) = requirement {
            self.change_requirement(id, name, |line| {
                let is_of_good_version = line.restored().is_some();
                line.granted.extend(ids());
                if is_of_good_version {
                    line.note_restored(ids());
                } else {
                    line.note_replacements(ids());
                }
            });
        }
    }

    /// The record of a planned slot, with the next token, and the event that tells of it.
    fn begin_allocation(
        &mut self,
        id: AllocationId,
        (job, requirement): (&JobId, Option<&RequirementName>),
        place: &PlannedPlace,
        slot: PlannedSlot,
    ) -> Allocation {
        let PlannedSlot { slot_index, profile, devices, .. } = slot;
        let fencing_token = self.state.counters.fencing_token.next();
        self.state.counters.fencing_token = fencing_token;
        self.events.push(Event::AllocationGranted {
            id,
            job: job.clone(),
            task_manager: place.id.clone(),
            slot_index,
            fencing_token,
        });
        Allocation {
            job: job.clone(),
            task_manager: place.id.clone(),
            slot_index,
            profile,
            fencing_token,
            phase: AllocationPhase::Pending,
            requirement: requirement.cloned(),
            granted_at: self.state.now,
            granted_in: self.revision,
            work: None,
            revocation: None,
            devices,
            lingering: None,
            task: None,
            replica: None,
        }
    }

    /// Records the taken slots on each TaskManager. Every place has at least one, and `taken` is sorted by
    /// place.
    fn fill(&mut self, places: &[PlannedPlace], taken: &[Taken], owner: Option<&JobId>) {
        let generation = self.generation();
        let mut reseating = self.state.indexes.capacity.reseating();
        for (place, slots) in places.iter().zip(taken.chunk_by(|(left, ..), (right, ..)| left == right)) {
            let record = to_change(&mut self.state.task_managers, &place.id, generation);
            for (_, slot_index, id) in slots {
                let before = record.slots.insert(*slot_index, *id);
                assert!(before.is_none(), "a planned slot is free");
            }
            record.free.clone_from(&place.free);
            record.status.device_room.clone_from(&place.device_room);
            if owner.is_some() && record.status.owner.is_none() {
                record.status.owner = owner.cloned();
                record.status.whole_charge = place.whole_charge.clone().map(Arc::new);
            }
            reseating.update(&place.id, record);
        }
        reseating.finish();
    }

    /// Ends a living allocation. A TaskManager that drains is drained when its last one ends.
    pub(super) fn end_allocation(&mut self, id: AllocationId, reason: EndReason) {
        self.end_allocations([id], &reason);
    }

    /// Ends all of `ids`, each of which lives and is there once, in this order for one reason.
    pub(super) fn end_allocations(
        &mut self,
        ids: impl IntoIterator<Item = AllocationId>,
        reason: &EndReason,
    ) {
        self.end_allocations_with(ids, reason, TaskEnd::default());
    }

    /// As [`Self::end_allocations`], with what the caller knows about the tasks among them.
    pub(super) fn end_allocations_with(
        &mut self,
        ids: impl IntoIterator<Item = AllocationId>,
        reason: &EndReason,
        task_end: TaskEnd<'_>,
    ) {
        let ended: MostlyOne<Ended> = ids.into_iter().map(|id| (id, self.take_out(id))).collect();
        let is_same_line = |(_, left): &Ended, (_, right): &Ended| {
            left.job == right.job && left.requirement == right.requirement
        };
        ended.chunk_by(is_same_line).for_each(|ended| self.credit(ended));
        // Re-index each TaskManager only once, with its last freed slot.
        let mut later = BTreeSet::new();
        let mut is_last: MostlyOne<bool> = ended
            .iter()
            .rev()
            .map(|(_, allocation)| ended.len() == 1 || later.insert(&allocation.task_manager))
            .collect();
        for (id, allocation) in &ended {
            let is_last = is_last.pop().expect("there is one for each");
            let is_drained = self.vacate(allocation, is_last);
            self.tell_end(*id, allocation, reason);
            self.note_task_end(*id, allocation, reason, task_end);
            self.note_replica_end(allocation, reason);
            self.end_bound_leases(*id, matches!(reason, EndReason::Exited { .. }));
            if is_drained && *reason != EndReason::TaskManagerLeft {
                self.set_condition(&allocation.task_manager, Condition::Drained);
            }
        }
    }

    fn take_out(&mut self, id: AllocationId) -> Arc<Allocation> {
        let allocation = self.state.allocations.remove(&id).expect("only living allocations are ended");
        self.remove_allocation_token(id);
        self.state.indexes.remove_allocation(id, &allocation);

        if allocation.phase == AllocationPhase::Pending {
            self.state.indexes.unconfirmed.remove(&id);
        }
        allocation
    }

    /// Gives back what slots of one job and one requirement cost.
    fn credit(&mut self, ended: &[Ended]) {
        let Some((_, first)) = ended.first() else { return };
        let is_charged = |allocation: &&Arc<Allocation>| {
            self.state
                .task_managers
                .get(&allocation.task_manager)
                .is_some_and(|known| known.status.whole_charge.is_none())
        };
        let mut charged = ended.iter().map(|(_, allocation)| allocation).filter(is_charged);
        let refund =
            charged.try_fold(Usage::default(), |sum, allocation| sum.checked_with(&allocation.profile));
        let queue = self.change_job(&first.job, |job| {
            for (id, allocation) in ended {
                job.usage =
                    job.usage.checked_without(&allocation.profile).expect("what was charged can be credited");
                job.allocations.remove(id);
            }
        });
        self.charge_queues(&first.job, queue, |used| used.checked_sub(refund.as_ref()?));
        if let Some(name) = &first.requirement {
            self.change_requirement(&first.job, name, |line| {
                for (id, _) in ended {
                    line.granted.remove(id);
                    line.moves.planned.remove(id);
                }
            });
        }
    }

    /// Frees the slot on its TaskManager; says whether that was the last one that a drain waited for.
    /// `is_last` if the command frees no more there, so that the index can follow.
    fn vacate(&mut self, allocation: &Allocation, is_last: bool) -> bool {
        let generation = self.generation();
        let record = to_change(&mut self.state.task_managers, &allocation.task_manager, generation);
        record.slots.remove(allocation.slot_index);
        if let Some(shares) = &allocation.devices {
            record.status.device_room = record.status.device_room.without(shares);
        }
        let free = record.free.checked_add(&allocation.profile_without_devices());
        record.free = free.expect("what was taken from the total fits into it");
        let refund = record.status.whole_charge.take_if(|_| record.slots.is_empty());
        if record.slots.is_empty() {
            record.status.owner = None;
            let id = &allocation.task_manager;
            match record.condition {
                Condition::Draining { deadline: Some(at) } => {
                    self.state.indexes.drains.remove(&(at, id.clone()));
                }
                Condition::Lost { since } => {
                    self.state.indexes.lost.insert((since, id.clone()));
                }
                _ => {}
            }
        }
        if is_last {
            self.state.indexes.capacity.update_slots(&allocation.task_manager, record);
        }
        let is_drained = is_drained(record);
        if let Some(whole) = refund {
            let queue =
                self.state.jobs.get(&allocation.job).expect("an allocation's job is known").queue.clone();
            self.charge_queues(&allocation.job, queue, |used| used.checked_sub(&whole));
        }
        is_drained
    }

    fn tell_end(&mut self, id: AllocationId, allocation: &Allocation, reason: &EndReason) {
        let Allocation { job, task_manager, slot_index, fencing_token, .. } = allocation;
        self.events.push(Event::AllocationEnded {
            id,
            job: job.clone(),
            task_manager: task_manager.clone(),
            reason: reason.clone(),
        });
        self.remember_ended(EndedAllocation {
            id,
            job: job.clone(),
            task_manager: task_manager.clone(),
            slot_index: *slot_index,
            fencing_token: *fencing_token,
            reason: reason.clone(),
            ended_at: self.state.now,
            ended_in: self.revision,
        });
    }

    /// Turns a TaskManager that drains and holds nothing into a drained one.
    pub(super) fn finish_drain(&mut self, id: &TaskManagerId) {
        if self.state.task_managers.get(id).is_some_and(|record| is_drained(record)) {
            self.set_condition(id, Condition::Drained);
        }
    }

    fn mint_allocation_id(&mut self) -> AllocationId {
        let counter =
            self.state.counters.allocation.checked_add(1).expect("a 64-bit counter is never exhausted");
        self.state.counters.allocation = counter;
        AllocationId::minted(self.state.cluster.expect("a session in force belongs to a cluster"), counter)
    }

    /// Changes the use of `leaf`, of its ancestors, and of the owner of `job`.
    fn charge_queues(&mut self, job: &JobId, leaf: QueueName, change: impl Fn(&Usage) -> Option<Usage>) {
        self.charge_owner(job, &leaf, &change);
        let is_metered = self.state.feature_level >= FeatureLevel::TWO;
        let mut next = Some(leaf);
        while let Some(name) = next {
            let queue = self
                .state
                .queues
                .get_mut(&name)
                .expect("a job with slots has a queue, and its ancestors exist");
            if is_metered {
                queue.meter.advance(&queue.used, self.state.now);
            }
            queue.used = change(&queue.used).expect("a charge was checked, and a credit was charged");
            next = queue.policy.parent.clone();
        }
    }

    /// Changes what a job holds, and returns its queue.
    fn change_job(&mut self, id: &JobId, change: impl FnOnce(&mut Job)) -> QueueName {
        let job = Arc::make_mut(self.state.jobs.get_mut(id).expect("an allocation's job is known"));
        let was_running = job.usage.slots > 0;
        change(job);
        let is_running = job.usage.slots > 0;
        if is_running != was_running {
            self.state.indexes.change_load(&job.queue, |load| {
                load.running_jobs = load.running_jobs + u64::from(is_running) - u64::from(was_running)
            });
            self.state.indexes.update_ended_run(id, job);
        }
        job.queue.clone()
    }

    /// Changes the slots or moves of a requirement, if the job still has it.
    pub(super) fn change_requirement(
        &mut self,
        id: &JobId,
        name: &RequirementName,
        change: impl FnOnce(&mut RequirementState),
    ) {
        let job = Arc::make_mut(self.state.jobs.get_mut(id).expect("an allocation's job is known"));
        let Some(line) = job.requirements.get_mut(name) else { return };
        let before = line.pending();
        change(line);
        line.update_moves();
        if line.rollout.is_some() {
            self.changed_rollouts.insert((id.clone(), name.clone()));
        }
        self.note_pending(id, name, before);
    }

    /// Updates the indexes for a requirement that had `before` pending slots. One that was already waiting
    /// keeps its place in the order, and a batch keeps that of its submission.
    pub(super) fn note_pending(&mut self, id: &JobId, name: &RequirementName, before: u32) {
        let (now, revision) = (self.state.now, self.revision);
        let is_level_4 = self.state.feature_level() >= FeatureLevel::FOUR;
        let job = Arc::make_mut(self.state.jobs.get_mut(id).expect("it was just changed"));
        let keeps_its_place = is_level_4 && job.batch.is_some();
        let line = job.requirements.get_mut(name).expect("it was just changed");

        let (before, after) = (u64::from(before), u64::from(line.pending()));
        self.state
            .indexes
            .change_load(&job.queue, |load| load.pending_slots = load.pending_slots + after - before);
        let (has_waited, waits) = (before > 0, after > 0);
        if !has_waited {
            let place = if keeps_its_place { line.pending_in } else { revision };
            wait_from(line, now, place);
        }
        if waits == has_waited {
            return;
        }

        let is_only_waiting_line = job.pending() == after;
        if is_only_waiting_line {
            self.state.indexes.change_load(&job.queue, |load| {
                load.waiting_jobs = load.waiting_jobs + u64::from(waits) - u64::from(has_waited);
            });
        }

        let line = job.requirements.get(name).expect("it was just changed");
        let entry = PendingRequirement::of(id, job, line);
        let pending = &mut self.state.indexes.pending;
        if waits {
            pending.insert(entry);
        } else {
            pending.remove(&entry);
        }
    }

    fn remember_ended(&mut self, ended: EndedAllocation) {
        let ended = Arc::new(ended);
        self.state.indexes.ended_by_id.insert(ended.id, ended.clone());
        self.state.ended.push_back(ended);
        if self.state.ended.len() > limits::ENDED_ALLOCATIONS_MAX {
            let oldest = self.state.ended.pop_front().expect("more than the maximum is more than none");
            self.state.indexes.ended_by_id.remove(&oldest.id);
        }
    }
}

/// The record of a TaskManager whose slots change in `generation`.
fn to_change<'a>(
    task_managers: &'a mut CowMap<TaskManagerId, Arc<TaskManager>>,
    id: &TaskManagerId,
    generation: Generation,
) -> &'a mut TaskManager {
    let record = Arc::make_mut(task_managers.get_mut(id).expect("an allocation's TaskManager is known"));
    record.generation = generation;
    record
}

fn is_drained(record: &TaskManager) -> bool {
    matches!(record.condition, Condition::Draining { .. })
        && record.slots_used() == 0
        && !record.status.reports_held
}

/// Sets the age of a requirement that lacks slots from now on; a requirement that lacks none keeps its last
/// age.
pub(super) fn wait_from(line: &mut RequirementState, now: LogicalTime, revision: Revision) {
    if line.pending() > 0 {
        line.pending_since = now;
        line.pending_in = revision;
    }
}
