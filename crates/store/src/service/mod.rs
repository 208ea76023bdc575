//! The leader's use of the store. Agents and clients reach the store only through it.
//!
//! ```text
//! slotkeeper-store                   the marker, with the store's id
//! term                               the leader's term, by which the others see that they share the store
//! probe                              empty; a former leader checks with it that its writes work again
//! queues/QUEUE/chunks/ID             the chunks of that queue's folders
//! queues/QUEUE/dirs/ID               a folder: the list of its chunks
//! jobs/JOB@CREATED-TOKEN/chunks/ID   the chunks of one job's packs
//! jobs/JOB@CREATED-TOKEN/packs/ID    the index of a pack
//! jobs/JOB@CREATED-TOKEN@undeclared/ the same for its undeclared files, which `eviction` removes first
//! history/NUMBER_CLUSTER_ID.jsonl.gz ended batches
//! ```
//!
//! Only the history is listed in the replicated state. `accounts` counts the rest, `dirs` and `results`
//! write and read it, and `upkeep` removes what is no longer needed. `missing` looks for lost chunks.
//! `choice` and `recording` decide which store the cluster has, and `check` whether it works.

mod accounts;
mod cache;
pub mod check;
mod choice;
mod copies;
pub mod dirs;
mod eviction;
mod health;
mod host;
pub mod lost;
pub mod missing;
pub mod reading;
mod recording;
pub mod results;
mod retries;
mod secrets;
pub mod segments;
mod tables;
pub mod upkeep;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use slotkeeper_api::cluster::store::{
    CHUNK_BYTES_MAX, ContentId, LOST_FILES_MAX, ProcessRecord, StoreKind, StoreStatus,
};
use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_api::workload::tables::Table;
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_base::sync::locked;
use slotkeeper_raft::Check;
use slotkeeper_raft::store::Lookup;
use slotkeeper_state::{ClusterStore, SessionNumber, State, StorePlace};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::accounts::{Accounts, Payer};
use self::cache::Cache;
pub use self::choice::{Setting, Stores};
use self::eviction::Among;
use self::health::Health;
pub use self::host::{Host, ServiceError};
use self::retries::Retries;
use crate::{Store, StoreError};

/// Released log filters name this target.
const LOG_TARGET: &str = "slotkeeper::http::store";
const CACHED_CHUNK_BYTES: u64 = 32 << 20;
const CACHED_RECORD_BYTES: u64 = 8 << 20;
const CACHED_HISTORY_BYTES: u64 = 48 << 20;
const CACHED_TABLE_BYTES: u64 = 160 << 20;
const CACHED_PROCESSES: u64 = 300_000;
const CACHED_ENTRIES_MAX: u64 = 1_024;
const PROBLEM_CHARS_MAX: usize = 600;
/// How long a new leader holds writes back for its first count. A large store takes longer, and can exceed
/// `store_size` meanwhile.
const FIRST_COUNT_WAIT: Duration = Duration::from_secs(3);

/// The store of one server, with its limits.
pub struct StoreService {
    stores: Stores,
    size_bytes: u64,
    retention: Duration,
    /// Why the last read has failed.
    read_problem: Mutex<Option<String>>,
    /// Why the last write has failed.
    write_problem: Mutex<Option<String>>,
    is_not_shared: Mutex<bool>,
    /// `None` until the cluster uses the store.
    health: Mutex<Option<Health>>,
    /// When this server last found the term of another cluster in the store.
    other_cluster_at: Mutex<Option<std::time::Instant>>,
    session: Mutex<Option<Arc<Session>>>,
    segments: Cache<Arc<segments::Records>>,
    /// The keys of the history files that were missing or damaged at their last read.
    lost_keys: Mutex<BTreeSet<String>>,
}

/// What a leader knows of the store. Other leaders write to it too, so a new leader reads it again.
struct Session {
    number: SessionNumber,
    accounts: Mutex<Accounts>,
    retries: Mutex<Retries>,
    /// Whether a sweep has counted what earlier leaders stored.
    is_counted: watch::Sender<bool>,
    began_at: Instant,
    /// Held while undeclared files are removed to make room.
    eviction: tokio::sync::Mutex<()>,
    salt: tokio::sync::OnceCell<Bytes>,
    indexes: Cache<Arc<results::JobIndex>>,
    records: Cache<Arc<ProcessRecord>>,
    chunks: Cache<Arc<tokio::sync::OnceCell<Bytes>>>,
    missing: Mutex<missing::MissingChunks>,
    tables: Cache<Arc<tokio::sync::OnceCell<Arc<Table>>>>,
}

/// The store as one request of the leader uses it.
#[derive(Clone)]
pub struct OpenStore {
    host: Arc<dyn Host>,
    service: Arc<StoreService>,
    session: Arc<Session>,
}

