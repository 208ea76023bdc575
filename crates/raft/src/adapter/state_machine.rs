//! openraft's state machine trait, implemented over the replica and the snapshot store.
//!
//! - Entries are applied in log order and answered at once.
//! - A snapshot is the state at exactly the entry that it names, and is built without blocking `apply`.
//! - A received snapshot is verified, then made durable, then installed.
//! - All state of the state machine is in the snapshot.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use slotkeeper_state::codec;
use tokio::time::Instant;

use crate::replica::{PreparedState, Replica, SnapshotView};
use crate::snapshot::catalog::SnapshotCatalog;
use crate::types::{
    Answer, EntryPayload, LogId, Payload, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, log_id,
};
use slotkeeper_base::background;
use slotkeeper_raft_log::{NewBody, SnapshotId, SnapshotStorage};

/// This node's replica and its last applied log position.
pub struct StateMachine {
    replica: Replica,
    snapshots: Arc<SnapshotCatalog>,
    last_applied: Option<LogId>,
    membership: StoredMembership,
}

/// The body of a snapshot: a sealed state.
pub struct SnapshotBody {
    sealed: Sealed,
    /// The decoded state, if the receiver decoded it. Installation moves it, so it is in memory only once.
    prepared: Option<PreparedState>,
}

/// Where the bytes of a snapshot are.
enum Sealed {
    InMemory(Bytes),
    OnDisk(Arc<SnapshotCatalog>),
}

impl SnapshotBody {
    /// A body on disk, read on demand.
    fn stored(snapshots: &Arc<SnapshotCatalog>) -> Self {
        Self { sealed: Sealed::OnDisk(Arc::clone(snapshots)), prepared: None }
    }

    /// A body that this node has written itself.
    pub(crate) fn own(sealed: Bytes) -> Self {
        Self { sealed: Sealed::InMemory(sealed), prepared: None }
    }

    /// A body received from the leader, with its decoded state.
    pub(crate) fn received(sealed: Bytes, prepared: PreparedState) -> Self {
        Self { sealed: Sealed::InMemory(sealed), prepared: Some(prepared) }
    }

    /// The bytes of the snapshot that `meta` describes; see [`SnapshotCatalog::read`].
    pub async fn read(&self, meta: &SnapshotMeta) -> io::Result<Bytes> {
        match &self.sealed {
            Sealed::InMemory(sealed) => Ok(sealed.clone()),
            Sealed::OnDisk(snapshots) => {
                let snapshots = Arc::clone(snapshots);
                let meta = meta.clone();
                in_background(move || snapshots.read(&meta)).await
            }
        }
    }
}

impl StateMachine {
    /// Creates an empty state machine. openraft restores it from the newest snapshot and the log.
    pub fn new(replica: Replica, snapshots: Arc<dyn SnapshotStorage>) -> Self {
        let snapshots = SnapshotCatalog::new(snapshots);
        Self { replica, snapshots, last_applied: None, membership: StoredMembership::default() }
    }

    /// See [`SnapshotCatalog::read_newest`].
    async fn stored_snapshot(&self) -> io::Result<Option<Snapshot>> {
        let snapshots = self.snapshots.clone();
        let newest = in_background(move || snapshots.read_newest()).await?;
        Ok(newest.map(|(meta, sealed)| Snapshot { meta, snapshot: SnapshotBody::own(sealed) }))
    }

