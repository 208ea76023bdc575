//! Client calls for services and their replicas.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::select_all;
use slotkeeper_api::capacity::task_managers::Confirmed;
use slotkeeper_api::workload::services::{CheckReport, Endpoints, Replicas, Scale};
use tokio::time::sleep;

use super::watch::Watch;
use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

/// How long a watch looks for a server that hears a leader, before it takes the last known list again.
const LEADER_SEARCH: Duration = Duration::from_secs(1);
/// A silent server is noticed only after this wait, and a replica stops five seconds after it has left the
/// list.
const ENDPOINTS_WAIT: Duration = Duration::from_secs(2);
/// How long an answer may be overdue before the other servers are asked, and the pause between such reads.
const COPY_PAUSE: Duration = Duration::from_millis(500);

fn below_job(job_id: &str, part: &str) -> Result<Target, ClientError> {
    Target::new(&["v1", "jobs", job_id, part])
}

impl Client {
    /// The replicas of a service or of any requirements, and the progress of an update.
    pub async fn replicas(&self, job_id: &str) -> Result<Replicas, ClientError> {
        self.call(Request::new(Method::Get, below_job(job_id, "replicas")?)).await
    }

    /// The replicas of a service that are ready for requests.
    pub async fn endpoints(&self, job_id: &str) -> Result<Endpoints, ClientError> {
        self.call(Request::new(Method::Get, below_job(job_id, "endpoints")?)).await
    }

    /// Waits for a list that differs from `known`.
    ///
    /// # Errors
    /// See [`ClientError`]. The wait outlasts an outage of the servers.
    pub async fn changed_endpoints(&self, job_id: &str, known: &Endpoints) -> Result<Endpoints, ClientError> {
        let mut watch = Watch::with_long_wait(self, ENDPOINTS_WAIT);
        let mut after = known.revision;
        loop {
            let target = below_job(job_id, "endpoints")?.query("after", &after.0.to_string());
            let answer = tokio::select! {
                answer = watch.read(target) => answer,
                copy = self.newer_copy(job_id, after.0) => Ok(copy),
            };
            let read = match answer {
                Err(ClientError::Unavailable { .. }) => continue,
                answer => answer?,
            };

            // A server without a leader may be behind. A leader's list counts even so, as after a restore.
            if read.revision > after || !read.last_known {
                if read.items != known.items {
                    return Ok(read);
                }
                after = read.revision;
            }

            // This server may be cut off from the others. A read that needs a leader changes the server.
            if read.last_known {
                let _only_the_server_matters = self.with_deadline(LEADER_SEARCH).job(job_id).await;
            }
        }
    }

    /// The followers still get the changes of a leader that the client cannot reach, so a watch asks them for
    /// their own copies while its answer is overdue.
    async fn newer_copy(&self, job_id: &str, after: u64) -> Endpoints {
        sleep(ENDPOINTS_WAIT).await;

        let client = &self.with_stale_reads();
        let at_server = async |server: String| loop {
            sleep(COPY_PAUSE).await;
            if let Ok(copy) = client.endpoints_at(job_id, &server).await
                && copy.revision.0 > after
            {
                return copy;
            }
        };
        let others = self.servers_other_than(&self.preferred_address());
        if others.is_empty() {
            return std::future::pending().await;
        }
        select_all(others.into_iter().map(|server| at_server(server).boxed())).await.0
    }

    async fn endpoints_at(&self, job_id: &str, server: &str) -> Result<Endpoints, ClientError> {
        let request = Request::new(Method::Get, below_job(job_id, "endpoints")?);
        self.call(Request { first_server: Some(server.to_owned()), ..request }).await
    }

    /// Changes the number of a service's replicas.
    pub async fn scale_service(&self, job_id: &str, replicas: u32) -> Result<Replicas, ClientError> {
        self.call(Request::new(Method::Patch, below_job(job_id, "replicas")?).with_body(&Scale { replicas })?)
            .await
    }

    /// Replaces all replicas of a service in turn.
    pub async fn restart_service(&self, job_id: &str) -> Result<Replicas, ClientError> {
        self.call(Request::new(Method::Post, below_job(job_id, "restart")?)).await
    }

    /// Abandons the update under way, or else returns to the version before the last update.
    pub async fn roll_service_back(&self, job_id: &str) -> Result<Replicas, ClientError> {
        self.call(Request::new(Method::Post, below_job(job_id, "rollback")?)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn report_checks(&self, id: &str, report: &CheckReport) -> Result<Confirmed, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "checks"])?;
        self.call(Request::new(Method::Post, target).with_body(report)?.unkeyed()).await
    }
}
