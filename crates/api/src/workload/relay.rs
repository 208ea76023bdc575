//! The leader's questions to an agent about launched work, and the agent's answers.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::{ClusterId, FencingToken};
use utoipa::ToSchema;

use super::output::{FileListing, LogPiece, Process, StdinPiece, StdinProgress};
use crate::ids::{AllocationId, JobId};

/// How long an agent may take to answer, beyond the wait that the question asks for.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait of an agent's poll. It is below a server's limit for one request.
pub const POLL_WAIT_MS_MAX: u64 = 10_000;
pub const KEPT_JOBS_MAX: usize = 1_000;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Question {
    pub job_id: JobId,
    /// Only work with a higher fencing token is meant. This hides an earlier job with the same id.
    pub after: u64,
    pub topic: Topic,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Topic {
    Processes {
        task: Option<u32>,
        #[serde(default)]
        filter: ProcessFilter,
    },
    Log {
        id: AllocationId,
        stderr: bool,
        /// The output of the set-up, in place of either stream.
        #[serde(default)]
        setup: bool,
        offset: u64,
        tail: Option<u64>,
        wait_ms: u64,
    },
    Files {
        id: AllocationId,
        path: String,
        cursor: Option<String>,
    },
    Content {
        id: AllocationId,
        path: String,
        offset: u64,
        version: Option<u64>,
        #[serde(default)]
        wait_ms: u64,
    },
    /// `Files` or `Content` for a caller who may read only the declared results. It is a topic of its own, so
    /// that an agent which does not know that rule refuses it.
    OnlyResults {
        of: Box<Topic>,
    },
    Stdin {
        id: AllocationId,
        piece: StdinPiece,
    },
    /// Sends a signal to the first process of each of these.
    Signal {
        ids: Vec<AllocationId>,
        name: String,
    },
    /// Asks the agent to open the stream of this id.
    Stream {
        id: AllocationId,
        stream_id: uuid::Uuid,
        target: super::streams::StreamTarget,
    },
    /// Asks for a stream to a JobManager's web UI.
    WebUi {
        id: AllocationId,
        stream_id: uuid::Uuid,
        port: super::streams::WebPort,
    },
    /// Counts the tasks of all jobs that the store does not have yet.
    Unstored,
    /// Stores the deferred token of a slot in the cluster. The answer is a count.
    Token {
        id: AllocationId,
    },
    /// A topic of a later release.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessFilter {
    #[default]
    All,
    /// Those that run, or that the store does not have.
    Unstored,
    /// Also those whose files the agent has removed.
    UnstoredOrRemoved,
}

impl Question {
    pub fn wait(&self) -> Duration {
        match self.topic {
            Topic::Log { wait_ms, .. } | Topic::Content { wait_ms, .. } => Duration::from_millis(wait_ms),
            _ => Duration::ZERO,
        }
    }
}

/// The open questions to one agent.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Questions {
    /// By their numbers.
    #[schema(value_type = Object)]
    pub questions: BTreeMap<u64, Question>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    Processes(Vec<Process>),
    Log(LogPiece),
    Files(FileListing),
    Stdin(StdinProgress),
    Content {
        #[serde(skip)]
        bytes: Bytes,
    },
    /// The agent knows no such process.
    Missing,
    /// The agent has removed the files for `ended_kept_size` or `min_free_disk`.
    OverBudget,
    /// For `OnlyResults`: the path is no result, whether or not it exists.
    NoResult,
    Failed(String),
    /// The processes that have got a signal, or that the store does not have.
    Count(u32),
}

impl Finding {
    /// One line of JSON, followed by the bytes of a file.
    pub fn encode(&self) -> Bytes {
        let line = serde_json::to_vec(self).expect("a finding is plain data");
        let content: &[u8] = if let Self::Content { bytes } = self { bytes } else { &[] };
        [line.as_slice(), b"\n", content].concat().into()
    }

    pub fn decode(body: &Bytes) -> Option<Self> {
        let end = body.iter().position(|byte| *byte == b'\n')?;
        match serde_json::from_slice(&body[..end]).ok()? {
            Self::Content { .. } => Some(Self::Content { bytes: body.slice(end + 1..) }),
            other => Some(other),
        }
    }
}

/// The jobs whose results an agent keeps.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct KeptJobs {
    #[schema(value_type = Vec<String>, max_items = 1000)]
    pub job_ids: Vec<JobId>,
}

/// The results that belong to deleted jobs.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletedWork {
    /// For each job id, the fencing token up to which the agent may remove the results.
    #[schema(value_type = BTreeMap<String, u64>)]
    pub up_to: BTreeMap<JobId, u64>,
    /// The answer applies only to work that this cluster granted.
    #[schema(value_type = Option<uuid::Uuid>)]
    pub cluster_id: Option<ClusterId>,
}

impl DeletedWork {
    /// A restored or new cluster cannot tell a deleted job from one that it never knew.
    pub fn applies_to(&self, process: &Process) -> bool {
        let token = FencingToken(process.fencing_token);
        self.cluster_id.is_some_and(|cluster| cluster.has_granted(process.allocation_id, token))
    }
}
