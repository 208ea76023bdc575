//! The files of images and of environments on one machine, within a budget.
//!
//! Each entry is a directory, and is whole once it has its record. A start and a running container hold a
//! shared lock on it, so it stays while they need it, also across a restart of the agent. The entries that
//! were used longest ago go first.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::SystemTime;

use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use slotkeeper_base::files::remove_tree;
use slotkeeper_base::sync::locked;
use tokio::sync::OwnedMutexGuard;

use super::LAYER_TREE;
use crate::launch::kernel;
use crate::launch::user::remove_owned;
use crate::launch::work_dir::boot_id;

const RECORD: &str = "record";
/// Exists once the entry would outlast a power failure.
const SYNCED: &str = "synced";

pub(in crate::launch) struct Cache {
    dir: PathBuf,
    budget_bytes: u64,
    boot_id: Option<String>,
    used: Mutex<Used>,
    /// One lock for each entry that is being made.
    makers: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

#[derive(Default)]
struct Used {
    by_entries: u64,
    by_drafts: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    bytes: u64,
    boot_id: Option<String>,
    hides_lower: bool,
}

/// A whole entry. It stays while this lives.
pub(in crate::launch) struct Entry {
    pub(in crate::launch) path: PathBuf,
    /// Of a layer.
    pub(in crate::launch) hides_lower: bool,
    _lock: File,
}

/// An entry that is being made. Dropping it removes its files.
pub(in crate::launch) struct Draft {
    cache: Arc<Cache>,
    pub(in crate::launch) path: PathBuf,
    bytes: u64,
    is_kept: bool,
    _turn: OwnedMutexGuard<()>,
}

pub(in crate::launch) enum Found {
    Entry(Entry),
    /// The caller must make it. Others wait for that.
    Missing(Draft),
}

fn remove(path: &Path) -> io::Result<()> {
    // First, so that a crash leaves nothing that looks whole.
    let _a_draft_has_none = fs::remove_file(path.join(RECORD));
    remove_owned(&path.join(LAYER_TREE))?;
    remove_tree(path)
}

/// Returns whether the entry is gone.
fn remove_unlocked(path: &Path) -> bool {
    let lock = File::open(path).ok().filter(|lock| lock.try_lock().is_ok());
    lock.is_some() && remove(path).is_ok()
}

impl Cache {
    /// Removes what an earlier agent has left unfinished. Blocks.
    pub(in crate::launch) fn open(dir: PathBuf, budget_bytes: u64) -> Self {
        let cache =
            Self { dir, budget_bytes, boot_id: boot_id(), used: Mutex::default(), makers: Mutex::default() };
        for path in cache.paths().filter(|path| cache.record(path).is_none()) {
            let _the_next_pull_reports_it = remove(&path);
        }
        cache.shrink_to(budget_bytes);
        cache
    }

    fn paths(&self) -> impl Iterator<Item = PathBuf> + use<> {
        fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|entry| entry.path())
    }

    /// Of entries and drafts, in order. Blocks.
    pub(in crate::launch) fn names_with(&self, prefix: &str) -> BTreeSet<String> {
        let names = self.paths().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()));
        names.filter(|name| name.starts_with(prefix)).collect()
    }

    /// Blocks.
    pub(in crate::launch) fn remove_if_unused(&self, path: &Path) {
        let mut used = locked(&self.used);
        if let Some(record) = self.record(path)
            && remove_unlocked(path)
        {
            used.by_entries = used.by_entries.saturating_sub(record.bytes);
        }
    }

    fn record(&self, path: &Path) -> Option<Record> {
        let record: Record = serde_json::from_slice(&fs::read(path.join(RECORD)).ok()?).ok()?;
        (record.boot_id == self.boot_id || path.join(SYNCED).exists()).then_some(record)
    }

    /// `None` also while it is being removed.
    pub(in crate::launch) fn get(&self, name: &str) -> Option<Entry> {
        let path = self.dir.join(name);
        let lock = File::open(&path).ok()?;
        lock.try_lock_shared().ok()?;
        let record = self.record(&path)?;
        let _only_the_order_suffers = lock.set_modified(SystemTime::now());
        Some(Entry { path, hides_lower: record.hides_lower, _lock: lock })
    }

    pub(in crate::launch) async fn find(self: &Arc<Self>, name: String) -> io::Result<Found> {
        if let Some(entry) = self.get(&name) {
            return Ok(Found::Entry(entry));
        }
        let maker = {
            let mut makers = locked(&self.makers);
            makers.retain(|_, maker| maker.strong_count() > 0);
            let maker = makers.get(&name).and_then(Weak::upgrade).unwrap_or_default();
            makers.insert(name.clone(), Arc::downgrade(&maker));
            maker
        };
        let turn = maker.lock_owned().await;
        let cache = Arc::clone(self);
        tokio::task::spawn_blocking(move || cache.get_or_begin(&name, turn)).await?
    }

    fn get_or_begin(self: Arc<Self>, name: &str, turn: OwnedMutexGuard<()>) -> io::Result<Found> {
        // A removal holds this lock.
        let no_removal = locked(&self.used);
        if let Some(entry) = self.get(name) {
            return Ok(Found::Entry(entry));
        }
        drop(no_removal);
        let path = self.dir.join(name);
        remove(&path)?;
        fs::create_dir_all(&path)?;
        // The work's user passes through to its layers.
        [&self.dir, &path]
            .iter()
            .try_for_each(|dir| fs::set_permissions(dir, Permissions::from_mode(0o711)))?;
        Ok(Found::Missing(Draft { cache: self, path, bytes: 0, is_kept: false, _turn: turn }))
    }

    pub(in crate::launch) fn bytes(&self) -> u64 {
        let used = locked(&self.used);
        used.by_entries + used.by_drafts
    }

    /// Removes unused entries until all have at most `bytes_max`. Blocks.
    pub(in crate::launch) fn shrink_to(&self, bytes_max: u64) {
        self.shrink(&mut locked(&self.used), bytes_max);
    }

    fn shrink(&self, used: &mut Used, bytes_max: u64) {
        let described =
            |path: PathBuf| Some((path.metadata().ok()?.modified().ok()?, self.record(&path)?.bytes, path));
        let mut entries: Vec<_> = self.paths().filter_map(described).collect();
        entries.sort();
        // The agent counts again, because an operator may have emptied the cache.
        used.by_entries = entries.iter().map(|(_, bytes, _)| bytes).sum();
        for (_, bytes, path) in entries {
            if used.by_entries + used.by_drafts <= bytes_max {
                return;
            }
            if remove_unlocked(&path) {
                used.by_entries -= bytes;
            }
        }
    }
}