    /// Captures the current state for a snapshot, without writing it.
    async fn pending_snapshot(&self) -> PendingSnapshot {
        // Copying a large state on this thread would delay heartbeats.
        let replica = self.replica.clone();
        let copied = in_background(move || Ok(replica.snapshot())).await;
        let view = copied.unwrap_or_else(|_| self.replica.snapshot());

        let meta = SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() };
        PendingSnapshot { view, meta, snapshots: self.snapshots.clone() }
    }

    /// Applies one log entry. Only a normal entry reaches the replica; the others are Raft's own.
    fn apply_payload(&mut self, log_id: LogId, payload: &EntryPayload) -> io::Result<Answer> {
        match payload {
            EntryPayload::Blank => Ok(Answer(None)),
            EntryPayload::Normal(Payload(record)) => {
                let applied = self.replica.apply(record).map_err(invalid_data)?;
                Ok(Answer(Some(applied)))
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership.clone());
                Ok(Answer(None))
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let answer = self.apply_payload(entry.log_id, &entry.payload)?;
            self.last_applied = Some(entry.log_id);

            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder(Arc::new(Mutex::new(Some(self.pending_snapshot().await))))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotBody) -> io::Result<()> {
        let replica = self.replica.clone();
        let snapshots = self.snapshots.disk.clone();
        let meta_bytes = meta_bytes(meta);
        let sealed = snapshot.read(meta).await?;
        let id = snapshot_id(meta.last_log_id);

        in_background(move || {
            let prepared = match snapshot.prepared {
                Some(prepared) => prepared,
                None => replica.prepare(&sealed).map_err(invalid_data)?,
            };

            let is_stored = snapshots.newest_id()? == Some(id);
            if !is_stored {
                let body = NewBody { write: &|writer| writer.write_all(&sealed), rest: &|| () };
                snapshots.save(id, &meta_bytes, &body)?;
            }

            replica.replace(prepared).map(drop).map_err(invalid_data)
        })
        .await?;

        self.snapshots.note(meta);
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        logging::info!(%meta, revision = %self.replica.revision(), "installed a snapshot");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        if let Some(meta) = self.snapshots.described() {
            return Ok(Some(Snapshot { meta, snapshot: SnapshotBody::stored(&self.snapshots) }));
        }

        let stored = self.stored_snapshot().await?;
        if stored.is_some() || !self.snapshots.has_known_any() {
            return Ok(stored);
        }

        // Without a snapshot openraft would stop this node, the only one that can update the lagging member.
        logging::warn!(
            "the newest snapshot on the disk is not whole any more; what it held is in memory, and is written anew"
        );
        let pending_snapshot = self.pending_snapshot().await;
        // Applying is blocked meanwhile, so write at full priority without pauses.
        in_background(move || pending_snapshot.write(&|| ())).await?;

        // If this snapshot is corrupt too, the node stops instead of rewriting forever.
        self.stored_snapshot().await
    }
}

/// A snapshot that is not on the disk yet.
struct PendingSnapshot {
    view: SnapshotView,
    meta: SnapshotMeta,
    snapshots: Arc<SnapshotCatalog>,
}

impl PendingSnapshot {
    /// Writes the snapshot in small steps. Calls `rest` after each, so that the caller can throttle the work.
    fn write(&self, rest: &dyn Fn()) -> io::Result<Snapshot> {
        let Self { view, meta, snapshots } = self;
        let id = snapshot_id(meta.last_log_id);
        let body = NewBody { write: &|writer| view.write_to(writer, rest), rest };

        let began = Instant::now();
        let bytes = snapshots.disk.save(id, &meta_bytes(meta), &body)?;
        let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);

        snapshots.note(meta);
        logging::info!(revision = %view.revision(), index = id.index, bytes, took_ms, "snapshot saved");
        Ok(Snapshot { meta: meta.clone(), snapshot: SnapshotBody::stored(snapshots) })
    }
}

/// Builds one snapshot while entries are applied, then frees its copy of the state.
pub struct SnapshotBuilder(Arc<Mutex<Option<PendingSnapshot>>>);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotBody;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let pending_snapshot = Arc::clone(&self.0);
        let written = background::aside(move |pace| {
            pace.step_aside();
            write_once(&pending_snapshot, &|| pace.rest())
        });
        let reason = match written.await {
            Ok(written) => return written,
            Err(reason) => reason,
        };

        // Do not wait for a background thread: the system may refuse threads for days, and all entries since
        // the last snapshot stay in memory until the next one.
        logging::warn!(%reason, "a snapshot cannot be written in the background, and is written at full priority");
        let pending_snapshot = Arc::clone(&self.0);
        in_background(move || write_once(&pending_snapshot, &|| ())).await
    }
}

/// Writes a snapshot and frees the state that it held.
fn write_once(pending_snapshot: &Mutex<Option<PendingSnapshot>>, rest: &dyn Fn()) -> io::Result<Snapshot> {
    let mut guard = locked(pending_snapshot);
    let pending_snapshot = guard.as_ref().ok_or_else(|| io::Error::other("a builder builds one snapshot"))?;
    let written = pending_snapshot.write(rest);
    *guard = None;
    written
}

/// The snapshot's id: term 0 and index 0 if no entry was applied.
pub(crate) fn snapshot_id(last_log_id: Option<LogId>) -> SnapshotId {
    let LogId { leader_id, index } = last_log_id.unwrap_or_else(|| log_id(0, 0));
    SnapshotId { index, term: leader_id.term }
}

pub(crate) fn meta_bytes(meta: &SnapshotMeta) -> Vec<u8> {
    codec::encode(meta).expect("the description of a snapshot has an encoded form")
}

fn invalid_data(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    background::run(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

#[cfg(test)]
mod tests;
