//! Planned moves: a requirement gets a replacement for a slot before that slot ends.
//!
//! While the old slot of a move lives, the requirement wants one slot more. The replacement is therefore
//! ordinary demand, for the order, the limits, the pools and the explanation.

use serde::{Deserialize, Serialize};

use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::entities::ids::{AllocationId, JobId, RequirementName, TaskManagerId};
use crate::entities::workload::job::RequirementState;

/// How the slots of a requirement move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migrate {
    /// Moves at a time.
    pub max_parallel: u32,
    /// How long a replacement must run before its move is complete.
    pub ready_after_ms: u64,
}

/// The moves of one requirement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moves {
    /// Slots that `defrag` has given a target, or that an edit has outdated. A drain or a notice needs no
    /// entry.
    pub planned: CowMap<AllocationId, Option<TaskManagerId>>,
    pub under_way: Vec<SlotMove>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMove {
    pub old: AllocationId,
    pub to: Option<TaskManagerId>,
    pub replacement: Option<AllocationId>,
    /// Whether the move has evicted the old slot.
    pub is_stopping: bool,
    /// Whether a replacement has ended. No further move begins until this one is complete.
    pub has_failed: bool,
}

impl SlotMove {
    pub fn stops_first(&self) -> bool {
        self.is_stopping && self.replacement.is_none()
    }

    fn wants_replacement(&self, granted: &CowSet<AllocationId>) -> bool {
        self.replacement.is_none() && !(self.is_stopping && granted.contains(&self.old))
    }
}

/// One step in the move of a slot. A step that does not apply any more does nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveCommand {
    /// The job.
    pub job: JobId,
    /// Its requirement.
    pub requirement: RequirementName,
    /// The slot that moves.
    pub old: AllocationId,
    /// The step.
    pub step: MoveStep,
}

/// The steps of a move, in their order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStep {
    /// Marks the slot for a move to this TaskManager.
    Plan(TaskManagerId),
    /// Asks for the replacement.
    Begin,
    /// Evicts the old slot.
    StopOld,
    /// Forgets the move, unless the requirement would then hold too many slots.
    End,
}

impl MoveStep {
    /// The stable name in events.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Plan(_) => "planned",
            Self::Begin => "begun",
            Self::StopOld => "stopping",
            Self::End => "ended",
        }
    }
}

impl RequirementState {
    pub fn migrate(&self) -> Option<Migrate> {
        self.requirement.work.as_ref()?.migrate
    }

    /// The slots that it may hold above `desired`.
    pub fn surge(&self) -> u32 {
        let counts = |moving: &SlotMove| {
            (self.granted.contains(&moving.old) && !moving.stops_first()) || self.awaits_good_version(moving)
        };
        self.moves.under_way.iter().map(|moving| u32::from(counts(moving))).sum()
    }

    /// Whether a move in the update of a service has lost its old replica. The last good version takes that
    /// place, because the replacement may never become ready.
    pub(crate) fn awaits_good_version(&self, moving: &SlotMove) -> bool {
        let is_in_update =
            self.rollout.as_ref().is_some_and(|own| own.service.is_some() && own.good.is_some());
        is_in_update
            && moving.replacement.is_some()
            && !moving.is_stopping
            && !self.granted.contains(&moving.old)
    }

    /// Takes in new slots of the last good version.
    pub(crate) fn note_restored(&mut self, granted: impl Iterator<Item = AllocationId>) {
        for id in granted {
            self.moves.planned.insert(id, None);
            if let Some(index) =
                self.moves.under_way.iter().position(|moving| self.awaits_good_version(moving))
            {
                self.moves.under_way[index].old = id;
            }
        }
    }

    /// Whether a slot is the old one or the replacement of a move.
    pub fn is_moving(&self, id: AllocationId) -> bool {
        self.moves.under_way.iter().any(|moving| moving.old == id || moving.replacement == Some(id))
    }

    /// The moves that wait for a replacement. The next grant goes to the first.
    pub fn unreplaced(&self) -> impl Iterator<Item = &SlotMove> {
        self.moves.under_way.iter().filter(|moving| moving.wants_replacement(&self.granted))
    }

    pub(crate) fn note_replacements(&mut self, granted: impl Iterator<Item = AllocationId>) {
        let waiting =
            self.moves.under_way.iter_mut().filter(|moving| moving.wants_replacement(&self.granted));
        waiting.zip(granted).for_each(|(moving, id)| moving.replacement = Some(id));
    }

    /// Takes in the ends of slots and a lower `desired`.
    pub(crate) fn update_moves(&mut self) {
        let mut pending = self.pending();
        let mut under_way = std::mem::take(&mut self.moves.under_way);
        under_way.retain_mut(|moving| {
            moving.has_failed |= moving.replacement.take_if(|id| !self.granted.contains(id)).is_some();
            let is_wanted = moving.replacement.is_some() || pending > 0;
            let stays = self.granted.contains(&moving.old)
                || (moving.is_stopping && is_wanted)
                || self.awaits_good_version(moving);
            pending = pending.saturating_sub(u32::from(stays && moving.wants_replacement(&self.granted)));
            stays
        });
        self.moves.under_way = under_way;
    }
}
