//! Removes the directories of ended allocations, on a thread of its own.
//!
//! - A task first waits for the store. It counts against no limit meanwhile.
//! - All of them together stay within a size, and the oldest go first.
//! - They also go, oldest first, while the disk has less free space than `min_free_disk`.
//! - Those of a batch go when their job is deleted. The others stay within a number.
//! - A task that was removed for the size stays in the catalog and in a journal, so that readers learn why.
//! - So does an empty task, whose directory goes back to the supervisor at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use slotkeeper_api::workload::relay::DeletedWork;
use slotkeeper_base::logging::{info, warn};
use slotkeeper_base::sync::locked;
use uuid::Uuid;

use super::catalog::{Catalog, Entry};
use super::disk::Disk;
use super::upload::{StorePresence, Uploads};
use super::{syncing, undeclared};
use crate::launch::config::LaunchConfig;
use crate::launch::process::table::Table;
use crate::launch::user::{owned_bytes, remove_owned};
use crate::launch::work_dir::{AllocationDir, WorkDir};

/// The pause before failed removals are tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// Running work fills the disk too, so the free space is also read between two ends.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

const JOURNAL_TASKS_MAX: usize = 100_000;
/// The chores that share one write to the journal.
const CHORES_MAX: usize = 1_000;

pub(super) enum Chore {
    /// The cluster has ended this allocation.
    Keep(Uuid),
    /// It waits for a store that exists.
    Pending(Uuid),
    /// The store has it. The text names a missing result.
    Stored(Uuid, Option<String>),
    /// It no longer waits for the store.
    Retain(Uuid),
    Remove(DeletedWork),
}

pub(super) struct Retention {
    work_dir: WorkDir,
    catalog: Arc<Mutex<Catalog>>,
    disk: Arc<Disk>,
    uploads: Arc<Uploads>,
    table: Table,
    count_max: usize,
    bytes_max: u64,
    /// Allocations with their sizes, by the order of their ends.
    kept: BTreeMap<u64, (Uuid, u64)>,
    /// The keys of `kept` to which `count_max` applies.
    counted: BTreeSet<u64>,
    bytes: u64,
    not_removed: Vec<PathBuf>,
    /// The tasks that the journal lacks, or that have changed since.
    unjournaled: Vec<Entry>,
    /// The empty tasks among them that still have their directories.
    unreleased: Vec<Uuid>,
    /// The lines since the journal was last written whole.
    journaled: usize,
}

impl Retention {
    pub(super) fn new(
        config: &LaunchConfig,
        work_dir: WorkDir,
        catalog: Arc<Mutex<Catalog>>,
        disk: Arc<Disk>,
        uploads: Arc<Uploads>,
        table: Table,
    ) -> Self {
        let (count_max, bytes_max) = (config.ended_kept, config.ended_kept_bytes);
        let (kept, counted, not_removed) = Default::default();
        Self {
            work_dir,
            catalog,
            disk,
            uploads,
            table,
            count_max,
            bytes_max,
            kept,
            counted,
            bytes: 0,
            not_removed,
            unjournaled: Vec::new(),
            unreleased: Vec::new(),
            journaled: 0,
        }
    }

    /// Fills the catalog with what earlier agents have left.
    pub(super) fn load(&self) {
        let last_sync = syncing::last_sync(&self.work_dir);
        let present = self.work_dir.allocations().filter_map(|id| {
            let dir = self.work_dir.allocation_dir(id);
            let record = dir.record().ok()?;
            let entry = Entry::of(record.allocation.as_ref()?, dir.ended_at().is_none());
            let mut entry = entry.filter(|entry| entry.id() == id)?;
            entry.process.unsynced = syncing::mark_if_unsynced(&dir, &record, last_sync);
            entry.process.work_removed = !entry.process.running && !dir.work().exists();
            Some(entry)
        });
        let journal = File::open(self.work_dir.journal()).into_iter();
        let lines = journal.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
        for mut entry in present.chain(lines.filter_map(|line| serde_json::from_str(&line).ok())) {
            entry.process.store_pending = false;
            locked(&self.catalog).insert(entry);
        }

        let journaled = locked(&self.catalog).without_directory();
        for task in journaled.iter().filter(|task| task.is_empty && !task.process.stored) {
            self.list_in_store(task.id());
        }
    }

