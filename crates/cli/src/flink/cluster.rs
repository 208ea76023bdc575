//! The state of one Flink cluster, read from its jobs and from the records that the plug-in writes.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::flink::{self, FlinkApplication, FlinkJob, FlinkState, FlinkStatus, JobManagers};
use slotkeeper_api::framework::allocations::EndedAllocation;
use slotkeeper_api::framework::elections::Record;
use slotkeeper_api::workload::jobs::{Job, JobState};
use slotkeeper_base::terminal::printable;
use slotkeeper_client::{AllocationFilter, Client, ClientError};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// The value of Flink's `high-availability.type`.
const HA_FACTORY: &str = "io.slotkeeper.flink.SlotkeeperHaServicesFactory";

/// The name of a Flink cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct ClusterName(String);

impl ClusterName {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if flink::is_cluster_name(text) {
            Ok(Self(text.to_owned()))
        } else {
            Err("a cluster name has 1 to 64 letters, digits, `_` and `-`".to_owned())
        }
    }

    pub(super) fn of_election(election: &str) -> Option<Self> {
        Self::parse(election.strip_prefix("flink.")?).ok()
    }

    pub(super) fn of_job(job_id: &str) -> Option<Self> {
        Self::of_election(job_id.strip_suffix(".jobmanagers").or(job_id.strip_suffix(".controller"))?)
    }

    pub(super) fn election(&self) -> String {
        format!("flink.{self}")
    }

    /// The job and the election of an application's controller.
    pub(super) fn controller(&self) -> String {
        format!("flink.{self}.controller")
    }

    pub(super) fn inbox(&self) -> String {
        format!("flink.{self}.inbox")
    }

    pub(super) fn unknown(&self) -> Failure {
        Failure::new(Exit::Refused, format!("there is no Flink cluster `{self}`"))
            .with_hint("`slotkeeper flink list` shows the clusters")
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

/// What the commands print.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(super) struct Cluster {
    #[serde(flatten)]
    pub(super) status: FlinkStatus,
    pub(super) queue: Option<String>,
    pub(super) jobmanagers: u64,
    pub(super) taskmanagers: u64,
    /// The options with which a Flink client finds the leader, also after a failover.
    #[schema(value_type = BTreeMap<String, String>)]
    pub(super) client_configuration: BTreeMap<&'static str, String>,
    /// `spare_taskmanagers`, `commit` and the keys of `placement`, where they are set. Only `get` reads them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) settings: BTreeMap<String, String>,
    /// The spare TaskManagers that are warm. Only `get` reads it, and only if spares are wanted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) spares_ready: Option<usize>,
    /// Whether the JobManagers' job is running.
    #[serde(skip)]
    pub(super) is_declared: bool,
    /// Whether `flink apply` looks after it, even if no controller has reported yet.
    #[serde(skip)]
    pub(super) has_controller: bool,
}

impl Cluster {
    /// Returns `None` if the cluster has neither a job nor an election.
    pub(super) async fn read(
        client: &Client,
        servers: &[String],
        name: &ClusterName,
    ) -> Result<Option<Self>, ClientError> {
        let jobmanagers = running_job(client, &name.jobmanagers_job()).await?;
        let taskmanagers = running_job(client, &name.taskmanagers_job()).await?;
        let controller = running_job(client, &name.controller()).await?;
        let election = client.election(&name.election()).await?;
        if jobmanagers.is_none() && controller.is_none() && election.term == 0 {
            return Ok(None);
        }
        let reports = unless(ProblemCode::Forbidden, client.records(&name.controller(), "").await)?;
        let application = reports.and_then(|reports| FlinkApplication::of(pairs(&reports.items)));
        let records = client.records(&name.election(), "").await?.items;
        let values: BTreeMap<_, _> = pairs(&records).collect();
        let managers = JobManagers {
            term: election.term,
            has_leader: election.leader.is_some(),
            are_declared: jobmanagers.is_some() || controller.is_some(),
        };
        Ok(Some(Self {
            settings: BTreeMap::new(),
            spares_ready: None,
            is_declared: jobmanagers.is_some(),
            has_controller: controller.is_some() || application.is_some(),
            status: FlinkStatus::of(&name.0, managers, |key| values.get(key).copied(), application),
            jobmanagers: jobmanagers.as_ref().map_or(0, |job| job.slots_allocated),
            taskmanagers: taskmanagers.map_or(0, |job| job.slots_allocated),
            queue: jobmanagers.or(controller).map(|job| job.queue.to_string()),
            client_configuration: BTreeMap::from([
                ("high-availability.type", HA_FACTORY.to_owned()),
                ("slotkeeper.cluster", name.to_string()),
                ("slotkeeper.servers", servers.join(",")),
            ]),
        }))
    }

