//! Salvage: reads the intact entries of a log that is too damaged to open.
//!
//! Those entries can fill gaps in the logs of other members (`raft/recovery/log_merge.rs`). sled's file
//! is scanned as raw bytes, relying on each value's envelope and each entry's checksum.
//!
//! - Every returned entry is exactly as it was written.
//! - A predecessor is reported only if it really preceded the entry.
//! - Nothing is written.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use slotkeeper_state::codec::{self, ENVELOPE_BYTES};

use super::sled::pre_open_backup;
use super::sled::record::{Chunk, LogRecord, PurgeMark, RECORD_CAP_BYTES, RecordContent, StoredEntry};
use super::wal::checkpoint::{self, Checkpoint, Position};
use super::wal::end_marker::EndMarker;
use super::wal::frames::{self, Frames};
use crate::chain::ChainHash;
use crate::data_dir::owner::Owner;
use crate::{DataDir, LogEntry, LogStore, StorageError, format};

/// What the magics of all stored formats begin with.
const MAGIC_PREFIX: &[u8] = b"SK";

/// An entry that is intact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SalvagedEntry {
    /// The entry.
    pub entry: LogEntry,
    /// The term of the entry before it, where that is known.
    pub term_before: Option<u64>,
    /// The chain hashes of this entry and of its predecessor, if known. They match across logs with the same
    /// start.
    pub chain: Option<([u8; 16], [u8; 16])>,
}

/// What is left of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Salvage {
    /// Unordered. May include entries that were truncated and replaced by another leader's.
    pub entries: Vec<SalvagedEntry>,
    /// Index and term of the last entry that is known to have been there.
    pub last: Option<(u64, u64)>,
    /// Whether more may have been acknowledged than `last`.
    pub may_lack_its_end: bool,
    /// The hint about what is committed.
    pub committed: Option<Bytes>,
}

impl Salvage {
    /// The entries of an open log, plus those that a raw scan of its files finds.
    ///
    /// # Errors
    /// [`StorageError::Io`], the fatal error of the log if there was one.
    pub fn of(directory: &DataDir, log: &LogStore) -> Result<Salvage, StorageError> {
        let bounds = log.bounds();
        let mut term_before = bounds.purged.map(|(_, term, _)| term);
        let mut entries = Salvage::read(directory)?.entries;
        entries.extend(log.entries(0, u64::MAX, None)?.into_iter().map(|entry| {
            let term_before = term_before.replace(entry.term);
            SalvagedEntry { entry, term_before, chain: None }
        }));
        Ok(Salvage { entries, last: bounds.last, may_lack_its_end: false, committed: log.committed() })
    }

    /// What is intact in a directory whose log does not open.
    ///
    /// # Errors
    /// [`StorageError::Io`] if its files can not be read, [`StorageError::Refused`] if it has no identity.
    pub fn read(directory: &DataDir) -> Result<Salvage, StorageError> {
        let mut reader = Reader::default();
        let identity = directory.identity();
        let owner = identity
            .as_ref()
            .map(Owner::of)
            .ok_or_else(|| StorageError::refused("the log has no identity file"))?;
        reader
            .take_values(&read_file(&pre_open_backup::whole_or_copy(&directory.log_directory().join("db")))?);
        let log_owner = reader.owner.unwrap_or(owner);
        if !log_owner.is_of_cluster_of(owner) {
            reader = Reader::default();
        }
        // What came from another directory says nothing about this one.
        let tip = checkpoint::remaining(directory.path()).filter(|(found, _, _)| *found == owner);
        for position in tip.iter().flat_map(|(_, _, state)| [state.last, state.purged]).flatten() {
            reader.positions.insert(position.chain, position);
        }
        reader.link();
        let (counter, acknowledged) = tip.map_or((0, None), |(_, counter, state)| (counter, Some(state)));
        let before = acknowledged.and_then(|state| state.last);
        let recorded = recorded_end(reader.newest, acknowledged, log_owner == owner);
        let (frames, is_whole) = journaled(directory.path(), owner, counter)?;
        // Without a checkpoint nothing says which frames are older than what sled holds.
        let journaled = reader.take_frames(frames, (counter, before));
        Ok(Salvage {
            may_lack_its_end: acknowledged.is_none() || !is_whole || log_owner != owner,
            entries: reader.entries.into_values().collect(),
            last: later(recorded, journaled),
            committed: reader.committed.1,
        })
    }
}

