//! The local replica: this node's copy of the state, written by the log and read by all other modules.
//!
//! - Records are applied one at a time, in order.
//! - A reader sees a complete revision.
//! - A snapshot is the state at one revision. Installing it replaces the state and never merges.
//!
//! `format` serializes records and snapshots, `hashed` caches the state hash, `recent` keeps recent chain
//! hashes, and `history` recent events. The module does no I/O.

mod error;
pub mod format;
mod hashed;
mod history;
mod recent;

use std::io;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;
pub use error::ReplicaError;
pub use format::{
    RECORD_FORMAT, STATE_FORMAT, check_release, measure_step, open, record_format, seal, seal_at,
    state_format,
};
use hashed::Hashed;
pub use history::{Compacted, EventOffset, EventPage, RecordedEvent};
use history::{EventBlock, History};
use recent::Recent;
use slotkeeper_base::sync::locked;
use slotkeeper_state::figures::WaitingRequests;
use slotkeeper_state::{Applied, ChainHash, LogicalTime, RecoveryRefused, Revision, State, StateHash};
use tokio::sync::{broadcast, watch};

/// Records that a subscriber may fall behind before it is told that it missed some.
const SUBSCRIBER_BACKLOG: usize = 1_024;

/// A handle to the state of this node. Clones share it.
#[derive(Debug, Clone)]
pub struct Replica {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    state: RwLock<State>,
    recent: Mutex<Recent>,
    history: Mutex<History>,
    revision: watch::Sender<Revision>,
    applied: broadcast::Sender<Arc<Applied>>,
    hashed: Hashed,
    slots_held: AtomicUsize,
    waiting_requests: Mutex<Arc<WaitingRequests>>,
}

impl Default for Replica {
    fn default() -> Self {
        Self::new()
    }
}

impl Replica {
    /// An empty state that nothing has been applied to.
    pub fn new() -> Self {
        Self::holding(State::new())
    }

    fn holding(state: State) -> Self {
        let (revision, _) = watch::channel(state.revision());
        let (applied, _) = broadcast::channel(SUBSCRIBER_BACKLOG);
        let (recent, hashed) = (Mutex::default(), Hashed::default());
        let slots_held = state.allocations().len().into();
        let history = Mutex::new(History::after(state.revision()));
        let waiting_requests = Mutex::default();
        let shared = Shared {
            state: RwLock::new(state),
            recent,
            history,
            revision,
            applied,
            hashed,
            slots_held,
            waiting_requests,
        };
        Self { shared: Arc::new(shared) }
    }

    /// See [`State::with_work_on_hold`].
    pub(crate) fn with_work_on_hold(&self) -> Self {
        Self::holding(self.read().clone().with_work_on_hold())
    }

    /// A replica of the cluster that takes this one's place, see [`State::recovered`].
    pub fn recovered(
        &self,
        fresh: u64,
        used_epoch: u64,
        begun_at: LogicalTime,
    ) -> Result<Self, RecoveryRefused> {
        let state = self.read().clone().recovered(fresh, used_epoch, begun_at)?;
        Ok(Self::holding(state))
    }

    /// Applies one sealed record. Calls must come in log order and one at a time.
    ///
    /// # Errors
    /// [`ReplicaError::Record`] if the payload is not a record; nothing is changed and the node has to stop.
    pub fn apply(&self, payload: &[u8]) -> Result<Arc<Applied>, ReplicaError> {
        let record = open(payload)?;
        let applied = {
            let mut state = self.shared.state.write().expect("a panic while applying ends the process");
            let applied = Arc::new(state.apply(&record));
            self.recent_mut().push(applied.revision, applied.chain);
            let events = EventBlock::split(&applied.events, &state);
            self.history().push(applied.revision, events);
            self.shared.slots_held.store(state.allocations().len(), Ordering::Relaxed);
            applied
        };
        self.shared.revision.send_replace(applied.revision);
        // There may be no subscribers.
        let _ = self.shared.applied.send(Arc::clone(&applied));
        Ok(applied)
    }

