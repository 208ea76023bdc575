//! JSON types for the store. It keeps streams of bytes as chunks, each named by its SHA-256.
//!
//! A folder is one stream in the tar format. A pack is one stream with the logs and results of some tasks.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use slotkeeper_state::history::Segment;
use slotkeeper_state::{JobId, Name, QueueName, State};
use utoipa::ToSchema;

use crate::units::{DurationText, Timestamp};
use crate::workload::output::{LostOutput, Process};

/// The lost files that one answer or request names.
pub const LOST_FILES_MAX: usize = 1_000;
pub const CHUNK_BYTES_MAX: usize = 2 << 20;
/// Total size of the files in `--dir`.
pub const DIR_BYTES_MAX: u64 = 512 << 20;
/// Files, folders and links in `--dir`.
pub const DIR_ENTRIES_MAX: usize = 100_000;
/// Tar stream of `--dir`, which also has the names and headers.
pub const DIR_STREAM_BYTES_MAX: u64 = 768 << 20;
/// Chunks of the tar stream of `--dir`.
pub const DIR_CHUNKS_MAX: usize = 4_096;
/// An agent unpacks this part of a folder into the scratch directory, which no client can read.
pub const PRIVATE_PART: &str = ".slotkeeper-private";
pub const PACK_PROCESSES_MAX: usize = 1_000;
/// The list of so many fits into the body of a request.
pub const PACK_CHUNKS_MAX: usize = 36_000;

/// Follows a job's id in an agent's upload, and a job's folder in the store, for the files that its tasks
/// have written without declaring a result. No id has this ending, so a server that lacks it refuses it.
pub const UNDECLARED: &str = "@undeclared";

/// The SHA-256 of a chunk, or of a folder's list of chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ContentId([u8; 32]);

impl ContentId {
    pub fn of(bytes: &[u8]) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
        Self(digest.as_ref().try_into().expect("a SHA-256 has 32 bytes"))
    }

    /// Replaces the second half by a checksum of the first half, the queue and the owner.
    #[must_use]
    pub fn bound_to(mut self, queue: &QueueName, owner: Option<&Name>) -> Self {
        let (content, checksum) = self.0.split_at_mut(16);
        let scope = format!("{} {queue} {}", hex::encode(content), owner.map_or("", Name::as_str));
        checksum.copy_from_slice(&Self::of(scope.as_bytes()).0[..16]);
        self
    }
}

impl FromStr for ContentId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        hex::FromHex::from_hex(text).map(Self).map_err(|_| "it is a SHA-256: 64 hexadecimal digits")
    }
}

impl TryFrom<String> for ContentId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, &'static str> {
        text.parse()
    }
}

impl fmt::Display for ContentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl From<ContentId> for String {
    fn from(id: ContentId) -> Self {
        id.to_string()
    }
}

/// The leader's store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StoreStatus {
    /// Whether the cluster has a store.
    pub configured: bool,
    /// What it holds.
    pub used_bytes: u64,
    /// What it may hold.
    pub size_bytes: u64,
    /// How long it keeps the results of an ended batch.
    #[schema(value_type = String)]
    pub retention: DurationText,
    /// Whether its last call has succeeded.
    pub available: bool,
    /// Whether it has refused an upload in the last minute.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub full: bool,
    /// The chunks that have waited for their turn on a busy link for more than a few seconds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub queued_uploads: u64,
    /// The files of the history that the leader has found missing or damaged; at most the oldest 1,000.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_files: Vec<LostFile>,
    /// Absent until the cluster has recorded its store, like `store_id` and `location`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<StoreKind>,
    /// What its file `slotkeeper-store` must say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_id: Option<String>,
    /// The folder or bucket that a server without the option `store` uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// Each server's copy of a replicated store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<StoreCopy>,
    /// The keys of up to 1,000 objects that are missing or have no intact copy. Only an admin gets them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged_objects: Vec<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Where a store keeps its objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StoreKind {
    /// In the data directory of every server.
    Replicated,
    /// In a folder that the servers share.
    Folder,
    /// In an S3 bucket.
    S3,
    /// A kind of a later release.
    #[serde(other)]
    Unknown,
}

/// One server's copy of a replicated store, as the leader knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StoreCopy {
    /// The server.
    pub node_id: u64,
    /// Whether it has all objects.
    pub state: CopyState,
    /// The recent writes that it has not confirmed yet.
    pub pending_objects: u64,
    /// What the present leader has sent to it as repairs.
    pub copied_bytes: u64,
    /// How much more its disk can take for the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room_bytes: Option<u64>,
    /// Why it is unreachable or has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Whether a copy has all objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CopyState {
    /// It has all of them.
    Complete,
    /// The leader compares it with the others, or sends it objects.
    CatchingUp,
    /// Its server does not answer.
    Unreachable,
    /// Its server cannot read or write it.
    Failed,
    /// A state of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A page of the objects of a replicated store.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ObjectPage {
    /// In the order of their keys.
    pub items: Vec<StoredObject>,
    /// Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_after_key: Option<String>,
}

