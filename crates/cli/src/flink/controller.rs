//! Requests to an application's controller, the process that carries out upgrades (`Controller.java`).
//!
//! A request is one record of the election `flink.NAME.inbox`. All its writers campaign as the same
//! candidate, and the record's version orders them. Once it is written, the command only watches.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slotkeeper_agent::flink::{self, VERSION_LABEL};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::framework::allocations::EndedAllocation;
use slotkeeper_api::framework::constraints::{Constraint, LabelOperator};
use slotkeeper_api::framework::elections::{Campaign, PutRecord};
use slotkeeper_api::framework::requirements::{Declaration, Migrate, RequirementSpec};
use slotkeeper_api::ids::{QueueName, RequirementName};
use slotkeeper_api::units::{CpuCores, DurationText, MemorySize};
use slotkeeper_api::workload::jobs::PutJob;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::{Client, ClientError};

use super::cluster::{Cluster, ClusterName, failed_start, running_job, unless};
use super::specification::Specification;
use super::tls;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// `ApplicationState.REVISION` of the plug-in that knows all keys of the file.
pub(super) const REVISION: u32 = 5;

const REQUEST: &str = "request";
const INBOX_LEASE: Duration = Duration::from_secs(60);
const MEMORY: MemorySize = MemorySize { bytes: 320 << 20 };
const DECLARATIONS_MAX: usize = 5;
/// Together longer than the controller's lease.
const HANDOVER_POLLS_MAX: usize = 150;
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The controller gets only these options, so that a bad version cannot keep it from starting.
const OWN_OPTIONS: [&str; 3] = ["slotkeeper.image", "slotkeeper.cluster", "slotkeeper.queue"];

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Request {
    pub(super) id: u64,
    /// `None` suspends the application.
    pub(super) specification: Option<Specification>,
    /// For the history. `None` starts the current version again.
    pub(super) change: Option<String>,
    pub(super) from: Option<String>,
    /// Restarts the job without state.
    pub(super) fresh: bool,
    /// Drops the state if the job restarts.
    pub(super) stateless: bool,
    /// Replaces the processes although nothing has changed.
    pub(super) restart: bool,
    /// The version only starts with a later request.
    pub(super) suspended: bool,
    /// Refuses the version if it would stop a batch job, which may start after the command has looked.
    pub(super) spares_batch: bool,
    /// Whether the user has agreed in advance to what the controller would ask.
    pub(super) is_confirmed: bool,
    /// The version that a rollback returns to, or 0.
    pub(super) returns_to: u32,
    /// What `flink up` has started, and its Flink cluster id.
    pub(super) adopted: Option<Specification>,
    pub(super) adopted_id: Option<String>,
}

/// The part of `ApplicationState.java` that says whether a request only lacks the user's consent.
#[derive(Deserialize)]
struct Answer {
    answered: u64,
    question: Option<String>,
}

/// An application at one moment, which need not exist yet.
pub(super) struct Controller<'a> {
    pub(super) context: &'a Context,
    pub(super) name: &'a ClusterName,
    pub(super) cluster: Option<Cluster>,
    /// The newest request, and the version of its record.
    newest: Option<(Request, u64)>,
}

impl<'a> Controller<'a> {
    pub(super) async fn read(context: &'a Context, name: &'a ClusterName) -> Result<Self, Failure> {
        // The command makes several writes, which cannot share one key.
        if context.idempotency_key.is_some() {
            return Err(Failure::usage("this command takes no `--idempotency-key`"));
        }
        let mut own = Self { context, name, cluster: None, newest: None };
        own.newest = own.record(&name.inbox(), REQUEST).await?;
        own.cluster = Cluster::read(&context.client, &context.servers, name).await?;
        Ok(own)
    }

    /// The controller's last process, if that has failed by itself.
    pub(super) async fn failed_start(&self) -> Result<Option<EndedAllocation>, ClientError> {
        failed_start(&self.context.client, &self.name.controller()).await
    }

    /// The request that the controller has yet to complete.
    pub(super) fn pending(&self) -> Option<&Request> {
        let answered = self.cluster.as_ref().and_then(Cluster::application).map_or(0, |known| known.answered);
        self.newest.as_ref().map(|(request, _)| request).filter(|request| request.id > answered)
    }