impl Draft {
    /// Takes room only if nothing has to go for it. Returns whether it did.
    pub(in crate::launch) fn try_reserve(&mut self, bytes: u64) -> bool {
        let mut used = locked(&self.cache.used);
        let fits = (used.by_entries + used.by_drafts).saturating_add(bytes) <= self.cache.budget_bytes;
        if fits {
            used.by_drafts += bytes;
            self.bytes += bytes;
        }
        fits
    }

    /// Takes room, and removes unused entries for it. Blocks.
    pub(in crate::launch) fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        let budget = self.cache.budget_bytes;
        if self.try_reserve(bytes) {
            return Ok(());
        }
        // What can never fit must not empty the cache.
        if self.bytes.saturating_add(bytes) <= budget {
            self.cache.shrink_to(budget - bytes);
        }
        let problem = || {
            format!("it does not fit into `image_cache_size` ({} MiB) beside what is in use", budget >> 20)
        };
        self.try_reserve(bytes).then_some(()).ok_or_else(|| io::Error::other(problem()))
    }

    /// Makes the entry whole. Blocks.
    pub(in crate::launch) fn keep(mut self, hides_lower: bool) -> io::Result<Entry> {
        let lock = File::open(&self.path)?;
        lock.lock_shared()?;
        let record = Record { bytes: self.bytes, boot_id: self.cache.boot_id.clone(), hides_lower };
        let mut used = locked(&self.cache.used);
        fs::write(self.path.join(RECORD), serde_json::to_vec(&record)?)?;
        used.by_entries += self.bytes;
        drop(used);
        self.is_kept = true;
        // The work need not wait for the disk.
        let dir = File::open(&self.path)?;
        std::thread::Builder::new().name("image-sync".to_owned()).spawn(move || {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::CLOEXEC;
            kernel::sync_file_system(&dir).map(|()| rustix::fs::openat(&dir, SYNCED, flags, Mode::RUSR))
        })?;
        Ok(Entry { path: self.path.clone(), hides_lower, _lock: lock })
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_kept {
            let _the_next_pull_reports_it = remove(&self.path);
        }
        locked(&self.cache.used).by_drafts -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn make(cache: &Arc<Cache>, name: &str, bytes: u64) -> io::Result<Entry> {
        let Found::Missing(mut draft) = cache.find(name.to_owned()).await? else { panic!("{name} exists") };
        draft.reserve(bytes)?;
        draft.keep(false)
    }

    #[tokio::test]
    async fn only_unused_entries_make_room_and_a_failed_draft_leaves_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let cache = Arc::new(Cache::open(folder.path().to_owned(), 10));
        let _running = make(&cache, "a", 4).await.unwrap();
        drop(make(&cache, "b", 4).await.unwrap());
        assert!(make(&cache, "c", u64::MAX).await.is_err() && cache.get("b").is_some());
        assert!(make(&cache, "c", 7).await.is_err());
        assert_eq!(cache.paths().collect::<Vec<_>>(), [folder.path().join("a")]);
        make(&cache, "c", 6).await.unwrap();
        assert_eq!(cache.bytes(), 10);
    }

    #[test]
    fn an_entry_of_an_earlier_boot_counts_only_if_it_was_synced() {
        let folder = tempfile::tempdir().unwrap();
        let record =
            serde_json::to_vec(&Record { boot_id: Some("earlier".to_owned()), ..Record::default() }).unwrap();
        for name in ["lost", "whole"] {
            fs::create_dir(folder.path().join(name)).unwrap();
            fs::write(folder.path().join(name).join(RECORD), &record).unwrap();
        }
        fs::write(folder.path().join("whole").join(SYNCED), "").unwrap();
        let cache = Cache::open(folder.path().to_owned(), 10);
        assert!(cache.get("whole").is_some() && !folder.path().join("lost").exists());
    }
}
