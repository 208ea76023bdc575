//! Reconciliation: compares the slots with the cluster's assignments, and decides what to stop and start.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotkeeper_api::capacity::task_managers::FailureCause;
use slotkeeper_base::logging;

use super::{Effect, Phase, Slot, Slots, stop};
use crate::capacity::Amounts;
use crate::report::GivenUp;
use crate::work::{StopReason, Work};

impl Slots {
    /// Stops work that is no longer assigned, and starts assigned work whose slot and resources are free.
    pub(super) fn reconcile(&mut self) -> Vec<Effect> {
        let has_ended = |id| self.given_up.contains_key(id) || self.exited.contains_key(id);
        let wanted = self.desired.values().filter(|work| !has_ended(&work.allocation_id));
        let wanted: BTreeMap<u32, Arc<Work>> =
            wanted.map(|work| (work.slot_index, Arc::clone(work))).collect();

        // Stop first, so that each start sees the resources that stopping work still holds.
        let mut effects = Vec::new();
        for (index, slot) in &mut self.slots {
            let id = |work: &Arc<Work>| work.allocation_id;
            if slot.phase.work().map(id) != wanted.get(index).map(id) {
                effects.extend(stop(slot, StopReason::Withdrawn));
            }
        }

        let mut usage = self.usage();
        for (index, work) in wanted {
            let action = self.action_for(&work, &usage);
            let slot = self.slots.entry(index).or_insert(Slot { phase: Phase::Idle, highest_token: None });
            match action {
                Action::Nothing => {}
                Action::Start => {
                    usage.running.add(&work);
                    slot.highest_token = Some(work.fencing_token);
                    slot.phase = Phase::Starting(Arc::clone(&work));
                    effects.push(Effect::Start(work));
                }
                Action::GiveUp(cause, reason) => {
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
        // While no work is stopping, the cluster's accounting is exact, so the agent needs none.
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

    /// Decides whether assigned work starts now, waits, or is reported as failed.
    fn action_for(&self, work: &Work, usage: &Usage) -> Action {
        let refuse = |reason| Action::GiveUp(FailureCause::StartFailed, reason);
        let index = work.slot_index;
        let token = work.fencing_token;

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
            _ => return Action::Nothing,
        }

        // A detaching agent leaves launched work for the next agent to start.
        if self.is_detaching && work.is_launched() {
            return Action::Nothing;
        }
        if self.leaving {
            return Action::GiveUp(FailureCause::Leaving, "the TaskManager is leaving".to_owned());
        }
        if !self.admits || self.registration.is_none() {
            return Action::Nothing;
        }

        if let Some(highest) = slot.and_then(|slot| slot.highest_token)
            && token <= highest
        {
            return refuse(format!(
                "fencing token {token} is not above {highest}, which slot {index} has seen: \
                 the grant is older than work that has run here, as after a restore"
            ));
        }

        if let Some(resource) = self.total.lacking(work, &usage.running, &usage.stuck) {
            return refuse(format!("`{resource}` is still used by work that could not be stopped"));
        }
        // Wait for resources that stopping work is about to free.
        match self.total.lacking(work, &usage.running, &usage.stopping) {
            Some(_) => Action::Nothing,
            None => Action::Start,
        }
    }
}

enum Action {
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
