//! The agent's slot state machine: decides which work to start, stop and report.
//!
//! It is pure (no I/O, clock or waiting) and turns events into `Effect`s.
//!
//! - Within a registration, an older generation is rejected.
//! - A slot rejects any fencing token that is not above the highest it has seen.
//! - A slot's stop completes before other work starts in it, or on resources that the stopping work still
//!   has.
//! - Abandoned work (failed, exited, or stopped by lease expiry or shutdown) is never restarted. It is
//!   reported until the cluster withdraws it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slotkeeper_api::capacity::task_managers::{FailureCause, StuckSlot};
use slotkeeper_api::ids::AllocationId;
use slotkeeper_api::workload::attempts::ProcessEnd;
use slotkeeper_api::workload::launch::Exit;
use uuid::Uuid;

use crate::capacity::Amounts;
use crate::launch::Adopted;
use crate::report::{EXITS_MAX, GivenUp, Report};
use crate::work::{StopReason, StopTerms, Work};

mod delay;
mod ends;
mod reconcile;
#[cfg(test)]
mod tests;

/// What the agent must do next.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Start this work; its slot is clean.
    Start(Arc<Work>),
    /// Stop this work; a start that is still under way is broken off first.
    Stop(Arc<Work>, StopReason),
    /// The last stop failed: stop it again after a pause.
    StopAgain(Arc<Work>, StopReason),
}

/// The result of applying an assignment list from the cluster.
#[derive(Debug, Clone, PartialEq)]
pub enum AssignmentResult {
    /// The list is current. The caller must perform these effects.
    Applied(Vec<Effect>),
    /// The list is of an older generation, or of another registration.
    Refused,
}

/// Where the work of a slot is.
#[derive(Debug, Clone, PartialEq)]
pub enum Phase {
    /// Nothing runs; the slot is clean.
    Idle,
    /// The start is under way.
    Starting(Arc<Work>),
    /// It runs.
    Running(Arc<Work>),
    /// The stop is under way. Once a stop has failed the slot is stuck, and takes nothing new.
    Stopping {
        /// What is being stopped.
        work: Arc<Work>,
        /// Why the work is stopped.
        reason: StopReason,
        /// The message of the first stop that failed.
        failure: Option<String>,
    },
}

impl Phase {
    /// What occupies the slot.
    pub fn work(&self) -> Option<&Arc<Work>> {
        match self {
            Self::Idle => None,
            Self::Starting(work) | Self::Running(work) | Self::Stopping { work, .. } => Some(work),
        }
    }
}

#[derive(Debug, Clone)]
struct Slot {
    phase: Phase,
    highest_token: Option<u64>,
}

/// A registration: the epoch and the newest generation taken within it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Registration {
    /// The registration's number.
    pub epoch: u64,
    /// The generation of the desired work.
    pub generation: u64,
}

/// What outlives the lease and its `keep_for`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OutageRules {
    /// How long launched work may stay frozen.
    pub(crate) frozen_max: Duration,
    pub(crate) hooks_run_nothing: bool,
}

impl OutageRules {
    fn must_stop(self, work: &Work, overdue: Duration) -> bool {
        if work.is_launched() {
            return work.keep_for().saturating_add(self.frozen_max) <= overdue;
        }
        !self.hooks_run_nothing && work.keep_for() <= overdue
    }
}

/// All slots of the agent.
#[derive(Debug, Clone, Default)]
pub struct Slots {
    /// All resources of the TaskManager.
    total: Amounts,
    outage_rules: OutageRules,
    registration: Option<Registration>,
    desired: BTreeMap<Uuid, Arc<Work>>,
    slots: BTreeMap<u32, Slot>,
    /// Desired work that will not be started (again), with the reason that the cluster is told.
    given_up: BTreeMap<Uuid, GivenUp>,
    /// Desired work whose process has ended by itself.
    exited: BTreeMap<Uuid, Exit>,
    /// The ends of tasks that the cluster has not taken yet, desired or not.
    ends: BTreeMap<Uuid, ProcessEnd>,
    /// Those of `ends` that wait for the upload of their required results.
    storing: BTreeSet<Uuid>,
    /// The uploads that the agent has yet to start.
    to_store: Vec<Uuid>,
    /// Of desired work.
    notices: BTreeMap<Uuid, StopTerms>,
    /// What the cluster has taken of the reports under this registration.
    acknowledged: Report,
    /// Whether work may start: there is a lease, and the TaskManager does not leave.
    admits: bool,
    leaving: bool,
    /// Whether it leaves its launched work to the next agent.
    is_detaching: bool,
    awaited_stops: u64,
}

