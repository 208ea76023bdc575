//! The records that the Flink plug-in writes, and the status of a Flink cluster that they give.
//!
//! Any client can write a record, so a malformed one counts as absent. Times are Unix milliseconds.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::workload::work_files::StoredDir;

/// The start of the keys of a controller's savepoints.
pub const SAVEPOINT_PREFIX: &str = "savepoint.";
/// A launch with private files sets it, so that an agent or plug-in that cannot provide them refuses it.
pub const FILES_VARIABLE: &str = "SLOTKEEPER_FLINK_FILES";
/// A launch with TLS sets it, so that an agent of 0.7.0 refuses that launch instead of opening its ports.
pub const TLS_VARIABLE: &str = "SLOTKEEPER_FLINK_TLS";
/// The record of a cluster's inbox that holds the key of its ports. Only those who may write it can read it.
pub const KEY_RECORD: &str = "tls-key";

/// Whether `text` can name a cluster. It has no dot, so the ids that are built from it are unambiguous.
pub fn is_cluster_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    (1..=64).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// A Flink cluster.
#[derive(Debug, Serialize, ToSchema)]
pub struct FlinkStatus {
    /// The cluster's name.
    pub name: String,
    /// The state of its JobManagers.
    pub state: FlinkState,
    /// Flink's final status: `SUCCEEDED`, `FAILED`, `CANCELED` or `UNKNOWN`.
    pub result: Option<String>,
    /// `session`, `application`, or `standalone` for a Flink that only uses the HA services.
    pub mode: Option<String>,
    /// The version of Flink.
    pub flink_version: Option<String>,
    /// Flink's `high-availability.cluster-id`, which names the cluster's folder in the storage directory.
    pub cluster_id: Option<String>,
    /// The address of the leading JobManager.
    pub web_ui: Option<String>,
    /// Whether that address refuses callers without the cluster's key. `slotkeeper flink ui` opens it.
    pub web_ui_needs_key: bool,
    /// At most 20 jobs, first those with an exception.
    pub jobs: Vec<FlinkJob>,
    /// The exception that has ended the application, or lately a JobManager.
    pub error: Option<String>,
    /// The state from which an application would resume.
    pub restore: Option<FlinkRestorePoint>,
    /// Null unless `flink apply` has started it.
    pub application: Option<FlinkApplication>,
    /// False once the leader is known to have a plug-in that leaves `jobs` empty.
    #[serde(skip)]
    pub may_report_jobs: bool,
    /// Whether the present leader has described the cluster. Until then the description may be outdated.
    #[serde(skip)]
    pub is_described: bool,
}

/// The state of a cluster's JobManagers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FlinkState {
    /// They are declared, but none serves as the leader yet.
    Starting,
    /// One of them leads.
    Running,
    /// Flink has ended the cluster itself, as it does after an application.
    Ended,
    /// There are none, but the recovery data is kept.
    Stopped,
}

/// One job of a Flink cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FlinkJob {
    /// Flink's job id.
    pub id: String,
    /// The name that the program gave it.
    pub name: String,
    /// `starting`, `waiting`, `running`, `restarting`, `finished`, `canceled` or `failed`.
    pub state: String,
    /// Why the job is restarting or has failed: the first exception since it last ran well.
    pub error: Option<String>,
    /// That exception, also while the job runs for a short time between two failures.
    pub first_error: Option<String>,
    /// The restarts after an exception or the loss of a TaskManager.
    #[serde(default)]
    pub restarts: u64,
    /// The highest parallelism of its vertices.
    pub parallelism: Option<i64>,
    /// When it was submitted, in Unix milliseconds.
    pub started_at: Option<u64>,
    /// Its newest exception, also once it runs again.
    pub last_error: Option<String>,
    /// When that was thrown, in Unix milliseconds.
    pub last_error_at: Option<u64>,
    /// When its newest checkpoint completed, in Unix milliseconds.
    pub checkpoint_at: Option<u64>,
    /// Null for a job without periodic checkpoints.
    pub checkpoint_interval_ms: Option<u64>,
    /// Whether it runs in batch mode.
    #[serde(default)]
    pub batch: bool,
}

/// An application's newest checkpoint, or the savepoint with which it stopped.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FlinkRestorePoint {
    /// Its folder.
    pub path: String,
    /// Whether a job that `flink up` resumes from it deletes it, once it has a newer checkpoint.
    pub claim: bool,
}

