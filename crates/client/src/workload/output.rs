//! Client calls for the logs and files of launched processes, and the agent's side of them.

use std::time::Duration;

use bytes::Bytes;
use slotkeeper_api::ids::{AllocationId, TaskManagerId};
use slotkeeper_api::workload::bulk_reads::{ProcessPart, ProcessRead};
use slotkeeper_api::workload::output::{
    BatchProblems, FileListing, LogPiece, Processes, StdinPiece, StdinProgress,
};
use slotkeeper_api::workload::relay::{ANSWER_TIMEOUT, DeletedWork, Finding, KeptJobs};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};
use crate::transport::transfer::{SILENCE_MAX, SMALL_BODY_BYTES_MAX};

/// Which piece of a log to read. The default is the start of standard output.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct LogQuery {
    /// Standard error instead of standard output.
    pub stderr: bool,
    /// The output of the set-up instead.
    pub setup: bool,
    /// The `next_offset` of the previous piece.
    pub offset: u64,
    /// Starts at most this many lines before the end.
    pub tail: Option<u64>,
    /// How long to wait for output; at most 5 seconds.
    pub wait: Duration,
}

/// Reads the output and the files of one process, piece by piece.
#[derive(Debug, Clone)]
pub struct ProcessReader {
    client: Client,
    #[doc(hidden)] // Internal.
    pub job_id: String,
    #[doc(hidden)] // Internal.
    pub allocation_id: AllocationId,
    task_manager_id: TaskManagerId,
}

fn text(number: Option<impl ToString>) -> Option<String> {
    number.map(|number| number.to_string())
}

impl ProcessReader {
    fn target(&self, part: &str) -> Result<Target, ClientError> {
        let target =
            Target::new(&["v1", "jobs", &self.job_id, "processes", &self.allocation_id.to_string(), part])?;
        Ok(target.query("task_manager_id", self.task_manager_id.as_str()))
    }

    /// A read of this process for a `BulkReader`.
    #[doc(hidden)] // Internal.
    pub fn read_for(&self, part: ProcessPart) -> ProcessRead {
        ProcessRead::new(self.allocation_id, self.task_manager_id.clone(), part)
    }

    /// A piece of the output.
    pub async fn log(&self, query: LogQuery) -> Result<LogPiece, ClientError> {
        let target = self.target("logs")?.query_if("stderr", query.stderr.then_some("true"));
        let target = target.query_if("setup", query.setup.then_some("true"));
        let target =
            target.query("offset", &query.offset.to_string()).query_if("tail", text(query.tail).as_deref());
        self.client
            .call(
                self.client
                    .relayed(target.query("wait", &format!("{}ms", query.wait.as_millis())), query.wait),
            )
            .await
    }

    /// A file in the working directory, or a directory with a page of its entries.
    pub async fn files(&self, path: &str, cursor: Option<&str>) -> Result<FileListing, ClientError> {
        let target = self.target("files")?.query("path", path).query_if("cursor", cursor);
        self.client.call(self.client.relayed(target, Duration::ZERO)).await
    }

    /// A piece of a file; empty at its end.
    ///
    /// # Errors
    /// See [`ClientError`]. A file that no longer has `version` gives `file_unavailable`.
    pub async fn content(&self, path: &str, offset: u64, version: Option<u64>) -> Result<Bytes, ClientError> {
        let target = self.target("content")?.query("path", path).query("offset", &offset.to_string());
        let target = target.query_if("version", text(version).as_deref());
        Ok(self.client.raw_call(self.client.relayed(target, Duration::ZERO)).await?.body)
    }
}

impl Client {
    fn relayed(&self, target: Target, wait: Duration) -> Request {
        self.transfer(Method::Get, target).waiting(wait + ANSWER_TIMEOUT)
    }

    /// Passes a piece of standard input to a process whose request had `stdin`.
    pub async fn send_stdin(
        &self,
        job_id: &str,
        id: AllocationId,
        piece: &StdinPiece,
    ) -> Result<StdinProgress, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "processes", &id.to_string(), "stdin"])?;
        self.call(self.transfer(Method::Put, target).with_body(piece)?.waiting(ANSWER_TIMEOUT)).await
    }

    /// The processes of a batch that have a problem, and the number of its other tasks.
    pub async fn batch_problems(&self, job_id: &str) -> Result<BatchProblems, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "batch", "problems"])?;
        self.call(self.relayed(target, Duration::ZERO)).await
    }

    /// All launched processes of a job with a fencing token above `after`. `task` leaves out other tasks.
    pub async fn processes(
        &self,
        job_id: &str,
        task: Option<u32>,
        after: u64,
    ) -> Result<Processes, ClientError> {
        let target =
            Target::new(&["v1", "jobs", job_id, "processes"])?.query_if("task", text(task).as_deref());
        let mut all = Processes::default();
        all.next_after = Some(after);
        all.complete_up_to = u64::MAX;
        while let Some(after) = all.next_after {
            let page: Processes = self
                .call(self.relayed(target.clone().query("after", &after.to_string()), Duration::ZERO))
                .await?;
            all.items.extend(page.items);
            all.unreachable.extend(page.unreachable);
            all.without_process += page.without_process;
            all.may_start |= page.may_start;
            all.store_unreachable |= page.store_unreachable;
            all.complete_up_to = all.complete_up_to.min(page.complete_up_to);
            all.next_after = page.next_after.filter(|next| *next > after);
        }
        all.unreachable.sort();
        all.unreachable.dedup();
        Ok(all)
    }

    /// A reader for the process of an allocation. Nothing is sent yet.
    pub fn process(
        &self,
        job_id: &str,
        allocation_id: AllocationId,
        task_manager_id: &TaskManagerId,
    ) -> ProcessReader {
        ProcessReader {
            client: self.clone(),
            job_id: job_id.to_owned(),
            allocation_id,
            task_manager_id: task_manager_id.clone(),
        }
    }

    #[doc(hidden)] // Internal.
    pub async fn answer_question(&self, id: &str, number: u64, finding: Finding) -> Result<(), ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "answers", &number.to_string()])?;
        let body = finding.encode();
        drop(finding);

        // The leader waits for as long as a transfer with the question's number arrives.
        let wait = if body.len() > SMALL_BODY_BYTES_MAX { SILENCE_MAX } else { Duration::ZERO };
        let request = Request::new(Method::Post, target).unkeyed().transferring(number).waiting(wait);
        self.raw_call(Request { body: Some(body), ..request }).await.map(drop)
    }

    #[doc(hidden)] // Internal.
    pub async fn deleted_work(&self, id: &str, kept: &KeptJobs) -> Result<DeletedWork, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "kept-jobs"])?;
        self.call(Request::new(Method::Post, target).with_body(kept)?.unkeyed()).await
    }
}
