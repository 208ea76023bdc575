//! The state of one Flink cluster, read from its jobs and from the records that the plug-in writes.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::api::ProblemCode;
use crate::api::elections::Record;
use crate::api::jobs::{Job, JobState};
use crate::cli::table::printable;
use crate::client::{Client, ClientError};

/// The value of Flink's `high-availability.type`.
const HA_FACTORY: &str = "io.slotkeeper.flink.SlotkeeperHaServicesFactory";

/// The name of a Flink cluster. It has no dot, so the ids that are built from it are unambiguous.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct ClusterName(String);

impl ClusterName {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        if (1..=64).contains(&text.len()) && text.bytes().all(is_allowed) {
            Ok(Self(text.to_owned()))
        } else {
            Err("a cluster name has 1 to 64 letters, digits, `_` and `-`".to_owned())
        }
    }

    pub(super) fn of_election(election: &str) -> Option<Self> {
        Self::parse(election.strip_prefix("flink.")?).ok()
    }

    pub(super) fn of_job(job_id: &str) -> Option<Self> {
        Self::of_election(job_id.strip_suffix(".jobmanagers")?)
    }

    pub(super) fn election(&self) -> String {
        format!("flink.{self}")
    }

    pub(super) fn jobmanagers_job(&self) -> String {
        format!("flink.{self}.jobmanagers")
    }

    pub(super) fn taskmanagers_job(&self) -> String {
        format!("flink.{self}.taskmanagers")
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    /// Its JobManagers are declared, but none serves as the leader yet.
    Starting,
    Running,
    /// Flink has ended the cluster itself, as it does after an application.
    Ended,
    /// It has no JobManagers, but its recovery data is kept.
    Stopped,
}

/// The record `cluster`.
#[derive(Debug, Deserialize)]
struct Description {
    id: String,
    mode: String,
    version: String,
    /// The plug-in of 0.2.0 writes no record `status`.
    #[serde(default)]
    reports_status: bool,
}

/// The record `result`.
#[derive(Debug, Deserialize)]
struct FinalResult {
    status: String,
    #[serde(default)]
    diagnostics: String,
}

/// The record `restore`: an application's newest checkpoint, or the savepoint with which it stopped.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub(super) struct RestorePoint {
    pub(super) path: String,
    /// Whether the job that resumes from it deletes it, once it has a newer checkpoint.
    pub(super) claim: bool,
}

/// The record `status`.
#[derive(Debug, Deserialize)]
struct Status {
    term: u64,
    jobs: Vec<FlinkJob>,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub(super) struct FlinkJob {
    id: String,
    name: String,
    /// `starting`, `waiting`, `running`, `restarting`, `finished`, `canceled` or `failed`.
    pub(super) state: String,
    /// The innermost exception of a job that is restarting or has failed.
    pub(super) error: Option<String>,
}

/// What `up` and `list` print.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(super) struct Cluster {
    #[schema(value_type = String)]
    pub(super) name: ClusterName,
    #[schema(value_type = String)]
    pub(super) state: State,
    /// Flink's final status: `SUCCEEDED`, `FAILED`, `CANCELED` or `UNKNOWN`.
    pub(super) result: Option<String>,
    /// `session`, `application`, or `standalone` for a Flink that only uses the HA services.
    pub(super) mode: Option<String>,
    pub(super) flink_version: Option<String>,
    /// Flink's `high-availability.cluster-id`, which names the cluster's folder in the storage directory.
    pub(super) cluster_id: Option<String>,
    pub(super) queue: Option<String>,
    pub(super) jobmanagers: u64,
    pub(super) taskmanagers: u64,
    pub(super) web_ui: Option<String>,
    pub(super) jobs: Vec<FlinkJob>,
    /// The exception that has ended the application, or lately a JobManager.
    pub(super) error: Option<String>,
    pub(super) restore: Option<RestorePoint>,
    /// The options with which a Flink client finds the leader, also after a failover.
    #[schema(value_type = BTreeMap<String, String>)]
    pub(super) client_configuration: BTreeMap<&'static str, String>,
    /// Whether the JobManagers' job is running.
    #[serde(skip)]
    pub(super) is_declared: bool,
    /// False once the leader is known to have a plug-in that leaves `jobs` empty.
    #[serde(skip)]
    pub(super) may_report_jobs: bool,
}

