//! Ended batches outside the working state.
//!
//! A job is in exactly one place: in `State::jobs`, packed in [`History::jobs`], or in a [`Segment`] of the
//! store.

mod packing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::packing::{PackedJob, Record, Summary};
use crate::limits::to_u64;
use crate::{
    BatchJob, BatchPhase, CowMap, CowSet, FeatureLevel, FilesId, JobId, LogicalTime, Name, QueueName, State,
    limits,
};

/// The most ended batches in the working state, and how long one stays there.
const RECENT_MAX: u64 = 1_000;
const RECENT_MS: u64 = 600_000;
/// So many bytes of `history_memory` allow one of those.
const BYTES_PER_RECENT: u64 = 256 << 10;
/// Without a store, so many bytes of input files and attempts stay.
pub(crate) const BULK_BYTES_MAX: u64 = 384 << 20;
const MEMORY_BYTES_MAX: u64 = 2 << 30;

/// The settings `job_retention` and `history_memory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistorySettings {
    pub retention_ms: u64,
    pub memory_bytes: u64,
}

impl HistorySettings {
    pub const RANGES: [(&str, &str); 2] =
        [("job_retention", "1s to ten years"), ("history_memory", "at most 2GiB")];

    /// The setting that is out of its range.
    pub fn out_of_range(self) -> Option<(&'static str, &'static str)> {
        if !(1_000..=3_650 * 86_400_000).contains(&self.retention_ms) {
            return Some(Self::RANGES[0]);
        }
        (self.memory_bytes > MEMORY_BYTES_MAX).then_some(Self::RANGES[1])
    }
}

impl Default for HistorySettings {
    fn default() -> Self {
        Self { retention_ms: limits::BATCH_RETENTION_MS, memory_bytes: 256 << 20 }
    }
}

/// Numbers of jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub by_queue: CowMap<QueueName, u64>,
    pub failed: u64,
}

impl Counts {
    pub(crate) fn one(summary: &Summary) -> Self {
        Self::one_in(&summary.queue, summary.end.phase)
    }

    pub(crate) fn one_in(queue: &QueueName, phase: Option<BatchPhase>) -> Self {
        Self {
            by_queue: [(queue.clone(), 1)].into_iter().collect(),
            failed: u64::from(phase == Some(BatchPhase::Failed)),
        }
    }

    pub fn of(&self, queue: &QueueName) -> u64 {
        self.by_queue.get(queue).copied().unwrap_or(0)
    }

    pub fn total(&self) -> u64 {
        self.by_queue.values().sum()
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.failed += other.failed;
        for (queue, count) in &other.by_queue {
            self.by_queue.insert(queue.clone(), self.of(queue) + count);
        }
    }

    pub(crate) fn subtract(&mut self, other: &Self) {
        self.failed -= other.failed;
        for (queue, count) in &other.by_queue {
            match self.of(queue) - count {
                0 => self.by_queue.remove(queue),
                left => self.by_queue.insert(queue.clone(), left),
            };
        }
    }
}

/// What the leader knows of a file that it has written.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SegmentFile {
    pub number: u64,
    pub key: Arc<str>,
    /// The keys of the folders that a retry needs, each with the end of that.
    pub dirs: BTreeMap<String, LogicalTime>,
}

/// One file of jobs in the store. It never changes; a job leaves it by losing its fingerprint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Segment {
    pub file: SegmentFile,
    /// The lowest and the highest.
    pub ids: (JobId, JobId),
    /// The earliest and the latest.
    pub ends: (LogicalTime, LogicalTime),
    pub owners: BTreeSet<Name>,
    pub counts: Counts,
    /// Of the ids, sorted.
    pub(crate) fingerprints: Bytes,
}

pub(crate) type Fingerprint = [u8; 8];