impl Slots {
    /// Clean slots that share these resources.
    pub(crate) fn new(total: Amounts, outage_rules: OutageRules) -> Self {
        Self { total, outage_rules, ..Self::default() }
    }

    /// Takes over the work of an earlier agent. The first registration says what of it is still wanted.
    pub(crate) fn adopt(&mut self, adopted: Adopted) {
        for work in adopted.running {
            let index = work.slot_index;
            let highest_token = Some(work.fencing_token);
            let work = Arc::new(work);
            self.desired.insert(work.allocation_id, Arc::clone(&work));
            self.slots.insert(index, Slot { phase: Phase::Running(work), highest_token });
        }

        for exited in adopted.exited.into_iter().chain(adopted.crashed) {
            self.note_end(exited, None);
        }
        self.given_up.extend(adopted.expired.into_iter().map(|id| (id, lease_expired())));
    }

    /// Applies the assignments in the answer to a registration. They are authoritative, so any generation is
    /// accepted.
    pub fn registered(&mut self, registration: Registration, allocations: Vec<Work>) -> Vec<Effect> {
        self.acknowledged = Report::default();
        self.registration = Some(registration);
        self.replace_desired(allocations)
    }

    /// The cluster does not know the registration any more. What runs goes on until the next registration
    /// says otherwise; nothing starts before.
    pub fn registration_lost(&mut self, epoch: u64) {
        if self.registration.is_some_and(|current| current.epoch == epoch) {
            self.registration = None;
        }
    }

    /// Another process has registered with this TaskManager's id: nothing is wanted here any more.
    pub fn displaced(&mut self) -> Vec<Effect> {
        self.registration = None;
        self.admits = false;
        self.replace_desired(Vec::new())
    }

    /// Applies the list of allocations from a heartbeat or a long poll, unless its `version` is stale.
    pub fn apply_assignments(&mut self, version: Registration, allocations: Vec<Work>) -> AssignmentResult {
        match &mut self.registration {
            Some(current) if current.epoch == version.epoch && current.generation <= version.generation => {
                current.generation = version.generation;
                AssignmentResult::Applied(self.replace_desired(allocations))
            }
            _ => AssignmentResult::Refused,
        }
    }

    /// Makes `allocations` the desired work.
    fn replace_desired(&mut self, mut allocations: Vec<Work>) -> Vec<Effect> {
        if self.total.has_gpus() {
            allocations.iter_mut().for_each(Work::hide_gpus);
            crate::launch::note_gang_gpus(&mut allocations);
        }

        self.desired = allocations.into_iter().map(|work| (work.allocation_id, Arc::new(work))).collect();
        let desired = &self.desired;
        self.notices = desired.iter().filter_map(|(id, work)| Some((*id, work.stop_terms()?))).collect();

        // Work that the cluster no longer lists needs no report.
        self.given_up.retain(|id, _| desired.contains_key(id));
        self.exited.retain(|id, _| desired.contains_key(id));
        self.acknowledged.exited.retain(|id, _| desired.contains_key(id));
        self.acknowledged.started.retain(|id| desired.contains_key(id));
        self.acknowledged.failed.retain(|id, _| desired.contains_key(id));
        self.reconcile()
    }

    /// The lease holds (again): work may start.
    pub fn admit(&mut self) -> Vec<Effect> {
        self.admits = !self.leaving;
        self.reconcile()
    }

    /// The start of a piece of work came to an end.
    pub fn start_finished(&mut self, id: Uuid, result: Result<(), String>) -> Vec<Effect> {
        let Some(slot) = self.slots.values_mut().find(|slot| is_starting(&slot.phase, id)) else {
            // The start was cancelled meanwhile; the stop that follows decides the result.
            return Vec::new();
        };

        let Phase::Starting(work) = slot.phase.clone() else { unreachable!("it was found by this phase") };
        match result {
            Ok(()) => {
                slot.phase = Phase::Running(work);
                self.reconcile()
            }
            Err(reason) => {
                let stopped = StopReason::StartFailed;
                slot.phase = Phase::Stopping { work: Arc::clone(&work), reason: stopped, failure: None };
                self.given_up.insert(id, GivenUp::new(FailureCause::StartFailed, reason));
                vec![Effect::Stop(work, stopped)]
            }
        }
    }

    /// A supervisor has killed a launched process at its deadline.
    pub(crate) fn expired(&mut self, id: Uuid) -> Vec<Effect> {
        let effect = self.stop_ended(id, StopReason::LeaseExpired);
        if effect.is_some() {
            self.given_up.insert(id, lease_expired());
        }
        effect.into_iter().collect()
    }

