//! The output and the files of launched processes, which the leader reads from their agents.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use super::ids::{AllocationId, TaskManagerId};

/// The most bytes of a log in one answer.
pub(crate) const LOG_PIECE_BYTES: u64 = 256 << 10;
/// The most bytes of a file in one answer.
pub(crate) const FILE_PIECE_BYTES: u64 = 512 << 10;
pub(crate) const PROCESSES_PER_PAGE: usize = 1_000;
/// So many of the longest names fit into the body of a request, also when JSON escapes each byte.
pub(crate) const FILES_PER_PAGE: usize = 500;
pub(crate) const PATH_BYTES_MAX: usize = 1_024;
pub(crate) const LOG_WAIT_MS_MAX: u64 = 5_000;

/// The task that a process runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct ProcessTask {
    /// The number of the task, from 0.
    pub index: u32,
    /// How many tasks there are.
    pub count: u32,
    /// The attempt, from 1.
    pub attempt: u32,
    /// Whether the task belongs to a batch.
    pub batch: bool,
}

/// A launched process that an agent knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Process {
    /// Its allocation.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// The TaskManager that has its files.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// A later attempt has a higher one.
    pub fencing_token: u64,
    /// Its task, in a batch or a `run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<ProcessTask>,
    /// Whether the agent still holds its allocation.
    #[serde(default)]
    pub running: bool,
    /// Whether the agent has removed its files to stay within `ended_kept_size`.
    #[serde(default)]
    pub removed: bool,
}

/// The processes of a job, by fencing token.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Processes {
    /// At most 1000 in one answer.
    pub items: Vec<Process>,
    /// The `after` of the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_after: Option<u64>,
    /// Every process that is still to appear has a higher fencing token.
    pub complete_up_to: u64,
    /// TaskManagers that may have further processes, and did not answer.
    #[schema(value_type = Vec<String>)]
    pub unreachable: Vec<TaskManagerId>,
    /// Whether more processes of the job, or of the task, may start.
    pub may_start: bool,
}

/// A piece of stdout or stderr. Offsets count from the start of the process, across rotation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LogPiece {
    /// At most 256 KiB; in JSON as base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    #[schema(value_type = String, format = Byte)]
    pub data: Vec<u8>,
    /// Where `data` starts. It is above the requested offset if rotation has removed the bytes between.
    pub offset: u64,
    /// Where the next piece starts.
    pub next_offset: u64,
    /// Where the output ends now.
    pub size: u64,
    /// Whether the process has ended, and this piece is the last.
    pub ended: bool,
}

/// What a path leads to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FileKind {
    /// A regular file, or a link to one in the working directory.
    File,
    /// A directory.
    Directory,
    /// Any other link, a special file, or a name that is not UTF-8.
    #[default]
    #[serde(other)]
    Other,
}

/// One file or directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FileEntry {
    /// The last part of its path.
    pub name: String,
    /// What it is.
    pub kind: FileKind,
    /// In bytes.
    pub size: u64,
    /// Whether its owner may run it.
    pub executable: bool,
    /// Changes when the file is written or replaced.
    pub version: u64,
}

/// A path in a working directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FileListing {
    /// What the path leads to.
    pub file: FileEntry,
    /// The entries of a directory, by name; at most 500 in one answer.
    pub items: Vec<FileEntry>,
    /// The `cursor` of the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}
