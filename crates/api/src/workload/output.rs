//! The output and the files of launched processes, which the leader reads from their agents.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use crate::ids::{AllocationId, TaskManagerId};

/// The most bytes of a log in one answer, and of standard input in one request.
pub const LOG_PIECE_BYTES: u64 = 256 << 10;
/// The most bytes of a file in one answer.
pub const FILE_PIECE_BYTES: u64 = 512 << 10;
/// The largest file that comes with its listing.
pub const LISTED_CONTENT_BYTES: u64 = 64 << 10;
pub const PROCESSES_PER_PAGE: usize = 1_000;
/// So many of the longest names fit into the body of a request, also when JSON escapes each byte.
pub const FILES_PER_PAGE: usize = 500;
/// A result pattern, or the path of `--chdir`, `--stdout` or `--stderr`.
pub const PATH_BYTES_MAX: usize = 1_024;
pub const LOG_WAIT_MS_MAX: u64 = 5_000;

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
    /// Whether the agent has removed its files for `ended_kept_size` or `min_free_disk`.
    #[serde(default)]
    pub removed: bool,
    /// Whether its working directory is gone, while its logs may remain.
    #[serde(default, skip_serializing_if = "is_default")]
    pub work_removed: bool,
    /// Whether some of its output could not be written, as on a full disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub output_lost: bool,
    /// Whether the store has its output and its results.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stored: bool,
    /// Whether they wait on its machine for the store.
    #[serde(default, skip_serializing_if = "is_default")]
    pub store_pending: bool,
    /// Why the store lacks a result, such as a pattern that matches no file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_problem: Option<String>,
    /// Whether its machine restarted before the output and the files were synced, so they may be cut short.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unsynced: bool,
    /// What may not be as its owner meant it, such as a skipped `ENTRYPOINT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// For a task that declares no result: whether it has written files into its working directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_new_files: bool,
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
    /// Outside a batch: how many ended allocations of this page have no process on their agent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub without_process: u64,
    /// Whether the store may have further processes, and did not answer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub store_unreachable: bool,
}

/// What is wrong with the output and the results of a batch.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BatchProblems {
    /// The newest process of each task that has a warning, a recent failure, or something missing or not yet
    /// stored. At most 10,000.
    pub items: Vec<Process>,
    /// The further tasks whose newest attempt is stored, and has no problem; 0 if that is not known.
    pub other_tasks: u64,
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
    /// The bytes just before `offset` that were asked for and are gone. It also counts with `tail`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub removed_bytes: u64,
    /// The output so far that could not be written, as on a full disk. Offsets do not count it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<LostOutput>,
    /// Whether the process has ended and its newest file is absent: not started, or deleted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub file_missing: bool,
    /// Whether the process has written to its other stream.
    #[serde(default, skip_serializing_if = "is_default")]
    pub other_stream_has_output: bool,
    /// Whether its machine restarted before the output was synced, so it may be cut short.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unsynced: bool,
    /// Whether the process is no task. Its log is then rotated, and is not expected to be whole.
    #[serde(default, skip_serializing_if = "is_default")]
    pub of_service: bool,
}

/// A piece of the standard input of a process. Bytes that the process has got already are skipped.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StdinPiece {
    /// Where `data` starts; at most the last `next_offset`.
    pub offset: u64,
    /// At most 256 KiB; in JSON as base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    #[schema(value_type = String, format = Byte)]
    pub data: Vec<u8>,
    /// Whether the input ends after `data`.
    #[serde(default)]
    pub is_last: bool,
}

/// How much of its standard input a process has taken.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub struct StdinProgress {
    /// Where the next piece starts. A process that reads slowly takes only a part of a piece.
    pub next_offset: u64,
    /// Whether the process takes no more: its input has ended, it has closed it, or it has exited.
    pub is_closed: bool,
}

impl StdinProgress {
    pub fn closed_at(next_offset: u64) -> Self {
        Self { next_offset, is_closed: true }
    }
}

/// Output that could not be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LostOutput {
    /// How much.
    pub bytes: u64,
    /// Where the first gap is.
    pub first_offset: u64,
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
    /// Whether its machine restarted before it was synced, so it may be cut short.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unsynced: bool,
    /// Whether it matches a pattern of the results, but is no result, because it came with the upload.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unchanged_input: bool,
}

impl FileEntry {
    pub fn new(name: String, kind: FileKind) -> Self {
        Self { name, kind, ..Self::default() }
    }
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
    /// Whether it has only the results or the new files, and not the whole working directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub only_results: bool,
    /// Whether files of the task could not be stored, or copied out of its container.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// The bytes of a file of 1 byte to 64 KiB, as base64. They save a second request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    #[schema(value_type = String, format = Byte)]
    pub content: Vec<u8>,
}

/// `output` with only the last state of each line. A progress bar starts each state with a carriage return.
///
/// Line ends stay, so the result can be passed in again with the bytes that follow it.
pub fn last_states(output: &[u8]) -> Vec<u8> {
    let mut kept = Vec::with_capacity(output.len());
    for line in output.split_inclusive(|byte| *byte == b'\n') {
        let last = line.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).unwrap_or(0);
        let start = line[..last].iter().rposition(|byte| *byte == b'\r').map_or(0, |at| at + 1);
        kept.extend_from_slice(&line[start..]);
    }
    kept
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(crate) fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

pub(crate) fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_keeps_its_last_state_wherever_the_output_is_cut() {
        let output = b"plain\n\r1/3\r2/3\r3/3\r\nwindows\r\n\n\rnext 1\rnext 2\r";
        for cut in 0..=output.len() {
            let joined = [last_states(&output[..cut]), output[cut..].to_vec()].concat();
            assert_eq!(last_states(&joined), b"plain\n3/3\r\nwindows\r\n\nnext 2\r", "{cut}");
        }
    }
}