    /// The state under a read lock. Hold it shortly and never across an await: applying waits for it.
    pub fn read(&self) -> impl Deref<Target = State> + '_ {
        self.shared.state.read().expect("a panic while applying ends the process")
    }

    /// How many records have been applied.
    pub fn revision(&self) -> Revision {
        *self.shared.revision.borrow()
    }

    /// The number of live allocations. Does not take the state lock.
    pub fn slots_held(&self) -> usize {
        self.shared.slots_held.load(Ordering::Relaxed)
    }

    /// The requests that wait at the leader, as last noted here. They may be of an earlier session.
    pub fn waiting_requests(&self) -> Arc<WaitingRequests> {
        locked(&self.shared.waiting_requests).clone()
    }

    /// Keeps the waiting requests for the figures. Ignores a late message of a deposed leader.
    pub fn note_waiting_requests(&self, requests: WaitingRequests) {
        let mut known = locked(&self.shared.waiting_requests);
        if requests.session >= known.session {
            *known = Arc::new(requests);
        }
    }

    /// Changes with every applied record and every installed snapshot; intermediate values may be skipped.
    pub fn watch(&self) -> watch::Receiver<Revision> {
        self.shared.revision.subscribe()
    }

    /// Waits until at least `revision` records have been applied. The caller sets the deadline.
    pub async fn wait_for(&self, revision: Revision) {
        let mut watch = self.watch();
        watch
            .wait_for(|applied| *applied >= revision)
            .await
            .expect("the sender lives as long as this replica");
    }

    /// Everything that is applied from now on. A subscriber that falls far behind is told that it lagged.
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<Applied>> {
        self.shared.applied.subscribe()
    }

    /// The next few hundred events after `after`.
    pub fn events_after(&self, after: EventOffset) -> Result<EventPage, Compacted> {
        self.history().read(after)
    }

    /// The lowest offset that [`Self::events_after`] takes.
    pub fn event_floor(&self) -> EventOffset {
        self.history().floor()
    }

    /// The number of events that this replica keeps.
    pub fn event_count(&self) -> usize {
        self.history().event_count()
    }

    /// The chain hash after `revision`, as long as it is remembered.
    pub fn chain_at(&self, revision: Revision) -> Option<ChainHash> {
        self.recent_mut().chain_at(revision)
    }

    /// The chain hash after `up_to`, or after the last revision of a replica that is not as far; as long as
    /// it is remembered.
    pub fn chain_up_to(&self, up_to: Revision) -> Option<(Revision, ChainHash)> {
        let last = {
            let state = self.read();
            (state.revision(), state.chain())
        };
        if last.0 <= up_to { Some(last) } else { Some((up_to, self.chain_at(up_to)?)) }
    }

    /// The state of this moment, for encoding outside the lock.
    pub fn snapshot(&self) -> SnapshotView {
        SnapshotView { state: self.read().without_indexes() }
    }

    /// Decodes and checks the state that `body` holds, beside the current one.
    ///
    /// # Errors
    /// What is wrong with the body.
    pub fn prepare(&self, body: &[u8]) -> Result<PreparedState, ReplicaError> {
        self.prepare_yielding(body, &|| ())
    }

    /// Like [`Self::prepare`], for background work. Calls `yield_now` between small steps.
    ///
    /// # Errors
    /// What is wrong with the body.
    pub fn prepare_yielding(&self, body: &[u8], yield_now: &dyn Fn()) -> Result<PreparedState, ReplicaError> {
        format::open_state(body, yield_now).map(PreparedState)
    }

    /// Puts a prepared state in place of the current one.
    ///
    /// # Errors
    /// [`ReplicaError::OlderSnapshot`]; the state stays as it was.
    pub fn replace(&self, prepared: PreparedState) -> Result<Revision, ReplicaError> {
        let (revision, slots_held) = (prepared.0.revision(), prepared.0.allocations().len());
        // Freeing a state is slow, so drop the old one after releasing the lock.
        let _old = {
            let mut state = self.shared.state.write().expect("a panic while applying ends the process");
            if revision < state.revision() {
                return Err(ReplicaError::OlderSnapshot { snapshot: revision, current: state.revision() });
            }
            let old = std::mem::replace(&mut *state, prepared.0);
            self.recent_mut().clear();
            self.shared.hashed.forget();
            (old, std::mem::replace(&mut *self.history(), History::after(revision)))
        };
        self.shared.slots_held.store(slots_held, Ordering::Relaxed);
        self.shared.revision.send_replace(revision);
        Ok(revision)
    }

    /// Replaces the state by the one that `body` holds: [`Self::prepare`] and [`Self::replace`] in one step.
    ///
    /// # Errors
    /// As these two; the state stays as it was.
    pub fn install(&self, body: &[u8]) -> Result<Revision, ReplicaError> {
        self.replace(self.prepare(body)?)
    }

    /// The revision and hash of the state, computed after the call. Costs a full pass, outside the state
    /// lock. Waits for a pass that is already running.
    pub fn state_hash(&self) -> (Revision, StateHash) {
        self.state_hash_aside(|| (), &|| ())
    }

    /// Like [`Self::state_hash`]. Calls `copied` after releasing the state lock, and `yield_now` between
    /// hashing steps.
    pub fn state_hash_aside(&self, copied: impl FnOnce(), yield_now: &dyn Fn()) -> (Revision, StateHash) {
        self.shared.hashed.take(|| {
            let view = self.snapshot();
            copied();
            (view.revision(), view.state.hash_yielding(yield_now))
        })
    }

    /// Whether a hash pass is running.
    pub fn is_hashing(&self) -> bool {
        self.shared.hashed.is_under_way()
    }

    /// What [`Self::state_hash`] gave last of this state.
    pub fn last_state_hash(&self) -> Option<(Revision, StateHash)> {
        self.shared.hashed.last()
    }

    fn history(&self) -> impl std::ops::DerefMut<Target = History> + '_ {
        locked(&self.shared.history)
    }

    fn recent_mut(&self) -> impl std::ops::DerefMut<Target = Recent> + '_ {
        locked(&self.shared.recent)
    }
}

