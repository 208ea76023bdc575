//! The store: a folder that the servers share, or an S3 bucket. It keeps bytes under keys (ADR 35).
//!
//! Every call has a time limit and a task of its own, and few run at a time. So a store that hangs takes a
//! bounded number of threads, and holds up nothing else.

mod s3;
pub mod service;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tokio::sync::Semaphore;
use tokio::time::Instant;

const CALLS_MAX: usize = 64;
/// Below a server's limit for one request.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// For a call that lists or removes many objects.
const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// The file by which a folder differs from an empty mount point.
const MARKER: &str = "slotkeeper-store";
/// The file in the data directory that names the folder which this server has used as its store.
const KNOWN_FOLDER: &str = "store-path";

/// Why a call has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(pub String);

impl From<object_store::Error> for StoreError {
    fn from(error: object_store::Error) -> Self {
        Self(error.to_string())
    }
}

/// A stored object.
#[derive(Debug, Clone)]
pub struct Object {
    pub(crate) key: String,
    pub(crate) bytes: u64,
    pub(crate) written_ms: u64,
}

/// Clones share the store.
#[derive(Debug, Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    prefix: Key,
    folder: Option<PathBuf>,
    /// The free space that a write must leave if the folder is on `data_device`.
    kept_free_bytes: u64,
    data_device: Option<u64>,
    calls: Arc<Semaphore>,
}

