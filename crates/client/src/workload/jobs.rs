//! Client calls for jobs.

use slotkeeper_api::Page;
use slotkeeper_api::workload::batch_controls::JobTimeLimit;
use slotkeeper_api::workload::explain::{ExpectedStart, ExpectedStarts};
use slotkeeper_api::workload::jobs::{
    Job, JobDeleted, JobHeartbeat, JobHeartbeatAnswer, JobState, PatchJob, PutJob,
};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

/// Which jobs to list, and which page of them.
#[derive(Debug, Clone, Default)]
pub struct JobFilter {
    /// Only those in this queue.
    pub queue: Option<String>,
    /// Only those in this state.
    pub state: Option<JobState>,
    /// Items of a page, 1 to 1000; the server's default if missing.
    pub limit: Option<u32>,
    /// Where the page begins.
    pub cursor: Option<String>,
}

impl Client {
    /// Puts a job: creates it, or changes it.
    pub async fn put_job(&self, job_id: &str, job: &PutJob) -> Result<Job, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id])?;
        self.call(Request::new(Method::Put, target).with_body(job)?).await
    }

    /// Makes `job.job_master_id` the job's master, if the election has a holder in `term`. Of a running job,
    /// it changes only the master, and the lease if `job` has one. A missing job is created.
    ///
    /// # Errors
    /// See [`ClientError`]. The code `stale_term` means that the caller no longer holds the election.
    pub async fn take_over_job(
        &self,
        job_id: &str,
        job: &PutJob,
        election: &str,
        term: u64,
    ) -> Result<Job, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id])?
            .query("election", election)
            .query("term", &term.to_string());
        self.call(Request::new(Method::Put, target).with_body(job)?).await
    }

    /// Renews a job's lease. Heartbeats are idempotent, so they carry no key.
    pub async fn job_heartbeat(
        &self,
        job_id: &str,
        heartbeat: &JobHeartbeat,
    ) -> Result<JobHeartbeatAnswer, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "heartbeat"])?;
        self.call(Request::new(Method::Post, target).with_body(heartbeat)?.unkeyed()).await
    }

    /// One page of the jobs.
    pub async fn jobs(&self, filter: &JobFilter) -> Result<Page<Job>, ClientError> {
        self.call(Self::list_jobs(filter)?).await
    }

    /// With any parameters of `GET /v1/jobs`.
    pub async fn jobs_matching(
        &self,
        parameters: &[(&str, Option<String>)],
    ) -> Result<Vec<Job>, ClientError> {
        let target = Target::new(&["v1", "jobs"])?.query("limit", "1000");
        self.pages_of(
            parameters.iter().fold(target, |target, (name, value)| target.query_if(name, value.as_deref())),
        )
        .await
    }

    fn list_jobs(filter: &JobFilter) -> Result<Request, ClientError> {
        let limit = filter.limit.map(|limit| limit.to_string());
        let state = filter.state.map(|state| match state {
            JobState::Running => "running",
            JobState::Finished => "finished",
        });
        let target = Target::new(&["v1", "jobs"])?
            .query_if("queue", filter.queue.as_deref())
            .query_if("state", state)
            .query_if("limit", limit.as_deref())
            .query_if("cursor", filter.cursor.as_deref());
        Ok(Request::new(Method::Get, target))
    }

    /// All jobs that `filter` lets through, page after page.
    pub async fn all_jobs(&self, mut filter: JobFilter) -> Result<Vec<Job>, ClientError> {
        let mut all = Vec::new();
        loop {
            let page: Page<Job> = self.call(Self::list_jobs(&filter)?).await?;
            all.extend(page.items);
            match page.next_cursor {
                Some(cursor) => filter.cursor = Some(cursor),
                None => return Ok(all),
            }
        }
    }

    /// One job.
    pub async fn job(&self, job_id: &str) -> Result<Job, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id])?;
        self.call(Request::new(Method::Get, target)).await
    }

    /// Ends a job; everything it held is released.
    pub async fn delete_job(&self, job_id: &str) -> Result<JobDeleted, ClientError> {
        self.delete_job_as(job_id, None).await
    }

    /// Changes the named fields of a running job. With `job_master_id`, a replaced job master is refused.
    pub async fn patch_job(
        &self,
        job_id: &str,
        patch: &PatchJob,
        job_master_id: Option<&str>,
    ) -> Result<Job, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id])?.query_if("job_master_id", job_master_id);
        self.call(Request::new(Method::Patch, target).with_body(patch)?).await
    }

    /// As [`Client::delete_job`]. With `job_master_id`, a replaced job master is refused.
    pub async fn delete_job_as(
        &self,
        job_id: &str,
        job_master_id: Option<&str>,
    ) -> Result<JobDeleted, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id])?.query_if("job_master_id", job_master_id);
        self.call(Request::new(Method::Delete, target)).await
    }

    /// Why a job lacks the slots that it lacks.
    pub async fn explain_job(
        &self,
        job_id: &str,
    ) -> Result<slotkeeper_api::workload::explain::JobExplanation, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "jobs", job_id, "explain"])?)).await
    }

    /// When a waiting job is expected to start, and which jobs are in its way.
    pub async fn expected_start(&self, job_id: &str) -> Result<ExpectedStart, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "jobs", job_id, "expected-start"])?)).await
    }

    /// The expected starts of at most 100 jobs, from one forecast.
    pub async fn expected_starts(&self, job_ids: &[&str]) -> Result<ExpectedStarts, ClientError> {
        let target = Target::new(&["v1", "expected-starts"])?;
        let target = job_ids.iter().fold(target, |target, id| target.query("job_ids", id));
        self.call(Request::new(Method::Get, target)).await
    }

    /// Changes the time limit of the job's running and later tasks.
    pub async fn set_time_limit(
        &self,
        job_id: &str,
        limit: &JobTimeLimit,
    ) -> Result<JobTimeLimit, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "time-limit"])?;
        self.call(Request::new(Method::Put, target).with_body(limit)?).await
    }
}
