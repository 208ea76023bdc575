//! Sends one operation to one server.
//!
//! A short request has a time limit. The transfer of an object goes on for as long as the server answers
//! short requests, which have connections of their own. So a slow link is told from a silent server.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use slotkeeper_base::sync::locked;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::ReplicatedStore;
use super::messages::{Answer, CopyError, Operation, StoreReply, StoreRequest};
use super::objects::size_in;
use super::quorum::View;
use crate::rpc::client::{STORE_CONNECTIONS_MAX, Target};

/// Below the limit for a call to the store, so that the caller learns which server is late.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
const SHORT_WRITE_BYTES_MAX: usize = 16 << 10;
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Ends a transfer whose connection or file alone hangs. A chunk gets it at 30 kbit/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

/// Limits the requests that are under way to one member.
pub(super) struct Turns {
    short: Arc<Semaphore>,
    transfers: Arc<Semaphore>,
    /// Of the large objects that are being written, so that each crosses the link once.
    key_locks: std::sync::Mutex<BTreeMap<String, Weak<Mutex<()>>>>,
    /// The transfers to one member share their probes.
    last_probe: Mutex<Option<(Instant, Result<(), CopyError>)>>,
}

impl Default for Turns {
    fn default() -> Self {
        let half = || Arc::new(Semaphore::new(STORE_CONNECTIONS_MAX / 2));
        Self { short: half(), transfers: half(), key_locks: Default::default(), last_probe: Mutex::default() }
    }
}

impl Turns {
    fn lock_of(&self, key: &str) -> Arc<Mutex<()>> {
        let mut locks = locked(&self.key_locks);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

fn late(limit: Duration) -> CopyError {
    CopyError::Unreachable(format!("no answer within {limit:?}"))
}

impl ReplicatedStore {
    /// A request that has been sent goes on without its caller. One that still waits for its turn does not,
    /// so a slow server takes a bounded amount of memory.
    pub(super) async fn ask(
        &self,
        view: &View,
        node_id: u64,
        operation: Operation,
    ) -> Result<StoreReply, CopyError> {
        let turns = self.turns_of(node_id);
        let mut key_guard = None;
        match &operation {
            Operation::Read(_) => {}
            Operation::Write(key, content) | Operation::Repair(key, content)
                if content.bytes.len() > SHORT_WRITE_BYTES_MAX =>
            {
                // On a slow link, a repair or a retry often starts while the object is still under way.
                let lock = turns.lock_of(key);
                let may_have_arrived =
                    Arc::strong_count(&lock) > 1 || matches!(operation, Operation::Repair(..));
                key_guard = Some(self.unless_silent(view, node_id, lock.lock_owned()).await?);
                if may_have_arrived {
                    let reply = self.ask_briefly(view, node_id, Operation::Sizes(vec![key.clone()])).await?;
                    if size_in(&reply) == Some(content.bytes.len() as u64) {
                        return Ok(StoreReply { answer: Answer::Done, ..reply });
                    }
                }
            }
            _ => return self.ask_briefly(view, node_id, operation).await,
        }

        let turn = self.unless_silent(view, node_id, Arc::clone(&turns.transfers).acquire_owned()).await?;
        let (this, view) = (self.clone(), view.clone());
        let sending = async move {
            let _held = (turn, key_guard);
            this.unless_silent(&view, node_id, this.send(&view, node_id, operation, TRANSFER_TIMEOUT)).await?
        };
        tokio::spawn(sending.boxed()).await.map_err(|error| CopyError::Failed(error.to_string()))?
    }

    async fn ask_briefly(
        &self,
        view: &View,
        node_id: u64,
        operation: Operation,
    ) -> Result<StoreReply, CopyError> {
        let asking = async {
            // The poll must also reach a server whose disk holds up all other requests.
            let turn = match operation {
                Operation::Status => None,
                _ => Some(Arc::clone(&self.turns_of(node_id).short).acquire_owned().await),
            };

            let (this, view) = (self.clone(), view.clone());
            let sending = async move {
                let _turn = turn;
                this.send(&view, node_id, operation, ANSWER_TIMEOUT).await
            };
            tokio::spawn(sending.boxed()).await.map_err(|error| CopyError::Failed(error.to_string()))?
        };
        timeout(ANSWER_TIMEOUT, asking).await.map_err(|_| late(ANSWER_TIMEOUT))?
    }

    async fn send(
        &self,
        view: &View,
        node_id: u64,
        operation: Operation,
        limit: Duration,
    ) -> Result<StoreReply, CopyError> {
        let shared = &self.shared;
        let request = StoreRequest { store_id: self.store_id, term: view.term, operation };
        if node_id == shared.peers.node_id() {
            return timeout(limit, Arc::clone(&shared.local).answer(request))
                .await
                .map_err(|_| late(limit))?;
        }

        let address =
            view.address_of(node_id).ok_or_else(|| CopyError::Unreachable("it is no member".to_owned()))?;
        let reply = shared.peers.call_store(&Target { node_id, address }, request, limit).await;
        reply.map_err(|error| CopyError::Unreachable(error.to_string()))?
    }

    async fn unless_silent<T>(
        &self,
        view: &View,
        node_id: u64,
        work: impl Future<Output = T>,
    ) -> Result<T, CopyError> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            error = self.until_silent(view, node_id).boxed() => Err(error),
        }
    }

    async fn until_silent(&self, view: &View, node_id: u64) -> CopyError {
        loop {
            sleep(PROBE_INTERVAL).await;
            let turns = self.turns_of(node_id);
            let mut last_probe = turns.last_probe.lock().await;
            if last_probe.as_ref().is_none_or(|(at, _)| at.elapsed() >= PROBE_INTERVAL) {
                let outcome = self.ask_briefly(view, node_id, Operation::Sizes(Vec::new())).await;
                *last_probe = Some((Instant::now(), outcome.map(drop)));
            }

            if let Some((_, Err(error))) = &*last_probe {
                return error.clone();
            }
        }
    }

    fn turns_of(&self, node_id: u64) -> Arc<Turns> {
        Arc::clone(locked(&self.shared.turns).entry(node_id).or_default())
    }
}
