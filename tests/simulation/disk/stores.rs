//! Log and snapshot stores on a simulated disk, for one run of a machine between crashes.

use std::sync::Arc;

use bytes::Bytes;
use slotkeeper_raft_log::{
    DataDir, Done, LogBounds, LogEntry, LogStatistics, LogStorage, NewBody, OpenStores, Snapshot, SnapshotId,
    SnapshotStorage, StorageError, Stores,
};
use tokio::sync::watch;

use super::image::Write;
use super::{LATE_MS, SimulatedDisk};
use crate::planted;
use crate::tally::{self, Effect};

impl Stores for SimulatedDisk {
    fn open(&self, _directory: &DataDir) -> Result<OpenStores, StorageError> {
        let state = self.lock();
        state.seen.check();
        let handle = Arc::new(Handle { disk: self.clone(), life: state.life });
        Ok((handle.clone(), handle))
    }
}

/// The log and snapshot stores, valid until the next crash.
struct Handle {
    disk: SimulatedDisk,
    life: u64,
}

impl Handle {
    fn submit(&self, write: Write, done: Done) {
        let early = match &write {
            Write::Append(_) => planted::is("acknowledgement-before-sync"),
            Write::Vote(_) => planted::is("vote-not-synced"),
            _ => false,
        };
        {
            let mut state = self.disk.lock();
            if state.life != self.life {
                return;
            }
            let failed = state.failed.borrow().clone();
            if let Some(error) = failed {
                drop(state);
                return done(Err(error));
            }
            let last = state.seen.bounds().last.map_or(0, |(index, _)| index);
            state.seen.write(&write);
            match &write {
                Write::Append(entries) => {
                    let entries =
                        entries.iter().map(|entry| (entry.index, (entry.term, entry.payload.clone())));
                    state.archive.extend(entries);
                    state.seen.check();
                }
                Write::Truncate(kept) => {
                    // Only a truncation of several entries can be torn.
                    let is_long = last > kept.map_or(0, |kept| kept + 1);
                    tally::saw(Effect::Truncation);
                    state.crash_percent = if is_long { 90 } else { 20 };
                    state.archive.split_off(&kept.map_or(0, |kept| kept + 1));
                    state.promises.last = state.promises.last.min(kept.unwrap_or(0));
                }
                Write::Vote(_) | Write::Purge(..) => state.crash_percent = state.crash_percent.max(5),
            }
            if !early {
                return state.queue.push_back((write, done));
            }
            match write {
                Write::Vote(vote) => {
                    let due_ms = state.now_ms + LATE_MS;
                    state.late_votes.push((due_ms, vote));
                }
                write => state.queue.push_back((write, Box::new(drop))),
            }
        }
        done(Ok(()));
    }
}

impl LogStorage for Handle {
    fn bounds(&self) -> LogBounds {
        self.disk.lock().seen.bounds()
    }

    fn vote(&self) -> Option<Bytes> {
        self.disk.lock().seen.vote.clone()
    }

    fn committed(&self) -> Option<Bytes> {
        self.disk.lock().seen.committed.clone()
    }

    fn entries(
        &self,
        from: u64,
        until: u64,
        limit_bytes: Option<usize>,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let state = self.disk.lock();
        let mut bytes = 0;
        let limit = limit_bytes.unwrap_or(usize::MAX);
        let within = state.seen.entries.range(from..until.max(from)).map(|(_, entry)| entry.clone());
        let taken = within.take_while(|entry| {
            let goes_on = bytes <= limit;
            bytes += entry.payload.len();
            goes_on
        });
        Ok(taken.collect())
    }

    /// Snapshots are taken by the number of entries here.
    fn bytes_between(&self, _after: u64, _through: u64) -> usize {
        0
    }

    fn append(&self, entries: Vec<LogEntry>, done: Done) {
        self.submit(Write::Append(entries), done);
    }

    fn save_vote(&self, vote: Bytes, done: Done) {
        self.submit(Write::Vote(vote), done);
    }

    fn save_committed(&self, committed: Bytes) {
        self.disk.lock().seen.committed = Some(committed);
    }

    fn truncate_after(&self, kept: Option<u64>, done: Done) {
        self.submit(Write::Truncate(kept), done);
    }

    fn purge_through(&self, index: u64, term: u64, opaque: Bytes, done: Done) {
        self.submit(Write::Purge(index, term, opaque), done);
    }

    fn fatal(&self) -> watch::Receiver<Option<StorageError>> {
        self.disk.lock().failed.subscribe()
    }

    fn statistics(&self) -> LogStatistics {
        LogStatistics::default()
    }

    fn close(&self) {}
}

impl SnapshotStorage for Handle {
    fn save(&self, id: SnapshotId, meta: &[u8], new: &NewBody<'_>) -> Result<u64, StorageError> {
        let mut body = Vec::new();
        (new.write)(&mut body).expect("memory takes everything");
        let body_bytes = body.len() as u64;
        let (meta, body) = (Bytes::copy_from_slice(meta), Bytes::from(body));
        let snapshot = Snapshot { id, meta, body, body_checksum: 0 };
        let mut state = self.disk.lock();
        if state.life != self.life {
            return Ok(body_bytes);
        }
        if state.is_full {
            return Err(state.fail());
        }
        // A snapshot beyond the end of the log must have come from the leader.
        if state.seen.bounds().last.map_or(0, |(last, _)| last) < id.index {
            tally::saw(Effect::InstalledSnapshot);
        }
        state.seen.save_snapshot(snapshot.clone());
        if planted::is("purge-before-snapshot") {
            let due_ms = state.now_ms + LATE_MS;
            state.late_snapshots.push((due_ms, snapshot));
        } else {
            state.synced.save_snapshot(snapshot);
            state.promises.snapshot = state.promises.snapshot.max(id.index);
        }
        Ok(body_bytes)
    }

    fn newest_id(&self) -> Result<Option<SnapshotId>, StorageError> {
        Ok(self.disk.lock().seen.snapshots.iter().map(|snapshot| snapshot.id).max())
    }

    fn newest(&self, log_purged_through: Option<u64>) -> Result<Option<Snapshot>, StorageError> {
        let state = self.disk.lock();
        let newest = state.seen.snapshots.iter().max_by_key(|snapshot| snapshot.id).cloned();
        let reached = newest.as_ref().map(|snapshot| snapshot.id.index);
        match log_purged_through {
            Some(purged) if reached.is_none_or(|reached| reached < purged) => Err(StorageError::Refused {
                reason: format!(
                    "the log is purged through {purged}, the newest snapshot ends at {reached:?}"
                ),
            }),
            _ => Ok(newest),
        }
    }
}