    pub(super) async fn specification(&self, version: u32) -> Result<Option<Specification>, Failure> {
        let read = self.record(&self.name.controller(), &format!("version.{version}")).await?;
        Ok(read.map(|(specification, _)| specification))
    }

    pub(super) async fn record<T: DeserializeOwned>(
        &self,
        election: &str,
        key: &str,
    ) -> Result<Option<(T, u64)>, Failure> {
        let read = unless(ProblemCode::UnknownRecord, self.context.client.record(election, key).await)?;
        let parsed = read.map(|read| Ok((serde_json::from_str(&read.record.value)?, read.record.version)));
        parsed.transpose().map_err(|error: serde_json::Error| {
            Failure::new(Exit::Refused, format!("the record `{key}` of `{election}` cannot be read: {error}"))
        })
    }

    /// Hands over a request, and returns its id. `site` says where the controller runs.
    pub(super) async fn submit(&self, mut request: Request, site: &Specification) -> Result<u64, Failure> {
        let taken = self.cluster.as_ref().and_then(Cluster::application).map_or(0, |known| known.request);
        let (newest, version) = self.newest.as_ref().map_or((0, 0), |(old, version)| (old.id, *version));
        request.id = newest.max(taken) + 1;
        request.is_confirmed |= self.context.is_confirmed();
        // The servers refuse a wrong queue or priority here, before there is a request.
        self.put_job_and_key(request.specification.as_ref().unwrap_or(site)).await?;
        if request.specification.is_some() {
            self.replace_if_outdated().await.map_err(Failure::of_what_stands)?;
        }
        match self.write(REQUEST, &request, version, site).await {
            Err(error) if error.code() == Some(ProblemCode::VersionMismatch) => {
                let message = format!("another command has changed `{}` meanwhile", self.name);
                return Err(Failure::new(Exit::Refused, message).with_hint("run this one again"));
            }
            written => written.map_err(Failure::of_what_stands)?,
        }
        self.declare(site).await?;
        Ok(request.id)
    }

    /// If the controller has refused request `id` with a question, asks it, and repeats the request.
    pub(super) async fn repeat_with_consent(&self, id: u64) -> Result<Option<u64>, Failure> {
        let answer = self.record::<Answer>(&self.name.controller(), "state").await?;
        let Some((Answer { answered, question: Some(question) }, _)) = answer else { return Ok(None) };
        if answered != id {
            return Ok(None);
        }
        self.context.confirm(&printable(&question))?;

        // Another command may have replaced the request while the user was reading.
        let current = Self::read(self.context, self.name).await?;
        let refused = current.newest.as_ref().map(|(request, _)| request).filter(|request| request.id == id);
        let Some(request @ Request { specification: Some(site), .. }) = refused else { return Ok(None) };
        current.submit(Request { is_confirmed: true, ..request.clone() }, site).await.map(Some)
    }

