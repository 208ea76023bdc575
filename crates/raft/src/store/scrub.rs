//! Reads whole copies, to find damage. The leader learns of it by its next poll, and repairs it.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::messages::Operation;
use super::{ReplicatedStore, Replication, StoreError};

const FIRST_SCRUB_AFTER: Duration = Duration::from_secs(600);
const SCRUB_INTERVAL: Duration = Duration::from_secs(7 * 86_400);
const SCRUB_BYTES_PER_MS: u64 = 4 << 10;
const SCRUB_PAUSE_MIN_MS: u64 = 20;

impl Replication {
    pub(super) async fn scrub_when_due(&self) {
        loop {
            sleep(FIRST_SCRUB_AFTER).await;
            if let Some(store) = self.current()
                && store.scrub().await.is_ok()
            {
                sleep(SCRUB_INTERVAL).await;
            }
        }
    }

    /// Reads a copy at full speed, because a change of the voters waits for that.
    pub(super) async fn verify_when_needed(&self) {
        loop {
            if let Some((store, view)) = self.led_store().await {
                let nodes = store.tracker().nodes_where(|copy| copy.needs_verification);
                for node_id in nodes {
                    let outcome = store.read_copy(node_id, |_| Duration::ZERO).await;
                    if let Some(copy) = store.tracker().copy(&view, node_id) {
                        copy.needs_verification = false;
                        copy.verified_at = outcome.is_ok().then(Instant::now);
                    }
                }
            }
            self.pause().await;
        }
    }
}

impl ReplicatedStore {
    /// Slowly reads this server's whole copy.
    pub async fn scrub(&self) -> Result<(), StoreError> {
        let pause_after = |bytes| Duration::from_millis(SCRUB_PAUSE_MIN_MS + bytes / SCRUB_BYTES_PER_MS);
        self.read_copy(self.shared.peers.node_id(), pause_after).await
    }

    /// Goes on past an object that it cannot read, and returns that error.
    async fn read_copy(&self, node_id: u64, pause_after: fn(u64) -> Duration) -> Result<(), StoreError> {
        let mut outcome = Ok(());
        let mut next = Some(String::new());
        while let Some(after) = next {
            let view = self.view();
            let replies = self.ask_all(&view, &[node_id], &self.listing("", &after)).await;
            if !replies.errors.is_empty() {
                return Err(replies.error(&view));
            }

            let objects;
            (objects, next) = replies.merge(self.shared.page_objects);
            for (key, copies) in objects {
                let replies = self.ask_all(&self.view(), &[node_id], &Operation::Read(key)).await;
                if !replies.errors.is_empty() {
                    outcome = Err(replies.error(&view));
                }

                let pause = pause_after(copies.values().map(|copy| copy.bytes).sum());
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        }
        outcome
    }
}