impl StoreService {
    pub fn new(stores: Stores, size_bytes: u64, retention: Duration) -> Self {
        Self {
            stores,
            size_bytes,
            retention,
            read_problem: Mutex::default(),
            write_problem: Mutex::default(),
            is_not_shared: Mutex::default(),
            health: Mutex::default(),
            other_cluster_at: Mutex::default(),
            session: Mutex::default(),
            lost_keys: Mutex::default(),
            segments: Cache::new(CACHED_HISTORY_BYTES, CACHED_ENTRIES_MAX),
        }
    }

    pub fn is_in_use(&self, member_count: impl FnOnce() -> usize) -> bool {
        self.stores.exists(member_count)
    }

    fn is_used_by(&self, host: &dyn Host) -> bool {
        self.is_in_use(|| host.member_count())
    }

    fn store(&self) -> Result<Store, ServiceError> {
        match (self.stores.current(), self.problem()) {
            (Ok(store), _) => Ok(store),
            // It says why the leader could not record or change the store.
            (Err(_), Some(problem)) => Err(unavailable(&problem)),
            (error, None) => self.note_read(error),
        }
    }

    async fn look_up(&self, key: &str) -> Result<Lookup, ServiceError> {
        let store = self.store()?;
        let found = store.get(key).await;
        match store {
            Store::Shared(_) => self.note_read(found),
            // One copy is enough for a read, so it says nothing about the store as a whole.
            Store::Replicated(_) => Ok(found?),
        }
    }

    /// Refuses a cluster without a store, and a server that does not lead.
    pub fn open(self: &Arc<Self>, host: Arc<dyn Host>) -> Result<OpenStore, ServiceError> {
        if !self.is_used_by(host.as_ref()) {
            return Err(no_store());
        }
        if !host.is_leader() {
            return Err(ServiceError::NotLeader("only the leader uses the store".to_owned()));
        }

        let number = State::session(&host.replica().read());
        let mut current = locked(&self.session);
        let session = current.take().filter(|session| session.number == number).unwrap_or_else(|| {
            Arc::new(Session {
                number,
                accounts: Mutex::new(Accounts::new(host.clock().now())),
                retries: Mutex::default(),
                missing: Mutex::default(),
                is_counted: watch::Sender::new(false),
                began_at: Instant::now(),
                eviction: tokio::sync::Mutex::default(),
                salt: tokio::sync::OnceCell::new(),
                indexes: Cache::new(CACHED_PROCESSES, CACHED_ENTRIES_MAX),
                records: Cache::new(CACHED_RECORD_BYTES, CACHED_ENTRIES_MAX),
                tables: Cache::new(CACHED_TABLE_BYTES, CACHED_ENTRIES_MAX),
                chunks: Cache::new(CACHED_CHUNK_BYTES, CACHED_ENTRIES_MAX),
            })
        });
        *current = Some(Arc::clone(&session));
        drop(current);
        Ok(OpenStore { host, service: Arc::clone(self), session })
    }

    /// - Alarm `store_unavailable`: The store [cannot be
    ///   used](../operating/store.md#when-the-store-is-slow-full-or-unavailable).
    /// - Alarm `store_not_shared`: A server does not see what the leader stores. Give all servers the same
    ///   `store`.
    pub fn alarms(self: &Arc<Self>, host: Arc<dyn Host>) -> Vec<Alarm> {
        if !self.is_used_by(host.as_ref()) {
            return Vec::new();
        }

        let away = self.problem().map(|problem| {
            alarm("store_unavailable", format!("the store cannot be used, so uploads wait: {problem}"))
        });
        let apart = locked(&self.is_not_shared).then(|| {
            let detail = "this server does not see what the leader stores; give all servers the same `store`";
            alarm("store_not_shared", detail.to_owned())
        });
        let of_leader = self.open(host).map(|store| store.alarms()).unwrap_or_default();
        away.into_iter().chain(apart).chain(of_leader).collect()
    }

    /// Whether this server could serve the store as the leader of several servers.
    pub fn health(&self) -> Check {
        match self.stores.current() {
            // A leader can serve from the copies of the others, so a handover would mend nothing.
            Ok(Store::Replicated(_)) => return Check::Passing,
            _ if self.stores.known() == ClusterStore::Unrecorded && self.stores.own_location().is_none() => {
                return Check::Failing;
            }
            _ => {}
        }
        locked(&self.health).as_ref().map_or(Check::Unsure, |health| health.check(Instant::now()))
    }

    /// The weights of the caches of history, chunks, records and processes.
    pub fn cache_weights(&self) -> [u64; 4] {
        let session = locked(&self.session).clone();
        let [chunks, records, processes] = session.map_or([0; 3], |session| {
            [session.chunks.weight(), session.records.weight(), session.indexes.weight()]
        });
        [self.segments.weight(), chunks, records, processes]
    }