/// What the controller of an application of `flink apply` reports.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FlinkApplication {
    /// `preparing`, `saving`, `switching`, `starting`, `running`, `suspended`, `finished` or `failed`.
    pub phase: String,
    /// The version that runs, or that ran last.
    pub version: u32,
    /// The version to which a failed upgrade returns, or 0.
    pub stable_version: u32,
    /// The number of the newest request that the controller has taken.
    pub request: u64,
    /// The number of the newest request that it has completed.
    pub answered: u64,
    /// Why the newest request, or the application, has failed. The first line has the first cause.
    pub error: Option<String>,
    /// What went otherwise than requested, one line for each.
    pub warning: Option<String>,
    /// When the controller starts the failed application again, in Unix milliseconds.
    pub restart_at: Option<u64>,
    /// What the controller cannot do at present, such as deleting old state; one line for each.
    pub problem: Option<String>,
    /// The newest commit that a sink has given up. Its output is lost.
    pub lost_commit: Option<FlinkFailedCommit>,
    /// The newest commit that a sink has given up while it restored. It may have succeeded before.
    pub unconfirmed_commit: Option<FlinkFailedCommit>,
    /// Says which keys of the file the controller knows.
    #[serde(skip_serializing)]
    pub revision: u32,
    /// The last 20 versions, oldest first.
    pub history: Vec<FlinkVersion>,
    /// The kept savepoints and the last failed ones, oldest first.
    pub savepoints: Vec<FlinkSavepoint>,
    /// Null until the autoscaler has run.
    pub scaling: Option<FlinkScaling>,
}

/// A commit that has failed without restarting the job.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FlinkFailedCommit {
    /// Its time in Unix milliseconds.
    pub at: u64,
    /// The name of the sink's operator.
    pub sink: String,
}

/// One process, in the form of Prometheus's HTTP discovery.
#[derive(Debug, Serialize, ToSchema)]
pub struct PrometheusTarget {
    /// The host and port of its metrics.
    pub targets: Vec<String>,
    /// `application`, `role`, `queue` and `allocation`.
    pub labels: BTreeMap<String, String>,
}

/// One version of an application.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FlinkVersion {
    /// Counted from 1.
    pub number: u32,
    /// When it was requested, in Unix milliseconds.
    pub at: u64,
    /// What differs from the version before.
    pub change: String,
    /// `pending`, `deploying`, `stable`, `rolled_back`, `failed` or `superseded`.
    pub outcome: String,
    /// The savepoint or checkpoint that it started from.
    pub from: Option<String>,
    /// The state that a rollback to it starts from. Null for the application's newest state.
    pub rollback_from: Option<String>,
    /// Why it failed.
    pub error: Option<String>,
}

/// A savepoint. It is under way until it has a path or an error.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FlinkSavepoint {
    /// `manual`, `periodic`, `upgrade` or `suspend`.
    pub kind: String,
    /// The version that took it.
    pub version: u32,
    /// When it began, in Unix milliseconds.
    pub at: u64,
    /// Its folder.
    pub path: Option<String>,
    /// Why it failed.
    pub error: Option<String>,
}

/// What the job autoscaler reports.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FlinkScaling {
    /// What it sees or waits for.
    pub status: String,
    /// The last 20 decisions, oldest first.
    pub decisions: Vec<FlinkDecision>,
}

/// One decision of the job autoscaler.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FlinkDecision {
    /// Its time in Unix milliseconds.
    pub at: u64,
    /// False for advice.
    pub applied: bool,
    /// The cause in words.
    pub reason: String,
    /// The vertices that it changes.
    pub vertices: Vec<FlinkVertexChange>,
}

/// A vertex's new parallelism.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FlinkVertexChange {
    /// Flink's vertex id.
    pub id: String,
    /// The names of its operators.
    pub name: String,
    /// The parallelism before.
    pub from: u32,
    /// The parallelism after.
    pub to: u32,
    /// The rates that give it.
    pub reason: String,
}

/// The record `cluster`.
#[derive(Deserialize)]
struct Description {
    id: String,
    mode: String,
    version: String,
    /// The plug-in of 0.2.0 writes no record `status`.
    #[serde(default)]
    reports_status: bool,
    #[serde(default)]
    web_ui_needs_key: bool,
}

/// The record `result`.
#[derive(Deserialize)]
struct FinalResult {
    status: String,
    #[serde(default)]
    diagnostics: String,
}

/// The record `status`.
#[derive(Deserialize)]
struct Jobs {
    term: u64,
    jobs: Vec<FlinkJob>,
}

/// The election `flink.NAME` and the job `flink.NAME.jobmanagers`.
#[derive(Debug, Clone, Copy)]
pub struct JobManagers {
    pub term: u64,
    pub has_leader: bool,
    /// Whether the job is running.
    pub are_declared: bool,
}

