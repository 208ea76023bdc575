//! The log's single writer thread, with group commit.
//!
//! It drains the queue and executes the requests in order, in as few steps as possible.
//!
//! - A small step that only adds data is written to the write-ahead log, synced and acknowledged.
//! - Any other step, or a full WAL, causes a checkpoint: write all that sled lacks, sync sled, write and sync
//!   the checkpoint, then acknowledge. Consecutive appends share records.
//! - A truncation is always a separate step, so that recovery can tell it from a lost tail.
//! - After a write to sled, or when idle, the thread deletes a few keys left over from a purge.
//! - The first error ends the thread.

use std::collections::VecDeque;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;

use bytes::Bytes;
use slotkeeper_base::logging;
use slotkeeper_state::codec;

use super::sled::index::{LogIndex, Truncation};
use super::sled::record::{self, Key, LogRecord, RecordContent};
use super::sled::{SledStore, panic_text};
use super::wal::checkpoint::CheckpointFile;
use super::wal::frames::Additions;
use super::wal::{self, ADDITIONS_BYTES_MAX, Wal};
use super::write_queue::{Queue, Request, Work};
use crate::data_dir::owner::Owner;
use crate::{Damage, LogEntry, StorageError, format};

/// Size at which a step takes no more requests. Between syncs, sled moves old data to the end of its file and
/// reuses the space. The kernel may overwrite that space before it persists the new file size, so after about
/// 16 MiB of moves a power cut could lose acknowledged data.
const STEP_BYTES_MAX: usize = 1 << 20;

/// The state of the writer thread.
pub(crate) struct Writer {
    pub(crate) queue: Arc<Queue>,
    pub(crate) engine: SledStore,
    pub(crate) journal: Wal,
    /// Acknowledged writes that are in the WAL and not yet in sled.
    pub(crate) journaled: Additions,
    pub(crate) tip: CheckpointFile,
    pub(crate) log_index: LogIndex,
    /// The maximum number of purged keys to remove between two steps.
    pub(crate) removals_per_step: usize,
    /// Whether sled was written since the last removal of purged keys.
    pub(crate) has_written: bool,
}

impl Writer {
    /// Removes orphaned chunks, records the owner if it is missing, and replays the WAL into sled.
    pub(crate) fn begin(
        &mut self,
        orphans: Vec<Key>,
        missing_owner: Option<Owner>,
    ) -> Result<(), StorageError> {
        self.remove(orphans)?;
        if let Some(owner) = missing_owner {
            let sealed = codec::seal(format::LOG_OWNER, &owner).expect("an owner has only plain fields");
            self.engine.insert(Key::Owner, &sealed)?;
        }

        self.write_through(Vec::new()).map(drop)
    }

    /// Serves requests until the store is closed or fails.
    pub(crate) fn run(mut self) {
        let outcome = panic::catch_unwind(AssertUnwindSafe(|| self.work()));
        let error = match outcome {
            Ok(Ok(())) => return self.engine.close(),
            Ok(Err(error)) => error,
            Err(panic) => StorageError::Engine {
                reason: format!("the writer panicked: {}", panic_text(panic.as_ref())),
            },
        };

        // Fail before logging, because the message may go to the failed disk.
        self.queue.fail(error.clone());
        logging::error!(%error, "the log has failed, nothing is acknowledged any more");
        self.engine.abandon();
    }

    fn work(&mut self) -> Result<(), StorageError> {
        while let Some(work) = self.queue.take(self.log_index.has_removable()) {
            let Work { requests: mut queued, committed } = work;
            if let Some(committed) = committed {
                self.log_index.note_committed(committed);
            }

            let is_idle = queued.is_empty();
            while let Some(first) = queued.pop_front() {
                self.commit_step(take_step(first, &mut queued))?;
            }

            let is_checkpoint_due = is_idle || self.journal.is_due();
            if is_checkpoint_due || self.has_written {
                self.queue.begin();
                if is_checkpoint_due {
                    self.checkpoint_if_needed()?;
                }
                self.remove_purged_keys()?;
            }
            self.queue.note_idle();
        }

        self.checkpoint_if_needed()
    }

