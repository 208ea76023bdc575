//! Finds the chunks that a pack or a folder names, and the folders that a job names, if the store lacks them.
//!
//! The leader checks one job or queue after a failed read, and all of them once a day.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slotkeeper_api::cluster::store::{ContentId, Pack};
use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_base::sync::locked;
use slotkeeper_state::{AllocationId, JobId};
use tokio::time::{Instant, sleep};

use super::{Host, LOG_TARGET, OpenStore, ServiceError, StoreService, alarm, chunk_key, results};
use crate::objects::{chunks_named_by, given_up_id, owner_of};

const PAUSE: Duration = Duration::from_millis(500);
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_SCRUB_AFTER: Duration = Duration::from_secs(600);
const SCRUB_INTERVAL: Duration = Duration::from_secs(86_400);
const SCRUB_PAUSE: Duration = Duration::from_millis(50);
/// Limits the jobs and queues that wait for a check, and those with missing chunks.
const OWNERS_MAX: usize = 1_000;

/// By the folders of their jobs and queues.
#[derive(Default)]
pub(super) struct MissingChunks {
    keys: BTreeMap<String, BTreeSet<String>>,
    /// When each is checked next.
    due: BTreeMap<String, Instant>,
}

/// Runs for as long as the server does.
pub async fn run(service: Arc<StoreService>, host: Arc<dyn Host>) {
    let open = || service.open(Arc::clone(&host)).ok();
    let after_reads = async {
        loop {
            sleep(PAUSE).await;
            if let Some(store) = open() {
                store.check_due().await;
            }
        }
    };
    let daily = async {
        loop {
            sleep(FIRST_SCRUB_AFTER).await;
            if let Some(store) = open()
                && store.scrub().await.is_ok()
            {
                sleep(SCRUB_INTERVAL).await;
            }
        }
    };
    tokio::join!(after_reads, daily);
}

impl OpenStore {
    /// A check decides, because the job may just have been deleted, or the reader may have made up the key.
    pub(super) fn suspect(&self, key: &str) {
        let due = &mut locked(&self.session.missing).due;
        if due.len() < OWNERS_MAX && (key.contains("/chunks/") || key.contains("/dirs/")) {
            due.entry(owner_of(key).to_owned()).or_insert_with(Instant::now);
        }
    }

    /// The objects that are missing, or have no intact copy.
    pub(super) fn damaged_keys(&self) -> BTreeSet<String> {
        let damaged = self.report().damaged_keys;
        locked(&self.session.missing).keys.values().flatten().cloned().chain(damaged).collect()
    }

    /// Every role reads alarms, so this one has no key, which would name a job.
    ///
    /// - Alarm `store_damaged`: Objects of the store [have no intact copy](../operating/store.md#repairs).
    pub(super) fn damage_alarm(&self) -> Option<Alarm> {
        let count = self.damaged_keys().len();
        let detail = format!(
            "objects that are missing or have no intact copy: {count}; `slotkeeper store status` names them, and \
             `slotkeeper jobs retry` makes results again, and a folder returns when it is submitted again"
        );
        (count > 0).then(|| alarm("store_damaged", detail))
    }

    async fn check_due(&self) {
        let now = Instant::now();
        let due = locked(&self.session.missing).due.clone();
        for (owner, _) in due.into_iter().filter(|(_, at)| *at <= now) {
            if self.check_chunks(&owner).await.is_err() {
                return;
            }
        }
    }

    async fn scrub(&self) -> Result<(), ServiceError> {
        for folder in ["jobs", "queues"] {
            let store = self.service.store()?;
            let owners = store
                .list(folder, BTreeSet::new(), |all, found| all.extend([owner_of(&found.key).to_owned()]));
            for owner in owners.await? {
                self.check_chunks(&owner).await?;
                sleep(SCRUB_PAUSE).await;
            }
        }
        Ok(())
    }

    async fn keys_below(&self, folder: &str) -> Result<BTreeSet<String>, ServiceError> {
        Ok(self.service.store()?.list(folder, BTreeSet::new(), |all, found| all.extend([found.key])).await?)
    }

