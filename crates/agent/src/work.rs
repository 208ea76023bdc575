//! The immutable description of one slot's work, as passed to hooks, and the reasons for stopping it.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize as _, Serialize};
use slotkeeper_api::capacity::devices::DeviceShare;
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::framework::allocations::{Allocation, AllocationState};
use slotkeeper_api::units::{DurationText, Timestamp};
use slotkeeper_api::workload::batches::Task;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::services::{Endpoint, HealthCheck};
use slotkeeper_api::workload::stop::StopNotice;
use uuid::Uuid;

/// The kind of device that `CUDA_VISIBLE_DEVICES` names.
pub(crate) const GPU: &str = "gpu";
/// The member that an agent with GPUs adds to the document of work that has none.
const HIDES_GPUS: &str = "hides_gpus";
/// The most time between a grant and its start. With more, this machine's clock differs from the servers'.
const START_DELAY_MAX: Duration = Duration::from_secs(60);

/// One allocation that this TaskManager should run.
#[derive(Debug, Clone, PartialEq)]
pub struct Work {
    /// The allocation.
    pub allocation_id: Uuid,
    /// The job.
    pub job_id: String,
    /// The index of the slot.
    pub slot_index: u32,
    /// The fencing token of the grant. The slot refuses lower ones.
    pub fencing_token: u64,
    /// What the slot has.
    pub profile: Profile,
    /// Whether the cluster has noted already that it runs.
    pub confirmed: bool,
    /// The allocation as the API shows it.
    pub document: Arc<serde_json::Value>,
}

/// What can change about the end of a running task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StopTerms {
    pub(crate) notice: Option<StopNotice>,
    pub(crate) time_limit: Option<Duration>,
}

/// The time limit of the task of an allocation, as the API shows that.
pub(crate) fn time_limit_of(allocation: &serde_json::Value) -> Option<Duration> {
    let limit = DurationText::deserialize(allocation.get("task")?.get("max_duration")?).ok()?;
    Some(Duration::from_millis(limit.ms))
}

impl Work {
    /// The process that the job asks for, if any.
    pub(crate) fn launch(&self) -> Option<Launch> {
        Launch::deserialize(self.document.get("launch")?).ok()
    }

    /// Equal for the work that may share a Unix user. A leader of release 0.7 names no owner, and
    /// each job then counts as one.
    pub(crate) fn owner(&self) -> String {
        let named = self.document.get("owner_key").and_then(serde_json::Value::as_str);
        named.map_or_else(|| format!("job {}", self.job_id), str::to_owned)
    }

    /// Equal for the work with a set-up that was submitted together.
    pub(crate) fn submission(&self) -> String {
        format!("{} {}", self.job_id, self.document["submission_key"])
    }

    pub(crate) fn task(&self) -> Option<Task> {
        serde::Deserialize::deserialize(self.document.get("task")?).ok()
    }

    /// The input files of a task or of a replica.
    pub(crate) fn files_id(&self) -> Option<String> {
        let holder = self.document.get("task").unwrap_or(&self.document);
        holder.get("files_id")?.as_str().map(str::to_owned)
    }

    /// The address of a service's replica.
    pub(crate) fn endpoint(&self) -> Option<Endpoint> {
        Endpoint::deserialize(self.document.get("endpoint")?).ok()
    }

    pub(crate) fn health_check(&self) -> Option<HealthCheck> {
        // A task has none, and many tasks start in a second.
        if self.document.get("task").is_some() { None } else { self.launch()?.terms().health_check() }
    }

    /// Whether the cluster may start its replacement while it still runs.
    pub(crate) fn may_run_twice(&self) -> bool {
        self.document["on_disconnect"]["replace"] == true
    }

    /// Whether it is a task of a batch, and not of a gang, whose ranks have a port in common.
    pub(crate) fn is_independent_task(&self) -> bool {
        let task = &self.document["task"];
        task["batch"] == true && task["master_port"].is_null()
    }

    /// `None` for most work, which has no notice and no time limit.
    pub(crate) fn stop_terms(&self) -> Option<StopTerms> {
        let task = self.document.get("task")?;
        let notice = task.get("notice").and_then(|notice| StopNotice::deserialize(notice).ok());
        let terms = StopTerms { notice, time_limit: time_limit_of(&self.document) };
        (terms != StopTerms::default()).then_some(terms)
    }

