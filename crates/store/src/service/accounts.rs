//! Counts what the store holds, and keeps each tenant within its share.
//!
//! A leader counts its own writes, and each sweep replaces the counts by what it has listed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use slotkeeper_api::ProblemCode;
use slotkeeper_state::{Holdings, QueueName};

use super::{OpenStore, ServiceError, unavailable};

const WHAT: &str = "bytes of the store";
/// How long the alarm outlasts the last refusal.
const ALARM_LASTS: Duration = Duration::from_secs(60);
const BLOCK_BYTES: u64 = 4 << 10;

/// What an object takes of a disk.
pub(super) fn in_blocks(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// Whom a write is charged to.
pub(super) struct Payer {
    pub(super) queue: QueueName,
    /// The folder of a job in the store.
    pub(super) job: Option<String>,
}

/// What the store has of one job.
#[derive(Debug, Clone, Default)]
pub(super) struct JobUse {
    pub(super) bytes: u64,
    pub(super) written_ms: u64,
    /// `None` if this leader has never seen the job, as after a restore.
    pub(super) queue: Option<QueueName>,
}

pub(super) struct Accounts {
    began_at: Instant,
    total: u64,
    by_queue: Holdings,
    /// By their folders.
    pub(super) jobs: BTreeMap<String, JobUse>,
    /// When folders and their chunks were last asked for.
    used_at: BTreeMap<String, Instant>,
    /// The keys that a sweep is removing.
    removing: BTreeSet<String>,
    /// The time and the cause of the last refusal.
    refusal: Option<(Instant, String)>,
}

impl Accounts {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            began_at: now,
            total: 0,
            by_queue: Holdings::default(),
            jobs: BTreeMap::new(),
            used_at: BTreeMap::new(),
            removing: BTreeSet::new(),
            refusal: None,
        }
    }

    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Its cause, if it was recent.
    pub(super) fn last_refusal(&self, now: Instant) -> Option<String> {
        let (at, cause) = self.refusal.as_ref()?;
        (now < *at + ALARM_LASTS).then(|| cause.clone())
    }

    pub(super) fn note_refusal(&mut self, now: Instant, cause: &str) {
        self.refusal = Some((now, cause.to_owned()));
    }

    pub(super) fn subtract(&mut self, payer: &Payer, bytes: u64) {
        self.total = self.total.saturating_sub(bytes);
        self.by_queue.subtract(&payer.queue, bytes);
        if let Some(job) = payer.job.as_ref().and_then(|job| self.jobs.get_mut(job)) {
            job.bytes = job.bytes.saturating_sub(bytes);
        }
    }

    pub(super) fn forget_job(&mut self, folder: &str) {
        let Some(job) = self.jobs.remove(folder) else { return };
        self.total = self.total.saturating_sub(job.bytes);
        job.queue.iter().for_each(|queue| self.by_queue.subtract(queue, job.bytes));
        self.refusal = None;
    }

    /// Takes the results of a sweep that began at `began_ms`: the bytes of each queue's folders, and the
    /// jobs.
    pub(super) fn recount(&mut self, dirs: Holdings, mut jobs: BTreeMap<String, JobUse>, began_ms: u64) {
        for (folder, known) in std::mem::take(&mut self.jobs) {
            if known.written_ms >= began_ms {
                let listed = jobs.entry(folder).or_default();
                *listed = JobUse { bytes: known.bytes.max(listed.bytes), ..known };
            } else if let Some(listed) = jobs.get_mut(&folder) {
                listed.queue = listed.queue.take().or(known.queue);
            }
        }
        self.total = dirs.iter().map(|(_, bytes)| bytes).chain(jobs.values().map(|job| job.bytes)).sum();
        self.by_queue = dirs;
        for job in jobs.values() {
            job.queue.iter().for_each(|queue| self.by_queue.add(queue, job.bytes));
        }
        self.jobs = jobs;
    }

    /// Keeps those of `keys` that no request has named within `grace`. They cannot be asked for until the
    /// next call. An earlier leader may have promised any key until this one began.
    pub(super) fn begin_removal(&mut self, keys: &mut Vec<String>, now: Instant, grace: Duration) {
        self.used_at.retain(|_, at| now < *at + grace);
        keys.retain(|key| now >= self.began_at + grace && !self.used_at.contains_key(key));
        self.removing = keys.iter().cloned().collect();
    }
}

impl OpenStore {
    /// The size of a folder's object, which no sweep then removes for a while.
    pub(super) async fn keep(&self, key: &str) -> Result<Option<u64>, ServiceError> {
        self.protect(key)?;
        let size = self.size_of(key).await?;
        if size.is_none() {
            // Otherwise questions for made-up keys would fill the memory.
            self.accounts().used_at.remove(key);
        }
        Ok(size)
    }

    pub(super) fn protect(&self, key: &str) -> Result<(), ServiceError> {
        let mut accounts = self.accounts();
        if accounts.removing.contains(key) {
            return Err(unavailable("it is removing an unused copy of this content"));
        }
        accounts.used_at.insert(key.to_owned(), self.host.clock().now());
        Ok(())
    }

    /// Fails if a write of so many bytes would, even in place of all undeclared files.
    pub fn check_room(&self, queue: &QueueName, bytes: u64) -> Result<(), ServiceError> {
        let displaced = self.undeclared_bytes();
        if displaced > 0 && displaced >= bytes {
            return Ok(());
        }

        let bytes = bytes - displaced;
        drop(self.accounts_with_room(queue, bytes)?);
        let Some(store) = self.service.stores.replicated() else { return Ok(()) };
        let checked = store.check_room(bytes);
        if let Err(error) = &checked {
            self.accounts().note_refusal(self.host.clock().now(), &error.to_string());
        }
        Ok(checked?)
    }

    fn accounts_with_room(
        &self,
        queue: &QueueName,
        bytes: u64,
    ) -> Result<MutexGuard<'_, Accounts>, ServiceError> {
        let host = &self.host;
        let limit = self.service.size_bytes;
        let now = host.clock().now();
        let state = host.replica().read();
        let mut accounts = self.accounts();
        let total = accounts.total.saturating_add(bytes);
        let refused = |detail: String| {
            Err(ServiceError::new(
                ProblemCode::LimitReached,
                format!("{detail}; delete jobs, or raise `store_size`"),
            ))
        };
        if total > limit {
            accounts.note_refusal(now, "it has reached `store_size`");
            return refused(format!(
                "the store is full, with its {limit} bytes, and has no room for {bytes}"
            ));
        }
        let held = || accounts.by_queue.iter().chain([(queue, bytes)]);
        if host.enforces_shares() && !state.is_within_share(queue, limit, total, held()) {
            host.note_used_share(WHAT, queue);
            return refused(format!("queue `{queue}` has used up its share of the {limit} {WHAT}"));
        }
        Ok(accounts)
    }

    pub(super) fn charge(&self, Payer { queue, job }: &Payer, bytes: u64) -> Result<(), ServiceError> {
        let mut accounts = self.accounts_with_room(queue, bytes)?;
        accounts.total += bytes;
        accounts.by_queue.add(queue, bytes);
        if let Some(folder) = job {
            let job = accounts.jobs.entry(folder.clone()).or_default();
            job.bytes += bytes;
            job.written_ms = self.host.clock().wall_ms();
            job.queue = Some(queue.clone());
        }
        Ok(())
    }
}
