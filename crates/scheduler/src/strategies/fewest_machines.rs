//! The placement of a gang that names no strategy: on the fewest TaskManagers, so that its ranks need the
//! least network.
//!
//! It takes the fullest TaskManager that has room for the rest of the gang, or else the one with the most
//! room. Members with a share of a device count one for each device, until no unshared device is left.
//! A TaskManager with devices that the gang does not need comes last.

use std::cmp::Reverse;

use crate::strategy::{BatchHint, Candidate, Order, Strategy, View};

#[derive(Debug, Clone, Copy)]
pub(crate) struct FewestMachines {
    pub(crate) has_shares: bool,
}

impl Strategy for FewestMachines {
    fn name(&self) -> &'static str {
        "fewest_machines"
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        let room = |candidate: &Candidate<'_>| view.room_apart(*candidate).min(view.slots_left());
        let last = view.last().filter(|last| room(last) > 0);
        last.or_else(|| {
            view.candidates(Order::MostLoaded).min_by_key(|candidate| {
                let room = room(candidate);
                (room == 0, view.penalty(*candidate), Reverse(room))
            })
        })
    }

    fn score(&self, view: &View<'_>, candidate: Candidate<'_>) -> Option<i64> {
        Some(-i64::from(view.room_apart(candidate).min(view.slots_left())))
    }

    fn batch_hint(&self) -> BatchHint {
        if self.has_shares { BatchHint::PerSlot } else { BatchHint::Fill }
    }
}