impl FlinkStatus {
    /// `record` looks up a value of the election `flink.NAME`.
    pub fn of<'a>(
        name: &str,
        managers: JobManagers,
        record: impl Fn(&str) -> Option<&'a str>,
        application: Option<FlinkApplication>,
    ) -> Self {
        let description: Option<Description> = json(record("cluster"));
        let result: Option<FinalResult> = json(record("result"));
        let address = |key| address_in_term(record(key)?, managers.term);
        let web_ui = address("leader.dispatcher").and(address("leader.rest")).filter(|_| result.is_none());
        let state = match (&result, web_ui) {
            (Some(_), _) => FlinkState::Ended,
            (None, Some(_)) => FlinkState::Running,
            (None, None) if application.as_ref().is_some_and(FlinkApplication::is_idle) => {
                FlinkState::Stopped
            }
            (None, None) if managers.are_declared || managers.has_leader => FlinkState::Starting,
            (None, None) => FlinkState::Stopped,
        };
        let mode = match (&application, &description) {
            (Some(_), _) => Some("application"),
            (None, Some(known)) => Some(known.mode.as_str()),
            (None, None) => (!managers.are_declared).then_some("standalone"),
        };
        let jobs =
            json::<Jobs>(record("status")).filter(|jobs| jobs.term == managers.term || result.is_some());
        let error = result.as_ref().map_or(record("failure"), |result| Some(result.diagnostics.as_str()));
        // The leader writes its description before it publishes this address.
        let is_described = address("leader.resourcemanager").is_some();
        Self {
            name: name.to_owned(),
            state,
            error: error.filter(|text| !text.is_empty()).map(str::to_owned),
            result: result.map(|result| result.status),
            mode: mode.map(str::to_owned),
            is_described,
            may_report_jobs: !is_described || description.as_ref().is_some_and(|known| known.reports_status),
            web_ui_needs_key: description.as_ref().is_some_and(|known| known.web_ui_needs_key),
            flink_version: description.as_ref().map(|known| known.version.clone()),
            cluster_id: description.map(|known| known.id),
            web_ui: web_ui.filter(|address| is_web_address(address)).map(str::to_owned),
            jobs: jobs.map(|jobs| jobs.jobs).unwrap_or_default(),
            restore: json(record("restore")),
            application,
        }
    }
}

impl FlinkApplication {
    /// Reads keys and values of the election `flink.NAME.controller`.
    pub fn of<'a>(records: impl IntoIterator<Item = (&'a str, &'a str)>) -> Option<Self> {
        let (mut state, mut scaling, mut savepoints) = (None, None, Vec::<FlinkSavepoint>::new());
        for (key, value) in records {
            match key {
                "state" => state = json::<Self>(Some(value)),
                "scaling" => scaling = json(Some(value)),
                _ if key.starts_with(SAVEPOINT_PREFIX) => {
                    savepoints.extend(json::<FlinkSavepoint>(Some(value)))
                }
                _ => {}
            }
        }
        savepoints.sort_by_key(|savepoint| savepoint.at);
        Some(Self { savepoints, scaling, ..state? })
    }

    /// Whether it has no Flink process.
    pub fn is_idle(&self) -> bool {
        matches!(self.phase.as_str(), "suspended" | "finished" | "failed")
    }
}

fn json<T: DeserializeOwned>(value: Option<&str>) -> Option<T> {
    serde_json::from_str(value?).ok()
}

/// Whether `text` is only an HTTP scheme, a host and a port, and so is safe in a link or a header.
fn is_web_address(text: &str) -> bool {
    text.strip_prefix("http://").or_else(|| text.strip_prefix("https://")).is_some_and(is_host_and_port)
}

pub fn is_host_and_port(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-:[]".contains(&byte);
    (1..=260).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// The stored folder of the version, or of the request for one, that a record of `flink.*` holds.
pub fn dir_in_record(key: &str, value: &str) -> Option<StoredDir> {
    let pointer = match key {
        "request" => "/specification/jobmanagers",
        _ if key.starts_with("version.") => "/jobmanagers",
        _ => return None,
    };
    let record: serde_json::Value = json(Some(value))?;
    let requirement = record.pointer(pointer)?;

    let mut arguments = requirement["launch"]["args"].as_array()?.iter();
    let queue = arguments.find_map(|word| word.as_str()?.strip_prefix("slotkeeper.queue="))?;
    Some(StoredDir { queue: queue.parse().ok()?, id: requirement["dir_id"].as_str()?.parse().ok()? })
}

/// A leader record is a session id and an address. The id's upper half is the term, which tells a dead
/// leader's record from a current one.
fn address_in_term(value: &str, term: u64) -> Option<&str> {
    let (session, address) = value.split_once(' ')?;
    (Uuid::parse_str(session).ok()?.as_u64_pair().0 == term).then_some(address)
}
