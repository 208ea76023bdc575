//! The store, which keeps users' folders, results and history as bytes under keys.
//!
//! - A store is replicated by the servers, a shared folder or a bucket. All kinds have the same
//!   files: the `objects`, and a `marker` with the store's id.
//! - The replicated state only refers to what is in the store, so a slow store delays no allocation.
//!
//! `service` has what the servers do with the store: they record results, account for space, and evict.
//!
//! This crate may use `api`, `base`, `raft`, `raft-log` and `state`. It is internal, so any release may
//! change it.

mod copy;
mod generation;
mod marker;
pub mod objects;
mod reserve;
mod s3;
pub mod service;
mod shared;

use std::time::Duration;

use bytes::Bytes;
use slotkeeper_base::clock::{Clock as _, SystemClock};
use slotkeeper_raft::store::{Content, Lookup, ReplicatedStore};
pub use slotkeeper_raft::store::{Object, StoreError};

pub use self::copy::{FolderCopy, ObjectFolder};
pub use self::reserve::Reserve;
use self::shared::SharedStore;

/// Below a server's limit for one request.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Clones share the store.
#[derive(Clone)]
pub(crate) enum Store {
    Shared(SharedStore),
    Replicated(ReplicatedStore),
}

fn failure(cause: impl ToString) -> StoreError {
    StoreError::Unavailable(cause.to_string())
}

/// How long bytes may take whose progress cannot be seen, as in the buffers of the kernel.
fn drain_time(bytes: usize) -> Duration {
    const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
    Duration::from_secs(bytes as u64 / BYTES_PER_SECOND_MIN)
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let late = |_| failure(format!("it did not answer within {} s", limit.as_secs()));
    tokio::time::timeout(limit, call).await.map_err(late)?
}

impl Store {
    /// Returns when the bytes are durable.
    async fn put(&self, key: &str, bytes: Bytes) -> Result<(), StoreError> {
        match self {
            Self::Shared(store) => store.put(key, bytes).await,
            Self::Replicated(store) => {
                let content = Content { bytes, written_ms: SystemClock.wall_ms() };
                Box::pin(store.put(key, content)).await
            }
        }
    }

    /// Checks the object's hash.
    async fn get(&self, key: &str) -> Result<Lookup, StoreError> {
        match self {
            Self::Shared(store) => store.get_checked(key).await,
            Self::Replicated(store) => Box::pin(store.get(key)).await,
        }
    }

    async fn size_of(&self, key: &str) -> Result<Option<u64>, StoreError> {
        match self {
            Self::Shared(store) => store.size_of(key).await,
            Self::Replicated(store) => Box::pin(store.size_of(key)).await,
        }
    }

    /// Passes each object below `below` to `take`, which gathers them in `all`.
    async fn list<T: Send + 'static>(
        &self,
        below: &str,
        mut all: T,
        take: fn(&mut T, Object),
    ) -> Result<T, StoreError> {
        let store = match self {
            Self::Shared(store) => return store.list(below, all, take).await,
            Self::Replicated(store) => store,
        };

        let prefix = format!("{below}/");
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page = Box::pin(store.list(&prefix, &after)).await?;
            page.objects.into_iter().for_each(|object| take(&mut all, object));
            next = page.next;
        }
        Ok(all)
    }

    /// A missing object is no error. It goes on past an object that it cannot remove, and returns that error.
    async fn remove(&self, keys: &[String]) -> Result<(), StoreError> {
        match self {
            Self::Shared(store) => store.remove(keys).await,
            Self::Replicated(store) => Box::pin(store.remove(keys)).await,
        }
    }
}
