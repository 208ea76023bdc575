//! Durable log store for entries, the vote and the committed hint.
//!
//! - Reads are served from memory (`cache`).
//! - A write updates the cache at once and is queued (`write_queue`) for the writer thread (`writer`).
//! - `Done` callbacks run in order, after the write-ahead log (`wal`), or `sled` and the checkpoint, are
//!   synced.
//! - After the first error, every later request fails with that error.
//! - Entries are opaque bytes.
//!
//! `verify` checks the log at startup, `salvage` reads a damaged one, `watchdog` detects a hung disk, and
//! `statistics` holds counters.

pub mod cache;
pub(crate) mod salvage;
pub(crate) mod sled;
pub(crate) mod statistics;
pub(crate) mod verify;
pub(crate) mod wal;
pub(crate) mod watchdog;
pub(crate) mod write_queue;
pub(crate) mod writer;

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slotkeeper_base::sync::locked;
use tokio::sync::watch;

use self::cache::{CacheStart, LogCache};
use self::sled::index::LogIndex;
use self::sled::pre_open_backup::PreOpenBackup;
use self::sled::record::StoredEntry;
use self::sled::scan::Scan;
use self::sled::{SledOptions, SledStore, Values};
use self::wal::Wal;
use self::wal::checkpoint::{CheckpointFile, CheckpointHome};
use self::wal::frames::Additions;
use self::write_queue::{Queue, Request};
use self::writer::Writer;
use crate::data_dir::owner::Owner;
use crate::{Damage, DataDir, LogStatistics, StorageError};

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// Its position in the log. Indexes have no gaps.
    pub index: u64,
    /// The term of the leader that created it.
    pub term: u64,
    /// The caller's bytes.
    pub payload: Bytes,
}

/// Where the log begins and ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogBounds {
    /// Index, term and the caller's bytes of the last purged entry.
    pub purged: Option<(u64, u64, Bytes)>,
    /// Index and term of the last entry, or of the last purged one if none follows it.
    pub last: Option<(u64, u64)>,
}

/// Called once, from the writer's thread, when a request is durable or has failed. It must not block.
pub type Done = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

/// How a log store works.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// Memory for sled's pages.
    pub cache_bytes: u64,
    /// A sync that takes longer is fatal.
    pub sync_limit: Duration,
    /// Opening that takes longer is a quarantine.
    pub open_limit: Duration,
    /// Most keys that are removed after a purge between two syncs.
    pub removals_per_step: usize,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            // Reads are answered from the log cache; sled needs only the pages that it writes.
            cache_bytes: 16 << 20,
            // Shared storage stalls for a minute or two when it fails over.
            sync_limit: Duration::from_secs(180),
            open_limit: Duration::from_secs(120),
            removals_per_step: 64,
        }
    }
}

/// A handle on the open log; clones share it.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    queue: Arc<Queue>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Keeps the lock for as long as the log is open.
    _directory: DataDir,
}

impl LogStore {
    /// Opens the log of a directory that has an identity, and checks that it holds what was acknowledged.
    ///
    /// # Errors
    /// [`StorageError::Quarantine`] names what is missing or damaged, [`StorageError::Io`],
    /// [`StorageError::Engine`].
    pub fn open(directory: &DataDir, options: LogOptions) -> Result<LogStore, StorageError> {
        let identity = directory
            .identity()
            .ok_or_else(|| StorageError::refused("a log needs a directory with an identity"))?;
        let owner = Owner::of(&identity);
        let tip = CheckpointFile::open(CheckpointHome {
            directory: directory.path().to_owned(),
            disk: directory.disk(),
            identity_revision: directory.identity_revision(),
        })?;
        let (journal, journaled) = Wal::open(directory.path(), directory.disk(), owner, tip.counter())?;
        refuse_missing_engine(&directory.log_directory(), &tip)?;

        let file = directory.log_directory().join("db");
        let original = PreOpenBackup::keep(file.clone(), directory.disk())?;
        let engine = SledOptions {
            directory: directory.log_directory(),
            disk: directory.disk(),
            cache_bytes: options.cache_bytes,
            open_limit: options.open_limit,
        };

        let checked = SledStore::open(engine).and_then(|(engine, values)| {
            match accept(values, journaled, (&tip, owner, &file)) {
                Ok(accepted) => Ok((engine, accepted)),
                Err(error) => {
                    engine.close();
                    Err(error)
                }
            }
        });

        // sled may change a damaged file while opening it, so a quarantine restores the original.
        let (engine, accepted) = match (checked, original) {
            (Err(StorageError::Quarantine(found)), Some(original)) => {
                original.put_back()?;
                return Err(StorageError::Quarantine(found));
            }
            (checked, original) => {
                let (engine, accepted) = checked?;
                if let Err(error) = original.map_or(Ok(()), PreOpenBackup::discard) {
                    engine.close();
                    return Err(error);
                }
                (engine, accepted)
            }
        };

        let writer =
            Parts { engine, journal, tip, owner }.writer(accepted, options.removals_per_step.max(1))?;
        let queue = Arc::clone(&writer.queue);
        let threads = start_threads(writer, options.sync_limit, directory.path())?;
        let shared = Shared { queue, threads: Mutex::new(threads), _directory: directory.clone() };
        Ok(LogStore { shared: Arc::new(shared) })
    }