/// A verified state from a snapshot, not yet installed.
#[derive(Debug)]
pub struct PreparedState(State);

impl PreparedState {
    /// Which revision this is.
    pub fn revision(&self) -> Revision {
        self.0.revision()
    }

    /// A state as it is, sound or not, for the tests of the invariant checker.
    pub fn unchecked(state: State) -> Self {
        Self(state)
    }
}

/// The state of one revision, taken out of the replica.
#[derive(Debug)]
pub struct SnapshotView {
    state: State,
}

impl SnapshotView {
    /// Which revision this is.
    pub fn revision(&self) -> Revision {
        self.state.revision()
    }

    /// Streams the bytes that [`Replica::install`] takes. Calls `yield_now` after each piece.
    ///
    /// # Errors
    /// Errors of `writer`; also if a part of the state has no encoded form.
    pub fn write_to(&self, writer: &mut dyn io::Write, yield_now: &dyn Fn()) -> io::Result<()> {
        format::seal_state(&self.state, writer, yield_now)
    }

    /// The bytes that [`Replica::install`] takes, in memory.
    ///
    /// # Errors
    /// If a part of the state has no encoded form.
    pub fn encode(&self) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        self.write_to(&mut bytes, &|| ())?;
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::{ClusterId, Record, Round, SessionNumber, SessionStart};

    use super::*;

    fn begin(node_id: u64) -> Bytes {
        let cluster = ClusterId(uuid::Uuid::from_u128(1 << 64));
        seal(&Record::Begin(SessionStart { cluster, node_id, at: LogicalTime(1_000) }))
    }

    fn round(at: u64) -> Bytes {
        seal(&Record::Round(Round { session: SessionNumber(1), at: LogicalTime(at), steps: Vec::new() }))
    }

    #[test]
    fn applied_records_are_seen_by_readers_watchers_and_subscribers() {
        let replica = Replica::new();
        let (watch, mut subscription) = (replica.watch(), replica.subscribe());
        let applied = replica.apply(&begin(1)).unwrap();
        assert_eq!(applied.revision, Revision(1));
        assert_eq!(replica.read().revision(), Revision(1));
        assert_eq!(*watch.borrow(), Revision(1));
        assert_eq!(subscription.try_recv().unwrap(), applied);
        assert_eq!(replica.chain_at(Revision(1)), Some(applied.chain));
    }