    pub(super) fn run(mut self, chores: &Receiver<Chore>) {
        let mut retried_at = Instant::now();
        loop {
            match chores.recv_timeout(DISK_CHECK_INTERVAL) {
                Ok(first) => {
                    let waiting = std::iter::once(first).chain(chores.try_iter());
                    waiting.take(CHORES_MAX).for_each(|chore| self.perform(chore));
                    self.write_journal();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.free_disk();

            if retried_at.elapsed() >= RETRY_PAUSE {
                self.not_removed.retain(|path| remove(&self.work_dir, path).is_err());
                retried_at = Instant::now();
            }
        }
    }

    fn perform(&mut self, chore: Chore) {
        match chore {
            Chore::Keep(id) if locked(&self.catalog).is_empty(id) => self.keep_empty(id),
            Chore::Keep(id) => self.keep(id),
            Chore::Pending(id) => self.mark_pending(id),
            Chore::Stored(id, problem) => {
                // Without the record, the next agent uploads the task again.
                match self.mark_stored(id, problem.clone()) {
                    Some(task) if task.has_no_directory() => self.unjournaled.push(task),
                    _ => drop(self.work_dir.allocation_dir(id).mark_stored(problem)),
                }
            }
            Chore::Retain(id) if locked(&self.catalog).is_empty(id) => self.mark_settled(id),
            Chore::Retain(id) if locked(&self.catalog).get(id).is_some() => self.retain(id),
            // Its job was deleted meanwhile.
            Chore::Retain(id) => self.remove(&self.work_dir.allocation_dir(id).0),
            Chore::Remove(deleted) => self.remove_deleted(&deleted),
        }
    }

    fn keep_empty(&mut self, id: Uuid) {
        // In this order, so that the task always counts as running or as waiting for the store.
        self.list_in_store(id);
        self.unjournaled.extend(locked(&self.catalog).change(id, |process| process.running = false));
        self.unreleased.push(id);
    }

    /// The store gets only the fact that the task was empty, which tells that from a lost one.
    fn list_in_store(&self, id: Uuid) {
        if !matches!(self.uploads.add(id), StorePresence::Absent) {
            self.mark_pending(id);
        }
    }

    /// Records the tasks that have changed. Only then may an empty task lose its directory.
    fn write_journal(&mut self) {
        let tasks = std::mem::take(&mut self.unjournaled);
        if tasks.is_empty() {
            return;
        }
        if let Err(error) = append(&self.work_dir.journal(), &tasks) {
            warn!(%error, "the removal of a task's directory cannot be recorded");
        }

        for id in std::mem::take(&mut self.unreleased) {
            if !self.table.release(id) {
                self.remove(&self.work_dir.allocation_dir(id).0);
            }
        }

        self.journaled += tasks.len();
        if self.journaled >= JOURNAL_TASKS_MAX / 2 {
            self.rewrite_journal();
        }
    }

    fn keep(&mut self, id: Uuid) {
        let dir = self.work_dir.allocation_dir(id);
        if dir.ended_at().is_none() {
            dir.mark_ended();
        }
        self.remove(&dir.scratch());
        self.remove(&dir.container());
        let record = dir.record().unwrap_or_default();
        let mut task = locked(&self.catalog).get(id).filter(|entry| entry.process.task.is_some());
        if task.is_some() {
            let found = undeclared::survey_with(&dir, &record);
            task = locked(&self.catalog).change(id, |process| undeclared::describe(&found, process));
        }

        // Of a `run`, the store takes only the new files.
        let task = task.filter(|task| task.is_of_batch() || task.process.has_new_files);
        if task.is_some_and(|task| !task.process.removed) {
            if record.is_stored {
                self.mark_stored(id, record.result_problem);
            } else {
                match self.uploads.add(id) {
                    StorePresence::Present => return self.mark_pending(id),
                    StorePresence::Unknown => return,
                    StorePresence::Absent => {}
                }
            }
        }
        self.retain(id);
    }

    fn mark_pending(&self, id: Uuid) {
        locked(&self.catalog).change(id, |process| {
            process.running = false;
            process.store_pending = !process.stored;
        });
    }

    fn mark_stored(&self, id: Uuid, problem: Option<String>) -> Option<Entry> {
        locked(&self.catalog).change(id, |process| {
            process.stored = true;
            process.result_problem = problem;
        })
    }

    fn mark_settled(&self, id: Uuid) {
        locked(&self.catalog).change(id, |process| {
            process.running = false;
            process.store_pending = false;
        });
    }

    fn retain(&mut self, id: Uuid) {
        let dir = self.work_dir.allocation_dir(id);
        let entry = locked(&self.catalog).get(id);
        let mut bytes = dir.bytes();
        if bytes > self.bytes_max {
            // It would displace all others, and then go itself with the logs that explain its size.
            bytes = self.remove_work(id);
        }
        let key = self.kept.last_key_value().map_or(0, |(last, _)| last + 1);
        self.bytes += bytes;
        self.kept.insert(key, (id, bytes));
        if !entry.is_some_and(|entry| entry.is_of_batch()) {
            self.counted.insert(key);
        }
        while self.counted.len() > self.count_max
            && let Some(oldest) = self.counted.first()
        {
            self.evict(*oldest);
        }
        while self.bytes > self.bytes_max
            && let Some((oldest, _)) = self.kept.first_key_value()
        {
            self.evict(*oldest);
        }
        self.free_disk();
        // Last, so that a reader who sees the end also sees what it has displaced.
        self.mark_settled(id);
    }

    /// Leaves the logs, and returns their size.
    fn remove_work(&mut self, id: Uuid) -> u64 {
        let dir = self.work_dir.allocation_dir(id);
        locked(&self.catalog).change(id, |process| process.work_removed = true);
        let _only_for_the_message = File::create_new(dir.too_large());
        self.remove(&dir.work());
        dir.bytes().saturating_sub(owned_bytes(&dir.work()))
    }

    fn free_disk(&mut self) {
        // It counts the bytes itself, because some file systems show freed space only later.
        let bytes_max = self.bytes.saturating_sub(self.disk.room().lacking_bytes());
        while (self.bytes > bytes_max || self.disk.room().lacks_inodes())
            && let Some((&oldest, &(id, bytes))) = self.kept.first_key_value()
        {
            info!(allocation = %id, "removing results, because the disk is below `min_free_disk`");
            let dir = self.work_dir.allocation_dir(id);
            // The logs stay if that is enough, because they may explain what has filled the disk.
            let left = if dir.work().exists() { self.remove_work(id).min(bytes) } else { bytes };
            self.kept.insert(oldest, (id, left));
            self.bytes -= bytes - left;
            if self.bytes > bytes_max || self.disk.room().lacks_inodes() {
                self.evict(oldest);
            }
        }
        self.disk.set_exhausted(self.bytes == 0);
        self.disk.set_kept_bytes(self.bytes);
    }

    fn evict(&mut self, key: u64) {
        let is_counted = self.counted.remove(&key);
        let Some((id, bytes)) = self.kept.remove(&key) else { return };
        if is_counted {
            locked(&self.catalog).remove(id);
        }
        let task = locked(&self.catalog).change(id, |process| process.removed = true);
        self.bytes -= bytes;
        self.remove(&self.work_dir.allocation_dir(id).0);
        self.unjournaled.extend(task);
        self.write_journal();
    }

    fn remove_deleted(&mut self, deleted: &DeletedWork) {
        self.write_journal();
        let tasks =
            deleted.up_to.iter().flat_map(|(job, up_to)| locked(&self.catalog).ended_tasks(job, *up_to));
        let tasks = tasks.filter(|task| deleted.applies_to(&task.process));
        let tasks: BTreeMap<Uuid, bool> = tasks.map(|task| (task.id(), task.has_no_directory())).collect();
        if tasks.is_empty() {
            return;
        }
        tasks.keys().for_each(|id| locked(&self.catalog).remove(*id));
        let kept = self.kept.iter().filter(|(_, (id, _))| tasks.contains_key(id));
        for key in kept.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.evict(key);
        }
        if tasks.values().any(|is_in_journal| *is_in_journal) {
            self.rewrite_journal();
        }
    }

    /// Keeps the newest of the tasks without a directory.
    fn rewrite_journal(&mut self) {
        let mut left = locked(&self.catalog).without_directory();
        left.sort_by_key(|task| task.process.fencing_token);
        for old in left.drain(..left.len().saturating_sub(JOURNAL_TASKS_MAX)) {
            locked(&self.catalog).remove(old.id());
        }
        self.journaled = 0;

        let journal = self.work_dir.journal();
        let draft = journal.with_extension("new");
        // After a failure the next agent learns again that the job is deleted.
        let _ = append(&draft, &left).and_then(|()| fs::rename(draft, journal));
    }

    fn remove(&mut self, path: &Path) {
        if let Err(error) = remove(&self.work_dir, path) {
            warn!(path = %path.display(), %error, "files of an ended allocation cannot be removed");
            self.not_removed.push(path.to_owned());
        }
    }
}

/// Removes the directory of an allocation, or one inside it.
fn remove(work_dir: &WorkDir, path: &Path) -> io::Result<()> {
    if path.parent() == Some(work_dir.0.as_path()) {
        AllocationDir(path.to_owned()).remove()
    } else {
        remove_owned(path)
    }
}

/// Each entry starts a line, so that a write which was cut short spoils no later one.
fn append(journal: &Path, entries: &[Entry]) -> io::Result<()> {
    let mut file = BufWriter::new(File::options().create(true).append(true).mode(0o640).open(journal)?);
    for entry in entries {
        write!(file, "\n{}", serde_json::to_string(entry)?)?;
    }
    file.flush()
}
