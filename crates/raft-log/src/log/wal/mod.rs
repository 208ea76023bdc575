//! Write-ahead log (WAL): acknowledged writes that sled does not hold yet. On disk it is the file `journal`.
//!
//! A step that only adds entries or a vote is written as one frame and synced once. sled receives many such
//! steps later, in one batch.
//!
//! - Each frame is written twice, once in each half of the file, so corruption in one place loses nothing.
//! - A frame without an intact copy was either never acknowledged or is corrupt. A later frame or the end
//!   marker reveals the second case.
//! - Frames belong to the interval after one checkpoint. At the next checkpoint sled holds them all, and
//!   writing restarts at the beginning of the file.
//! - An immutable header names the owner of the file.
//!
//! `frames` parses the file, `end_marker` records how far it was written, and `checkpoint` records what sled
//! must hold. `log/verify.rs` decides which frames to replay.

pub(crate) mod checkpoint;
pub(crate) mod end_marker;
pub(crate) mod frames;

use std::fs::{self, File, OpenOptions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotkeeper_state::codec;

use self::end_marker::{End, EndMarker};
use self::frames::{
    Additions, BLOCK_BYTES, Frame, HALF_BYTES, additions_after, check_head, in_blocks, whole_frames,
};
use crate::data_dir::owner::Owner;
use crate::disk::Disk;
use crate::{Damage, LogEntry, StorageError, format};

/// Most bytes of entries and vote in one frame. Larger steps go directly to sled, where their size amortizes
/// the cost.
pub(crate) const ADDITIONS_BYTES_MAX: usize = 64 << 10;
/// Most bytes of one copy, with the envelope, the numbers of the frame and the hint.
const COPY_BYTES_MAX: usize = ADDITIONS_BYTES_MAX + 2 * BLOCK_BYTES;
/// A checkpoint is due early once entry bytes exceed the interval's size divided by this. Small entries use a
/// block each and never reach that.
const INTERVAL_PER_ENTRY_BYTE: usize = 12;
/// The overhead of an entry in a frame.
const ENTRY_BYTES: usize = 32;

/// What entries take in a frame, at most.
pub(crate) fn bytes_of(entries: &[LogEntry]) -> usize {
    entries.iter().map(|entry| entry.payload.len() + ENTRY_BYTES).sum()
}

/// The open WAL.
#[derive(Debug)]
pub(crate) struct Wal {
    file: File,
    path: PathBuf,
    disk: Arc<dyn Disk>,
    end: EndMarker,
    owner: Owner,
    /// The counter of the last checkpoint.
    tip_counter: u64,
    /// The number of the next frame.
    number: u64,
    /// Where the next frame goes in each half.
    offset: usize,
    /// Where this checkpoint interval is over, in each half.
    interval_end: usize,
    /// Bytes of the entries since the last checkpoint.
    entry_bytes: usize,
}

impl Wal {
    fn path_in(directory: &Path) -> PathBuf {
        directory.join("journal")
    }

    /// The WAL's owner, if that can be read.
    pub(crate) fn owner_in(directory: &Path) -> Option<Owner> {
        frames::owner_of(&fs::read(Wal::path_in(directory)).ok()?).ok()
    }

    /// Creates the file without frames, durable when this returns.
    pub(crate) fn create(directory: &Path, disk: &dyn Disk, owner: Owner) -> Result<(), StorageError> {
        EndMarker::create(directory, disk, owner, End::default())?;
        let head = codec::seal(format::JOURNAL_HEAD, &owner).expect("an owner has only plain fields");
        let mut half = vec![0; HALF_BYTES];
        half[..head.len()].copy_from_slice(&head);
        crate::atomic_file::replace(disk, &Wal::path_in(directory), &half.repeat(2))
    }

    /// Opens the file and returns what was added since the checkpoint with this counter.
    ///
    /// # Errors
    /// [`StorageError::Quarantine`] if the file is missing, damaged, of another directory, or newer than the
    /// checkpoint.
    pub(crate) fn open(
        directory: &Path,
        disk: Arc<dyn Disk>,
        owner: Owner,
        tip_counter: u64,
    ) -> Result<(Wal, Additions), StorageError> {
        let path = Wal::path_in(directory);
        let content = fs::read(&path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                StorageError::quarantine(Damage::JournalMissing, path.display().to_string())
            }
            _ => StorageError::io("read", &path, &error),
        })?;

        check_head(&content, owner, &path)?;
        let (end, recorded_end) = EndMarker::open(directory, disk.as_ref(), owner)?;
        let additions = additions_after(tip_counter, whole_frames(&content, &path)?, recorded_end, &path)?;

        let file = OpenOptions::new()
            .write(true)
            .open(&path)
            .map_err(|error| StorageError::io("open", &path, &error))?;
        // The kernel caches a large read or write as one unit, and walks all of it for each block written.
        // Dropping the cache makes a step a fifth cheaper. A failure is harmless.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);

        let (number, offset, interval_end, entry_bytes) = Default::default();
        let mut journal =
            Wal { file, path, disk, end, owner, tip_counter, number, offset, interval_end, entry_bytes };
        journal.begin_after(tip_counter);
        Ok((journal, additions))
    }

    /// Begins the checkpoint interval after a durable checkpoint; the frames before it are not needed any
    /// more.
    pub(crate) fn begin_after(&mut self, tip_counter: u64) {
        self.tip_counter = tip_counter;
        self.number = 0;
        self.offset = BLOCK_BYTES;
        self.entry_bytes = 0;
        self.interval_end = interval_end(self.owner, tip_counter);
    }

    /// Whether a frame of any allowed size fits behind the last one.
    pub(crate) fn has_room(&self) -> bool {
        self.offset + COPY_BYTES_MAX <= self.interval_end
    }

    /// Whether a checkpoint is due: the WAL is full, or more frames would make the checkpoint take
    /// milliseconds.
    pub(crate) fn is_due(&self) -> bool {
        !self.has_room() || self.entry_bytes > self.interval_end / INTERVAL_PER_ENTRY_BYTE
    }

    /// Writes and syncs the next frame. Returns the number of bytes written.
    pub(crate) fn append(&mut self, additions: &Additions) -> Result<u64, StorageError> {
        let frame = Frame { tip_counter: self.tip_counter, number: self.number, additions };
        let sealed = codec::seal(format::JOURNAL_FRAME, &frame)
            .map_err(|error| StorageError::refused(error.to_string()))?;
        let copy = in_blocks(&sealed);
        let end = self.offset + copy.len();
        assert!(end <= HALF_BYTES, "the writer checks `has_room` first");

        let path = &self.path;
        let failed = |operation| move |error: io::Error| StorageError::io(operation, path, &error);
        // Two calls, so that one faulty write damages only one copy.
        for offset in [self.offset, HALF_BYTES + self.offset] {
            self.disk.write_at(&self.file, path, offset as u64, &copy).map_err(failed("write"))?;
        }
        self.disk.sync_data(&self.file, path).map_err(failed("sync"))?;

        self.number += 1;
        self.offset = end;
        self.entry_bytes += bytes_of(&additions.entries);
        self.end.note(End { tip_counter: self.tip_counter, frames: self.number });
        Ok(2 * copy.len() as u64)
    }
}