    /// Where the log begins and ends, appends included that are not durable yet.
    pub fn bounds(&self) -> LogBounds {
        self.shared.queue.read(LogCache::bounds)
    }

    /// The vote that was saved last.
    pub fn vote(&self) -> Option<Bytes> {
        self.shared.queue.read(LogCache::vote)
    }

    /// The committed hint that was saved last; after a restart the last one that became durable.
    pub fn committed(&self) -> Option<Bytes> {
        self.shared.queue.read(LogCache::committed)
    }

    /// The entries of `from..until` that are there, from memory. With a limit, the answer ends when its
    /// payloads exceed the limit, but is never empty if there is an entry in the range.
    ///
    /// # Errors
    /// [`StorageError::Refused`] for a reversed range; the fatal error if there was one.
    pub fn entries(
        &self,
        from: u64,
        until: u64,
        limit_bytes: Option<usize>,
    ) -> Result<Vec<LogEntry>, StorageError> {
        self.shared.queue.read_checked(|cache| cache.entries(from, until, limit_bytes))
    }

    /// The memory of the existing entries after `after`, up to and including `through`. Cheap to call.
    pub fn bytes_between(&self, after: u64, through: u64) -> usize {
        self.shared.queue.read(|cache| cache.bytes_between(after, through))
    }

    /// Appends entries that follow the last one. They are readable when this returns and durable when `done`
    /// is called with `Ok`.
    pub fn append(&self, entries: Vec<LogEntry>, done: Done) {
        self.shared.queue.submit(done, |cache| {
            cache.append(&entries)?;
            Ok(Request::Append(entries))
        });
    }

    /// Saves a vote, in order with the appends around it.
    pub fn save_vote(&self, vote: Bytes, done: Done) {
        self.shared.queue.submit(done, |cache| {
            cache.set_vote(vote.clone());
            Ok(Request::Vote(vote))
        });
    }

    /// Remembers a hint about what is committed; it becomes durable with the next write.
    pub fn save_committed(&self, committed: Bytes) {
        self.shared.queue.set_committed(committed);
    }

    /// Drops the entries after `kept`, or all entries that are not purged.
    pub fn truncate_after(&self, kept: Option<u64>, done: Done) {
        self.shared.queue.submit(done, |cache| {
            cache.truncate_after(kept)?;
            Ok(Request::Truncate(kept))
        });
    }

    /// Drops the entries up to and including `index`, which has this term; the log may end before it.
    /// [`LogStore::bounds`] returns `opaque` afterwards.
    pub fn purge_through(&self, index: u64, term: u64, opaque: Bytes, done: Done) {
        self.shared.queue.submit(done, |cache| {
            if cache.purge_through(index, term, &opaque)? {
                Ok(Request::Purge { index, term, opaque })
            } else {
                Ok(Request::Barrier)
            }
        });
    }

    /// Calls `done` when everything submitted before is durable.
    pub fn barrier(&self, done: Done) {
        self.shared.queue.submit(done, |_| Ok(Request::Barrier));
    }

    /// Yields the first fatal error, once there is one; the process must then end.
    pub fn fatal(&self) -> watch::Receiver<Option<StorageError>> {
        self.shared.queue.fatal()
    }