    #[test]
    fn a_payload_that_is_no_record_changes_nothing() {
        let replica = Replica::new();
        assert!(matches!(replica.apply(b"garbage"), Err(ReplicaError::Record(_))));
        assert_eq!(replica.revision(), Revision(0));
    }

    #[test]
    fn a_replica_restored_from_a_snapshot_goes_on_with_the_same_hashes() {
        let (first, second) = (Replica::new(), Replica::new());
        first.apply(&begin(1)).unwrap();
        first.apply(&round(2_000)).unwrap();
        second.install(&first.snapshot().encode().unwrap()).unwrap();
        assert_eq!(first.state_hash(), second.state_hash());
        let (left, right) = (first.apply(&round(3_000)).unwrap(), second.apply(&round(3_000)).unwrap());
        assert_eq!(left, right);
        assert_eq!(second.chain_at(Revision(2)), None);
        let last = Some((Revision(3), left.chain));
        assert_eq!((second.chain_up_to(Revision(3)), second.chain_up_to(Revision(9))), (last, last));
        let before = Some((Revision(2), first.chain_at(Revision(2)).unwrap()));
        assert_eq!((first.chain_up_to(Revision(2)), second.chain_up_to(Revision(2))), (before, None));
    }

    #[test]
    fn who_takes_the_hash_holds_nobody_up_once_the_copy_is_taken() {
        let replica = Replica::new();
        replica.apply(&begin(1)).unwrap();
        let before = replica.state_hash();
        let hash = replica.state_hash_aside(|| drop(replica.apply(&round(2_000)).unwrap()), &|| ());
        assert_eq!((hash, replica.revision()), (before, Revision(2)));
    }

    #[test]
    fn the_last_hash_is_of_the_state_in_force() {
        let (first, second) = (Replica::new(), Replica::new());
        first.apply(&begin(1)).unwrap();
        second.apply(&begin(2)).unwrap();
        assert_eq!(second.last_state_hash(), None);
        let other = second.state_hash();
        assert_eq!(second.last_state_hash(), Some(other));
        second.install(&first.snapshot().encode().unwrap()).unwrap();
        assert_eq!(second.last_state_hash(), None, "another state at the same revision");
        assert_eq!(second.state_hash(), first.state_hash());
        second.apply(&round(2_000)).unwrap();
        assert_eq!(second.last_state_hash(), Some(first.state_hash()), "it is told with its revision");
        assert_eq!(second.state_hash().0, Revision(2));
    }

    #[test]
    fn a_snapshot_never_takes_the_state_back() {
        let (first, second) = (Replica::new(), Replica::new());
        let empty = first.snapshot().encode().unwrap();
        second.apply(&begin(1)).unwrap();
        let refused = ReplicaError::OlderSnapshot { snapshot: Revision(0), current: Revision(1) };
        assert_eq!(second.install(&empty), Err(refused));
        assert_eq!(second.revision(), Revision(1));
    }

    #[test]
    fn a_damaged_snapshot_is_refused_and_the_state_stays() {
        let replica = Replica::new();
        replica.apply(&begin(1)).unwrap();
        let mut body = replica.snapshot().encode().unwrap().to_vec();
        let last = body.len() - 1;
        body[last] ^= 1;
        assert!(matches!(replica.install(&body), Err(ReplicaError::State(_))));
        assert_eq!(replica.revision(), Revision(1));
    }

    #[tokio::test]
    async fn waiting_for_a_revision_ends_when_it_is_applied() {
        let replica = Replica::new();
        let waiting = tokio::spawn({
            let replica = replica.clone();
            async move { replica.wait_for(Revision(2)).await }
        });
        replica.apply(&begin(1)).unwrap();
        replica.apply(&round(2_000)).unwrap();
        tokio::time::timeout(std::time::Duration::from_secs(5), waiting).await.unwrap().unwrap();
    }
}
