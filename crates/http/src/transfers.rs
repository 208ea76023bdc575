//! Admission control for the chunks of the store, and the list of transfers that are under way.
//!
//! A client asks for a turn before it sends a chunk, so a busy link carries only a few chunks at a time.
//! An upload without a turn is served too.
//!
//! Leaving a body unread until it is admitted would not work: a follower or a proxy reads the body anyway,
//! and a client could not tell the queue from silence.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::http::HeaderMap;
use slotkeeper_api::headers::TRANSFER;
use slotkeeper_base::sync::locked;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

/// Enough to fill a fast link, and few enough to leave the heartbeats their share of a slow one.
const UPLOADS_MAX: usize = 16;
const DOWNLOADS_MAX: usize = 32;
/// Below a server's limit for one request.
const TURN_WAIT: Duration = Duration::from_secs(8);
/// A turn ends if its upload does not arrive, as when a follower still reads the body.
const RESERVED_FOR: Duration = Duration::from_secs(10);
/// A shorter queue is not reported.
const QUEUE_REPORTED_AFTER: Duration = Duration::from_secs(5);
/// A backstop. Each step of a transfer times out on silence by itself.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1_800);

/// Clones share them.
#[derive(Clone)]
pub(crate) struct Transfers {
    uploads: Arc<Semaphore>,
    downloads: Arc<Semaphore>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    reserved: BTreeMap<u64, OwnedSemaphorePermit>,
    /// The number of requests with each id. A retry can overlap the earlier try.
    active: BTreeMap<u64, usize>,
    waiting: u64,
    /// Since when no client has got a turn at once.
    busy_since: Option<Instant>,
}

/// A request that is under way. It holds its turn, if it has one.
pub(crate) struct ActiveTransfer {
    transfers: Transfers,
    id: u64,
    _turn: Option<OwnedSemaphorePermit>,
}

impl Drop for ActiveTransfer {
    fn drop(&mut self) {
        let active = &mut self.transfers.table().active;
        if let Some(count) = active.remove(&self.id).filter(|count| *count > 1) {
            active.insert(self.id, count - 1);
        }
    }
}

struct Waiting<'a>(&'a Transfers);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.table().waiting -= 1;
    }
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            table: Arc::default(),
        }
    }
}

pub(crate) fn id_in(headers: &HeaderMap) -> Option<u64> {
    headers.get(TRANSFER)?.to_str().ok()?.parse().ok()
}

impl Transfers {
    fn table(&self) -> MutexGuard<'_, Table> {
        locked(&self.table)
    }

    /// Waits some seconds for a turn. Returns whether the upload `id` has one.
    pub(crate) async fn reserve(&self, id: u64) -> bool {
        let waiting = {
            let mut table = self.table();
            let is_busy = self.uploads.available_permits() == 0;
            table.busy_since = is_busy.then(|| table.busy_since.unwrap_or_else(Instant::now));
            table.waiting += 1;
            Waiting(self)
        };
        let Ok(Ok(turn)) = timeout(TURN_WAIT, Arc::clone(&self.uploads).acquire_owned()).await else {
            return false;
        };
        drop(waiting);

        self.table().reserved.insert(id, turn);
        let this = self.clone();
        tokio::spawn(async move {
            sleep(RESERVED_FOR).await;
            this.table().reserved.remove(&id);
        });
        true
    }

    pub(crate) fn begin(&self, id: u64) -> ActiveTransfer {
        let mut table = self.table();
        *table.active.entry(id).or_default() += 1;
        ActiveTransfer { transfers: self.clone(), id, _turn: table.reserved.remove(&id) }
    }

    pub(crate) fn is_active(&self, id: u64) -> bool {
        self.table().active.contains_key(&id)
    }

    /// The uploads that wait for a turn, once all turns have been taken for a while.
    pub(crate) fn queued(&self) -> u64 {
        let table = self.table();
        if table.busy_since.is_some_and(|since| since.elapsed() >= QUEUE_REPORTED_AFTER) {
            table.waiting
        } else {
            0
        }
    }

    /// The answer holds the turn until the connection has taken its bytes.
    pub(crate) async fn download_turn(&self) -> impl Send + 'static {
        Arc::clone(&self.downloads).acquire_owned().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn all_turns(transfers: &Transfers) {
        for id in 0..UPLOADS_MAX as u64 {
            assert!(transfers.reserve(id).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_keeps_its_turn_until_it_ends() {
        let transfers = Transfers::default();
        all_turns(&transfers).await;
        let mut active: Vec<_> = (0..UPLOADS_MAX as u64).map(|id| transfers.begin(id)).collect();

        assert!(!transfers.reserve(100).await && !transfers.reserve(100).await);
        let look = async {
            sleep(Duration::from_secs(1)).await;
            let queued = transfers.queued();
            active.pop();
            queued
        };
        assert_eq!(tokio::join!(transfers.reserve(100), look), (true, 1));
        assert!(transfers.is_active(0) && !transfers.is_active(UPLOADS_MAX as u64 - 1));
        assert_eq!(transfers.queued(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_turn_of_a_client_that_never_sends_expires() {
        let transfers = Transfers::default();
        all_turns(&transfers).await;
        assert!(!transfers.reserve(100).await);
        assert!(transfers.reserve(100).await);
    }
}