    /// A controller outlives an upgrade of its agent, and would drop the keys that it does not know.
    async fn replace_if_outdated(&self) -> Result<(), ClientError> {
        if self.cluster.as_ref().and_then(Cluster::application).is_none_or(|known| known.revision >= REVISION)
        {
            return Ok(());
        }
        let client = &self.context.client;
        let name = self.name.controller();
        let old = client.election(&name).await?;
        let Some(allocation) = old.allocation_id else { return Ok(()) };
        unless(ProblemCode::UnknownAllocation, client.release_one(&name, &allocation.to_string()).await)?;
        for _ in 0..HANDOVER_POLLS_MAX {
            if client.election(&name).await?.term != old.term {
                break;
            }
            tokio::time::sleep(HANDOVER_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Writes to the inbox, if the record has this version.
    pub(super) async fn write(
        &self,
        key: &str,
        value: &impl Serialize,
        version: u64,
        site: &Specification,
    ) -> Result<(), ClientError> {
        let value = serde_json::json!(value).to_string();
        write_to_inbox(&self.context.client, self.name, queue_of(site), key, value, Some(version)).await
    }

    /// Creates the controller's job, and the key if the version needs one. The job makes the key private.
    async fn put_job_and_key(&self, site: &Specification) -> Result<(), Failure> {
        let client = &self.context.client;
        // Read again, because another command may have created the application during an upload.
        let is_in_use = running_job(client, &self.name.controller()).await?.is_some()
            || running_job(client, &self.name.jobmanagers_job()).await?.is_some();
        self.put_job(site).await?;

        match site.field("tls") {
            // With `tls: false`, a later version may need the key.
            Some(_) if !is_in_use => tls::replace_key(client, self.name, queue_of(site)).await,
            Some("true") => tls::add_key(client, self.name, queue_of(site)).await,
            _ => Ok(()),
        }
    }

    pub(super) async fn put_job(&self, site: &Specification) -> Result<(), Failure> {
        let priority = site.field("priority").and_then(|text| text.parse::<i32>().ok()).unwrap_or(0);
        let job = PutJob { queue: queue_of(site), priority: priority.saturating_add(1), ..PutJob::default() };
        let put = self.context.client.put_job(&self.name.controller(), &job).await;
        put.map(drop).map_err(Failure::of_what_stands)
    }

    /// Makes sure that the controller runs. An idle one may be clearing its requirement at the same time.
    pub(super) async fn declare(&self, site: &Specification) -> Result<(), Failure> {
        let (client, job) = (&self.context.client, self.name.controller());
        // A new image may not start. The controller moves to it once its version is stable.
        let running = self.cluster.as_ref().and_then(Cluster::application).filter(|known| !known.is_idle());
        let stable = self.specification(running.map_or(0, |known| known.stable_version)).await?;
        let site =
            stable.as_ref().filter(|stable| stable.field("image") != site.field("image")).unwrap_or(site);

        let mut declared = Ok(());
        for _ in 0..DECLARATIONS_MAX {
            let version = client.job(&job).await?.requirements_version.next();
            let declaration = Declaration::new(version, vec![requirement(site)]);
            declared = client.declare(&job, &declaration).await.map(drop);
            let refusal = declared.as_ref().err().and_then(ClientError::code);
            if !matches!(refusal, Some(ProblemCode::StaleVersion | ProblemCode::VersionReused)) {
                break;
            }
        }
        declared.map_err(Failure::of_what_stands)
    }
}

/// With `if_version`, writes only if the record has that version.
pub(super) async fn write_to_inbox(
    client: &Client,
    name: &ClusterName,
    queue: Option<QueueName>,
    key: &str,
    value: String,
    if_version: Option<u64>,
) -> Result<(), ClientError> {
    let mut campaign = Campaign::new("shared", INBOX_LEASE);
    campaign.queue = queue;
    let term = client.campaign(&name.inbox(), &campaign).await?.term;
    let mut put = PutRecord::new(term, value);
    put.if_version = if_version;
    client.put_record(&name.inbox(), key, &put).await.map(drop)
}

fn queue_of(site: &Specification) -> Option<QueueName> {
    QueueName::new(site.field("queue")?).ok()
}

fn requirement(site: &Specification) -> RequirementSpec {
    let options = site.options().into_iter();
    let own = options.filter(|(key, _)| OWN_OPTIONS.iter().any(|start| key.starts_with(start)));
    let mut launch = site.jobmanagers.launch.clone();
    if let Some(launch) = &mut launch {
        launch.args = vec!["controller".to_owned()];
        launch.args.extend(own.map(|(key, value)| format!("{key}={value}")));
    }
    let label = flink::name(VERSION_LABEL);
    let mut spec = site.jobmanagers.clone();
    spec.name = RequirementName::new("controller").expect("the name is valid");
    // It is nearly idle, and a part of a core would leave the rest too small for a TaskManager.
    spec.profile = Some(flink::profile(CpuCores::default(), MEMORY));
    spec.desired = 1;
    let has_flink = Constraint::Label { label, op: LabelOperator::Exists, values: Vec::new() };
    spec.constraints = if spec.image.is_some() { Vec::new() } else { vec![has_flink] };
    // It fetches the files of a version when it needs them, and so starts without the store.
    spec.dir_id = None;
    spec.launch = launch;
    spec.migrate = Some(Migrate::new(1, DurationText { ms: 5000 }));
    spec
}
