//! What tells the processes of a batch or of a ranked request apart, and the files that they start with.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::entities::ids::LogicalTime;
use crate::{Job, QueueName, State};

/// The part that one allocation has in a batch or in a ranked request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// From 0.
    pub index: u32,
    /// The number of all tasks.
    pub count: u32,
    /// From 1.
    pub attempt: u32,
    /// Where rank 0 listens, if the tasks run together.
    pub master: Option<Endpoint>,
}

/// A host and a TCP port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Endpoint {
    /// A name or an IP address, without brackets.
    pub host: Arc<str>,
    /// The port.
    pub port: u16,
}

/// The hash of a set of input files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FilesId(pub [u8; 32]);

impl FilesId {
    /// Equal files have the same id.
    pub fn from_files(files: &[InputFile]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for InputFile { path, is_executable, content } in files {
            hasher.update(blake3::hash(path.as_bytes()).as_bytes()).update(&[u8::from(*is_executable)]);
            hasher.update(blake3::hash(content).as_bytes());
        }
        Self(hasher.finalize().into())
    }
}

/// A file for the working directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputFile {
    /// Relative, with `/` between its parts.
    pub path: String,
    /// Whether it gets the permission to execute.
    pub is_executable: bool,
    /// Its bytes.
    pub content: Bytes,
}

/// Input files that a job has uploaded together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// Empty from level 4 on, where the state keeps equal files once.
    pub files: Arc<[InputFile]>,
    /// When they are removed, unless work needs them.
    pub(crate) kept_until: LogicalTime,
    /// What they count against the limits.
    pub bytes: u64,
}

impl Upload {
    pub(crate) fn is_shared(&self) -> bool {
        self.files.is_empty()
    }

    pub fn bytes_of(files: &[InputFile]) -> usize {
        const OVERHEAD_BYTES: usize = 128;
        files.iter().map(|file| file.path.len() + file.content.len() + OVERHEAD_BYTES).sum()
    }
}

impl State {
    /// The files of one upload of `job`.
    pub fn input_files<'a>(&'a self, job: &'a Job, id: FilesId) -> Option<&'a [InputFile]> {
        let upload = job.uploads.get(&id)?;
        Some(if upload.is_shared() { self.inputs.get(&id)? } else { &upload.files })
    }

    /// Whether these files already count against the limits of `queue`.
    pub fn has_input_files(&self, queue: &QueueName, id: FilesId) -> bool {
        self.indexes.input_users.get(&id).is_some_and(|queues| queues.contains_key(queue))
    }
}