    /// Makes `requests` durable together, and acknowledges them.
    fn commit_step(&mut self, requests: Vec<Request>) -> Result<(), StorageError> {
        let count = requests.len();
        self.queue.begin();

        let written_bytes = match into_wal_frame(requests) {
            Ok(additions) => self.append_to_wal(additions)?,
            Err(requests) => {
                // A truncation is a step of its own, so the writes in the WAL get their checkpoint first.
                if matches!(requests[..], [Request::Truncate(_)]) {
                    self.checkpoint_if_needed()?;
                }
                self.write_through(requests)?
            }
        };

        self.queue.complete(count, written_bytes)
    }

    /// Appends a step to the WAL, and returns the number of bytes written.
    fn append_to_wal(&mut self, mut additions: Additions) -> Result<u64, StorageError> {
        if additions.is_empty() {
            return Ok(0);
        }
        if !self.journal.has_room() {
            self.checkpoint_if_needed()?;
        }

        additions.committed = self.log_index.committed();
        let written_bytes = self.journal.append(&additions)?;
        self.journaled.extend(additions);
        Ok(written_bytes)
    }

    /// Writes a checkpoint if the WAL holds writes that sled lacks.
    pub(crate) fn checkpoint_if_needed(&mut self) -> Result<(), StorageError> {
        if self.journaled.is_empty() {
            return Ok(());
        }
        self.write_through(Vec::new()).map(drop)
    }

    /// Writes the WAL's content and `requests` to sled, syncs it, and writes a checkpoint.
    pub(crate) fn write_through(&mut self, requests: Vec<Request>) -> Result<u64, StorageError> {
        let Additions { vote, entries, .. } = std::mem::take(&mut self.journaled);
        let journaled = vote.map(Request::Vote).into_iter().chain([Request::Append(entries)]);
        let written_bytes = self.write(journaled.chain(requests))?;
        self.engine.sync()?;

        // The checkpoint follows the sync, so that it never names data that sled could still lose.
        self.tip.write(self.log_index.tip_state())?;
        self.log_index.note_tip(self.tip.counter());
        self.journal.begin_after(self.tip.counter());
        self.has_written = true;
        Ok(written_bytes)
    }

    /// Writes `requests` to sled in order, and returns the number of bytes written.
    fn write(&mut self, requests: impl Iterator<Item = Request>) -> Result<u64, StorageError> {
        let mut written_bytes = 0;
        let mut appended: Vec<LogEntry> = Vec::new();
        for request in requests {
            if let Request::Append(entries) = request {
                appended.extend(entries);
                continue;
            }

            written_bytes += self.write_entries(std::mem::take(&mut appended))?;
            written_bytes += match request {
                Request::Append(_) | Request::Barrier => 0,
                Request::Vote(vote) => {
                    let record = self.log_index.vote(vote)?;
                    self.insert([record])?
                }
                Request::Purge { index, term, opaque } => {
                    let mark = self.log_index.purge(index, term, opaque)?;
                    self.insert([mark])?
                }
                Request::Truncate(kept) => self.truncate(kept)?,
            };
        }

        Ok(written_bytes + self.write_entries(appended)?)
    }

    fn write_entries(&mut self, entries: Vec<LogEntry>) -> Result<u64, StorageError> {
        if entries.is_empty() {
            return Ok(0);
        }
        let values = self.log_index.append(&entries)?;
        self.insert(values)
    }

    fn insert(&self, values: impl IntoIterator<Item = (Key, Bytes)>) -> Result<u64, StorageError> {
        let mut written_bytes = 0;
        for (key, value) in values {
            self.engine.insert(key, &value)?;
            written_bytes += value.len() as u64;
        }
        Ok(written_bytes)
    }

    fn truncate(&mut self, kept: Option<u64>) -> Result<u64, StorageError> {
        let Some(truncation) = self.log_index.truncate(kept) else { return Ok(0) };
        let mut changes: Vec<(Key, Option<Bytes>)> =
            truncation.removed.iter().map(|key| (*key, None)).collect();
        if let Some(value) = self.shortened_boundary(&truncation)? {
            changes.push(value);
        }

        let mark = codec::seal(format::TRUNCATION_MARK, &truncation.mark)
            .map_err(|error| StorageError::refused(error.to_string()))?;
        changes.push((Key::TruncationMark, Some(mark)));

        let written_bytes = changes.iter().flat_map(|(_, value)| value).map(|value| value.len() as u64).sum();
        self.engine.apply(changes)?;
        Ok(written_bytes)
    }