    /// `None` if the work is stopping already. It then ends for the reason of that stop.
    fn stop_ended(&mut self, id: Uuid, reason: StopReason) -> Option<Effect> {
        let is_here = |slot: &&mut Slot| slot.phase.work().is_some_and(|work| work.allocation_id == id);
        stop(self.slots.values_mut().find(is_here)?, reason)
    }

    /// The stop of a piece of work came to an end.
    pub fn stop_finished(&mut self, id: Uuid, result: Result<(), String>) -> Vec<Effect> {
        let slot = self.slots.values_mut().find(|slot| is_stopping(&slot.phase, id));
        let Some(slot) = slot else { return Vec::new() };
        match (&mut slot.phase, result) {
            (phase, Ok(())) => {
                let is_kept = phase.work().is_some_and(|work| !work.keep_for().is_zero());
                if is_kept && !self.desired.contains_key(&id) {
                    self.awaited_stops += 1;
                }
                *phase = Phase::Idle;
                self.reconcile()
            }
            (Phase::Stopping { work, reason, failure }, Err(problem)) => {
                failure.get_or_insert(problem);
                let mut effects = vec![Effect::StopAgain(Arc::clone(work), *reason)];
                effects.extend(self.reconcile());
                effects
            }
            _ => unreachable!("it was found by this phase"),
        }
    }

    /// The lease has been over for `overdue`: work that may not outlive that stops, and never starts again
    /// under its allocation. Nothing starts until the lease holds again.
    pub fn fence(&mut self, overdue: Duration) -> Vec<Effect> {
        self.admits = false;
        let rules = self.outage_rules;
        let is_due = |slot: &&mut Slot| slot.phase.work().is_some_and(|work| rules.must_stop(work, overdue));
        let effects: Vec<Effect> = self
            .slots
            .values_mut()
            .filter(is_due)
            .filter_map(|slot| stop(slot, StopReason::LeaseExpired))
            .collect();

        for effect in &effects {
            if let Effect::Stop(work, _) = effect
                && self.desired.contains_key(&work.allocation_id)
            {
                self.given_up.insert(work.allocation_id, lease_expired());
            }
        }
        effects
    }

    /// The TaskManager ends: everything stops and nothing starts any more. What is stopped, and what is still
    /// granted, is given back piece by piece.
    pub fn leave(&mut self) -> Vec<Effect> {
        self.admits = false;
        self.leaving = true;

        let is_detaching = self.is_detaching;
        let stops =
            |slot: &&mut Slot| !(is_detaching && slot.phase.work().is_some_and(|work| work.is_launched()));
        let stopping = self.slots.values_mut().filter(stops);
        let mut effects: Vec<Effect> = stopping.filter_map(|slot| stop(slot, StopReason::Leaving)).collect();
        effects.extend(self.reconcile());
        effects
    }

    /// Makes [`Self::leave`] keep launched work for the next agent. False if there is no such work.
    pub(crate) fn prepare_to_detach(&mut self) -> bool {
        let in_slots = self.slots.values().filter_map(|slot| slot.phase.work());
        self.is_detaching = !self.exited.is_empty()
            || !self.ends.is_empty()
            || in_slots.chain(self.desired.values()).any(|work| work.is_launched());
        self.is_detaching
    }

    /// The slots whose work must stop before the agent ends.
    pub(crate) fn unfinished(&self) -> usize {
        let works = self.slots.values().filter_map(|slot| slot.phase.work());
        works.filter(|work| !(self.is_detaching && work.is_launched())).count()
    }

    /// The notices in the list of the current registration.
    pub(crate) fn notices(&self) -> Option<&BTreeMap<Uuid, StopTerms>> {
        if self.registration.is_some() { Some(&self.notices) } else { None }
    }

    /// Whether the cluster may still have this allocation here.
    pub(crate) fn may_be_wanted(&self, id: Uuid) -> bool {
        self.registration.is_none() || self.desired.contains_key(&id)
    }

    /// Counts the stops that the cluster may be waiting for, because it grants no replacement beside kept
    /// work.
    pub(crate) fn awaited_stops(&self) -> u64 {
        self.awaited_stops
    }

