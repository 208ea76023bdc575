//! Sends many reads of the logs and files of one job in one request.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::bulk_reads::{
    BulkRead, ProcessPart, ProcessRead, READS_PER_REQUEST, ReadAnswer,
};
use slotkeeper_api::workload::output::{FileListing, LogPiece};
use slotkeeper_api::workload::relay::ANSWER_TIMEOUT;

use super::output::LogQuery;
use crate::error::{ClientError, Failure};
use crate::transport::call::Client;
use crate::transport::request::{Method, Target};

/// Keeps a request far below a server's limit, also when JSON escapes each byte of its paths.
const PATH_BYTES_PER_REQUEST: usize = 64 << 10;
/// The requests that are under way together if the server takes only single reads.
const SINGLE_READS_AT_ONCE: usize = 16;

/// Reads logs and files in bulk. With a server of 0.7.0 it sends single reads.
#[derive(Debug)]
pub struct BulkReader {
    client: Client,
    is_route_missing: AtomicBool,
}

/// The answer to one read.
#[derive(Debug)]
pub struct Found(ReadAnswer);

impl BulkReader {
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), is_route_missing: AtomicBool::new(false) }
    }

    /// Answers the first of `reads`, at least one. The caller sends the others again.
    pub async fn read(
        &self,
        job_id: &str,
        reads: impl IntoIterator<Item = ProcessRead>,
    ) -> Result<Vec<Found>, ClientError> {
        let request = BulkRead { reads: first_that_fit(reads) };
        if !self.is_route_missing.load(Ordering::Relaxed) {
            match self.read_together(job_id, &request).await {
                Err(error) if error.code() == Some(ProblemCode::NotFound) => {
                    self.is_route_missing.store(true, Ordering::Relaxed);
                }
                answers => return answers,
            }
        }

        let reads = request.reads.iter().take(SINGLE_READS_AT_ONCE);
        try_join_all(reads.map(|read| self.read_alone(job_id, read))).await
    }

    async fn read_together(&self, job_id: &str, request: &BulkRead) -> Result<Vec<Found>, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "reads"])?;
        let sent = self.client.transfer(Method::Post, target).with_body(request)?.waiting(ANSWER_TIMEOUT);
        let answer = self.client.raw_call(sent).await?;

        match ReadAnswer::decode_all(&answer.body) {
            Some(answers) if (1..=request.reads.len()).contains(&answers.len()) => {
                Ok(answers.into_iter().map(Found).collect())
            }
            _ => Err(ClientError::Unreadable(Failure::Foreign {
                server: answer.server,
                status: answer.status,
                problem: "it does not answer the reads".to_owned(),
            })),
        }
    }

    async fn read_alone(&self, job_id: &str, read: &ProcessRead) -> Result<Found, ClientError> {
        let reader = self.client.process(job_id, read.allocation_id, &read.task_manager_id);
        let ProcessRead { stderr, setup, offset, tail, version, .. } = *read;
        let answer = match read.part {
            ProcessPart::Logs => reader
                .log(LogQuery { stderr, setup, offset, tail, wait: Duration::ZERO })
                .await
                .map(ReadAnswer::Logs),
            ProcessPart::Files => {
                reader.files(&read.path, read.cursor.as_deref()).await.map(ReadAnswer::Files)
            }
            ProcessPart::Content => {
                reader.content(&read.path, offset, version).await.map(|bytes| ReadAnswer::Content { bytes })
            }
        };

        match answer {
            Err(ClientError::Refused(problem)) => Ok(Found(ReadAnswer::Problem(problem))),
            answer => answer.map(Found),
        }
    }
}

fn first_that_fit(reads: impl IntoIterator<Item = ProcessRead>) -> Vec<ProcessRead> {
    let mut fitting = Vec::new();
    let mut path_bytes = 0;
    for read in reads.into_iter().take(READS_PER_REQUEST) {
        path_bytes += read.path.len() + read.cursor.as_ref().map_or(0, String::len);
        fitting.push(read);
        if path_bytes >= PATH_BYTES_PER_REQUEST {
            break;
        }
    }
    fitting
}

impl Found {
    pub fn into_log(self) -> Result<LogPiece, ClientError> {
        match self.0 {
            ReadAnswer::Logs(piece) => Ok(piece),
            other => Err(error_for(other)),
        }
    }

    pub fn into_listing(self) -> Result<FileListing, ClientError> {
        match self.0 {
            ReadAnswer::Files(listing) => Ok(listing),
            other => Err(error_for(other)),
        }
    }

    pub fn into_content(self) -> Result<Bytes, ClientError> {
        match self.0 {
            ReadAnswer::Content { bytes } => Ok(bytes),
            other => Err(error_for(other)),
        }
    }
}

fn error_for(unwanted: ReadAnswer) -> ClientError {
    ClientError::Refused(match unwanted {
        ReadAnswer::Problem(problem) => problem,
        _ => Box::new(slotkeeper_api::Problem::new(
            ProblemCode::FileUnavailable,
            "the agent has answered another question",
        )),
    })
}