/// The offset at which the next checkpoint is due: pseudo-random, in the second half of the usable space. A
/// checkpoint blocks the writer, so servers must not all reach it together, or none could acknowledge.
fn interval_end(owner: Owner, tip_counter: u64) -> usize {
    let mut hasher = DefaultHasher::new();
    (owner, tip_counter).hash(&mut hasher);
    let most = HALF_BYTES as u64 / 2;
    HALF_BYTES - usize::try_from(hasher.finish() % most).expect("a place in the file")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;
    use crate::RealDisk;
    use crate::data_dir::identity::Identity;
    use crate::log::wal::frames::FILE_BYTES;

    fn owner(node_id: u64) -> Owner {
        let (cluster_id, incarnation) = (Uuid::from_u128(1), Uuid::from_u128(3));
        Owner::of(&Identity { cluster_id, node_id, incarnation, details: Vec::new() })
    }

    fn opened(directory: &Path, tip_counter: u64) -> Result<(Wal, Additions), StorageError> {
        Wal::open(directory, Arc::new(RealDisk), owner(2), tip_counter)
    }

    /// Additions of so many bytes.
    fn additions(index: u64, payload_bytes: usize) -> Additions {
        let entry = LogEntry { index, term: 1, payload: vec![index as u8; payload_bytes].into() };
        Additions { committed: None, vote: Some(Bytes::from(format!("vote {index}"))), entries: vec![entry] }
    }

    /// A WAL with three frames after checkpoint 5: of one block, of three and of one.
    fn written() -> (tempfile::TempDir, Wal, Additions) {
        let directory = tempfile::tempdir().unwrap();
        Wal::create(directory.path(), &RealDisk, owner(2)).unwrap();
        let (mut journal, found) = opened(directory.path(), 5).unwrap();
        assert_eq!(found, Additions::default());
        let mut all = Additions::default();
        for step in [additions(1, 10), additions(2, 9_000), additions(3, 10)] {
            journal.append(&step).unwrap();
            all.extend(step);
        }
        (directory, journal, all)
    }

    fn damage_of(directory: &Path, tip_counter: u64) -> Damage {
        opened(directory, tip_counter).unwrap_err().damage().unwrap().clone()
    }

    /// Changes the file, looks what is read then, and takes the change back.
    fn read_after(directory: &Path, change: impl FnOnce(&mut Vec<u8>)) -> Result<Additions, StorageError> {
        let path = Wal::path_in(directory);
        let content = fs::read(&path).unwrap();
        let mut changed = content.clone();
        change(&mut changed);
        fs::write(&path, changed).unwrap();
        let found = opened(directory, 5);
        fs::write(&path, content).unwrap();
        found.map(|(_, additions)| additions)
    }

    #[test]
    fn what_was_added_since_the_tip_record_is_read_and_nothing_of_before() {
        let (directory, mut journal, all) = written();
        assert_eq!(opened(directory.path(), 5).unwrap().1, all);
        assert_eq!(opened(directory.path(), 6).unwrap().1, Additions::default());
        journal.begin_after(6);
        journal.append(&additions(4, 10)).unwrap();
        assert_eq!(opened(directory.path(), 6).unwrap().1, additions(4, 10));
        assert_eq!(damage_of(directory.path(), 5), Damage::TipStale);
    }

    #[test]
    fn one_damaged_block_loses_nothing_wherever_it_is() {
        let (directory, journal, all) = written();
        let half = HALF_BYTES / BLOCK_BYTES;
        let used = journal.offset / BLOCK_BYTES;
        for block in (0..used).chain(half..half + used) {
            for harm in [|block: &mut [u8]| block.fill(0), |block: &mut [u8]| block[20] ^= 1] {
                let found = read_after(directory.path(), |content| {
                    harm(&mut content[block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES]);
                });
                assert_eq!(found.unwrap(), all, "block {block}");
            }
        }
    }

    #[test]
    fn damage_without_a_gap_loses_nothing_even_where_it_takes_the_end_of_what_was_written() {
        let (directory, journal, all) = written();
        for end in [journal.offset, HALF_BYTES + journal.offset, FILE_BYTES] {
            for length in [4 * BLOCK_BYTES, HALF_BYTES] {
                let lost = end.saturating_sub(length)..end;
                let found = read_after(directory.path(), |content| content[lost.clone()].fill(0));
                assert_eq!(found.unwrap(), all, "bytes {lost:?}");
            }
        }
    }

    #[test]
    fn a_lost_end_of_the_whole_file_is_noticed_wherever_it_begins() {
        let (directory, journal, _) = written();
        for begin in (BLOCK_BYTES..journal.offset).step_by(BLOCK_BYTES) {
            let found = read_after(directory.path(), |content| content[begin..].fill(0));
            assert_eq!(found.unwrap_err().damage(), Some(&Damage::JournalDamaged), "from {begin} on");
        }
    }

    #[test]
    fn a_torn_last_frame_was_never_acknowledged_and_a_lost_one_before_it_is_damage() {
        let (directory, _, all) = written();
        // A power cut leaves what the disk had some time before.
        EndMarker::open(directory.path(), &RealDisk, owner(2))
            .unwrap()
            .0
            .note(End { tip_counter: 5, frames: 0 });
        let lose = |blocks: std::ops::Range<usize>| {
            read_after(directory.path(), |content| {
                for half in content.chunks_mut(HALF_BYTES) {
                    half[blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES].fill(0);
                }
            })
        };
        let mut first_two = additions(1, 10);
        first_two.extend(additions(2, 9_000));
        assert_eq!(lose(5..6).unwrap(), first_two);
        assert_eq!(lose(6..7).unwrap(), all);
        assert_eq!(lose(2..5).unwrap_err().damage(), Some(&Damage::JournalDamaged));
        assert_eq!(lose(1..2).unwrap_err().damage(), Some(&Damage::JournalDamaged));
        assert_eq!(lose(0..1).unwrap_err().damage(), Some(&Damage::JournalDamaged));
    }

    #[test]
    fn a_journal_that_is_missing_cut_or_of_another_directory_is_refused() {
        let (directory, _, _) = written();
        let cut = read_after(directory.path(), |content| content.truncate(FILE_BYTES - 1));
        assert_eq!(cut.unwrap_err().damage(), Some(&Damage::JournalDamaged));
        let other = Wal::open(directory.path(), Arc::new(RealDisk), owner(9), 5);
        assert_eq!(other.unwrap_err().damage(), Some(&Damage::ForeignFile));
        fs::remove_file(Wal::path_in(directory.path())).unwrap();
        assert_eq!(damage_of(directory.path(), 5), Damage::JournalMissing);
    }

    #[test]
    fn while_there_is_room_the_largest_frame_fits() {
        let (directory, mut journal, _) = written();
        let entries = (0..ADDITIONS_BYTES_MAX / ENTRY_BYTES).map(|_| LogEntry {
            index: u64::MAX,
            term: u64::MAX,
            payload: Bytes::new(),
        });
        let largest = Additions { entries: entries.collect(), ..Additions::default() };
        assert_eq!(bytes_of(&largest.entries), ADDITIONS_BYTES_MAX);
        let mut frames = 0;
        while journal.has_room() {
            journal.append(&largest).unwrap();
            frames += 1;
        }
        assert!(frames > 5, "{frames}");
        assert_eq!(fs::metadata(Wal::path_in(directory.path())).unwrap().len(), FILE_BYTES as u64);
    }

    #[test]
    fn large_entries_go_to_the_engine_early_and_small_ones_when_there_is_no_room() {
        let (_directory, mut journal, _) = written();
        for (tip_counter, payload_bytes, has_room) in [(6, 16 << 10, true), (7, 150, false)] {
            journal.begin_after(tip_counter);
            assert!(!journal.is_due());
            while !journal.is_due() {
                journal.append(&additions(1, payload_bytes)).unwrap();
            }
            assert_eq!(journal.has_room(), has_room, "entries of {payload_bytes} bytes");
        }
    }

    #[test]
    fn servers_come_to_the_end_of_a_stretch_at_different_places() {
        let ends = |node_id| (0..100).map(move |tip_counter| interval_end(owner(node_id), tip_counter));
        assert!(ends(1).all(|end| (HALF_BYTES / 2..=HALF_BYTES).contains(&end)));
        let close =
            ends(1).zip(ends(2)).filter(|(one, other)| one.abs_diff(*other) < HALF_BYTES / 50).count();
        assert!(close < 20, "{close} of 100");
    }
}