impl Cluster {
    /// Returns `None` if the cluster has neither JobManagers nor an election.
    pub(super) async fn read(
        client: &Client,
        servers: &[String],
        name: &ClusterName,
    ) -> Result<Option<Self>, ClientError> {
        let jobmanagers = running_job(client, &name.jobmanagers_job()).await?;
        let taskmanagers = running_job(client, &name.taskmanagers_job()).await?;
        let election = client.election(&name.election()).await?;
        if jobmanagers.is_none() && election.term == 0 {
            return Ok(None);
        }
        let leaders = client.records(&name.election(), "leader.").await?.items;
        let description: Option<Description> = json_record(client, name, "cluster").await?;
        let result: Option<FinalResult> = json_record(client, name, "result").await?;
        let address = |component| address_in_term(&leaders, component, election.term);
        let web_ui = address("dispatcher").and(address("rest")).filter(|_| result.is_none());
        let state = match (&result, &web_ui) {
            (Some(_), _) => State::Ended,
            (None, Some(_)) => State::Running,
            (None, None) if jobmanagers.is_some() || election.leader.is_some() => State::Starting,
            (None, None) => State::Stopped,
        };
        let standalone = jobmanagers.is_none().then(|| "standalone".to_owned());
        let status: Option<Status> = json_record(client, name, "status").await?;
        let status = status.filter(|status| status.term == election.term || result.is_some());
        let error = match &result {
            Some(result) => Some(result.diagnostics.clone()).filter(|text| !text.is_empty()),
            None => record(client, name, "failure").await?,
        };
        // The leader writes its description before it publishes this address.
        let may_report_jobs = address("resourcemanager").is_none()
            || description.as_ref().is_some_and(|known| known.reports_status);
        Ok(Some(Self {
            name: name.clone(),
            state,
            result: result.map(|result| result.status),
            mode: description.as_ref().map(|known| known.mode.clone()).or(standalone),
            flink_version: description.as_ref().map(|known| known.version.clone()),
            cluster_id: description.map(|known| known.id),
            queue: jobmanagers.as_ref().map(|job| job.queue.to_string()),
            jobmanagers: jobmanagers.as_ref().map_or(0, |job| job.slots_allocated),
            taskmanagers: taskmanagers.map_or(0, |job| job.slots_allocated),
            web_ui,
            jobs: status.map(|status| status.jobs).unwrap_or_default(),
            error,
            restore: json_record(client, name, "restore").await?,
            client_configuration: BTreeMap::from([
                ("high-availability.type", HA_FACTORY.to_owned()),
                ("slotkeeper.cluster", name.to_string()),
                ("slotkeeper.servers", servers.join(",")),
            ]),
            is_declared: jobmanagers.is_some(),
            may_report_jobs,
        }))
    }

    pub(super) fn is_application(&self) -> bool {
        self.mode.as_deref() == Some("application")
    }

    /// Such as `1 restarting, 2 running`.
    pub(super) fn jobs_text(&self) -> Option<String> {
        let mut counts = BTreeMap::<&str, usize>::new();
        for job in &self.jobs {
            *counts.entry(&job.state).or_default() += 1;
        }
        let parts: Vec<String> = counts.iter().map(|(state, count)| format!("{count} {state}")).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// One line for each exception of the cluster and its jobs.
    pub(super) fn errors(&self) -> Vec<String> {
        let own = self.error.clone().filter(|_| self.jobs.iter().all(|job| job.error != self.error));
        let line =
            |job: &FlinkJob| Some(format!("job `{}` {}: {}", job.name, job.state, job.error.as_ref()?));
        own.into_iter().chain(self.jobs.iter().filter_map(line)).map(|text| printable(&text)).collect()
    }

    pub(super) fn state_text(&self) -> String {
        match self.state {
            State::Starting => "starting".to_owned(),
            State::Running => "running".to_owned(),
            State::Ended => self.result.as_deref().unwrap_or("ended").to_lowercase(),
            State::Stopped => "stopped".to_owned(),
        }
    }
}

/// Ends both jobs of a cluster. The JobManagers go first, so that they do not ask for new TaskManagers.
pub(super) async fn end_jobs(client: &Client, name: &ClusterName) -> Result<(), ClientError> {
    for job in [name.jobmanagers_job(), name.taskmanagers_job()] {
        unless(ProblemCode::UnknownJob, client.delete_job(&job).await)?;
    }
    Ok(())
}

async fn running_job(client: &Client, id: &str) -> Result<Option<Job>, ClientError> {
    Ok(unless(ProblemCode::UnknownJob, client.job(id).await)?.filter(|job| job.state == JobState::Running))
}

async fn json_record<T: DeserializeOwned>(
    client: &Client,
    name: &ClusterName,
    key: &str,
) -> Result<Option<T>, ClientError> {
    Ok(record(client, name, key).await?.and_then(|value| serde_json::from_str(&value).ok()))
}

async fn record(client: &Client, name: &ClusterName, key: &str) -> Result<Option<String>, ClientError> {
    let read = unless(ProblemCode::UnknownRecord, client.record(&name.election(), key).await)?;
    Ok(read.map(|read| read.record.value))
}

fn unless<T>(absent: ProblemCode, answer: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match answer {
        Err(error) if error.code() == Some(absent) => Ok(None),
        answer => answer.map(Some),
    }
}

/// A leader record is a session id and an address. The id's upper half is the term, which tells a dead
/// leader's record from a current one.
fn address_in_term(records: &[Record], component: &str, term: u64) -> Option<String> {
    let record = records.iter().find(|record| record.key.strip_prefix("leader.") == Some(component))?;
    let (session, address) = record.value.split_once(' ')?;
    (Uuid::parse_str(session).ok()?.as_u64_pair().0 == term).then(|| address.to_owned())
}