    fn note_read<T>(&self, result: Result<T, StoreError>) -> Result<T, ServiceError> {
        self.update_alarm(&self.read_problem, result)
    }

    fn note_write<T>(&self, result: Result<T, StoreError>) -> Result<T, ServiceError> {
        self.update_alarm(&self.write_problem, result)
    }

    /// Raises or ends the alarm. `last` has the problem of the previous call of this kind.
    fn update_alarm<T>(
        &self,
        last: &Mutex<Option<String>>,
        result: Result<T, StoreError>,
    ) -> Result<T, ServiceError> {
        let problem = match &result {
            Ok(_) => None,
            Err(StoreError::Unavailable(cause)) => Some(shortened(cause)),
            Err(StoreError::Full(_) | StoreError::NotLeader) => return Ok(result?),
        };

        let earlier = std::mem::replace(&mut *locked(last), problem.clone());
        match (&result, earlier) {
            (Err(error), None) => {
                tracing::warn!(target: LOG_TARGET, alarm = "store_unavailable", %error, "the store cannot be used")
            }
            (Ok(_), Some(_)) => tracing::info!(target: LOG_TARGET, "the store answers again"),
            _ => {}
        }

        if self.problem().is_none()
            && let Some(health) = &mut *locked(&self.health)
        {
            health.note_success(Instant::now());
        }
        result.map_err(|_| unavailable(&problem.unwrap_or_default()))
    }

    fn is_readable(&self) -> bool {
        locked(&self.read_problem).is_none()
    }

    fn problem(&self) -> Option<String> {
        let of_read = locked(&self.read_problem).clone();
        of_read.or_else(|| locked(&self.write_problem).clone())
    }
}

fn alarm(code: &str, detail: String) -> Alarm {
    Alarm { code: code.to_owned(), detail }
}

pub fn no_store() -> ServiceError {
    let detail = "the cluster has no store; set the option `store` to `replicated` on all servers, and finalize any upgrade";
    ServiceError::new(ProblemCode::NoStore, detail)
}

fn shortened(cause: &str) -> String {
    cause.chars().take(PROBLEM_CHARS_MAX).collect()
}

fn unavailable(cause: &str) -> ServiceError {
    Problem::new(ProblemCode::StoreUnavailable, format!("the store: {cause}"))
        .with_retry_after_ms(1_000)
        .into()
}

/// For the clean-up, whose failures do not make the store count as unavailable.
impl From<StoreError> for ServiceError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Unavailable(cause) => unavailable(&shortened(&cause)),
            StoreError::Full(cause) => {
                let detail =
                    format!("the store is full: {cause}; delete jobs, or enlarge the servers' disks");
                Self::new(ProblemCode::LimitReached, detail)
            }
            StoreError::NotLeader => Self::NotLeader(error.to_string()),
        }
    }
}

impl OpenStore {
    pub fn status(&self) -> StoreStatus {
        let mut status = StoreStatus::default();
        status.configured = true;
        status.used_bytes = self.accounts().total();
        status.full = self.accounts().last_refusal(self.host.clock().now()).is_some();
        status.size_bytes = self.service.size_bytes;
        status.retention = self.service.retention.into();
        status.available = self.service.problem().is_none();
        status.lost_files = self.lost_files();
        status.lost_files.truncate(LOST_FILES_MAX);

        if let Some(record) = self.service.stores.known().record() {
            status.store_id = Some(record.id.to_string());
            (status.kind, status.location) = match &record.place {
                StorePlace::Replicated => (Some(StoreKind::Replicated), None),
                StorePlace::Shared(url) if url.starts_with("s3://") => {
                    (Some(StoreKind::S3), Some(url.clone()))
                }
                StorePlace::Shared(path) => (Some(StoreKind::Folder), Some(path.clone())),
            };
        }
        status.copies = self.report().copies.into_iter().map(copies::status_of).collect();
        status.damaged_objects = self.damaged_keys().into_iter().take(LOST_FILES_MAX).collect();
        status
    }