    /// The variables of `torch.distributed`. A job or a launcher may set its own.
    pub(crate) fn rank_variables(&self) -> Vec<(String, String)> {
        let Some(Task { index, count, master_addr: Some(host), master_port: Some(port), .. }) = self.task()
        else {
            return Vec::new();
        };
        let mut variables = vec![
            ("RANK", index.to_string()),
            // Each task is a node of its own, because it sees only the devices of its slot.
            ("NODE_RANK", index.to_string()),
            // Without it, each task of Lightning trains alone and succeeds.
            ("PL_TRAINER_NUM_NODES", count.to_string()),
            ("WORLD_SIZE", count.to_string()),
            ("MASTER_ADDR", host),
            ("MASTER_PORT", port.to_string()),
        ];
        // With it, frameworks assume that a process for each GPU has been started, and start none themselves.
        if self.gpus().len() <= 1 {
            variables.push(("LOCAL_RANK", "0".to_owned()));
        }
        variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Refuses rank 0 if another program has its port. The next attempt gets another one.
    pub(crate) fn check_master_port(&self) -> Result<(), String> {
        let port =
            self.task().filter(|task| task.index == 0 && task.count > 1).and_then(|task| task.master_port);
        let Some(port) = port else { return Ok(()) };
        match std::net::TcpListener::bind((std::net::Ipv4Addr::UNSPECIFIED, port)) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                Err(format!("another program listens on MASTER_PORT {port}"))
            }
            _ => Ok(()),
        }
    }

    /// Libraries would otherwise start a thread for each core of the machine. A job or a launcher may set its
    /// own.
    pub(crate) fn thread_count(&self) -> Option<(String, String)> {
        let millis = self.profile.cpu_cores.millis;
        (millis > 0).then(|| ("OMP_NUM_THREADS".to_owned(), (millis / 1000).max(1).to_string()))
    }

    /// The time from `now` until the time limit of a task.
    pub(crate) fn time_left(&self, now: SystemTime) -> Option<Duration> {
        let limit = time_limit_of(&self.document)?;
        let ends_at = self.document.get("revoke_at").and_then(|at| Timestamp::deserialize(at).ok());
        let by_clock = ends_at.and_then(|at| {
            SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(at.unix_ms))?.duration_since(now).ok()
        });
        Some(
            by_clock
                .filter(|left| (limit.saturating_sub(START_DELAY_MAX)..limit).contains(left))
                .unwrap_or(limit),
        )
    }

    /// How long the work may go on beyond the lease.
    pub(crate) fn keep_for(&self) -> Duration {
        let keep_for = self.document.pointer("/on_disconnect/keep_for").and_then(serde_json::Value::as_str);
        Duration::from_millis(
            keep_for.and_then(|text| DurationText::parse(text).ok()).map_or(0, |parsed| parsed.ms),
        )
    }

    pub(crate) fn is_launched(&self) -> bool {
        self.document.get("launch").is_some()
    }

    /// The devices of the slot.
    pub fn devices(&self) -> Vec<DeviceShare> {
        self.document
            .get("devices")
            .and_then(|devices| serde::Deserialize::deserialize(devices).ok())
            .unwrap_or_default()
    }

    fn gpus(&self) -> Vec<String> {
        self.devices()
            .iter()
            .filter(|share| share.kind.as_str() == GPU)
            .map(|share| share.id.to_string())
            .collect()
    }

    /// How CUDA numbers the GPUs: as for the agent, or else as `nvidia-smi` does. A launcher can override it.
    pub(crate) fn device_order(&self) -> Option<(String, String)> {
        const NAME: &str = "CUDA_DEVICE_ORDER";
        let order = || std::env::var(NAME).unwrap_or_else(|_| "PCI_BUS_ID".to_owned());
        (!self.gpus().is_empty()).then(|| (NAME.to_owned(), order()))
    }

    /// Marks work without a GPU on a machine that has some. CUDA would otherwise show it all of them.
    pub(crate) fn hide_gpus(&mut self) {
        if self.gpus().is_empty()
            && let Some(members) = Arc::make_mut(&mut self.document).as_object_mut()
        {
            members.insert(HIDES_GPUS.to_owned(), true.into());
        }
    }

    /// The variables that describe this work to a hook or a launched process.
    pub(crate) fn variables(&self, task_manager_id: &str, reason: &str) -> Vec<(&'static str, String)> {
        let mut variables = vec![
            ("SLOTKEEPER_ALLOCATION_ID", self.allocation_id.to_string()),
            ("SLOTKEEPER_JOB_ID", self.job_id.clone()),
            ("SLOTKEEPER_SLOT_INDEX", self.slot_index.to_string()),
            ("SLOTKEEPER_FENCING_TOKEN", self.fencing_token.to_string()),
            ("SLOTKEEPER_PROFILE", serde_json::to_string(&self.profile).unwrap_or_default()),
            ("SLOTKEEPER_TASK_MANAGER_ID", task_manager_id.to_owned()),
            ("SLOTKEEPER_REASON", reason.to_owned()),
            ("SLOTKEEPER_DEVICES", serde_json::to_string(&self.devices()).unwrap_or_default()),
        ];
        if let Some(task) = self.task() {
            variables.extend(task.variables());
            variables.extend(task.run_at.map(|date| ("SLOTKEEPER_RUN_AT", date)));
        }
        variables.extend(self.endpoint().map(|endpoint| ("PORT", endpoint.port.to_string())));
        let gpus = self.gpus();
        if !gpus.is_empty() || self.document.get(HIDES_GPUS).is_some() {
            variables.push(("CUDA_VISIBLE_DEVICES", gpus.join(",")));
        }
        variables
    }
}

impl From<&Allocation> for Work {
    fn from(allocation: &Allocation) -> Self {
        Self {
            allocation_id: allocation.allocation_id.0,
            job_id: allocation.job_id.to_string(),
            slot_index: allocation.slot_index,
            fencing_token: allocation.fencing_token.0,
            profile: allocation.profile.clone(),
            confirmed: allocation.state == AllocationState::Active,
            document: Arc::new(serde_json::to_value(allocation).expect("a shape of the API is always JSON")),
        }
    }
}

/// Why the work of a slot is stopped. The names are part of the contract with hooks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    /// The cluster no longer wants it here.
    Withdrawn,
    /// The start hook failed; this clears away what it may have left.
    StartFailed,
    /// No heartbeat was answered in time, so the cluster may grant the slot again.
    LeaseExpired,
    /// The TaskManager ends.
    Leaving,
}

impl StopReason {
    /// The name that hooks and logs show.
    pub fn code(self) -> &'static str {
        match self {
            Self::Withdrawn => "withdrawn",
            Self::StartFailed => "start_failed",
            Self::LeaseExpired => "lease_expired",
            Self::Leaving => "leaving",
        }
    }
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}