    /// Finds and notes the missing objects of one job or queue.
    async fn check_chunks(&self, owner: &str) -> Result<BTreeSet<String>, ServiceError> {
        // In this order, because an object is stored before whatever names it, and removed after it.
        let is_job = owner.starts_with("jobs/");
        let mut missing = if is_job { BTreeSet::new() } else { self.dirs_in_use().await };
        let lists = self.keys_below(&format!("{owner}/{}", if is_job { "packs" } else { "dirs" })).await?;
        let chunks = self.keys_below(&format!("{owner}/chunks")).await?;

        missing.retain(|key| owner_of(key) == owner && !lists.contains(key));
        for key in lists {
            let Some(list) = self.get(&key).await? else { continue };
            missing.extend(chunks_named_by(&key, &list).into_iter().filter(|chunk| !chunks.contains(chunk)));
        }

        let known = &mut *locked(&self.session.missing);
        let is_new = known.keys.remove(owner).is_none();
        known.due.remove(owner);
        if let Some(key) = missing.first()
            && known.keys.len() < OWNERS_MAX
        {
            if is_new {
                tracing::warn!(target: LOG_TARGET, alarm = "store_damaged", key, "an object is missing");
            }
            known.keys.insert(owner.to_owned(), missing.clone());
            known.due.insert(owner.to_owned(), Instant::now() + RECHECK_INTERVAL);
        }
        Ok(missing)
    }

    /// The chunks of a job that are missing, or known to be damaged.
    async fn lost_chunks(&self, prefix: &str) -> Result<BTreeSet<String>, ServiceError> {
        let damaged = self.report().damaged_keys.into_iter().filter(|key| owner_of(key) == prefix);
        Ok(self.check_chunks(prefix).await?.into_iter().chain(damaged).collect())
    }

    /// The attempts of a job whose output or results are in a lost chunk.
    pub async fn broken_attempts(&self, job: &JobId) -> Result<BTreeSet<AllocationId>, ServiceError> {
        let Some((prefix, index)) = self.index(job, results::Content::Results).await? else {
            return Ok(BTreeSet::new());
        };
        let lost = self.lost_chunks(&prefix).await?;
        let given_up = given_up_id();
        Ok(index.attempts_in(&|id| {
            id == given_up || (!lost.is_empty() && lost.contains(&chunk_key(&prefix, id)))
        }))
    }

    /// Rewrites a job's packs without their lost chunks, and removes its damaged packs, so that the alarm
    /// ends and backups are whole again.
    pub async fn give_up_lost_chunks(&self, job: &JobId) -> Result<(), ServiceError> {
        let Some(found) = self.host.job(job) else { return Ok(()) };
        for content in [results::Content::Results, results::Content::Undeclared] {
            self.give_up_lost_chunks_in(results::prefix_of(job, &found, content)).await?;
        }
        Ok(())
    }

    async fn give_up_lost_chunks_in(&self, prefix: String) -> Result<(), ServiceError> {
        let mut lost = self.damaged_keys();
        lost.retain(|key| owner_of(key) == prefix);
        if lost.is_empty() {
            return Ok(());
        }

        let mut replaced = Vec::new();
        for key in self.keys_below(&format!("{prefix}/packs")).await? {
            let pack = self.get(&key).await?.and_then(|bytes| serde_json::from_slice::<Pack>(&bytes).ok());
            let Some(mut pack) = pack else { continue };
            let is_lost = |id: ContentId| lost.contains(&chunk_key(&prefix, id));
            if pack.chunks.iter().any(|(id, _)| is_lost(*id)) {
                pack.chunks.iter_mut().filter(|(id, _)| is_lost(*id)).for_each(|(id, _)| *id = given_up_id());
                let bytes = serde_json::to_vec(&pack).expect("a pack is plain data");
                self.service
                    .store()?
                    .put(&format!("{prefix}/packs/{}", ContentId::of(&bytes)), bytes.into())
                    .await?;
                replaced.push(key);
            }
        }

        // The packs go first, so that none names a chunk that is gone.
        self.remove(&replaced).await?;
        self.remove(&Vec::from_iter(lost)).await?;
        self.session.indexes.remove(&prefix);
        self.check_chunks(&prefix).await.map(drop)
    }
}
