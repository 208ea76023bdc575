//! Bringing into the processor's cache what commands are about to touch.
//!
//! A slot changes a TaskManager that was last touched thousands of slots ago, and lies in half a dozen places of memory, each of which takes
//! as long to come as all the computing for the slot. Asked for in a row, with nothing else in between, they come side by side.
//! What it promises: it only reads, so nothing depends on it but time. What it must not do: judge a command. Tested below; `benches/compare-etcd` measures it.

use std::hint::black_box;

use crate::domain::command::{Command, KeyedCommand, Placement};
use crate::domain::state::State;
use crate::domain::task_manager::TaskManager;

/// So many TaskManagers stay in the cache of one core while their slots are taken.
const FETCHED_MAX: usize = 128;
/// For fewer, to look each up twice costs more than it saves.
const FETCHED_MIN: usize = 4;

/// The first commands, at least one, whose TaskManagers are fetched together, and those behind them.
pub(super) fn split_run(commands: &[KeyedCommand]) -> (&[KeyedCommand], &[KeyedCommand]) {
    let mut slots = 0;
    let is_within = |keyed: &&KeyedCommand| {
        slots += placements_of(keyed).len();
        slots <= FETCHED_MAX
    };
    commands.split_at(commands.iter().take_while(is_within).count().max(1).min(commands.len()))
}

impl State {
    /// Fetches the TaskManagers that `commands` take slots of.
    pub(super) fn fetch_places(&self, commands: &[KeyedCommand]) {
        let placements = commands.iter().flat_map(placements_of).take(FETCHED_MAX);
        if placements.clone().nth(FETCHED_MIN - 1).is_none() {
            return;
        }
        let (mut finder, mut found) = (self.task_managers.finder(), Vec::with_capacity(FETCHED_MAX));
        found.extend(placements.filter_map(|place| Some(&**finder.find(&place.task_manager)?.1)));
        // In two passes, because only the record tells where the rest is.
        for task_manager in &found {
            let TaskManager { epoch, offer, condition, generation, slots, free, .. } = task_manager;
            black_box((*epoch, offer.slots_max(), *condition, *generation, slots.len(), free.cpu_millis));
        }
        for TaskManager { address, slots, .. } in &found {
            black_box((address.bytes().next(), slots.allocations().next_back().copied()));
        }
    }
}

/// Where a command takes slots.
pub(super) fn placements_of(keyed: &KeyedCommand) -> &[Placement] {
    match &keyed.command {
        Command::Allocate(allocate) => &allocate.placements,
        Command::Fulfil(fulfil) => &fulfil.placements,
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Epoch, Fulfil, RequirementVersion};

    fn taking(slots: usize) -> KeyedCommand {
        let placements = vec![Placement { task_manager: "tm".parse().unwrap(), epoch: Epoch(1) }; slots];
        let (job, requirement) = ("job".parse().unwrap(), "line".parse().unwrap());
        let fulfil = Fulfil { job, version: RequirementVersion(1), requirement, placements };
        KeyedCommand { key: None, command: Command::Fulfil(fulfil) }
    }

    #[test]
    fn a_run_has_the_commands_whose_places_fit_and_one_at_least() {
        let commands = [100, 0, 28, 1, 1_000, 1].map(taking);
        let lengths = [0, 3, 4, 5, 6].map(|first| split_run(&commands[first..]).0.len());
        assert_eq!(lengths, [3, 1, 1, 1, 0]);
    }
}
