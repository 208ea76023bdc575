//! JSON types for services, and for the replicas of any launched requirement.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::launch::Exit;
use crate::ids::{AllocationId, Epoch, JobId, RequirementName, Revision, TaskManagerId};
use crate::objects::object_only;
use crate::tolerant::{self, Fallback};
use crate::units::{DurationText, Timestamp};

/// Replicas that one answer, or `jobs get`, lists.
pub const REPLICAS_LISTED_MAX: usize = 1_000;

/// The port of a service's replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "NumberOrText", into = "NumberOrText")]
pub enum Port {
    /// The cluster chooses one for each replica.
    Auto,
    Fixed(u16),
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "a port is `auto`, or a number from 1 to 65535")]
enum NumberOrText {
    Number(i64),
    Text(String),
}

/// A text that names no port.
#[derive(Debug, thiserror::Error)]
#[error("a port is `auto`, or a number from 1 to 65535")]
pub struct InvalidPort;

impl FromStr for Port {
    type Err = InvalidPort;

    fn from_str(text: &str) -> Result<Self, InvalidPort> {
        match text.parse() {
            Ok(number @ 1..) => Ok(Self::Fixed(number)),
            _ if text == "auto" => Ok(Self::Auto),
            _ => Err(InvalidPort),
        }
    }
}

impl TryFrom<NumberOrText> for Port {
    type Error = InvalidPort;

    fn try_from(given: NumberOrText) -> Result<Self, InvalidPort> {
        match given {
            NumberOrText::Number(number) => number.to_string().parse(),
            NumberOrText::Text(text) => text.parse(),
        }
    }
}

impl From<Port> for NumberOrText {
    fn from(port: Port) -> Self {
        match port {
            Port::Auto => Self::Text("auto".to_owned()),
            Port::Fixed(number) => Self::Number(number.into()),
        }
    }
}

pub(crate) fn port_schema() -> utoipa::openapi::schema::OneOfBuilder {
    use utoipa::openapi::schema::{ObjectBuilder, OneOfBuilder, Type};

    OneOfBuilder::new()
        .description(Some("The port of each replica, which the process finds in `PORT`."))
        .item(ObjectBuilder::new().schema_type(Type::String).enum_values(Some(["auto"])))
        .item(ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(1)).maximum(Some(65_535)))
        .item(ObjectBuilder::new().schema_type(Type::Null))
}

/// How an agent checks a replica. Without `http` and `command`, it opens a TCP connection to the port.
/// A replica without a port is ready when its process has run for three seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schema(example = json!({"http": "/health"}))]
pub struct HealthCheck {
    /// A path whose `GET` must give a status from 200 to 399.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 2_048)]
    pub http: Option<String>,
    /// A command that runs in the replica's slot, and must exit with status 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_items = 1, max_items = 1_024)]
    pub command: Option<Vec<String>>,
    /// The time from the start of the process until the first passed check; at most 24 h.
    #[schema(value_type = String)]
    pub start_within: DurationText,
    /// The time that one check may take; at most 10 minutes.
    #[schema(value_type = String)]
    pub timeout: DurationText,
}

object_only! { HealthCheck }

impl Default for HealthCheck {
    fn default() -> Self {
        Self {
            http: None,
            command: None,
            start_within: DurationText { ms: 600_000 },
            timeout: DurationText { ms: 2_500 },
        }
    }
}

/// Where a replica takes requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Endpoint {
    /// The replica's allocation.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// The name or the IP address of its machine.
    pub host: String,
    /// Its port.
    pub port: u16,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// The replicas of a service that are ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Endpoints {
    /// The oldest first.
    pub items: Vec<Endpoint>,
    /// The list has not changed since this revision.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// Whether the server that answers hears no leader, so that the list may be out of date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last_known: bool,
}

/// How far a job's replicas are from their declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReplicasStatus {
    /// All replicas are ready, reachable, not stopping, and of the current version.
    Serving,
    /// Some replicas are missing or not ready.
    Incomplete,
    /// Replicas are being replaced in turn.
    Updating,
    /// A replica of a new service has failed, and none has ever been ready.
    NeverReady,
    /// A replica has failed four times in a row.
    CrashLoop,
    /// A replacement of a plain requirement has ended, so no further move begins.
    Halted,
    /// The last update has failed, and the earlier version serves.
    RolledBack,
}

impl Fallback for ReplicasStatus {
    const FALLBACK: Self = Self::Incomplete;
}

impl ReplicasStatus {
    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Incomplete => "incomplete",
            Self::Updating => "updating",
            Self::NeverReady => "never_ready",
            Self::CrashLoop => "crash_loop",
            Self::Halted => "halted",
            Self::RolledBack => "rolled_back",
        }
    }
}

/// The slots of a job's requirements, and the progress of their update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Replicas {
    /// The job's id.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// With several requirements, the worst.
    #[serde(deserialize_with = "tolerant::value")]
    pub status: ReplicasStatus,
    /// Set if waiting does not help: what has failed, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The end of the standard error of the process that has failed. Only those who may read the job's
    /// files get it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stderr_tail: Option<String>,
    /// The current version of a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The replicas that the job wants.
    pub desired: u64,
    /// Those that are ready and of the current version.
    pub serving: u64,
    /// Those that are ready, and that an update or a restart is going to replace.
    pub outdated: u64,
    /// The first 1,000 replicas of launched requirements, also those that wait for their restart.
    pub items: Vec<Replica>,
}

/// One replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Replica {
    /// Its requirement.
    #[schema(value_type = String)]
    pub requirement: RequirementName,
    /// Null while it waits for its restart.
    #[schema(value_type = Option<uuid::Uuid>)]
    pub allocation_id: Option<AllocationId>,
    /// Its machine.
    #[schema(value_type = Option<String>)]
    pub task_manager_id: Option<TaskManagerId>,
    /// Its address, as `HOST:PORT`.
    pub endpoint: Option<String>,
    /// The version that it runs.
    pub version: Option<u64>,
    /// `serving`, `outdated`, `starting`, `unhealthy`, `unreachable`, `stopping` or `waiting`.
    pub health: String,
    /// Why its check fails.
    pub problem: Option<String>,
    /// How many replicas before it have ended without being asked to.
    pub restarts: u32,
    /// How the last of them ended.
    pub last_end: Option<String>,
    /// The exit of that process, without its output.
    pub last_exit: Option<Exit>,
    /// While it waits: the end of its backoff.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub restarts_at: Option<Timestamp>,
}

/// Changes the number of a service's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Scale {
    /// It holds until a file with another number than the last one is submitted.
    #[schema(maximum = 10_000)]
    pub replicas: u32,
}

/// What the checks of an agent have shown since its last report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckReport {
    /// The epoch of the registration.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// One for each replica whose health has changed.
    #[schema(max_items = 10_000)]
    pub checks: Vec<CheckOutcome>,
}

/// The health of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckOutcome {
    /// The replica.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// Why its check fails; missing if it passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Whether `start_within` is over without a passed check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overdue: bool,
}