pub(crate) fn fingerprint(id: &JobId) -> Fingerprint {
    *blake3::hash(id.as_str().as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes")
}

impl Segment {
    pub(crate) fn of(file: SegmentFile, jobs: &BTreeMap<JobId, Arc<PackedJob>>) -> Option<Self> {
        let summaries = jobs.values().map(|job| &job.summary);
        let ends = summaries.clone().map(|summary| summary.ended_at);
        let mut counts = Counts::default();
        summaries.clone().for_each(|summary| counts.add(&Counts::one(summary)));
        let mut fingerprints: Vec<_> = jobs.keys().map(fingerprint).collect();
        fingerprints.sort_unstable();

        Some(Self {
            file,
            ids: (jobs.keys().next()?.clone(), jobs.keys().next_back()?.clone()),
            ends: (ends.clone().min()?, ends.max()?),
            owners: summaries.filter_map(|summary| summary.owner.clone()).collect(),
            counts,
            fingerprints: fingerprints.concat().into(),
        })
    }

    pub fn has(&self, id: &JobId) -> bool {
        self.place_of(id, fingerprint(id)).is_some()
    }

    fn place_of(&self, id: &JobId, fingerprint: Fingerprint) -> Option<usize> {
        if *id > self.ids.1 || *id < self.ids.0 {
            return None;
        }
        self.fingerprints.as_chunks().0.binary_search(&fingerprint).ok()
    }

    pub(crate) fn remove(&mut self, id: &JobId, summary: &Summary) {
        let Some(place) = self.place_of(id, fingerprint(id)) else { return };
        let mut kept: Vec<Fingerprint> = self.fingerprints.as_chunks().0.to_vec();
        kept.remove(place);
        self.fingerprints = kept.concat().into();
        self.counts.subtract(&Counts::one(summary));
    }

    fn bytes(&self) -> usize {
        512 + self.fingerprints.len() + 64 * self.owners.len() + 160 * self.file.dirs.len()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    pub settings: HistorySettings,
    pub jobs: CowMap<JobId, Arc<PackedJob>>,
    pub by_end: CowSet<(LogicalTime, JobId)>,
    /// The variables and input files of `jobs` by their hashes, each with the number of its jobs.
    pub(crate) shared: CowMap<FilesId, (u32, Bytes)>,
    /// The memory of `jobs` and `shared`.
    pub packed_bytes: u64,
    /// The part of it that input files and attempts take.
    pub(crate) bulk_bytes: u64,
    /// By the latest end, and the number.
    pub segments: CowMap<(LogicalTime, u64), Arc<Segment>>,
    pub next_segment: u64,
    /// Of `jobs` and `segments`.
    pub counts: Counts,
    /// When the cluster last dropped something within its retention.
    pub dropped_at: Option<LogicalTime>,
}

impl History {
    pub fn has(&self, id: &JobId) -> bool {
        self.jobs.contains_key(id) || self.segment_of(id).is_some()
    }

    pub fn segment_of(&self, id: &JobId) -> Option<&Arc<Segment>> {
        self.segments.first_key_value()?;
        let fingerprint = fingerprint(id);
        self.segments.values().find(|segment| segment.place_of(id, fingerprint).is_some())
    }

    /// What counts against `history_memory`.
    pub fn bytes(&self) -> u64 {
        self.packed_bytes + self.segments.values().map(|segment| to_u64(segment.bytes())).sum::<u64>()
    }

    /// Whether a cluster without a store must drop something.
    pub fn must_drop(&self) -> bool {
        self.packed_bytes > self.settings.memory_bytes
            && (self.has_too_many_jobs() || self.bulk_bytes > BULK_BYTES_MAX)
    }

    /// Whether a cluster whose store fails must drop something. Its history was at `history_memory` when the
    /// outage began, and can have too many jobs even there, so it first gets more room.
    pub fn must_drop_in_outage(&self) -> bool {
        self.must_drop() && self.packed_bytes > self.settings.memory_bytes + BULK_BYTES_MAX
    }

    /// Jobs whose variables all differ reach the second bound first.
    pub(crate) fn has_too_many_jobs(&self) -> bool {
        self.jobs.len() > limits::JOBS_MAX || self.packed_bytes > MEMORY_BYTES_MAX
    }

    /// A job in memory, with what it shares.
    pub fn record(&self, id: &JobId) -> Option<Record> {
        let job = Arc::clone(self.jobs.get(id)?);
        Record::with_shared(id.clone(), job, |hash| Some(self.shared.get(hash)?.1.clone()))
    }

    pub(crate) fn insert(&mut self, record: Record) {
        for (hash, bytes) in record.shared() {
            let (users, bytes) = self.shared.remove(&hash).unwrap_or((0, bytes.clone()));
            if users == 0 {
                self.count_shared(&record.job, hash, &bytes, u64::saturating_add);
            }
            self.shared.insert(hash, (users + 1, bytes));
        }

        self.packed_bytes += record.job.bytes();
        self.bulk_bytes += to_u64(record.job.attempts.len());
        self.counts.add(&Counts::one(&record.job.summary));
        self.by_end.insert((record.job.summary.ended_at, record.id.clone()));
        self.jobs.insert(record.id, record.job);
    }

    pub(crate) fn remove(&mut self, id: &JobId) -> Option<Record> {
        let record = self.record(id)?;
        for (hash, _) in record.shared() {
            match self.shared.remove(&hash)? {
                (1, bytes) => self.count_shared(&record.job, hash, &bytes, u64::saturating_sub),
                (users, bytes) => {
                    self.shared.insert(hash, (users - 1, bytes));
                }
            }
        }

        self.packed_bytes -= record.job.bytes();
        self.bulk_bytes -= to_u64(record.job.attempts.len());
        self.counts.subtract(&Counts::one(&record.job.summary));
        self.by_end.remove(&(record.job.summary.ended_at, id.clone()));
        self.jobs.remove(id);
        Some(record)
    }

    fn count_shared(&mut self, job: &PackedJob, hash: FilesId, bytes: &Bytes, change: fn(u64, u64) -> u64) {
        self.packed_bytes = change(self.packed_bytes, to_u64(bytes.len()) + 128);
        if job.inputs == Some(hash) {
            self.bulk_bytes = change(self.bulk_bytes, to_u64(bytes.len()));
        }
    }

    /// When the oldest job or segment has reached the end of its retention.
    pub(crate) fn expires_at(&self) -> Option<LogicalTime> {
        let of_job = self.by_end.iter().next().map(|(end, _)| *end);
        let of_segment = self.segments.keys().next().map(|(end, _)| *end);
        Some(of_job.into_iter().chain(of_segment).min()?.after(self.settings.retention_ms))
    }
}

impl State {
    pub fn history(&self) -> &History {
        &self.history
    }

    /// The entries of each table that evicts by itself.
    pub fn evicting_tables(&self) -> [(&'static str, u64); 9] {
        [
            ("attempts", self.attempts.count),
            ("cordons", to_u64(self.kept_cordons().by_id().len())),
            ("date_corrections", to_u64(self.dates().0.len())),
            ("deleted_jobs", to_u64(self.indexes.finished.len())),
            ("ended_allocations", to_u64(self.ended.len())),
            ("history_files", to_u64(self.history().segments.len())),
            ("invitations", to_u64(self.invitations().len())),
            ("termination_message_bytes", self.attempts.message_bytes),
            ("usage_rows", to_u64(self.usage.days.rows.len())),
        ]
    }

    /// When the oldest ended batch leaves the working state.
    pub(crate) fn packs_at(&self) -> Option<LogicalTime> {
        let (ended_at, _) = self.indexes.packable.iter().next()?;
        if self.feature_level() < FeatureLevel::FIVE {
            return None;
        }

        let settings = self.history().settings;
        let are_many =
            to_u64(self.indexes.packable.len()) > RECENT_MAX.min(settings.memory_bytes / BYTES_PER_RECENT);
        let input_bytes: u64 = self.input_bytes_by_queue().map(|(_, bytes)| bytes).sum();
        let is_urgent = are_many || input_bytes > limits::INPUT_BYTES_TOTAL_MAX / 4;
        Some(ended_at.after(if is_urgent { 0 } else { RECENT_MS.min(settings.retention_ms) }))
    }

    /// The ended batches of jobs that are not deleted, wherever they are.
    pub fn ended_batches(&self) -> Counts {
        let mut counts = self.history().counts.clone();
        counts.add(&self.indexes.ended_batches);
        counts
    }

    /// The jobs of a queue that are neither deleted nor have an ended batch.
    pub fn active_jobs(&self, queue: &QueueName) -> u64 {
        let ended = self.history().counts.of(queue) + self.indexes.ended_batches.of(queue);
        self.queues.get(queue).map_or(0, |queue| queue.jobs.saturating_sub(ended))
    }

    /// An ended batch leaves the working state without an event, so the leader keeps nothing of it.
    pub fn has_open_batch(&self, id: &JobId) -> bool {
        self.jobs.get(id).and_then(|job| job.batch.as_ref()).is_some_and(|batch| batch.ended_at.is_none())
    }

    /// Until when an ended batch can be looked up.
    pub fn kept_until(&self, batch: &BatchJob) -> Option<LogicalTime> {
        if self.feature_level() < FeatureLevel::FIVE {
            return batch.expires_at;
        }
        batch.expires_at.and(batch.ended_at).map(|end| end.after(self.history().settings.retention_ms))
    }

    /// The queue of a job, and when it was created. `None` also for a job in the store.
    pub fn origin_of(&self, id: &JobId) -> Option<(&QueueName, LogicalTime)> {
        match self.jobs.get(id) {
            Some(job) => Some((&job.queue, job.created_at)),
            None => self.history().jobs.get(id).map(|job| (&job.summary.queue, job.summary.created_at)),
        }
    }
}
