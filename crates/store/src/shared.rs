//! A store that all servers share: a folder, or a prefix in an S3 bucket.
//!
//! Every call has a time limit and a task of its own, and few run at a time. So a store that hangs takes a
//! bounded number of threads, and holds up nothing else.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt as _};
use slotkeeper_base::sync::locked;
use slotkeeper_raft::store::{Content, Lookup, Room};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use uuid::Uuid;

use crate::marker::{self, MARKER};
use crate::{CALL_TIMEOUT, Object, Reserve, StoreError, drain_time, failure, objects, s3, within};

const CALLS_MAX: usize = 64;
/// For a call that makes progress for long, such as a listing of many objects.
const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(1800);

/// Clones share the store.
#[derive(Debug, Clone)]
pub(crate) struct SharedStore {
    objects: Arc<dyn ObjectStore>,
    location: Arc<str>,
    prefix: Key,
    folder: Option<PathBuf>,
    reserve: Option<Reserve>,
    /// What the marker must say; `None` until the cluster has recorded the store.
    id: Option<Uuid>,
    /// What it said at its last read. That spares a bucket one request for each call.
    seen_id: Arc<Mutex<Option<Uuid>>>,
    calls: Arc<Semaphore>,
}

/// An absolute path without `..`, which a key cannot have. The folder itself need not exist yet.
pub(crate) fn without_parents(location: &Path) -> std::io::Result<std::path::PathBuf> {
    let path = std::path::absolute(location)?;
    match path.ancestors().find(|above| above.ends_with("..")) {
        Some(above) => Ok(above
            .canonicalize()?
            .components()
            .chain(path.components().skip(above.components().count()))
            .collect()),
        None => Ok(path),
    }
}