/// An object of the store.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct StoredObject {
    /// Its path in the store.
    pub key: String,
    /// Its size.
    pub bytes: u64,
    /// When it was stored.
    #[schema(value_type = String, format = DateTime)]
    pub written_at: Timestamp,
}

/// A file of the history that is missing or damaged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LostFile {
    /// Its path in the store.
    pub key: String,
    /// How many jobs it holds.
    pub jobs: u64,
    /// When the first of those jobs ended.
    #[schema(value_type = String, format = DateTime)]
    pub first_ended_at: Timestamp,
    /// When the last of them ended.
    #[schema(value_type = String, format = DateTime)]
    pub last_ended_at: Timestamp,
}

pub fn lost_file(state: &State, segment: &Segment) -> LostFile {
    LostFile {
        key: segment.file.key.to_string(),
        jobs: segment.counts.total(),
        first_ended_at: Timestamp { unix_ms: state.dates().of(segment.ends.0) },
        last_ended_at: Timestamp { unix_ms: state.dates().of(segment.ends.1) },
    }
}

/// The lost files to give up.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ForgetLost {
    /// Their keys, from `lost_files` of `GET /v1/store`; at most 1,000.
    pub keys: Vec<String>,
}

/// Whether a server works on a transfer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TransferStatus {
    /// Whether it reads the body or prepares the answer.
    pub active: bool,
}

/// The answer to a client that waits to upload a chunk.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TransferTurn {
    /// If so, the upload must start within 10 s. If not, the client asks again.
    pub admitted: bool,
}

/// Whether the store has a chunk.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ChunkStatus {
    /// If so, the chunk of a folder stays for at least another hour.
    pub stored: bool,
}

/// Which work may start from a folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DirAccess {
    /// That of the queue.
    Queue,
    /// That of one person in the queue. The folder's id says nothing about its content.
    Owner,
}

/// A folder to store.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDir {
    /// The chunks of its tar stream, in order.
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 4_096)]
    pub chunk_ids: Vec<ContentId>,
    /// On a cluster with tokens, the default is `owner`. With it, requests can name the folder also while the
    /// store is away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DirAccess>,
    /// If this job runs, its owner owns the folder, in place of the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_id: Option<JobId>,
    /// Only returns the id. The chunks need not be stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// A folder in the store.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Dir {
    /// Names it in a batch or a request of the same queue. Equal folders of one owner have the same id.
    #[schema(value_type = String)]
    pub dir_id: ContentId,
    /// The chunks of its tar stream, in order.
    #[schema(value_type = Vec<String>)]
    pub chunk_ids: Vec<ContentId>,
    /// The person who alone may use it. A token without a `user` stores for its whole queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    #[serde(deserialize_with = "crate::access::users::optional_name")]
    pub owner: Option<Name>,
}

/// One chunk of a folder's tar stream.
#[derive(Serialize, ToSchema)]
pub struct DirChunk {
    /// Its bytes in hexadecimal.
    pub content: String,
    /// Whether it ends the stream.
    pub is_last: bool,
}

/// The permission bits of an entry of a folder, and the seconds and nanoseconds of its time.
///
/// A JSON list of them may follow the end of the tar stream. So a new time changes no chunk with content.
pub type EntryAttributes = (u32, i64, i64);

/// A part of a stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub offset: u64,
    pub bytes: u64,
}

/// The index of a pack. The store keeps it in this form.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Pack {
    /// The chunks of its stream, each with the offset of its end.
    #[schema(value_type = Vec<Object>, max_items = 36_000)]
    pub chunks: Vec<(ContentId, u64)>,
    /// Its processes, each with the place of its record in the stream.
    #[schema(value_type = Vec<Object>, max_items = 1_000)]
    pub processes: Vec<(Process, Span)>,
}

/// Where the output and the results of one process are in its pack.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ProcessRecord {
    pub stdout: StoredLog,
    pub stderr: StoredLog,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setup: Option<StoredLog>,
    /// By their paths in the working directory.
    pub files: BTreeMap<String, StoredResult>,
    /// Whether matching files are missing.
    #[serde(default)]
    pub is_incomplete: bool,
    /// Whether the files were read after a restart of their machine that may have cut them short.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unsynced: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredLog {
    /// What rotation has left, each piece with its offset in the output.
    pub pieces: Vec<(u64, Span)>,
    pub size: u64,
    pub lost: Option<LostOutput>,
    pub file_missing: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct StoredResult {
    pub span: Span,
    pub executable: bool,
    /// As the agent lists it, so that a copy can go on when the machine is gone.
    pub version: u64,
}
