//! Client calls for schedules, pipelines and notifications.

use slotkeeper_api::workload::notifications::NotificationStatus;
use slotkeeper_api::workload::pipelines::{Pipeline, PipelineRequest, PipelineRetry, PipelineSubmitted};
use slotkeeper_api::workload::schedules::{
    Schedule, ScheduleDeleted, SchedulePatch, ScheduleRequest, ScheduleRunStarted,
};

use crate::transport::request::{Method, Request, Target};
use crate::{Client, ClientError};

impl Client {
    /// Creates a schedule, or replaces it for its future runs.
    pub async fn put_schedule(&self, name: &str, request: &ScheduleRequest) -> Result<Schedule, ClientError> {
        self.call(Request::new(Method::Put, Target::new(&["v1", "schedules", name])?).with_body(request)?)
            .await
    }

    /// All schedules.
    pub async fn all_schedules(&self) -> Result<Vec<Schedule>, ClientError> {
        self.all_pages("schedules", None).await
    }

    /// One schedule.
    pub async fn schedule(&self, name: &str) -> Result<Schedule, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "schedules", name])?)).await
    }

    /// Starts no further runs of a schedule.
    pub async fn pause_schedule(&self, name: &str) -> Result<Schedule, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "schedules", name, "pause"])?)).await
    }

    /// Resumes a paused schedule.
    pub async fn resume_schedule(&self, name: &str) -> Result<Schedule, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "schedules", name, "resume"])?)).await
    }

    /// Starts a run of a schedule now.
    pub async fn run_schedule(
        &self,
        name: &str,
        at: Option<&str>,
        repeat: bool,
    ) -> Result<ScheduleRunStarted, ClientError> {
        let target = Target::new(&["v1", "schedules", name, "run"])?
            .query_if("at", at)
            .query_if("repeat", repeat.then_some("true"));
        self.call(Request::new(Method::Post, target)).await
    }

    /// Changes the named fields of a schedule.
    pub async fn patch_schedule(&self, name: &str, patch: &SchedulePatch) -> Result<Schedule, ClientError> {
        self.call(Request::new(Method::Patch, Target::new(&["v1", "schedules", name])?).with_body(patch)?)
            .await
    }

    /// Creates the jobs of a pipeline, all or nothing.
    pub async fn submit_pipeline(&self, request: &PipelineRequest) -> Result<PipelineSubmitted, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "pipelines"])?).with_body(request)?).await
    }

    /// One pipeline.
    pub async fn pipeline(&self, id: &str) -> Result<Pipeline, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "pipelines", id])?)).await
    }

    /// Cancels the stages of a pipeline.
    pub async fn cancel_pipeline(&self, id: &str) -> Result<Pipeline, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "pipelines", id, "cancel"])?)).await
    }

    /// Runs the unsuccessful stages of a pipeline again, and the stages after them.
    pub async fn retry_pipeline(&self, id: &str) -> Result<Pipeline, ClientError> {
        self.retry_pipeline_with(id, &PipelineRetry::default()).await
    }

    /// As [`Self::retry_pipeline`], with new secrets.
    pub async fn retry_pipeline_with(
        &self,
        id: &str,
        retry: &PipelineRetry,
    ) -> Result<Pipeline, ClientError> {
        self.call(
            Request::new(Method::Post, Target::new(&["v1", "pipelines", id, "retry"])?).with_body(retry)?,
        )
        .await
    }

    /// Deletes a schedule.
    pub async fn delete_schedule(&self, name: &str) -> Result<ScheduleDeleted, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "schedules", name])?)).await
    }

    /// The state of the cluster's notifications.
    pub async fn notification_status(&self) -> Result<NotificationStatus, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "notifications"])?)).await
    }
}