    pub(super) async fn existing(context: &Context, name: &ClusterName) -> Result<Self, Failure> {
        Self::read(&context.client, &context.servers, name).await?.ok_or_else(|| name.unknown())
    }

    pub(super) fn is_application(&self) -> bool {
        self.status.mode.as_deref() == Some("application")
    }

    pub(super) fn application(&self) -> Option<&FlinkApplication> {
        self.status.application.as_ref()
    }

    /// For the commands that need a controller.
    pub(super) fn applied(&self) -> Result<&FlinkApplication, Failure> {
        let name = &self.status.name;
        self.application().ok_or_else(|| match self.has_controller {
            true => Failure::new(Exit::Refused, format!("the controller of `{name}` has not started yet"))
                .with_hint(format!("`slotkeeper jobs explain flink.{name}.controller` says why")),
            false => Failure::new(Exit::Refused, format!("`{name}` is not an application of `flink apply`"))
                .with_hint("`slotkeeper flink apply FILE` takes over an application of `flink up`"),
        })
    }

    pub(super) fn ui_command(&self) -> String {
        format!("slotkeeper flink ui {}", self.status.name)
    }

    /// The address of the web UI, or the command that opens it if a browser would be refused.
    pub(super) fn web_ui_text(&self) -> Option<String> {
        let address = self.status.web_ui.as_ref()?;
        Some(if self.status.web_ui_needs_key { self.ui_command() } else { address.clone() })
    }

    /// Such as `1 restarting, 2 running`.
    pub(super) fn jobs_text(&self) -> Option<String> {
        let mut counts = BTreeMap::<&str, usize>::new();
        for job in &self.status.jobs {
            *counts.entry(&job.state).or_default() += 1;
        }
        let parts: Vec<String> = counts.iter().map(|(state, count)| format!("{count} {state}")).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// One line for each exception of the cluster and its jobs.
    pub(super) fn errors(&self) -> Vec<String> {
        let own = self
            .status
            .error
            .clone()
            .filter(|_| self.status.jobs.iter().all(|job| job.error != self.status.error));
        let own = own.or_else(|| self.application()?.error.clone());
        let line =
            |job: &FlinkJob| Some(format!("job `{}` {}: {}", job.name, job.state, job.error.as_ref()?));
        own.into_iter().chain(self.status.jobs.iter().filter_map(line)).map(|text| printable(&text)).collect()
    }

    pub(super) fn state_text(&self) -> String {
        if let Some(application) = self.application().filter(|known| known.phase != "running") {
            return printable(&application.phase);
        }
        match self.status.state {
            FlinkState::Starting => "starting".to_owned(),
            FlinkState::Running => "running".to_owned(),
            FlinkState::Ended => self.status.result.as_deref().unwrap_or("ended").to_lowercase(),
            FlinkState::Stopped => "stopped".to_owned(),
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

pub(super) async fn running_job(client: &Client, id: &str) -> Result<Option<Job>, ClientError> {
    Ok(unless(ProblemCode::UnknownJob, client.job(id).await)?.filter(|job| job.state == JobState::Running))
}

/// The job's last process, if that has failed by itself.
pub(super) async fn failed_start(client: &Client, job: &str) -> Result<Option<EndedAllocation>, ClientError> {
    let newest = AllocationFilter { limit: Some(1), ..AllocationFilter::default() };
    let page = unless(ProblemCode::UnknownJob, client.ended_allocations(Some(job), &newest).await)?;
    Ok(page.into_iter().flat_map(|page| page.items).find(EndedAllocation::has_failed))
}

/// Says in brackets why a requirement of the job has no slot, or nothing.
pub(super) async fn lack_of_room(client: &Client, job: &str) -> Result<String, ClientError> {
    let declared = unless(ProblemCode::UnknownJob, client.requirements(job).await)?;
    let mut all = declared.into_iter().flat_map(|declared| declared.requirements);
    let waiting =
        all.find(|one| one.granted == 0 && !matches!(one.cause.as_deref(), Some("ready" | "backoff")));
    Ok(waiting
        .and_then(|one| one.detail)
        .map(|detail| format!(" (no room yet: {detail})"))
        .unwrap_or_default())
}

fn pairs(records: &[Record]) -> impl Iterator<Item = (&str, &str)> {
    records.iter().map(|record| (record.key.as_str(), record.value.as_str()))
}

pub(super) fn unless<T>(
    absent: ProblemCode,
    answer: Result<T, ClientError>,
) -> Result<Option<T>, ClientError> {
    match answer {
        Err(error) if error.code() == Some(absent) => Ok(None),
        answer => answer.map(Some),
    }
}
