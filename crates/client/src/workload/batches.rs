//! Client calls for batches and input files.

use slotkeeper_api::Page;
use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::attempts::Attempt;
use slotkeeper_api::workload::batch_controls::{BatchPatch, JobNumber, Retry, SignalRequest, Signalled};
use slotkeeper_api::workload::batch_usage::BatchUsage;
use slotkeeper_api::workload::batches::{
    Batch, BatchRequest, BatchStatus, BatchTask, FilesUploaded, InputFile, InputFiles, StoredFiles,
};
use slotkeeper_api::workload::relay::ANSWER_TIMEOUT;
use slotkeeper_api::workload::submission::{Submission, Submitted};

use super::watch::Watch;
use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

fn batch_of(job_id: &str) -> Result<Target, ClientError> {
    Target::new(&["v1", "jobs", job_id, "batch"])
}

impl Client {
    /// Submits the batch of a running job. An equal batch changes nothing.
    ///
    /// # Errors
    /// See [`ClientError`]; `batch_conflict` if the job has another one.
    pub async fn submit_batch(&self, job_id: &str, batch: &BatchRequest) -> Result<Batch, ClientError> {
        self.call(Request::new(Method::Put, batch_of(job_id)?).with_body(batch)?).await
    }

    /// Creates a job with its input files and its batch, in one write.
    ///
    /// # Errors
    /// See [`ClientError`]; `batch_conflict` if a job has the id.
    pub async fn submit_job(&self, submission: &Submission) -> Result<Submitted, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "jobs"])?).with_body(submission)?).await
    }

    /// The batch of a job.
    ///
    /// # Errors
    /// See [`ClientError`]; `not_found` if the job has none.
    pub async fn batch(&self, job_id: &str) -> Result<Batch, ClientError> {
        self.call(Request::new(Method::Get, batch_of(job_id)?)).await
    }

    /// Stops all tasks. The job stays, with its output.
    pub async fn cancel_batch(&self, job_id: &str) -> Result<Batch, ClientError> {
        self.call(Request::new(Method::Delete, batch_of(job_id)?)).await
    }

    /// Takes the next number as the id for a new job.
    pub async fn next_job_number(&self) -> Result<JobId, ClientError> {
        let number: JobNumber =
            self.call(Request::new(Method::Post, Target::new(&["v1", "job-numbers"])?)).await?;
        Ok(number.job_id)
    }

    /// Holds or resumes a batch, or changes how many of its tasks run at a time.
    pub async fn patch_batch(&self, job_id: &str, patch: &BatchPatch) -> Result<Batch, ClientError> {
        self.call(Request::new(Method::Patch, batch_of(job_id)?).with_body(patch)?).await
    }

    /// Runs one failed or cancelled task again, or all of them.
    pub async fn retry_batch(&self, job_id: &str, task: Option<u32>) -> Result<Batch, ClientError> {
        let mut retry = Retry::default();
        retry.task = task;
        self.retry_tasks(job_id, &retry).await
    }

    /// Runs failed or cancelled tasks again, perhaps with another size, time limit, folder or table.
    pub async fn retry_tasks(&self, job_id: &str, retry: &Retry) -> Result<Batch, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "batch", "retry"])?;
        self.call(Request::new(Method::Post, target).with_body(retry)?.waiting(ANSWER_TIMEOUT)).await
    }

    /// What the ended tasks of a batch have used.
    pub async fn batch_usage(&self, job_id: &str) -> Result<BatchUsage, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "jobs", job_id, "batch", "usage"])?)).await
    }

    /// Stops one task. The others go on.
    pub async fn cancel_task(&self, job_id: &str, task: u32) -> Result<Batch, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "batch", "tasks", &task.to_string()])?;
        self.call(Request::new(Method::Delete, target)).await
    }

    /// Sends a signal such as `USR1` to the first process of one running task, or of all. After a change of
    /// the leader, a process may get it twice.
    pub async fn signal_job(
        &self,
        job_id: &str,
        signal: &str,
        task: Option<u32>,
    ) -> Result<Signalled, ClientError> {
        let request = Request::new(Method::Post, Target::new(&["v1", "jobs", job_id, "signal"])?);
        let body = SignalRequest { signal: signal.to_owned(), task };
        self.call(request.with_body(&body)?.unkeyed().waiting(ANSWER_TIMEOUT)).await
    }

    /// Waits until the status of a batch is final, or it is `blocked_by` another job. Passes each reading to
    /// `on_progress`.
    ///
    /// # Errors
    /// See [`ClientError`]. After the first answer, the wait outlasts an outage.
    pub async fn wait_for_batch(
        &self,
        job_id: &str,
        mut on_progress: impl FnMut(&Batch),
    ) -> Result<Batch, ClientError> {
        let mut batch = self.batch(job_id).await?;
        let mut watch = Watch::new(self);
        loop {
            on_progress(&batch);
            if batch.progress.status.is_final() || batch.blocked_by.is_some() {
                return Ok(batch);
            }
            match watch.read::<Batch>(batch_of(job_id)?).await {
                Err(ClientError::Unavailable { .. }) => {}
                answer => batch = answer?,
            }
        }
    }

    /// All tasks of a batch, or those with one status.
    pub async fn all_batch_tasks(
        &self,
        job_id: &str,
        status: Option<BatchStatus>,
    ) -> Result<Vec<BatchTask>, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "batch", "tasks"])?
            .query_if("status", status.map(BatchStatus::as_str));
        self.pages_of(target.query("limit", "1000")).await
    }

    /// The ended attempts of a batch, or of one task, in the order of their ends.
    pub async fn all_batch_attempts(
        &self,
        job_id: &str,
        task: Option<u32>,
    ) -> Result<Vec<Attempt>, ClientError> {
        let task = task.map(|index| index.to_string());
        let target = Target::new(&["v1", "jobs", job_id, "batch", "attempts"])?;
        self.pages_of(target.query("limit", "1000").query_if("task", task.as_deref())).await
    }

    #[doc(hidden)] // Internal.
    pub async fn has_task_succeeded(&self, job_id: &str, index: u32) -> Result<bool, ClientError> {
        Ok(self.batch_task(job_id, index).await?.is_some_and(|task| task.status == BatchStatus::Succeeded))
    }

    /// One task of a batch, if the batch has it.
    pub async fn batch_task(&self, job_id: &str, index: u32) -> Result<Option<BatchTask>, ClientError> {
        let before = index.checked_sub(1).map(|before| before.to_string());
        let target = Target::new(&["v1", "jobs", job_id, "batch", "tasks"])?
            .query("limit", "1")
            .query_if("cursor", before.as_deref());
        let page: Page<BatchTask> = self.call(Request::new(Method::Get, target)).await?;
        Ok(page.items.into_iter().find(|task| task.index == index))
    }

    /// Stores input files. Returns the `files_id`, which a batch or a request must name within 10 minutes.
    pub async fn upload_inputs(&self, job_id: &str, files: Vec<InputFile>) -> Result<String, ClientError> {
        let request = self.transfer(Method::Post, Target::new(&["v1", "jobs", job_id, "inputs"])?);
        let uploaded: FilesUploaded = self.call(request.with_body(&InputFiles { files })?).await?;
        Ok(uploaded.files_id)
    }

    #[doc(hidden)] // Internal.
    pub async fn inputs(&self, task_manager: &str, allocation: &str) -> Result<StoredFiles, ClientError> {
        let target =
            Target::new(&["v1", "task-managers", task_manager, "allocations", allocation, "inputs"])?;
        self.call(self.transfer(Method::Get, target)).await
    }
}
