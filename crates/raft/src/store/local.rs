//! Answers the store's requests from this server's copy, whether they come from itself or from a peer.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use tokio::sync::Semaphore;
use uuid::Uuid;

use super::disk::{Content, Room, StoreDisk};
use super::messages::{Answer, CopyError, Operation, StoreReply, StoreRequest};
use super::{DAMAGED_KEYS_MAX, PAGE_OBJECTS_MAX};
use crate::types::Raft;
use slotkeeper_base::background;

/// Further requests fail at once, so that a disk that hangs cannot use up the peer port's connections.
const REQUESTS_MAX: usize = 48;
const KEY_LOCKS: usize = 256;
/// A new leader's request can arrive before its first heartbeat.
const TERM_WAIT: Duration = Duration::from_secs(1);
/// Below the wait of the leader, so that it can tell a disk that hangs from a server that is down.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct LocalCopy {
    raft: Raft,
    disk: Arc<dyn StoreDisk>,
    setting: Option<String>,
    pub(super) seen_id: Mutex<Option<Uuid>>,
    requests: Arc<Semaphore>,
    /// They keep a write from being counted before it is durable, and order it with a removal.
    key_locks: Vec<Mutex<()>>,
    /// The ticket and the keys of the prepared removal.
    removal: Mutex<(u64, BTreeSet<String>)>,
    damaged_keys: Mutex<BTreeSet<String>>,
}

impl LocalCopy {
    pub(super) fn new(raft: Raft, disk: Arc<dyn StoreDisk>, setting: Option<String>) -> Self {
        Self {
            raft,
            disk,
            setting,
            seen_id: Mutex::default(),
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            key_locks: (0..KEY_LOCKS).map(|_| Mutex::default()).collect(),
            removal: Mutex::default(),
            damaged_keys: Mutex::default(),
        }
    }

    pub(crate) async fn answer(self: Arc<Self>, request: StoreRequest) -> Result<StoreReply, CopyError> {
        let busy = |_| CopyError::Failed("its disk does not keep up".to_owned());
        let permit = Arc::clone(&self.requests).try_acquire_owned().map_err(busy)?;

        if !matches!(request.operation, Operation::Setting | Operation::Read(_)) {
            let mut metrics = self.raft.server_metrics();
            let reached = async { while self.term() < request.term && metrics.changed().await.is_ok() {} };
            let _ = tokio::time::timeout(TERM_WAIT, reached).await;
            self.check_term(request.term)?;
        }

        let is_poll = matches!(request.operation, Operation::Status);
        let executing = background::run(move || {
            let _permit = permit;
            self.execute(request)
        });
        let executed = if is_poll {
            let hangs = |_| CopyError::Failed("the disk of its folder `store` does not answer".to_owned());
            tokio::time::timeout(STATUS_TIMEOUT, executing).await.map_err(hangs)?
        } else {
            executing.await
        };
        executed.map_err(|error| CopyError::Failed(error.to_string()))?
    }

    /// The term of the vote on disk, so that a restart does not lift the fence.
    fn term(&self) -> u64 {
        self.raft.server_metrics().borrow_watched().vote.leader_id.term
    }

    fn check_term(&self, term: u64) -> Result<(), CopyError> {
        match self.term().cmp(&term) {
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Greater => Err(CopyError::LaterTerm),
            std::cmp::Ordering::Less => Err(CopyError::Unreachable("it does not follow yet".to_owned())),
        }
    }