/// Where the log ends by the newest record of sled and by the checkpoint.
fn recorded_end(
    (newest, end): (u64, Option<(u64, u64)>),
    acknowledged: Option<Checkpoint>,
    is_own: bool,
) -> Option<(u64, u64)> {
    let Some(state) = acknowledged else { return end };
    let said = state.last.map(|last| (last.index, last.term));
    match is_own {
        // Another member's sequence numbers are not comparable.
        false => later(end, said),
        true if state.sequence >= newest => said,
        true => end,
    }
}

/// The later of two ends of a log, each with its index and term.
fn later(one: Option<(u64, u64)>, other: Option<(u64, u64)>) -> Option<(u64, u64)> {
    one.into_iter().chain(other).max_by_key(|(index, term)| (*term, *index))
}

/// A file that is missing holds nothing.
fn read_file(path: &Path) -> Result<Bytes, StorageError> {
    match fs::read(path) {
        Ok(content) => Ok(content.into()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Bytes::new()),
        Err(error) => Err(StorageError::io("read", path, &error)),
    }
}

/// The intact WAL frames, and whether they include the last one that the end marker names.
fn journaled(directory: &Path, owner: Owner, tip_counter: u64) -> Result<(Frames, bool), StorageError> {
    let path = directory.join("journal");
    let journal = read_file(&path)?;
    let found = frames::owner_of(&journal);
    if found.as_ref().is_ok_and(|found| *found != owner) {
        return Ok((Frames::new(), false));
    }
    let frames = frames::whole_frames(&journal, &path).unwrap_or_default();
    let is_there = EndMarker::read(directory, owner).is_ok_and(|said| {
        let is_needed = said.tip_counter >= tip_counter && said.frames > 0;
        !is_needed || frames.contains_key(&(said.tip_counter, said.frames - 1))
    });
    Ok((frames, found.is_ok() && is_there))
}

/// Collects what is found.
#[derive(Default)]
struct Reader {
    /// By index and term, which name an entry in every log of a cluster.
    entries: BTreeMap<(u64, u64), SalvagedEntry>,
    /// The predecessor's hash for each entry in sled.
    previous: Vec<((u64, u64), ChainHash)>,
    positions: HashMap<ChainHash, Position>,
    /// By write sequence number, index and number.
    chunks: HashMap<(u64, u64, u32), Bytes>,
    /// The record that was written last, and where it ends.
    newest: (u64, Option<(u64, u64)>),
    committed: (u64, Option<Bytes>),
    /// The owner recorded in sled. Another member's log still holds this cluster's entries.
    owner: Option<Owner>,
}

impl Reader {
    /// Collects the intact values in sled's file, and the intact entries of damaged records.
    fn take_values(&mut self, content: &Bytes) {
        let mut large = Vec::new();
        let mut offset = 0;
        while let Some(found) = position_of(&content[offset..], MAGIC_PREFIX) {
            offset += found;
            let rest = &content[offset..];
            let length = codec::sealed_bytes(rest).unwrap_or(usize::MAX).min(rest.len());
            let value = &rest[..length];
            let is_whole = if let Ok(record) = codec::open::<LogRecord>(format::RECORD, value) {
                self.take_record(record, &mut large);
                true
            } else if let Ok(Chunk { stamp, index, number, bytes }) = codec::open(format::CHUNK, value) {
                self.chunks.insert((stamp.sequence, index, number), bytes);
                true
            } else if let Ok(PurgeMark { index, term, chain, .. }) = codec::open(format::PURGE_MARK, value) {
                self.positions.insert(chain, Position { index, term, chain });
                true
            } else if let Ok(owner) = codec::open(format::LOG_OWNER, value) {
                self.owner = Some(owner);
                true
            } else {
                self.take_damaged(value);
                false
            };
            offset += if is_whole { length } else { MAGIC_PREFIX.len() };
        }
        for (sequence, entry, payload_bytes, count) in large {
            self.assemble(sequence, entry, (payload_bytes, count));
        }
    }

