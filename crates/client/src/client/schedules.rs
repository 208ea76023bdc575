//! Client calls for schedules and notifications.

use slotkeeper_api::notifications::NotificationStatus;
use slotkeeper_api::schedules::{Schedule, ScheduleDeleted, ScheduleRequest, ScheduleRunStarted};

use super::request::{Method, Request, Target};
use super::{Client, ClientError};

impl Client {
    #[doc(hidden)] // Internal.
    pub async fn put_schedule(&self, name: &str, request: &ScheduleRequest) -> Result<Schedule, ClientError> {
        self.call(Request::new(Method::Put, Target::new(&["v1", "schedules", name])?).with_body(request)?)
            .await
    }

    #[doc(hidden)] // Internal.
    pub async fn all_schedules(&self) -> Result<Vec<Schedule>, ClientError> {
        self.all_pages("schedules", None).await
    }

    #[doc(hidden)] // Internal.
    pub async fn schedule(&self, name: &str) -> Result<Schedule, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "schedules", name])?)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn pause_schedule(&self, name: &str) -> Result<Schedule, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "schedules", name, "pause"])?)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn resume_schedule(&self, name: &str) -> Result<Schedule, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "schedules", name, "resume"])?)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn run_schedule(&self, name: &str) -> Result<ScheduleRunStarted, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "schedules", name, "run"])?)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn delete_schedule(&self, name: &str) -> Result<ScheduleDeleted, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "schedules", name])?)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn notification_status(&self) -> Result<NotificationStatus, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "notifications"])?)).await
    }
}
