//! Progress report of this node for the cluster status, including a rate-limited state hash.
//!
//! Hashing takes a full pass over the state, so it runs in the background and is throttled while the state
//! changes. The next pass waits for a multiple of the last one's cost; meanwhile the report has the previous
//! hash with its revision. An idle state gets its current hash, unless it is large.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use slotkeeper_base::sync::locked;
use slotkeeper_state::{Revision, StateHash};
use tokio::time::{Instant, timeout};

use crate::replica::Replica;
use crate::rpc::messages::PeerReport;
use crate::types::Raft;
use slotkeeper_base::background;

/// After this timeout the report uses the previous hash, because the requester waits only one second.
const HASH_WITHIN: Duration = Duration::from_millis(300);
/// Pause between hash passes, as a multiple of the last pass's CPU time: 1% of one CPU.
const REST_PER_PASS: u32 = 100;
/// With more ended batches, the state is too large to hash for each health check.
const LARGE_HISTORY_JOBS: u64 = 10_000;
/// A state unchanged for this long is idle, so hashing delays no writes.
const QUIET_AFTER: Duration = Duration::from_millis(50);

/// Builds this node's progress reports.
#[derive(Debug)]
pub(crate) struct PeerStatus {
    replica: Replica,
    rests_until: Arc<Mutex<Option<Instant>>>,
}

impl PeerStatus {
    pub(crate) fn new(replica: Replica) -> Self {
        Self { replica, rests_until: Arc::default() }
    }

    /// How far this node is.
    ///
    /// # Errors
    /// If no hash can be taken.
    pub(crate) async fn report(&self, raft: &Raft) -> io::Result<PeerReport> {
        let (applied_index, last_log_index) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let applied_index = metrics.last_applied.map(|applied| applied.index);
            (applied_index.unwrap_or_default(), metrics.last_log_index.unwrap_or_default())
        };
        let (revision, state_hash) = self.state_hash().await?;
        Ok(PeerReport { applied_index, last_log_index, revision, state_hash })
    }

    async fn state_hash(&self) -> io::Result<(Revision, StateHash)> {
        match self.last_that_will_do().await {
            Some(last) => Ok(last),
            None => self.take_hash().await,
        }
    }

    /// The cached hash, if it is current, or if the state is changing and another pass is not yet due.
    async fn last_that_will_do(&self) -> Option<(Revision, StateHash)> {
        let last = self.replica.last_state_hash()?;
        let mut revision = self.replica.watch();
        if *revision.borrow_and_update() == last.0 {
            return Some(last);
        }
        let rests_until = *locked(&self.rests_until);
        let is_large = self.replica.read().history().counts.total() > LARGE_HISTORY_JOBS;
        if is_large && rests_until.is_some_and(|until| Instant::now() < until) {
            return Some(last);
        }
        let is_too_soon =
            rests_until.is_some_and(|until| Instant::now() < until) || self.replica.is_hashing();
        (is_too_soon && timeout(QUIET_AFTER, revision.changed()).await.is_ok()).then_some(last)
    }

    async fn take_hash(&self) -> io::Result<(Revision, StateHash)> {
        let (replica, rests_until) = (self.replica.clone(), Arc::clone(&self.rests_until));
        let mut hashing = pin!(background::aside(move |pace| {
            // Checked at every step, so this must not take the state lock.
            let changes = replica.watch();
            let rest_beside_changes = || {
                if changes.has_changed().unwrap_or_default() {
                    pace.rest();
                }
            };
            let hash = replica.state_hash_aside(|| pace.step_aside(), &rest_beside_changes);
            let until = Instant::now() + pace.worked() * REST_PER_PASS;
            let mut known = locked(&rests_until);
            // A caller that reused another pass's hash used little CPU, and must not shorten the pause.
            *known = (*known).max(Some(until));
            hash
        }));
        match (timeout(HASH_WITHIN, &mut hashing).await, self.replica.last_state_hash()) {
            (Ok(hashed), _) => hashed,
            (Err(_), Some(last)) => Ok(last),
            (Err(_), None) => hashing.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use slotkeeper_state::{ClusterId, LogicalTime, Record, SessionStart};

    use super::*;
    use crate::replica::seal;

    fn change(replica: &Replica) {
        let cluster = ClusterId(uuid::Uuid::from_u128(1 << 64));
        let begin = SessionStart { cluster, node_id: 1, at: LogicalTime(1_000) };
        replica.apply(&seal(&Record::Begin(begin))).unwrap();
    }

    /// Polled after a question, which waits for a change then.
    async fn change_soon(replica: &Replica) {
        tokio::task::yield_now().await;
        change(replica);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_state_that_changes_is_not_hashed_again_and_again_and_one_that_rests_is() {
        let reports = PeerStatus::new(Replica::new());
        let replica = reports.replica.clone();
        change(&replica);
        let first = reports.state_hash().await.unwrap();
        assert_eq!(first, replica.state_hash());
        let long = Some(Instant::now() + Duration::from_secs(3_600));
        *reports.rests_until.lock().unwrap() = long;
        change(&replica);
        let (told, ()) = tokio::join!(reports.state_hash(), change_soon(&replica));
        assert_eq!(told.unwrap(), first, "the last one, with its revision");
        let last = reports.state_hash().await.unwrap();
        assert_eq!(last.0, replica.revision(), "nothing changes any more");
    }

    #[tokio::test(start_paused = true)]
    async fn while_a_state_that_changes_is_hashed_nobody_begins_another_pass() {
        let reports = PeerStatus::new(Replica::new());
        let replica = reports.replica.clone();
        change(&replica);
        let first = replica.state_hash();
        change(&replica);
        let ((begins, begun), (ends, ended)) = (mpsc::channel(), mpsc::channel::<()>());
        let hashing = thread::spawn({
            let replica = replica.clone();
            let copied = move || {
                begins.send(()).unwrap();
                ended.recv().unwrap();
            };
            move || replica.state_hash_aside(copied, &|| ())
        });
        begun.recv().unwrap();
        let (told, ()) = tokio::join!(reports.last_that_will_do(), change_soon(&replica));
        assert_eq!(told, Some(first));
        ends.send(()).unwrap();
        hashing.join().unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn who_waited_for_the_hash_of_another_pass_does_not_end_the_pause_after_it() {
        let reports = PeerStatus::new(Replica::new());
        let long = Some(Instant::now() + Duration::from_secs(3_600));
        *reports.rests_until.lock().unwrap() = long;
        reports.take_hash().await.unwrap();
        assert_eq!(*reports.rests_until.lock().unwrap(), long);
    }
}
