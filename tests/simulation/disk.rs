//! Simulated disk. A crash keeps synced data and a random part of the rest, possibly with a torn last write.
//!
//! It replaces sled and the snapshot files behind the same traits. As in the real store, writes are readable
//! at once and acknowledged in order after a sync (`disk/stores.rs`).

mod image;
mod stores;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use slotkeeper_raft_log::{Done, Snapshot, StorageError};
use tokio::sync::watch;

pub use self::image::Promises;
use self::image::{Image, Write};

use crate::draw::Draw;
use crate::tally::{self, Effect};
use crate::{planted, trace};

/// Entries of the log that stay readable for the observer, by index.
pub type Archive = BTreeMap<u64, (u64, Bytes)>;

/// The delay until a write that a planted bug acknowledged early becomes durable.
const LATE_MS: u64 = 1_000;

/// Clones share the disk.
#[derive(Clone)]
pub struct SimulatedDisk {
    state: Arc<Mutex<State>>,
}

struct State {
    draw: Draw,
    now_ms: u64,
    /// What readers see.
    seen: Image,
    /// What a crash leaves.
    synced: Image,
    queue: VecDeque<(Write, Done)>,
    /// How many writes are being synced, and when that is done.
    syncing: Option<(usize, u64)>,
    sync_max_ms: u64,
    added_delay_ms: u64,
    /// Nothing more can be written until there is space.
    is_full: bool,
    /// The first write error. All later writes fail too, until the next crash.
    failed: watch::Sender<Option<StorageError>>,
    promises: Promises,
    archive: Archive,
    /// Votes that were acknowledged and are not durable yet, which only a planted bug leaves behind.
    late_votes: Vec<(u64, Bytes)>,
    /// Snapshots that are not durable yet, which only a planted bug leaves behind.
    late_snapshots: Vec<(u64, Snapshot)>,
    /// The chance of a crash, set by the writes since the last `take_crash_percent`.
    crash_percent: u64,
    /// Counts crashes, so that writes through older handles are ignored.
    life: u64,
}