    /// - Alarm `store_full`: The store [is
    ///   full](../operating/store.md#when-the-store-is-slow-full-or-unavailable).
    /// - Alarm `history_lost`: A file of the history [is lost](../operating/store.md#when-a-file-is-lost).
    /// - Alarm `store_cleanup_failed`: The leader [cannot clean
    ///   up](../operating/store.md#when-the-store-is-slow-full-or-unavailable) the store.
    fn alarms(&self) -> Vec<Alarm> {
        let mut alarms = copies::alarms(&self.report());
        alarms.extend(self.damage_alarm());
        if let Some(cause) = self.accounts().last_refusal(self.host.clock().now()) {
            let detail =
                format!("the store is full, so uploads wait: {cause}; delete jobs, or give it more room");
            alarms.push(alarm("store_full", detail));
        }
        alarms.extend(lost::summary(&self.lost_files()).map(|detail| alarm("history_lost", detail)));

        // An outage has its own alarm.
        if self.service.is_readable() {
            let problem = locked(&self.session.retries).problem();
            alarms.extend(problem.map(|detail| alarm("store_cleanup_failed", detail)));
        }
        alarms
    }

    fn accounts(&self) -> MutexGuard<'_, Accounts> {
        locked(&self.session.accounts)
    }

    /// `None` if the object is missing or damaged.
    async fn get(&self, key: &str) -> Result<Option<Bytes>, ServiceError> {
        Ok(self.service.look_up(key).await?.into_bytes())
    }

    async fn size_of(&self, key: &str) -> Result<Option<u64>, ServiceError> {
        self.service.note_read(self.service.store()?.size_of(key).await)
    }

    /// Stores `bytes` unless the key has them, within the payer's share.
    async fn put_once(&self, payer: &Payer, key: &str, bytes: Bytes) -> Result<(), ServiceError> {
        let length = bytes.len() as u64;
        if self.size_of(key).await? == Some(length) {
            return Ok(());
        }

        let mut is_counted = self.session.is_counted.subscribe();
        let _ = timeout_at(self.session.began_at + FIRST_COUNT_WAIT, is_counted.wait_for(|done| *done)).await;
        let store = self.service.store()?;
        let charged = accounts::in_blocks(length);
        self.charge_or_evict(payer, charged).await?;
        let mut written = store.put(key, bytes.clone()).await;
        // The servers report their free space with a delay, so a loop would remove more than is needed.
        if matches!(written, Err(StoreError::Full(_)))
            && self.evict_oldest(payer, Among::AllQueues).await.unwrap_or(false)
        {
            written = store.put(key, bytes).await;
        }
        if let Err(StoreError::Full(cause)) = &written {
            self.accounts().note_refusal(self.host.clock().now(), cause);
        }
        self.service.note_write(written).inspect_err(|_| self.accounts().subtract(payer, charged))
    }

    /// `prefix` is the folder of a queue or of a job.
    async fn put_chunk(
        &self,
        payer: &Payer,
        prefix: &str,
        id: ContentId,
        bytes: Bytes,
    ) -> Result<(), ServiceError> {
        if bytes.len() > CHUNK_BYTES_MAX {
            return Err(ServiceError::new(ProblemCode::BodyTooLarge, "a chunk has at most 2 MiB"));
        }
        if id_of(&bytes).await != Some(id) {
            return Err(ServiceError::invalid("chunk_id", "it is not the SHA-256 of the body"));
        }
        self.put_once(payer, &chunk_key(prefix, id), bytes).await
    }

    /// Readers of the same chunk share one load.
    async fn chunk(&self, prefix: &str, id: ContentId) -> Result<Bytes, ServiceError> {
        let key = chunk_key(prefix, id);
        let chunks = &self.session.chunks;
        let cell = chunks.get(&key).unwrap_or_else(|| chunks.insert(key.clone(), Arc::default(), 0));
        let load = || async {
            let bytes = self.load_chunk(&key, id).await?;
            chunks.insert(key.clone(), Arc::clone(&cell), bytes.len() as u64);
            Ok(bytes)
        };
        cell.get_or_try_init(load).await.cloned()
    }

    async fn load_chunk(&self, key: &str, id: ContentId) -> Result<Bytes, ServiceError> {
        let problem = match self.service.look_up(key).await? {
            Lookup::Found(content) => return Ok(content.bytes),
            Lookup::Missing => "no longer has",
            Lookup::Damaged => {
                // The next upload of equal content then stores it again. A replicated store remembers damage.
                if let Store::Shared(store) = self.service.store()? {
                    let _ = store.remove(&[key.to_owned()]).await;
                }
                "has damaged"
            }
        };

        self.suspect(key);
        let remedy =
            if key.starts_with("jobs/") { "; `slotkeeper jobs retry` makes lost results again" } else { "" };
        Err(ServiceError::new(ProblemCode::OutputRemoved, format!("the store {problem} chunk {id}{remedy}")))
    }
}

/// On another thread, because a chunk takes milliseconds.
async fn id_of(bytes: &Bytes) -> Option<ContentId> {
    let bytes = bytes.clone();
    tokio::task::spawn_blocking(move || ContentId::of(&bytes)).await.ok()
}

fn chunk_key(prefix: &str, id: ContentId) -> String {
    format!("{prefix}/chunks/{id}")
}