impl SharedStore {
    /// Takes `s3://BUCKET/PREFIX` or a folder. It touches neither.
    pub(crate) fn new(location: &Path) -> Result<Self, StoreError> {
        let (objects, prefix, folder): (Arc<dyn ObjectStore>, _, _) = match location
            .to_str()
            .and_then(|text| text.split_once("://"))
        {
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                (Arc::new(s3::bucket(bucket)?), Key::parse(prefix).map_err(failure)?, None)
            }
            Some(_) => return Err(failure("it is `replicated`, a folder, `s3://BUCKET/PREFIX` or `off`")),
            None => {
                let folder = without_parents(location).map_err(failure)?;
                let prefix = Key::from_absolute_path(&folder).map_err(failure)?;
                let files = LocalFileSystem::new().with_fsync(true).with_automatic_cleanup(true);
                (Arc::new(files), prefix, Some(folder))
            }
        };
        Ok(Self {
            objects,
            location: folder.as_deref().unwrap_or(location).to_string_lossy().into(),
            prefix,
            folder,
            reserve: None,
            id: None,
            seen_id: Arc::default(),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
        })
    }

    pub(crate) fn location(&self) -> &str {
        &self.location
    }

    pub(crate) fn with_reserve(self, reserve: Reserve) -> Self {
        Self { reserve: Some(reserve), ..self }
    }

    /// Calls then fail on any other store.
    pub(crate) fn with_id(self, id: Uuid) -> Self {
        Self { id: Some(id), ..self }
    }

    /// Notes that this server uses the folder. With `may_create`, it creates one that it has not used before.
    pub(crate) async fn prepare(&self, may_create: bool) -> Result<(), StoreError> {
        let Some((folder, reserve)) = self.folder.clone().zip(self.reserve.clone()) else { return Ok(()) };
        let prepare = move || {
            if may_create || marker::read(&folder)?.is_some() {
                let named = |error| io::Error::other(format!("`{}`: {error}", folder.display()));
                marker::create_once(&folder, &reserve.data_dir).map_err(named)?;
            }
            Ok(())
        };
        self.call(CALL_TIMEOUT, blocking(prepare).boxed()).await
    }

    /// The id in the marker.
    pub(crate) async fn id(&self) -> Result<Option<Uuid>, StoreError> {
        let this = self.clone();
        let marker = self.call(CALL_TIMEOUT, async move { this.read_marker().await }.boxed()).await?;
        Ok(marker.and_then(|marker| marker::id_in(&marker)))
    }

    /// Gives the store this id unless it has one, and returns the one that it has then.
    pub(crate) async fn claim(&self, id: Uuid) -> Result<Uuid, StoreError> {
        if let Some(id) = self.id().await? {
            return Ok(id);
        }

        let this = self.clone();
        let claim = async move {
            if let Some(folder) = this.folder.clone() {
                blocking(move || marker::create(&folder)).await?;
            }
            this.objects.put(&this.key(MARKER), format!("{id}\n").into()).await.map_err(failure)?;
            Ok(id)
        };
        self.call(CALL_TIMEOUT, claim.boxed()).await
    }

    /// Fails unless this is the expected store.
    pub(crate) async fn check_marker(&self) -> Result<(), StoreError> {
        let this = self.clone();
        self.call(CALL_TIMEOUT, async move { this.verify_marker().await }.boxed()).await
    }

    fn key(&self, key: &str) -> Key {
        self.prefix.parts().chain(key.split('/').map(Into::into)).collect()
    }

    /// The requests to a bucket time out on silence by themselves. A folder shows no progress.
    fn transfer_limit(&self, sent_bytes: usize) -> Duration {
        if self.folder.is_some() { CALL_TIMEOUT + drain_time(sent_bytes) } else { LONG_CALL_TIMEOUT }
    }

    /// Runs `work` to its end, also if the caller stops waiting.
    async fn call<T: Send + 'static>(
        &self,
        limit: Duration,
        work: BoxFuture<'static, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let running = async {
            let permit = Arc::clone(&self.calls).acquire_owned().await;
            tokio::spawn(work.inspect(move |_| drop(permit))).await.map_err(failure)?
        };
        within(limit, running).await
    }

    async fn read_marker(&self) -> Result<Option<Vec<u8>>, StoreError> {
        if let Some(folder) = self.folder.clone() {
            return blocking(move || marker::read(&folder)).await;
        }
        match self.objects.get(&self.key(MARKER)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(found.map_err(failure)?.bytes().await.map_err(failure)?.into())),
        }
    }

    async fn verify_marker(&self) -> Result<(), StoreError> {
        let marker = self.read_marker().await?;
        let found = marker.as_deref().and_then(marker::id_in);
        *locked(&self.seen_id) = found;

        let location = &self.location;
        let fault = if marker.is_some() { "is not that of this cluster's store" } else { "is missing" };
        let remedy = match self.id {
            Some(id) if found != Some(id) => format!("write `{id}` into that file"),
            None if marker.is_none() && self.folder.is_some() => "create that file empty".to_owned(),
            _ => return Ok(()),
        };
        Err(failure(format!(
            "`{location}/{MARKER}` {fault}; check the mount and the option `store`; if the store is lost, {remedy}"
        )))
    }

    /// Refuses another store, and a folder that is not mounted.
    async fn check_place(&self) -> Result<(), StoreError> {
        let seen_id = *locked(&self.seen_id);
        let is_known_bucket = self.folder.is_none() && (self.id.is_none() || self.id == seen_id);
        if is_known_bucket { Ok(()) } else { self.verify_marker().await }
    }

    async fn check_room(&self, bytes: u64) -> Result<(), StoreError> {
        let Some((folder, reserve)) = self.folder.clone().zip(self.reserve.clone()) else { return Ok(()) };
        blocking(move || {
            if !reserve.applies_to(&folder)? {
                return Ok(());
            }
            let problem = match reserve.room_in(&folder)? {
                Room::Bytes(room) if room > bytes => return Ok(()),
                Room::Bytes(_) => {
                    format!("its disk is full; {} MiB stay free for the server", reserve.bytes() >> 20)
                }
                Room::NoInodes => {
                    "its disk has too few free inodes, apart from those for the server".to_owned()
                }
            };
            Err(io::Error::other(problem))
        })
        .await
    }

    async fn unless_missing<T>(&self, result: object_store::Result<T>) -> Result<Option<T>, StoreError> {
        match result {
            Err(object_store::Error::NotFound { .. }) => self.check_place().await.map(|()| None),
            result => result.map(Some).map_err(failure),
        }
    }

    /// Returns when the bytes are durable.
    pub(crate) async fn put(&self, key: &str, bytes: Bytes) -> Result<(), StoreError> {
        let limit = self.transfer_limit(bytes.len());
        let (this, key) = (self.clone(), self.key(key));
        let put = async move {
            this.check_place().await?;
            this.check_room(bytes.len() as u64).await?;
            this.objects.put(&key, bytes.into()).await.map_err(failure)?;
            Ok(())
        };
        self.call(limit, put.boxed()).await
    }

    pub(crate) async fn get(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        let (this, key) = (self.clone(), self.key(key));
        let get = async move {
            let read = async { this.objects.get(&key).await?.bytes().await };
            this.unless_missing(read.await).await
        };
        self.call(self.transfer_limit(0), get.boxed()).await
    }

    /// The content has no time.
    pub(crate) async fn get_checked(&self, key: &str) -> Result<Lookup, StoreError> {
        let Some(bytes) = self.get(key).await? else { return Ok(Lookup::Missing) };
        let key = key.to_owned();
        blocking(move || {
            let is_intact = objects::is_intact(&key, &bytes);
            Ok(if is_intact { Lookup::Found(Content { bytes, written_ms: 0 }) } else { Lookup::Damaged })
        })
        .await
    }

    pub(crate) async fn size_of(&self, key: &str) -> Result<Option<u64>, StoreError> {
        let (this, key) = (self.clone(), self.key(key));
        let head = async move {
            let found = match this.objects.head(&key).await {
                // The answer to HEAD has no body that could name the cause, such as an expired token.
                Err(object_store::Error::Generic { .. }) => {
                    this.objects.get(&key).await.map(|read| read.meta)
                }
                found => found,
            };
            if found.is_ok() {
                this.check_place().await?;
            }
            this.unless_missing(found.map(|found| found.size)).await
        };
        self.call(CALL_TIMEOUT, head.boxed()).await
    }

    /// Passes each object below `below` to `take`, which gathers them in `all`.
    pub(crate) async fn list<T: Send + 'static>(
        &self,
        below: &str,
        mut all: T,
        take: fn(&mut T, Object),
    ) -> Result<T, StoreError> {
        let (this, below) = (self.clone(), self.key(below));
        let list = async move {
            let mut objects = this.objects.list(Some(&below));
            while let Some(found) = objects.try_next().await.map_err(failure)? {
                let key = found.location.as_ref().strip_prefix(this.prefix.as_ref()).unwrap_or_default();
                let written_ms = u64::try_from(found.last_modified.timestamp_millis()).unwrap_or(0);
                take(
                    &mut all,
                    Object { key: key.trim_start_matches('/').to_owned(), bytes: found.size, written_ms },
                );
            }
            this.check_place().await.map(|()| all)
        };
        self.call(LONG_CALL_TIMEOUT, list.boxed()).await
    }

    /// A missing object is no error. It goes on past an object that it cannot remove, and returns that error.
    pub(crate) async fn remove(&self, keys: &[String]) -> Result<(), StoreError> {
        let this = self.clone();
        let keys: Vec<_> = keys.iter().map(|key| Ok(self.key(key))).collect();
        let remove = async move {
            this.check_place().await?;
            let mut removals = this.objects.delete_stream(futures::stream::iter(keys).boxed());
            let began = Instant::now();
            let mut outcome = Ok(());
            while let Some(removal) = removals.next().await {
                if let Err(error) = this.unless_missing(removal).await {
                    // It must not outlast an outage, after which a new leader may need the objects.
                    if began.elapsed() >= CALL_TIMEOUT {
                        return Err(error);
                    }
                    outcome = outcome.and(Err(error));
                }
            }
            outcome
        };
        self.call(LONG_CALL_TIMEOUT, remove.boxed()).await
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, StoreError> {
    let done = tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(failure)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    async fn prepared(folder: &Path, reserve: Reserve) -> SharedStore {
        let store = SharedStore::new(folder).unwrap().with_reserve(reserve);
        store.prepare(true).await.unwrap();
        store
    }

    #[tokio::test]
    async fn another_store_is_neither_changed_nor_counted_on() {
        let base = tempfile::tempdir().unwrap();
        let theirs = prepared(&base.path().join("store"), Reserve::new(base.path(), 0)).await;
        theirs.put("a", Bytes::from("x")).await.unwrap();
        let ours = theirs.clone().with_id(Uuid::max());

        for _marker in ["empty", "with another id"] {
            assert!(ours.put("b", Bytes::new()).await.is_err() && ours.size_of("a").await.is_err());
            assert!(ours.remove(&["a".to_owned()]).await.is_err());
            theirs.claim(Uuid::from_u128(1)).await.unwrap();
        }
        assert_eq!((theirs.size_of("a").await, theirs.size_of("b").await), (Ok(Some(1)), Ok(None)));
        assert_eq!(ours.claim(Uuid::max()).await, Ok(Uuid::from_u128(1)));
    }

    #[tokio::test]
    async fn a_folder_that_is_away_is_not_taken_for_an_empty_one() {
        let base = tempfile::tempdir().unwrap();
        let folder = base.path().join("a store 100%");
        let store = prepared(&folder, Reserve::new(base.path(), 0)).await;
        store.put("a/b@1", Bytes::from("x")).await.unwrap();
        let keys = || store.list("a", Vec::new(), |all, found| all.push(found.key));
        assert_eq!((keys().await.unwrap(), store.get("a/c").await), (vec!["a/b@1".to_owned()], Ok(None)));
        fs::rename(&folder, base.path().join("away")).unwrap();
        assert!(store.get("a/b@1").await.is_err() && keys().await.is_err());
        assert!(store.put("a/c", Bytes::new()).await.is_err() && !folder.exists());
    }

    #[tokio::test]
    async fn a_restart_without_the_mount_creates_no_store() {
        let base = tempfile::tempdir().unwrap();
        let folder = base.path().join("mount");
        prepared(&folder, Reserve::new(base.path(), 0)).await;
        fs::remove_file(folder.join(MARKER)).unwrap();

        let store = prepared(&folder, Reserve::new(base.path(), 0)).await;
        assert!(store.check_marker().await.unwrap_err().to_string().contains("create that file"));
        assert!(store.put("a", Bytes::new()).await.is_err() && store.get("a").await.is_err());
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);

        fs::write(folder.join(MARKER), "").unwrap();
        store.put("a", Bytes::new()).await.unwrap();
        prepared(&base.path().join("another"), Reserve::new(base.path(), 0))
            .await
            .check_marker()
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn a_removal_goes_on_past_an_object_that_stays_and_names_it() {
        let base = tempfile::tempdir().unwrap();
        let store = prepared(&base.path().join("store"), Reserve::new(base.path(), 0)).await;
        // Not even root can remove a folder as a file.
        fs::create_dir_all(base.path().join("store/a/stuck")).unwrap();
        let mut keys = vec!["a/stuck".to_owned()];
        for number in 0..50 {
            keys.push(format!("a/{number}"));
            fs::write(base.path().join(format!("store/a/{number}")), "").unwrap();
        }

        assert!(store.remove(&keys).await.unwrap_err().to_string().contains("a/stuck"));
        assert_eq!(store.list("a", 0, |count, _| *count += 1).await, Ok(0));
    }

    #[test]
    fn a_folder_may_be_named_through_a_parent() {
        let base = tempfile::tempdir().unwrap();
        fs::create_dir(base.path().join("a")).unwrap();
        let store = SharedStore::new(&base.path().join("a/../b/store")).unwrap();
        assert_eq!(store.folder, Some(base.path().canonicalize().unwrap().join("b/store")));
    }

    #[tokio::test]
    async fn a_write_leaves_the_server_its_free_space() {
        let base = tempfile::tempdir().unwrap();
        let store = prepared(&base.path().join("store"), Reserve::new(base.path(), 1 << 60)).await;
        assert!(store.put("a", Bytes::from("x")).await.unwrap_err().to_string().contains("disk is full"));
        assert_eq!(store.get("a").await, Ok(None));
    }
}