    fn take_record(&mut self, record: LogRecord, large: &mut Vec<(u64, StoredEntry, u64, u32)>) {
        let LogRecord { stamp, content } = record;
        if stamp.committed.is_some() && stamp.sequence >= self.committed.0 {
            self.committed = (stamp.sequence, stamp.committed);
        }
        let last = match &content {
            RecordContent::Entries(entries) => entries.last(),
            RecordContent::Chunked { entry, .. } => Some(entry),
        };
        if stamp.sequence >= self.newest.0 {
            self.newest = (stamp.sequence, last.map(|last| (last.index, last.term)));
        }
        match content {
            RecordContent::Entries(entries) => self.take_run(entries),
            RecordContent::Chunked { entry, payload_bytes, chunks } => {
                large.push((stamp.sequence, entry, payload_bytes, chunks));
            }
        }
    }

    /// A record with a wrong checksum may hold intact entries if its length fields are undamaged.
    fn take_damaged(&mut self, value: &[u8]) {
        let body = value.get(ENVELOPE_BYTES..).unwrap_or_default();
        if !value.starts_with(&format::RECORD.magic) || body.len() > 2 * RECORD_CAP_BYTES {
            return;
        }
        if let Ok(LogRecord { content: RecordContent::Entries(entries), .. }) =
            codec::decode(body, body.len())
        {
            self.take_run(entries);
        }
    }

    /// Entries that were written as neighbours.
    fn take_run(&mut self, entries: Vec<StoredEntry>) {
        let mut before: Option<(u64, u64)> = None;
        for entry in entries.into_iter().filter(StoredEntry::is_whole) {
            let place = (entry.index, entry.term);
            let term_before =
                before.filter(|(index, _)| index.checked_add(1) == Some(entry.index)).map(|(_, term)| term);
            before = Some(place);
            self.previous.push((place, entry.previous));
            let (chain, previous) = (entry.hash(), entry.previous);
            self.positions.insert(chain, Position { index: entry.index, term: entry.term, chain });
            self.take(entry.into_log_entry(), term_before).chain = Some((chain.0, previous.0));
        }
    }

    fn take(&mut self, entry: LogEntry, term_before: Option<u64>) -> &mut SalvagedEntry {
        let found = self.entries.entry((entry.index, entry.term)).or_insert(SalvagedEntry {
            entry,
            term_before: None,
            chain: None,
        });
        found.term_before = found.term_before.or(term_before);
        found
    }

    fn assemble(&mut self, sequence: u64, mut entry: StoredEntry, (payload_bytes, count): (u64, u32)) {
        let mut payload = BytesMut::new();
        for number in 0..count {
            let Some(bytes) = self.chunks.get(&(sequence, entry.index, number)) else { return };
            payload.extend_from_slice(bytes);
        }
        if payload.len() as u64 == payload_bytes {
            entry.payload = payload.freeze();
            self.take_run(vec![entry]);
        }
    }

    /// Finds the predecessor of each record's first entry by its hash.
    fn link(&mut self) {
        for (place, previous) in std::mem::take(&mut self.previous) {
            let before = self.positions.get(&previous).filter(|before| before.index + 1 == place.0);
            if let (Some(before), Some(entry)) = (before, self.entries.get_mut(&place)) {
                entry.term_before = entry.term_before.or(Some(before.term));
            }
        }
    }

    /// Takes what the WAL adds. Gives the last entry of the frames that no checkpoint has followed.
    fn take_frames(
        &mut self,
        frames: Frames,
        (tip_counter, tip): (u64, Option<Position>),
    ) -> Option<(u64, u64)> {
        let mut last = None;
        let mut before = ((0, 0), None);
        for ((counter, number), additions) in frames {
            let mut neighbour = match (counter, number) {
                first if first == (tip_counter, 0) => tip.map(|tip| (tip.index, tip.term)),
                next if next == before.0 => before.1,
                _ => None,
            };
            if counter >= tip_counter && additions.committed.is_some() {
                self.committed = (u64::MAX, additions.committed);
            }
            for entry in additions.entries {
                let place = (entry.index, entry.term);
                let term_before = neighbour.filter(|(index, _)| index + 1 == place.0).map(|(_, term)| term);
                neighbour = Some(place);
                self.take(entry, term_before);
                last = neighbour.filter(|_| counter >= tip_counter).or(last);
            }
            before = ((counter, number + 1), neighbour);
        }
        last
    }
}

fn position_of(content: &[u8], wanted: &[u8]) -> Option<usize> {
    content.windows(wanted.len()).position(|window| window == wanted)
}
