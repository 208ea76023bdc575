//! Brings the slots closer to what the cluster wants.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Effect, Phase, Slot, Slots, stop};
use crate::agent::capacity::Amounts;
use crate::agent::report::GivenUp;
use crate::agent::work::{StopReason, Work};
use crate::api::task_managers::FailureCause;
use crate::logging;

impl Slots {
    /// Brings every slot one step closer to what is desired.
    pub(super) fn reconcile(&mut self) -> Vec<Effect> {
        let is_over = |id| self.given_up.contains_key(id) || self.exited.contains_key(id);
        let wanted = self.desired.values().filter(|work| !is_over(&work.allocation_id));
        let wanted: BTreeMap<u32, Arc<Work>> =
            wanted.map(|work| (work.slot_index, Arc::clone(work))).collect();
        // All stops come first, so that every start sees which resources they still have.
        let mut effects = Vec::new();
        for (index, slot) in &mut self.slots {
            let id = |work: &Arc<Work>| work.allocation_id;
            if slot.phase.work().map(id) != wanted.get(index).map(id) {
                effects.extend(stop(slot, StopReason::Withdrawn));
            }
        }
        let mut usage = self.usage();
        for (index, work) in wanted {
            let step = self.step(&work, &usage);
            let slot = self.slots.entry(index).or_insert(Slot { phase: Phase::Idle, highest_token: None });
            match step {
                Step::Nothing => {}
                Step::Start => {
                    usage.running.add(&work);
                    slot.highest_token = Some(work.fencing_token);
                    slot.phase = Phase::Starting(Arc::clone(&work));
                    effects.push(Effect::Start(work));
                }
                Step::GiveUp(cause, reason) => {
                    if cause == FailureCause::StartFailed {
                        logging::warn!(allocation = %work.allocation_id, reason, "work is refused");
                    }
                    self.given_up.insert(work.allocation_id, GivenUp::new(cause, reason));
                }
            }
        }
        effects
    }

    fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        // While nothing stops, the cluster's own accounting is exact.
        if !self.slots.values().any(|slot| matches!(slot.phase, Phase::Stopping { .. })) {
            return usage;
        }
        for slot in self.slots.values() {
            match &slot.phase {
                Phase::Idle => {}
                Phase::Starting(work) | Phase::Running(work) => usage.running.add(work),
                Phase::Stopping { work, failure, .. } => {
                    usage.stopping.add(work);
                    if failure.is_some() {
                        usage.stuck.add(work);
                    }
                }
            }
        }
        usage
    }

    /// What to do about work that the cluster wants.
    fn step(&self, work: &Work, usage: &Usage) -> Step {
        let refuse = |reason| Step::GiveUp(FailureCause::StartFailed, reason);
        let (index, token) = (work.slot_index, work.fencing_token);
        let slot = self.slots.get(&index);
        match slot.map_or(&Phase::Idle, |slot| &slot.phase) {
            Phase::Idle => {}
            Phase::Stopping { failure: Some(_), work: stuck, .. }
                if stuck.allocation_id != work.allocation_id =>
            {
                return refuse(format!(
                    "slot {index} is not clean: `{}` could not be stopped",
                    stuck.allocation_id
                ));
            }
            _ => return Step::Nothing,
        }
        // The next agent starts it.
        if self.is_detaching && work.is_launched() {
            return Step::Nothing;
        }
        if self.leaving {
            return Step::GiveUp(FailureCause::Leaving, "the TaskManager is leaving".to_owned());
        }
        if !self.admits || self.registration.is_none() {
            return Step::Nothing;
        }
        if let Some(highest) = slot.and_then(|slot| slot.highest_token).filter(|highest| token <= *highest) {
            return refuse(format!(
                "fencing token {token} is not above {highest}, which slot {index} has seen: \
                 the grant is older than work that has run here, as after a restore"
            ));
        }
        if let Some(resource) = self.total.lacking(work, &usage.running, &usage.stuck) {
            return refuse(format!("`{resource}` is still used by work that could not be stopped"));
        }
        match self.total.lacking(work, &usage.running, &usage.stopping) {
            Some(_) => Step::Nothing,
            None => Step::Start,
        }
    }
}

enum Step {
    Nothing,
    Start,
    GiveUp(FailureCause, String),
}

/// The resources of the work in the slots. `stuck` is a part of `stopping`.
#[derive(Default)]
struct Usage {
    running: Amounts,
    stopping: Amounts,
    stuck: Amounts,
}
