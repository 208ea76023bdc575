//! Turns heartbeats, and their absence, into the commands that keep a TaskManager's replicated health
//! current.
//!
//! A TaskManager is suspect after three fifths of the heartbeat timeout. Unlike a loss, that takes nothing
//! from it, so neither the rate limit nor the mass-loss guard applies.

use std::time::Instant;

use slotkeeper_state::{AllocationId, Command, Condition, Health, State};

use super::{Heartbeat, LeaseTracker, timeout};

/// TaskManagers that one check marks; the next check takes more.
const SUSPECTS_PER_CHECK_MAX: usize = 256;

/// The commands that an answered heartbeat calls for. Usually there is none.
pub(crate) fn after_heartbeat(state: &State, heartbeat: &Heartbeat) -> Vec<Command> {
    let Heartbeat { id, epoch, generation, held } = heartbeat;
    let Some(task_manager) = state.task_managers().get(id) else { return Vec::new() };
    let mut commands = Vec::new();
    if task_manager.status.health == Health::Suspect {
        commands.push(Command::SetSuspect { id: id.clone(), epoch: *epoch, is_suspect: false });
    }
    let has_stopped = |allocation: &&AllocationId| {
        let stopping = state.allocations().get(allocation).and_then(|found| found.stopping());
        stopping.is_some_and(|stopping| stopping.since <= *generation)
            && held.as_ref().is_none_or(|held| !held.contains(allocation))
    };
    let stopped: Vec<_> = task_manager.slots.allocations().filter(has_stopped).copied().collect();
    if !stopped.is_empty() {
        commands.push(Command::EndNotHeld { id: id.clone(), epoch: *epoch, allocations: stopped });
    }
    if let Some(held) = held {
        let idle_at = Some(*generation).filter(|seen| held.is_empty() && *seen == task_manager.generation);
        let awaits_stop =
            matches!(task_manager.condition, Condition::Draining { .. }) && task_manager.slots_used() == 0;
        if !task_manager.status.reports_held || (awaits_stop && idle_at.is_some()) {
            commands.push(Command::NoteHeld { id: id.clone(), epoch: *epoch, idle_at });
        }
    }
    commands
}

impl LeaseTracker {
    /// The commands that mark the TaskManagers that have become suspect by `now`.
    pub(crate) fn new_suspects(&self, now: Instant) -> Vec<Command> {
        let held = self.held();
        let state = self.replica.read();
        let silent = held.task_managers.running_out(now + timeout(state.settings()) * 2 / 5);
        let unmarked = silent.filter_map(|id| {
            state.task_managers().get(id).filter(|known| known.status.health == Health::Healthy)?;
            Some(Command::SetSuspect {
                id: id.clone(),
                epoch: held.task_managers.get(id)?.epoch,
                is_suspect: true,
            })
        });
        unmarked.take(SUSPECTS_PER_CHECK_MAX).collect()
    }
}
