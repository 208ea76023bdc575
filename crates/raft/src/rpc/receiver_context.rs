//! The state that the peer server shares with the receivers of entries and snapshots.

use std::collections::BTreeSet;
use std::sync::Mutex;

use slotkeeper_base::sync::locked;
use tokio::sync::Semaphore;

use super::counters::RequestCounters;
use super::messages::Refusal;
use crate::replica::Replica;

/// Bounds the remembered refusals, because a sender can claim any node id.
const LOGGED_REFUSALS_MAX: usize = 1_024;

pub(crate) struct ReceiverContext {
    pub(crate) replica: Replica,
    pub(crate) received: RequestCounters,
    /// Admits one snapshot at a time.
    pub(crate) snapshot_slot: Semaphore,
    refusals: Mutex<BTreeSet<(u64, Refusal)>>,
}

impl ReceiverContext {
    pub(crate) fn new(replica: Replica) -> Self {
        let (received, refusals) = Default::default();
        Self { replica, received, snapshot_slot: Semaphore::new(1), refusals }
    }

    /// The recorded refusals, one per sender and kind.
    pub(crate) fn refusals(&self) -> Vec<(u64, Refusal)> {
        locked(&self.refusals).iter().copied().collect()
    }

    /// Records a refusal. Returns true for the first of its kind to this sender, which the caller logs.
    pub(crate) fn record_refusal(&self, sender: u64, refusal: Refusal) -> bool {
        let mut known = locked(&self.refusals);
        known.len() < LOGGED_REFUSALS_MAX && known.insert((sender, refusal))
    }
}