    fn execute(
        &self,
        StoreRequest { store_id, term, operation }: StoreRequest,
    ) -> Result<StoreReply, CopyError> {
        let is_lost = !matches!(operation, Operation::Setting) && !self.disk.is_marked(store_id)?;

        let answer = match operation {
            Operation::Setting => Answer::Setting(self.setting.clone(), *locked(&self.seen_id)),
            Operation::Status => {
                if !is_lost {
                    self.disk.checkpoint()?;
                }
                self.status()?
            }
            Operation::Read(key) => self.read(key)?,
            Operation::Sizes(keys) => {
                Answer::Sizes(keys.iter().map(|key| self.size_of(key)).collect::<io::Result<_>>()?)
            }
            Operation::List { prefix, after, count } => {
                Answer::Objects(self.disk.list(&prefix, &after, count.min(PAGE_OBJECTS_MAX) as usize)?)
            }
            Operation::Write(..) if is_lost => return Err(CopyError::Lost),
            Operation::Write(key, content) | Operation::Repair(key, content) => {
                self.write(&key, &content)?;
                // A later leader may have listed this copy meanwhile.
                self.check_term(term)?;
                Answer::Done
            }
            Operation::Mark => self.disk.mark(store_id).map(|()| Answer::Done)?,
            Operation::PrepareRemoval { ticket, keys } => {
                *locked(&self.removal) = (ticket, keys.into_iter().collect());
                Answer::Done
            }
            Operation::CommitRemoval { ticket } => self.remove(term, ticket).map(|()| Answer::Done)?,
        };
        Ok(StoreReply { is_lost, answer })
    }

    fn status(&self) -> io::Result<Answer> {
        let damaged_keys = locked(&self.damaged_keys).iter().cloned().collect();
        Ok(match self.disk.room()? {
            Room::Bytes(room_bytes) => Answer::Status { room_bytes, damaged_keys },
            Room::NoInodes => Answer::StatusWithoutInodes { damaged_keys },
        })
    }

    fn lock_key(&self, key: &str) -> MutexGuard<'_, ()> {
        locked(&self.key_locks[crc32c::crc32c(key.as_bytes()) as usize % KEY_LOCKS])
    }

    /// The leader is going to count on this copy of the object, so a delayed removal must spare it.
    fn lock_and_keep(&self, key: &str) -> MutexGuard<'_, ()> {
        let guard = self.lock_key(key);
        locked(&self.removal).1.remove(key);
        guard
    }

    fn read(&self, key: String) -> io::Result<Answer> {
        let _guard = self.lock_key(&key);
        match self.disk.read(&key) {
            Ok(content) => {
                locked(&self.damaged_keys).remove(&key);
                Ok(Answer::Content(content))
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let mut damaged_keys = locked(&self.damaged_keys);
                if damaged_keys.len() < DAMAGED_KEYS_MAX && damaged_keys.insert(key) {
                    logging::warn!(%error, "this server's copy of a stored object is damaged");
                }
                Ok(Answer::Damaged)
            }
            Err(error) => Err(error),
        }
    }

    fn size_of(&self, key: &str) -> io::Result<Option<u64>> {
        let _guard = self.lock_and_keep(key);
        if locked(&self.damaged_keys).contains(key) {
            return Ok(None);
        }
        self.disk.size_of(key)
    }

    fn write(&self, key: &str, content: &Content) -> Result<(), CopyError> {
        let _guard = self.lock_and_keep(key);
        self.disk.write(key, content).map_err(|error| match error.into() {
            CopyError::Full if matches!(self.disk.room(), Ok(Room::NoInodes)) => CopyError::NoInodes,
            other => other,
        })?;
        locked(&self.damaged_keys).remove(key);
        Ok(())
    }

    /// Goes on past an object that it cannot remove, and returns that error.
    fn remove(&self, term: u64, ticket: u64) -> Result<(), CopyError> {
        let keys = locked(&self.removal).1.clone();
        let mut outcome = Ok(());
        for key in keys {
            let _guard = self.lock_key(&key);
            self.check_term(term)?;

            let is_prepared = {
                let mut removal = locked(&self.removal);
                removal.0 == ticket && removal.1.remove(&key)
            };
            if is_prepared {
                match self.disk.remove(&key) {
                    Ok(()) => drop(locked(&self.damaged_keys).remove(&key)),
                    Err(error) => outcome = outcome.and(Err(error.into())),
                }
            }
        }
        outcome
    }
}