    /// Reads the record that spans the truncation point, and returns it without the truncated entries.
    fn shortened_boundary(
        &self,
        truncation: &Truncation,
    ) -> Result<Option<(Key, Option<Bytes>)>, StorageError> {
        let Some(span) = truncation.boundary else { return Ok(None) };
        let unreadable =
            |detail: String| StorageError::quarantine(Damage::EntryDamaged { index: span.first }, detail);
        let value = self.engine.get(Key::Record(span.first))?;
        let value = value.ok_or_else(|| unreadable("its record is gone".to_owned()))?;
        let mut record: LogRecord =
            codec::open(format::RECORD, &value).map_err(|error| unreadable(error.to_string()))?;

        record.stamp = truncation.mark.stamp.clone();
        match &mut record.content {
            RecordContent::Entries(entries) => entries.retain(|entry| entry.index <= span.last),
            RecordContent::Chunked { .. } => {
                return Err(unreadable("a record of one entry has no inside to cut".to_owned()));
            }
        }

        let value =
            codec::seal(format::RECORD, &record).map_err(|error| StorageError::refused(error.to_string()))?;
        Ok(Some((Key::Record(span.first), Some(value))))
    }

    /// Removes a few of the keys that a purge left behind. Removing all at once would delay the next step.
    fn remove_purged_keys(&mut self) -> Result<(), StorageError> {
        self.has_written = false;
        let keys = self.log_index.take_removable(self.removals_per_step);
        if keys.is_empty() {
            return Ok(());
        }

        self.remove(keys)?;
        // Sync as after a step, so that unsynced changes do not accumulate (see `STEP_BYTES_MAX`).
        self.engine.sync()
    }

    fn remove(&self, keys: Vec<Key>) -> Result<(), StorageError> {
        keys.into_iter().try_for_each(|key| self.engine.remove(key))
    }
}

/// Groups `first` with the queued requests that can share its sync.
fn take_step(first: Request, queued: &mut VecDeque<Request>) -> Vec<Request> {
    if first.needs_own_step() {
        return vec![first];
    }

    let mut bytes = added_bytes(&first).unwrap_or(0);
    let mut step = vec![first];
    while bytes < STEP_BYTES_MAX
        && let Some(next) = queued.pop_front_if(|next| !next.needs_own_step())
    {
        bytes += added_bytes(&next).unwrap_or(0);
        step.push(next);
    }
    step
}

/// The bytes that a request adds to the log, or `None` if it removes entries.
fn added_bytes(request: &Request) -> Option<usize> {
    match request {
        Request::Append(entries) => Some(wal::bytes_of(entries)),
        Request::Vote(vote) => Some(vote.len()),
        Request::Barrier => Some(0),
        Request::Truncate(_) | Request::Purge { .. } => None,
    }
}

/// Combines a step into one WAL frame. Returns the requests unchanged if they truncate, purge or are too
/// large.
fn into_wal_frame(requests: Vec<Request>) -> Result<Additions, Vec<Request>> {
    let bytes: Option<usize> = requests.iter().map(added_bytes).sum();
    if bytes.is_none_or(|bytes| bytes > ADDITIONS_BYTES_MAX) {
        return Err(requests);
    }

    let mut additions = Additions::default();
    for request in requests {
        match request {
            Request::Append(entries) => additions.entries.extend(entries),
            Request::Vote(vote) => additions.vote = Some(vote),
            Request::Barrier | Request::Truncate(_) | Request::Purge { .. } => {}
        }
    }
    Ok(additions)
}

impl Request {
    fn needs_own_step(&self) -> bool {
        matches!(self, Self::Truncate(_))
    }
}

const _: () = assert!(
    record::RECORD_CAP_BYTES <= 64 << 10,
    "sixteen values must fit into a page that stays in the file"
);