/// An absolute path without `..`, which a key cannot have. The folder itself need not exist yet.
fn without_parents(location: &Path) -> std::io::Result<std::path::PathBuf> {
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

/// A folder that `note` names is never created again, because a missing mount would become an empty store.
fn create_once(folder: &Path, note: &Path) -> io::Result<()> {
    if fs::read_to_string(note).is_ok_and(|known| Path::new(&known) == folder) {
        return device_of_store(folder).map(drop);
    }

    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    File::options().append(true).create(true).open(folder.join(MARKER))?.sync_all()?;
    slotkeeper_base::files::write_private(note, &folder.to_string_lossy())
}

/// Fails if the folder lacks its marker.
fn device_of_store(folder: &Path) -> io::Result<u64> {
    let marker = folder.join(MARKER);
    marker.metadata().map(|found| found.dev()).map_err(|error| {
        let way_out = "mount the folder again; if it is lost, create that file empty and restart the servers";
        io::Error::other(format!("`{}`: {error}; {way_out}", marker.display()))
    })
}

impl Store {
    /// Takes `s3://BUCKET/PREFIX` or a folder. It touches neither.
    pub fn new(location: &Path) -> Result<Self, StoreError> {
        let invalid = |error: &dyn std::error::Error| StoreError(error.to_string());
        let (objects, prefix, folder): (Arc<dyn ObjectStore>, _, _) = match location
            .to_str()
            .and_then(|text| text.split_once("://"))
        {
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                (Arc::new(s3::bucket(bucket)?), Key::parse(prefix).map_err(|error| invalid(&error))?, None)
            }
            Some(_) => return Err(StoreError("it is a folder, `s3://BUCKET/PREFIX` or `off`".to_owned())),
            None => {
                let folder = without_parents(location).map_err(|error| invalid(&error))?;
                let prefix = Key::from_absolute_path(&folder).map_err(|error| invalid(&error))?;
                let files = LocalFileSystem::new().with_fsync(true).with_automatic_cleanup(true);
                (Arc::new(files), prefix, Some(folder))
            }
        };
        Ok(Self {
            objects,
            prefix,
            folder,
            kept_free_bytes: 0,
            data_device: None,
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
        })
    }

    /// Creates the folder, unless this server has used it before. On the disk of `data_dir`, writes then
    /// leave `kept_free_bytes`, so that the store cannot stop the server.
    pub async fn prepare(&mut self, data_dir: &Path, kept_free_bytes: u64) -> Result<(), StoreError> {
        let Some(folder) = self.folder.clone() else { return Ok(()) };
        self.kept_free_bytes = kept_free_bytes;
        self.data_device = data_dir.metadata().ok().map(|found| found.dev());

        let note = data_dir.join(KNOWN_FOLDER);
        self.call(CALL_TIMEOUT, blocking(move || create_once(&folder, &note)).boxed()).await
    }

    fn key(&self, key: &str) -> Key {
        self.prefix.parts().chain(key.split('/').map(Into::into)).collect()
    }

    /// Runs `work` to its end, also if the caller stops waiting.
    async fn call<T: Send + 'static>(
        &self,
        limit: Duration,
        work: BoxFuture<'static, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let running = async {
            let permit = Arc::clone(&self.calls).acquire_owned().await;
            tokio::spawn(work.inspect(move |_| drop(permit)))
                .await
                .map_err(|error| StoreError(error.to_string()))?
        };
        let late = |_| Err(StoreError(format!("it did not answer within {} s", limit.as_secs())));
        tokio::time::timeout(limit, running).await.unwrap_or_else(late)
    }

    /// Refuses a folder that is not mounted, or that has no room for `bytes`.
    async fn check_folder(&self, bytes: Option<u64>) -> Result<(), StoreError> {
        let Some(folder) = self.folder.clone() else { return Ok(()) };
        let kept = self.kept_free_bytes;
        let data_device = self.data_device;
        blocking(move || {
            if Some(device_of_store(&folder)?) != data_device {
                return Ok(());
            }

            let space = rustix::fs::statvfs(&folder)?;
            let free = space.f_bavail.saturating_mul(space.f_frsize);
            if kept > 0 && bytes.is_some_and(|bytes| free < kept + bytes) {
                let mebibytes = kept >> 20;
                return Err(io::Error::other(format!(
                    "its disk is full; {mebibytes} MiB stay free for the server"
                )));
            }
            Ok(())
        })
        .await
    }

    async fn unless_missing<T>(&self, result: object_store::Result<T>) -> Result<Option<T>, StoreError> {
        match result {
            Err(object_store::Error::NotFound { .. }) => self.check_folder(None).await.map(|()| None),
            result => Ok(Some(result?)),
        }
    }

    /// Returns when the bytes are durable.
    pub(crate) async fn put(&self, key: &str, bytes: Bytes) -> Result<(), StoreError> {
        let (this, key) = (self.clone(), self.key(key));
        let put = async move {
            this.check_folder(Some(bytes.len() as u64)).await?;
            this.objects.put(&key, bytes.into()).await?;
            Ok(())
        };
        self.call(CALL_TIMEOUT, put.boxed()).await
    }

    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        let (this, key) = (self.clone(), self.key(key));
        let get = async move {
            let read = async { this.objects.get(&key).await?.bytes().await };
            this.unless_missing(read.await).await
        };
        self.call(CALL_TIMEOUT, get.boxed()).await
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
            this.unless_missing(found.map(|found| found.size)).await
        };
        self.call(CALL_TIMEOUT, head.boxed()).await
    }

    /// Passes each object below `below` to `take`, which gathers them in `all`.
    pub async fn list<T: Send + 'static>(
        &self,
        below: &str,
        mut all: T,
        take: fn(&mut T, Object),
    ) -> Result<T, StoreError> {
        let (this, below) = (self.clone(), self.key(below));
        let list = async move {
            let mut objects = this.objects.list(Some(&below));
            while let Some(found) = objects.try_next().await? {
                let key = found.location.as_ref().strip_prefix(this.prefix.as_ref()).unwrap_or_default();
                let written_ms = u64::try_from(found.last_modified.timestamp_millis()).unwrap_or(0);
                take(
                    &mut all,
                    Object { key: key.trim_start_matches('/').to_owned(), bytes: found.size, written_ms },
                );
            }
            this.check_folder(None).await.map(|()| all)
        };
        self.call(LONG_CALL_TIMEOUT, list.boxed()).await
    }

    /// A missing object is no error. It goes on past an object that it cannot remove, and returns that error.
    pub async fn remove(&self, keys: &[String]) -> Result<(), StoreError> {
        let this = self.clone();
        let keys: Vec<_> = keys.iter().map(|key| Ok(self.key(key))).collect();
        let remove = async move {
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
    done.map_err(|error| StoreError(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_folder_that_is_away_is_not_taken_for_an_empty_one() {
        let base = tempfile::tempdir().unwrap();
        let folder = base.path().join("a store 100%");
        let mut store = Store::new(&folder).unwrap();
        store.prepare(base.path(), 0).await.unwrap();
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
        Store::new(&folder).unwrap().prepare(base.path(), 0).await.unwrap();
        fs::remove_file(folder.join(MARKER)).unwrap();

        let mut store = Store::new(&folder).unwrap();
        assert!(store.prepare(base.path(), 0).await.unwrap_err().0.contains("create that file"));
        assert!(store.put("a", Bytes::new()).await.is_err() && store.get("a").await.is_err());
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);

        fs::write(folder.join(MARKER), "").unwrap();
        store.put("a", Bytes::new()).await.unwrap();
        store.prepare(base.path(), 0).await.unwrap();
        Store::new(&base.path().join("another")).unwrap().prepare(base.path(), 0).await.unwrap();
    }

    #[tokio::test]
    async fn a_removal_goes_on_past_an_object_that_stays_and_names_it() {
        let base = tempfile::tempdir().unwrap();
        let mut store = Store::new(&base.path().join("store")).unwrap();
        store.prepare(base.path(), 0).await.unwrap();
        // Not even root can remove a folder as a file.
        fs::create_dir_all(base.path().join("store/a/stuck")).unwrap();
        let mut keys = vec!["a/stuck".to_owned()];
        for number in 0..50 {
            keys.push(format!("a/{number}"));
            fs::write(base.path().join(format!("store/a/{number}")), "").unwrap();
        }

        assert!(store.remove(&keys).await.unwrap_err().0.contains("a/stuck"));
        assert_eq!(store.list("a", 0, |count, _| *count += 1).await, Ok(0));
    }

    #[test]
    fn a_folder_may_be_named_through_a_parent() {
        let base = tempfile::tempdir().unwrap();
        fs::create_dir(base.path().join("a")).unwrap();
        let store = Store::new(&base.path().join("a/../b/store")).unwrap();
        assert_eq!(store.folder, Some(base.path().canonicalize().unwrap().join("b/store")));
    }

    #[tokio::test]
    async fn a_write_leaves_the_server_its_free_space() {
        let base = tempfile::tempdir().unwrap();
        let mut store = Store::new(&base.path().join("store")).unwrap();
        store.prepare(base.path(), 1 << 60).await.unwrap();
        assert!(store.put("a", Bytes::from("x")).await.unwrap_err().0.contains("disk is full"));
        assert_eq!(store.get("a").await, Ok(None));
    }
}
