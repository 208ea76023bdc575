//! Tracks each peer's open replication streams to this node, as a hint for fast failover.
//!
//! A loss is reported once, when the peer's last stream closes. A stream that is replaced before it closes is
//! no loss. A closed stream does not prove that the peer is dead.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use slotkeeper_base::sync::locked;
use tokio::sync::broadcast;

/// Losses that may wait to be looked at.
const LOSSES_MAX: usize = 64;

/// The open streams, counted by peer.
#[derive(Debug, Clone)]
pub(crate) struct PeerStreams {
    open: Arc<Mutex<BTreeMap<u64, usize>>>,
    lost: broadcast::Sender<u64>,
}

impl Default for PeerStreams {
    fn default() -> Self {
        Self { open: Arc::default(), lost: broadcast::Sender::new(LOSSES_MAX) }
    }
}

impl PeerStreams {
    /// Counts a stream until the guard is dropped.
    pub(crate) fn enter(&self, node_id: u64) -> PeerStream {
        self.change(node_id, |count| count + 1);
        PeerStream { peer_streams: self.clone(), node_id }
    }

    /// The peers whose last stream has ended, as it happens.
    pub(crate) fn losses(&self) -> broadcast::Receiver<u64> {
        self.lost.subscribe()
    }

    /// Whether a stream of the peer is open.
    pub(crate) fn has(&self, node_id: u64) -> bool {
        locked(&self.open).get(&node_id).is_some_and(|count| *count > 0)
    }

    fn change(&self, node_id: u64, change: impl FnOnce(usize) -> usize) -> usize {
        let mut open = locked(&self.open);
        let count = open.entry(node_id).or_default();
        *count = change(*count);
        *count
    }
}

/// An open stream.
#[derive(Debug)]
pub(crate) struct PeerStream {
    peer_streams: PeerStreams,
    node_id: u64,
}

impl Drop for PeerStream {
    fn drop(&mut self) {
        if self.peer_streams.change(self.node_id, |count| count.saturating_sub(1)) == 0 {
            // There may be no subscribers.
            let _ = self.peer_streams.lost.send(self.node_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_lost_when_its_last_stream_ends() {
        let peer_streams = PeerStreams::default();
        let mut losses = peer_streams.losses();
        let (entries, heartbeats) = (peer_streams.enter(2), peer_streams.enter(2));
        drop(entries);
        assert!(peer_streams.has(2));
        assert!(losses.try_recv().is_err());
        drop(heartbeats);
        assert!(!peer_streams.has(2));
        assert_eq!(losses.try_recv(), Ok(2));
    }
}