    /// What the cluster has yet to be told, under the current registration.
    pub fn report(&self) -> Report {
        if self.registration.is_none() {
            return Report::default();
        }

        // Work reported as failed or stopped may run elsewhere at once, but a start that timed out may have
        // left processes running.
        let unreportable = self.unreportable();
        let is_new = |id: &Uuid| !self.acknowledged.failed.contains_key(id);
        let failed = self.given_up.iter().filter(|(id, _)| is_new(id) && !unreportable.contains(id));
        let exited = self
            .exited
            .iter()
            .filter(|(id, _)| !self.acknowledged.exited.contains_key(id) && !unreportable.contains(id));
        let exited: BTreeMap<_, _> = exited.take(EXITS_MAX).map(|(id, exit)| (*id, exit.clone())).collect();

        let running = self.slots.values().filter_map(|slot| match &slot.phase {
            Phase::Running(work) => Some(&work.allocation_id),
            _ => None,
        });
        // A short process has ended before its start is reported, and the cluster must learn of both.
        let started = running
            .chain(exited.keys())
            .chain(&self.storing)
            .filter_map(|id| self.desired.get(id))
            .filter(|work| !work.confirmed && !self.acknowledged.started.contains(&work.allocation_id))
            .map(|work| work.allocation_id);

        Report {
            started: started.collect(),
            failed: failed.map(|(id, why)| (*id, why.clone())).collect(),
            exited,
        }
    }

    /// The slots whose stop has failed.
    pub fn stuck(&self) -> Vec<StuckSlot> {
        let stuck = self.slots.values().filter_map(|slot| match &slot.phase {
            Phase::Stopping { work, failure: Some(detail), .. } => Some(StuckSlot {
                allocation_id: AllocationId(work.allocation_id),
                slot_index: work.slot_index,
                profile: work.profile.clone(),
                detail: detail.clone(),
                devices: work.devices(),
            }),
            _ => None,
        });
        stuck.collect()
    }

    /// What a heartbeat names as held: all that occupies a slot, and ended work until its report is taken.
    /// The cluster would otherwise end that work as `not_held` and lose the real reason.
    pub fn accounted_for(&self) -> Vec<Uuid> {
        let mut ids = self.occupying();
        let failed = self.given_up.keys().filter(|id| !self.acknowledged.failed.contains_key(id));
        let exited = self.exited.keys().filter(|id| !self.acknowledged.exited.contains_key(id));
        let unreported = failed.chain(exited).chain(self.ends.keys());
        let unreported: BTreeSet<Uuid> = unreported.filter(|id| !ids.contains(id)).copied().collect();
        ids.extend(unreported);
        ids
    }

    /// The cluster has taken a report made under registration `epoch`.
    pub fn reported(&mut self, epoch: u64, report: Report) {
        if self.registration.is_some_and(|current| current.epoch == epoch) {
            self.acknowledged.started.extend(report.started);
            self.acknowledged.failed.extend(report.failed);
            self.acknowledged.exited.extend(report.exited);
        }
    }

    /// The current registration.
    pub fn registration(&self) -> Option<Registration> {
        self.registration
    }

    /// The allocations that occupy a slot and are wanted there, in the order of their slots.
    pub fn held(&self) -> Vec<Uuid> {
        let held = self.slots.values().filter_map(|slot| match &slot.phase {
            Phase::Starting(work) | Phase::Running(work) => Some(work.allocation_id),
            Phase::Idle | Phase::Stopping { .. } => None,
        });
        held.collect()
    }

    /// The allocations that occupy a slot, also while they are being stopped, in the order of their slots.
    pub fn occupying(&self) -> Vec<Uuid> {
        self.slots.values().filter_map(|slot| slot.phase.work()).map(|work| work.allocation_id).collect()
    }

    /// Every slot that was ever used, by its index, with its phase and the highest fencing token it has seen.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &Phase, Option<u64>)> {
        self.slots.iter().map(|(index, slot)| (*index, &slot.phase, slot.highest_token))
    }
}

/// Begins to stop what starts or runs in `slot`.
fn stop(slot: &mut Slot, reason: StopReason) -> Option<Effect> {
    let (Phase::Starting(work) | Phase::Running(work)) = &slot.phase else { return None };
    let work = Arc::clone(work);
    slot.phase = Phase::Stopping { work: Arc::clone(&work), reason, failure: None };
    Some(Effect::Stop(work, reason))
}

fn lease_expired() -> GivenUp {
    GivenUp::new(FailureCause::LeaseExpired, "stopped by the TaskManager: its lease ran out")
}

fn is_starting(phase: &Phase, id: Uuid) -> bool {
    matches!(phase, Phase::Starting(work) if work.allocation_id == id)
}

fn is_stopping(phase: &Phase, id: Uuid) -> bool {
    matches!(phase, Phase::Stopping { work, .. } if work.allocation_id == id)
}
