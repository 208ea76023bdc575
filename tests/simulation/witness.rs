//! Global observer of Raft safety: the leader of each term, and that no node loses what it acknowledged.
//!
//! On every change it compares a node's status with what its disk has acknowledged. `chaos/methods.md`
//! describes these checks (C1 to C3) and that of `losses.rs` (C4).

use std::collections::BTreeMap;

use slotkeeper_raft::{Role, Status};

use crate::disk::{Promises, SimulatedDisk};

pub struct Witness {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The index of each node id. Two nodes never share an id.
    places: BTreeMap<u64, usize>,
    /// Each node's last figures since its restart.
    seen: BTreeMap<usize, Figures>,
    /// What each disk had acknowledged at its last crash.
    floors: BTreeMap<usize, Promises>,
}

/// Figures that never decrease while a node runs, except `committed`, which a new leader must relearn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Figures {
    term: u64,
    committed: u64,
    applied: u64,
    snapshot: u64,
    purged: u64,
}

impl Figures {
    fn of(status: &Status) -> Self {
        Self {
            term: status.term,
            committed: status.committed_index,
            applied: status.applied_index,
            snapshot: status.snapshot_index.unwrap_or_default(),
            purged: status.purged_index.unwrap_or_default(),
        }
    }

    fn is_no_less_than(&self, before: &Self) -> bool {
        self.term >= before.term
            && self.applied >= before.applied
            && self.snapshot >= before.snapshot
            && self.purged >= before.purged
    }

    fn are_in_order(&self) -> bool {
        self.purged <= self.snapshot && self.snapshot <= self.applied && self.applied <= self.committed
    }
}

impl Witness {
    pub fn new() -> Self {
        Self {
            leaders: BTreeMap::new(),
            places: BTreeMap::new(),
            seen: BTreeMap::new(),
            floors: BTreeMap::new(),
        }
    }

    /// Records a crash. The applied and committed indexes may fall back to the snapshot, but `promises` must
    /// survive.
    pub fn crashed(&mut self, place: usize, promises: Promises) {
        self.seen.remove(&place);
        self.floors.insert(place, promises);
    }

    /// Checks C1 to C3 on a node's status and on the writes that its disk has acknowledged.
    pub fn look(&mut self, place: usize, status: &Status, disk: &SimulatedDisk) {
        let home = *self.places.entry(status.node_id).or_insert(place);
        assert_eq!(home, place, "C1: two nodes have the id {}", status.node_id);
        if status.role == Role::Leader {
            let leader = *self.leaders.entry(status.term).or_insert(status.node_id);
            assert_eq!(leader, status.node_id, "C1: two leaders of term {}", status.term);
        }
        let figures = Figures::of(status);
        if let Some(before) = self.seen.insert(place, figures) {
            assert!(
                figures.is_no_less_than(&before),
                "C2: server {place} fell from {before:?} to {figures:?}"
            );
        }
        assert!(figures.are_in_order(), "C3: server {place} has {figures:?}");
        assert!(status.applied_index <= status.last_log_index, "C3: server {place} has {status:?}");

        let Some(floor) = self.floors.get_mut(&place) else { return };
        // Entries that a later leader truncated need not survive.
        floor.last = floor.last.min(disk.promises().last);
        // After a failed write, openraft's last status may show a truncation that never reached the disk.
        // The floor stays, so the log is checked again after the restart.
        let keeps_log = status.last_log_index >= floor.last || disk.has_failed();
        assert!(
            figures.term >= floor.term() && keeps_log && figures.applied >= floor.snapshot,
            "C2: server {place} is back with {figures:?} and a log until {}, its disk had acknowledged {floor:?}",
            status.last_log_index
        );
    }
}
