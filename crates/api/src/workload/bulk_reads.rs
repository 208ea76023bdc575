//! Many reads of the logs and files of one job in one request, and their answers as raw bytes.

use std::io::Write as _;
use std::mem::take;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::output::{FileListing, LogPiece, is_default};
use crate::Problem;
use crate::ids::{AllocationId, TaskManagerId};

pub const READS_PER_REQUEST: usize = 256;

/// Reads of the logs and files of a job's processes.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BulkRead {
    /// In the order of their answers.
    #[schema(max_items = 256)]
    pub reads: Vec<ProcessRead>,
}

/// Which route of a process a read stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProcessPart {
    /// A piece of its output.
    Logs,
    /// A file, or a directory with its entries.
    Files,
    /// A piece of a file.
    Content,
}

/// One read. Its members are the parameters of the route that `part` names.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProcessRead {
    /// The allocation of the process.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// The TaskManager of the process.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// What to read.
    pub part: ProcessPart,
    /// For `logs`: standard error instead of standard output.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stderr: bool,
    /// For `logs`: the output of the set-up instead.
    #[serde(default, skip_serializing_if = "is_default")]
    pub setup: bool,
    /// For `logs` and `content`: the first byte.
    #[serde(default, skip_serializing_if = "is_default")]
    pub offset: u64,
    /// For `logs`: starts at most this many lines before the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<u64>,
    /// For `files` and `content`: relative to the working directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: String,
    /// For `files`: the `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// For `content`: refuses a file that has another version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

impl ProcessRead {
    pub fn new(allocation_id: AllocationId, task_manager_id: TaskManagerId, part: ProcessPart) -> Self {
        Self {
            allocation_id,
            task_manager_id,
            part,
            stderr: false,
            setup: false,
            offset: 0,
            tail: None,
            path: String::new(),
            cursor: None,
            version: None,
        }
    }
}

/// What a read has found.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadAnswer {
    Logs(LogPiece),
    Files(FileListing),
    Content {
        #[serde(skip)]
        bytes: Bytes,
    },
    Problem(Box<Problem>),
}

impl ReadAnswer {
    /// Appends a line with the number of raw bytes, a space and the JSON, and then those bytes.
    pub fn encode_onto(mut self, body: &mut Vec<u8>) {
        let raw: Bytes = match &mut self {
            Self::Logs(piece) => take(&mut piece.data).into(),
            Self::Files(listing) => take(&mut listing.content).into(),
            Self::Content { bytes } => take(bytes),
            Self::Problem(_) => Bytes::new(),
        };

        write!(body, "{} ", raw.len()).expect("a vector takes all bytes");
        serde_json::to_writer(&mut *body, &self).expect("an answer is plain data");
        body.push(b'\n');
        body.extend_from_slice(&raw);
    }

    /// `None` unless the body consists of whole answers.
    pub fn decode_all(body: &Bytes) -> Option<Vec<Self>> {
        let mut answers = Vec::new();
        let mut rest = &body[..];
        while !rest.is_empty() {
            let (line, after_line) = rest.split_at(rest.iter().position(|byte| *byte == b'\n')? + 1);
            let (length, json) = str::from_utf8(line).ok()?.split_once(' ')?;
            let (raw, after_answer) = after_line.split_at_checked(length.parse().ok()?)?;

            let mut answer = serde_json::from_str(json).ok()?;
            match &mut answer {
                Self::Logs(piece) => piece.data = raw.to_vec(),
                Self::Files(listing) => listing.content = raw.to_vec(),
                Self::Content { bytes } => *bytes = body.slice_ref(raw),
                Self::Problem(_) => {}
            }
            answers.push(answer);
            rest = after_answer;
        }
        Some(answers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ProblemCode;

    fn answers() -> Vec<ReadAnswer> {
        let raw = b"3 {}\n\xff\0\n";
        vec![
            ReadAnswer::Logs(LogPiece { data: raw.to_vec(), size: 8, ..LogPiece::default() }),
            ReadAnswer::Problem(Box::new(Problem::new(ProblemCode::FileUnavailable, "two\nlines"))),
            ReadAnswer::Content { bytes: Bytes::new() },
            ReadAnswer::Files(FileListing { content: raw.to_vec(), ..FileListing::default() }),
            ReadAnswer::Content { bytes: Bytes::from_static(raw) },
        ]
    }

    #[test]
    fn a_body_that_is_cut_anywhere_gives_only_whole_answers() {
        let mut body = Vec::new();
        answers().into_iter().for_each(|answer| answer.encode_onto(&mut body));

        let decode = |length| ReadAnswer::decode_all(&Bytes::copy_from_slice(&body[..length]));
        let decoded: Vec<_> = (0..=body.len()).filter_map(decode).collect();
        assert_eq!(decoded.len(), answers().len() + 1);
        for (count, first) in decoded.iter().enumerate() {
            assert_eq!(first[..], answers()[..count]);
        }
    }
}
