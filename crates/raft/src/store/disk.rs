//! What the replicated store needs from a server's disk.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A stored object, without its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub key: String,
    pub bytes: u64,
    pub written_ms: u64,
}

/// The content of an object. A repair keeps its time, from which the retention counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub bytes: Bytes,
    pub written_ms: u64,
}

/// What the store may still take of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Room {
    Bytes(u64),
    /// It may create no further file, however many bytes are free.
    NoInodes,
}

impl Room {
    pub fn bytes(self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::NoInodes => 0,
        }
    }
}

/// One server's copy of the store. All methods block.
pub trait StoreDisk: Send + Sync {
    /// False if the copy has been lost, or replaced by an older one. Fails if it belongs to another store.
    fn is_marked(&self, store_id: Uuid) -> io::Result<bool>;

    /// Notes that a lost copy has all objects again.
    fn mark(&self, store_id: Uuid) -> io::Result<()>;

    /// Notes that a complete copy has changed, so that an earlier state of it no longer counts as marked.
    fn checkpoint(&self) -> io::Result<()>;

    fn room(&self) -> io::Result<Room>;

    /// Returns when the object is durable. Fails with `StorageFull` if there is no room for it.
    fn write(&self, key: &str, content: &Content) -> io::Result<()>;

    /// Fails with `InvalidData` if the content does not match its hash.
    fn read(&self, key: &str) -> io::Result<Option<Content>>;

    fn size_of(&self, key: &str) -> io::Result<Option<u64>>;

    /// The first `count` objects whose keys start with `prefix` and are greater than `after`, in order.
    /// The prefix is empty or ends with a slash.
    fn list(&self, prefix: &str, after: &str, count: usize) -> io::Result<Vec<Object>>;

    /// A missing object is no error.
    fn remove(&self, key: &str) -> io::Result<()>;
}