    /// Statistics since the log was opened.
    pub fn statistics(&self) -> LogStatistics {
        self.shared.queue.statistics()
    }

    /// Finishes what was submitted, closes sled and ends the threads. Other handles answer
    /// [`StorageError::Closed`] from now on; the directory stays locked until the last of them is dropped.
    /// Blocks.
    pub fn shutdown(self) {
        self.shared.close();
    }
}

impl Shared {
    fn close(&self) {
        self.queue.close();
        let threads = std::mem::take(&mut *locked(&self.threads));
        for thread in threads {
            // A callback may drop the last handle on the writer's own thread, which cannot wait for itself; a
            // thread that panicked has latched its error.
            if thread.thread().id() != thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.close();
    }
}

/// The open files of a log.
struct Parts {
    engine: SledStore,
    journal: Wal,
    tip: CheckpointFile,
    owner: Owner,
}

impl Parts {
    /// Builds the writer: replays the WAL into sled, then writes a checkpoint.
    fn writer(
        self,
        (mut scan, journaled): (Scan, Additions),
        removals_per_step: usize,
    ) -> Result<Writer, StorageError> {
        let strays = std::mem::take(&mut scan.strays);
        let missing_owner = scan.owner.is_none().then_some(self.owner);
        let mut log_index = LogIndex::new(&scan, self.tip.counter());

        let mut cache = cache_of(scan);
        cache.append(&journaled.entries)?;
        if let Some(vote) = &journaled.vote {
            cache.set_vote(vote.clone());
        }
        if let Some(committed) = &journaled.committed {
            cache.set_committed(committed.clone());
            log_index.note_committed(committed.clone());
        }

        let Parts { engine, journal, tip, .. } = self;
        let queue = Arc::new(Queue::new(cache));
        let has_written = false;
        let mut writer =
            Writer { queue, engine, journal, journaled, tip, log_index, removals_per_step, has_written };

        match writer.begin(strays, missing_owner) {
            Ok(()) => Ok(writer),
            Err(error) => {
                writer.engine.close();
                Err(error)
            }
        }
    }
}

/// Verifies sled's values against the checkpoint and the owner. Returns them and the WAL writes to replay.
fn accept(
    values: Values,
    journaled: Additions,
    (tip, owner, file): (&CheckpointFile, Owner, &Path),
) -> Result<(Scan, Additions), StorageError> {
    let scan = Scan::read(values)?;
    scan.owner.map_or(Ok(()), |found| owner.check(file, found))?;
    verify::compare(&scan, tip)?;
    let journaled = verify::lacking(&scan, tip.state(), journaled)?;
    Ok((scan, journaled))
}

/// Opening a log that is gone would create an empty one over the evidence.
fn refuse_missing_engine(log_directory: &Path, tip: &CheckpointFile) -> Result<(), StorageError> {
    let file = log_directory.join("db");
    let exists = file.metadata().is_ok_and(|metadata| metadata.len() > 0);
    if tip.state().sequence > 0 && !exists {
        let detail = format!("{} is missing or empty", file.display());
        return Err(StorageError::quarantine(Damage::LogMissing, detail));
    }
    Ok(())
}

fn cache_of(scan: Scan) -> LogCache {
    LogCache::new(CacheStart {
        purged: scan.purged.map(|mark| (mark.index, mark.term, mark.opaque)),
        entries: scan.entries.into_iter().map(StoredEntry::into_log_entry).collect(),
        vote: scan.vote.map(|record| record.vote),
        committed: scan.committed,
    })
}

fn start_threads(
    writer: Writer,
    sync_limit: Duration,
    path: &Path,
) -> Result<Vec<JoinHandle<()>>, StorageError> {
    let queue = Arc::clone(&writer.queue);
    let failed = |error: std::io::Error| StorageError::io("start a thread for", path, &error);
    let writing =
        thread::Builder::new().name("log-writer".to_owned()).spawn(move || writer.run()).map_err(failed)?;
    let watching = thread::Builder::new()
        .name("log-watchdog".to_owned())
        .spawn(move || watchdog::watch(&queue, sync_limit))
        .map_err(failed)?;
    Ok(vec![writing, watching])
}
