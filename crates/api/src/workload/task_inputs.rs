//! What an agent fetches for one task: its row, and the results of earlier jobs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The folder of the working directory that has the results of earlier jobs.
pub const INPUTS_FOLDER: &str = "inputs";

/// The line or row of one task.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RowVariables {
    /// The variables of its process.
    pub env: BTreeMap<String, String>,
}

/// Up to about 2 MiB of the stored results of a job.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ResultsPage {
    /// A task with large results is on several pages in a row.
    pub tasks: Vec<TaskResults>,
    /// The rows of these tasks as CSV, if the job has a table. The first page begins with the columns' names.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub rows: String,
    /// Null on the last page.
    pub next_cursor: Option<String>,
}

/// Results of one succeeded task.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TaskResults {
    /// Its index.
    pub task: u32,
    /// Why the store lacks one of its optional results.
    pub problem: Option<String>,
    /// In the order of their paths and offsets.
    pub pieces: Vec<FilePiece>,
}

/// A part of a file.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FilePiece {
    /// Relative to the task's working directory.
    pub path: String,
    /// The bytes of the whole file.
    pub size: u64,
    /// Whether its owner may run it.
    pub executable: bool,
    /// Where `content` starts.
    pub offset: u64,
    /// In Base64.
    #[serde(
        serialize_with = "crate::workload::output::to_base64",
        deserialize_with = "crate::workload::output::from_base64"
    )]
    #[schema(value_type = String, format = Byte)]
    pub content: Vec<u8>,
}