impl SimulatedDisk {
    pub fn new(mut draw: Draw) -> Self {
        let sync_max_ms = draw.within(1..=12);
        let state = State {
            draw,
            now_ms: 0,
            seen: Image::default(),
            synced: Image::default(),
            queue: VecDeque::new(),
            syncing: None,
            sync_max_ms: if planted::is("acknowledgement-before-sync") { 300 } else { sync_max_ms },
            added_delay_ms: 0,
            is_full: false,
            failed: watch::Sender::new(None),
            promises: Promises::default(),
            archive: Archive::new(),
            late_votes: Vec::new(),
            late_snapshots: Vec::new(),
            crash_percent: 0,
            life: 0,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Sets the longest duration of a sync.
    pub fn slow_down(&self, sync_max_ms: u64) {
        self.lock().sync_max_ms = sync_max_ms;
    }

    /// Every later sync takes so much longer.
    pub fn add_delay(&self, delay_ms: u64) {
        self.lock().added_delay_ms = delay_ms;
    }

    pub fn set_full(&self, is_full: bool) {
        self.lock().is_full = is_full;
    }

    /// Whether a write has failed since the last crash.
    pub fn has_failed(&self) -> bool {
        self.lock().failed.borrow().is_some()
    }

    /// Ends syncs that are due and begins new ones.
    pub fn tick(&self, now_ms: u64) {
        let mut answered = Vec::new();
        let mut result = Ok(());
        {
            let mut state = self.lock();
            state.now_ms = now_ms;
            if state.is_full && !state.queue.is_empty() {
                result = Err(state.fail());
                answered.extend(state.queue.drain(..).map(|(_, done)| done));
                state.syncing = None;
            } else if let Some((count, _)) = state.syncing.take_if(|(_, due_ms)| *due_ms <= now_ms) {
                for _ in 0..count {
                    let (write, done) = state.queue.pop_front().expect("a sync is of what is queued");
                    state.synced.write(&write);
                    state.promises.keep(&write);
                    answered.push(done);
                }
                state.synced.committed = state.seen.committed.clone();
            }
            if state.syncing.is_none() && !state.queue.is_empty() {
                let limit_ms = state.sync_max_ms;
                let due_ms = now_ms + state.added_delay_ms + state.draw.within(1..=limit_ms);
                state.syncing = Some((state.queue.len(), due_ms));
            }
            state.finish_late();
            state.synced.check_snapshot();
        }
        for done in answered {
            done(result.clone());
        }
    }

    /// Simulates a crash, which keeps a random prefix of the unsynced writes.
    pub fn crash(&self) {
        let mut state = self.lock();
        state.life += 1;
        let is_truncation = |(write, _): &(Write, Done)| matches!(write, Write::Truncate(_));
        let torn =
            state.queue.iter().position(is_truncation).filter(|_| planted::is("truncate-leaves-a-hole"));
        let kept = {
            let queued = torn.unwrap_or(state.queue.len());
            state.draw.index(queued + 1)
        };
        let queue = std::mem::take(&mut state.queue);
        if kept < queue.len() {
            tally::saw(Effect::LostTail);
        }
        let mut writes = queue.into_iter().map(|(write, _)| write);
        for write in writes.by_ref().take(kept) {
            state.synced.write(&write);
        }
        match writes.next() {
            Some(Write::Append(mut entries)) if state.draw.percent(50) => {
                let torn = state.draw.index(entries.len());
                entries.truncate(torn);
                state.synced.write(&Write::Append(entries));
            }
            Some(Write::Truncate(kept)) if torn.is_some() => {
                state.synced.entries.remove(&kept.map_or(0, |kept| kept + 1));
            }
            _ => {}
        }
        if planted::is("wiped-node") && state.draw.percent(50) {
            (state.synced, state.promises) = (Image::default(), Promises::default());
        }
        state.damage_newest_snapshot();
        (state.syncing, state.crash_percent) = (None, 0);
        state.failed = watch::Sender::new(None);
        (state.late_snapshots, state.late_votes) = (Vec::new(), Vec::new());
        state.seen = state.synced.clone();
        let purged = state.synced.purged.as_ref().map_or(0, |(index, _, _)| *index);
        let synced: Archive = state
            .synced
            .entries
            .values()
            .map(|entry| (entry.index, (entry.term, entry.payload.clone())))
            .collect();
        state.archive.retain(|index, _| *index <= purged);
        state.archive.extend(synced);
        let last = state.seen.bounds().last;
        trace::note(&format!("a disk keeps {kept} of the writes under way and ends at {last:?}"));
    }

    /// How likely the machine should crash now. A crash hurts most while something other than an append is
    /// under way, and truncations are rare.
    pub fn take_crash_percent(&self) -> u64 {
        std::mem::take(&mut self.lock().crash_percent)
    }

    /// The writes that the disk has acknowledged as durable.
    pub fn promises(&self) -> Promises {
        self.lock().promises.clone()
    }

    /// The last log index in the newest snapshot, or 0.
    pub fn snapshot_index(&self) -> u64 {
        self.lock().seen.snapshots.iter().map(|snapshot| snapshot.id.index).max().unwrap_or(0)
    }

    /// The entry at `index`, also if it is purged.
    pub fn archived(&self, index: u64) -> Option<(u64, Bytes)> {
        self.lock().archive.get(&index).cloned()
    }
}

impl State {
    /// Fails the store with a disk-full error.
    fn fail(&mut self) -> StorageError {
        trace::note("a write does not fit on the disk");
        tally::saw(Effect::FailedWrite);
        let error = StorageError::Io {
            operation: "write the log",
            path: "data".into(),
            kind: std::io::ErrorKind::StorageFull,
            message: "no space left on device".to_owned(),
        };
        self.failed.send_replace(Some(error.clone()));
        error
    }

    /// Sometimes drops the newest snapshot, but only if the log reaches back to the previous one. Otherwise
    /// the node could not recover.
    fn damage_newest_snapshot(&mut self) {
        let purged = self.synced.purged.as_ref().map_or(0, |(index, _, _)| *index);
        let [before, _] = self.synced.snapshots.as_slice() else { return };
        let before = before.id.index;
        if before >= purged && self.draw.percent(30) {
            trace::note(&format!("the newest snapshot is damaged, the one before it ends at {before}"));
            self.synced.snapshots.pop();
            self.promises.snapshot = before;
        }
    }

    /// Persists the due writes that planted bugs acknowledged early.
    fn finish_late(&mut self) {
        let now_ms = self.now_ms;
        for (_, snapshot) in self.late_snapshots.extract_if(.., |(due_ms, _)| *due_ms <= now_ms) {
            self.synced.save_snapshot(snapshot);
        }
        for (_, vote) in self.late_votes.extract_if(.., |(due_ms, _)| *due_ms <= now_ms) {
            self.synced.vote = Some(vote);
        }
    }
}
