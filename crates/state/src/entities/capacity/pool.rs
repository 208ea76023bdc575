//! Pools, and the workers that providers run for them.
//!
//! A worker is in the state before its provider is called, and stays until the provider has ended it. Its id
//! is never reused, and is also the id of its TaskManager.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::devices::{Device, DeviceDemand, DeviceRoom};
use super::resources::ResourceProfile;
use super::task_manager::{Condition, Offer, TaskManager};
use crate::check::effective_profile;
use crate::collections::cow_map::CowMap;
use crate::entities::framework::constraint::{Constraint, Labels};
use crate::entities::ids::{ClusterId, LogicalTime, Name, PoolName, TaskManagerId};
use crate::{
    Capabilities, Epoch, Generation, KeptFor, QueueName, Revision, TaskManagerSession, WorkerStatus,
};

/// Pools (`pools`).
pub const POOLS_MAX: usize = 256;
/// Workers of all pools together.
pub const WORKERS_MAX: u32 = 20_000;
/// Steps of one pool's thresholds.
pub const THRESHOLD_STEPS_MAX: usize = 1_024;
/// The value of a template's label that stands for the id of each worker.
pub const WORKER_ID_VALUE: &str = "{worker_id}";
/// The `retry_at` of a paused pool. It is no field of its own, so that a backup of level 2 can be paused too.
const PAUSED: LogicalTime = LogicalTime(u64::MAX);

/// What each worker of a pool offers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Template {
    /// Its resources.
    pub offer: Offer,
    /// Its default slots.
    pub slots: u32,
    /// Its labels.
    pub labels: Labels,
    /// Its devices.
    pub devices: Vec<Device>,
    /// The queues that it is kept for; empty is all.
    #[serde(with = "crate::codec::level_3")]
    pub queues: BTreeSet<QueueName>,
}

impl Template {
    /// Whether a worker has enough devices for one slot of `demand`.
    pub fn has_devices(&self, demand: &DeviceDemand) -> bool {
        demand.is_empty() || DeviceRoom::of(&self.devices).is_large_enough(demand)
    }

    /// The TaskManager that the worker `id` is expected to register as.
    pub fn expected(&self, id: &TaskManagerId, launchers: BTreeSet<Name>, pool: &Pool) -> TaskManager {
        let mut kept_for = pool.kept_for(self);
        if pool.launchers.is_none() {
            // Only the first worker shows which images they take.
            kept_for.images = launchers.iter().map(|name| (name.clone(), crate::ImageRule::any())).collect();
        }
        let mut labels: Labels =
            self.labels_of(id).map(|(key, value)| (key.clone(), value.to_owned())).collect();
        if launchers.iter().any(|name| name.as_str() == crate::Launch::COMMAND_LAUNCHER) {
            let label = Name::new(crate::Launch::COMMAND_AGENT_LABEL).expect("the name is valid");
            labels.entry(label).or_insert_with(|| id.to_string());
        }

        let capabilities =
            Capabilities { launchers, kept_for, default_slots: Some(self.slots), ..Capabilities::default() };
        TaskManager {
            session: TaskManagerSession::new("expected").expect("the name is valid"),
            epoch: Epoch(0),
            address: Arc::default(),
            offer: self.offer.clone(),
            labels,
            condition: Condition::Active,
            returns_as: None,
            generation: Generation(0),
            slots: Default::default(),
            free: self.offer.total().unwrap_or_default(),
            registered_at: LogicalTime(0),
            registered_in: Revision(0),
            status: WorkerStatus {
                capabilities: Some(Arc::new(capabilities)),
                device_room: DeviceRoom::of(&self.devices),
                ..WorkerStatus::default()
            },
            launcher_rules: None,
            machine_health: None,
        }
    }

    /// Whether its workers have the labels that `constraint` needs. An agent adds its own name as a label.
    pub fn admits(&self, constraint: &Constraint) -> bool {
        match constraint {
            Constraint::TaskManager(_) => false,
            Constraint::SpreadBy { label, .. } if label.as_str() == crate::Launch::COMMAND_AGENT_LABEL => {
                true
            }
            _ => constraint.admits_labels(&self.labels),
        }
    }

    /// The labels of the worker `id`.
    pub fn labels_of<'a>(&'a self, id: &'a TaskManagerId) -> impl Iterator<Item = (&'a Name, &'a str)> {
        self.labels
            .iter()
            .map(|(key, value)| (key, if value == WORKER_ID_VALUE { id.as_str() } else { value }))
    }
}

/// When a pool with a given number of workers changes its size. The load is the slots that are held or waited
/// for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThresholdStep {
    /// One more worker starts at this load or above.
    pub start_at: u32,
    /// An idle worker stops below this load.
    pub stop_below: u32,
}

/// A scaling policy that replaces starting on demand.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Thresholds {
    /// By number of workers, from 0. Beyond the last step the pool scales on demand.
    pub steps: Vec<ThresholdStep>,
    /// Demand that has waited this long starts workers whatever the load is.
    pub wait_max_ms: u64,
}

/// What an operator sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolConfig {
    /// A provider of the servers' configuration.
    pub provider: Name,
    /// What each worker offers.
    pub template: Arc<Template>,
    /// Workers that run without demand.
    pub min: u32,
    /// Maximum number of workers, apart from those with a notice of loss.
    pub max: u32,
    /// Idle workers that are kept ready.
    pub spare: u32,
    /// How long a worker is idle before it stops.
    pub idle_timeout_ms: u64,
    /// How long a worker may take to register.
    pub start_timeout_ms: u64,
    /// The price of one worker for an hour, in millionths.
    pub cost_micros: u64,
    /// `None` starts workers on demand.
    pub thresholds: Option<Thresholds>,
}

/// One pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// Its configuration.
    pub config: Arc<PoolConfig>,
    /// The launchers of the last worker that registered; `None` before the first.
    pub launchers: Option<BTreeSet<Name>>,
    /// The queues that the last worker and its launchers were kept for.
    #[serde(with = "crate::codec::level_3")]
    pub last_kept_for: KeptFor,
    /// Failed attempts since a worker last registered.
    pub failures: u32,
    /// No worker starts before this time.
    pub retry_at: LogicalTime,
    /// When and why a worker last failed or was blocked.
    pub last_failure: Option<(LogicalTime, Arc<str>)>,
    /// Whether it goes with its last worker.
    pub is_deleted: bool,
    /// What the launchers of the last worker allow.
    #[serde(with = "crate::codec::moved_in_8")]
    pub launcher_rules: Option<Arc<crate::entities::workload::launchers::LauncherRules>>,
}

impl Pool {
    /// A pool as it is put.
    pub fn new(config: Arc<PoolConfig>) -> Self {
        Self {
            config,
            launchers: None,
            last_kept_for: KeptFor::default(),
            failures: 0,
            retry_at: LogicalTime::default(),
            last_failure: None,
            is_deleted: false,
            launcher_rules: None,
        }
    }

    /// The queues that a worker of `template` is expected to be kept for.
    pub fn kept_for(&self, template: &Template) -> KeptFor {
        KeptFor { pool: template.queues.clone(), ..self.last_kept_for.clone() }
    }

    /// Whether it comes from a backup, and has not been put since.
    pub fn is_paused(&self) -> bool {
        self.retry_at == PAUSED
    }

    /// Whether an empty worker of `template` would take such a slot. Unknown launchers are assumed to exist.
    pub fn can_serve(
        &self,
        template: &Template,
        profile: Option<&ResourceProfile>,
        constraints: &[Constraint],
        launcher: Option<&Name>,
    ) -> bool {
        effective_profile(&template.offer, profile).is_ok()
            && constraints.iter().all(|constraint| template.admits(constraint))
            && launcher.zip(self.launchers.as_ref()).is_none_or(|(wanted, known)| known.contains(wanted))
    }
}

/// The life of a worker. It only moves forwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WorkerPhase {
    /// Decided; the provider has not confirmed it.
    Requested,
    /// The provider has it, and it has not registered.
    Starting,
    /// It has registered.
    Running,
    /// It drains, and then the provider ends it.
    Stopping,
}

/// One worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    /// Its pool.
    pub pool: PoolName,
    /// The provider that runs it.
    pub provider: Name,
    /// The template that it was started with.
    pub template: Arc<Template>,
    /// Its phase.
    pub phase: WorkerPhase,
    /// When it was decided.
    pub requested_at: LogicalTime,
    /// Why it does not run yet, or why it stops.
    pub cause: Option<Arc<str>>,
    /// A replacement is not idle before the announced loss.
    pub needed_until: LogicalTime,
    /// Whether its loss was announced.
    pub has_notice: bool,
}

impl Worker {
    /// Whether its TaskManager has all that the template promises.
    pub(crate) fn matches(&self, id: &TaskManagerId, task_manager: &TaskManager) -> bool {
        let (promised, offered) = (&self.template.offer, &task_manager.offer);
        let has_label =
            |(key, value): (&Name, &str)| task_manager.labels.get(key).is_some_and(|own| own == value);
        self.template.labels_of(id).all(has_label)
            && self.template.slots <= offered.slots_max()
            && DeviceRoom::of(&self.template.devices)
                .total()
                .fits_within(&task_manager.status.device_room.total())
            && promised
                .total()
                .zip(offered.total())
                .is_some_and(|(promised, offered)| promised.fits_within(&offered))
    }
}

/// All pools and workers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pools {
    pub(crate) by_name: CowMap<PoolName, Pool>,
    pub(crate) workers: CowMap<TaskManagerId, Worker>,
    /// Set with the first pool. A recovered cluster keeps it, and so adopts the workers.
    pub(crate) mark: Option<ClusterId>,
    pub(crate) last_worker: u64,
}

impl Pools {
    /// The pools by name.
    pub fn all(&self) -> &CowMap<PoolName, Pool> {
        &self.by_name
    }

    /// The workers of all pools.
    pub fn workers(&self) -> &CowMap<TaskManagerId, Worker> {
        &self.workers
    }

    /// The workers of one pool.
    pub fn workers_of<'a>(
        &'a self,
        pool: &'a PoolName,
    ) -> impl Iterator<Item = (&'a TaskManagerId, &'a Worker)> {
        self.workers.iter().filter(move |(_, worker)| worker.pool == *pool)
    }

    /// How many more workers a pool may have.
    pub fn room(&self, name: &PoolName) -> u32 {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let Some(pool) = self.by_name.get(name).filter(|pool| !pool.is_deleted) else { return 0 };
        // A former provider may never answer again, and must not hold the pool at its maximum.
        let is_abandoned = |worker: &Worker| {
            worker.phase == WorkerPhase::Stopping && worker.provider != pool.config.provider
        };
        let own = count(
            self.workers_of(name).filter(|(_, worker)| !worker.has_notice && !is_abandoned(worker)).count(),
        );
        pool.config.max.saturating_sub(own).min(WORKERS_MAX.saturating_sub(count(self.workers.len())))
    }

    /// Whether the workers may belong to the cluster that a backup came from, so that none may start or stop.
    pub fn are_paused(&self) -> bool {
        self.by_name.values().any(Pool::is_paused)
    }

    /// Pauses the pools of a restored cluster. Without a pool, the cluster gives up the old mark instead.
    pub(crate) fn pause(&mut self, is_registered: impl Fn(&TaskManagerId) -> bool) {
        let names: Vec<_> = self.by_name.keys().cloned().collect();
        self.mark = self.mark.filter(|_| !names.is_empty());
        for name in names {
            self.by_name.get_mut(&name).expect("the name was just listed").retry_at = PAUSED;
        }
        // A first registration would reset `retry_at`.
        let starting = self
            .workers
            .iter()
            .filter(|(id, worker)| worker.phase < WorkerPhase::Running && !is_registered(id));
        for id in starting.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            let worker = self.workers.get_mut(&id).expect("the id was just listed");
            worker.phase = WorkerPhase::Stopping;
            worker.cause = Some("it had not registered at the time of the backup".into());
        }
    }

    /// A device of the worker `id` that an older worker on the same machine has, and that worker.
    pub fn taken_device(
        &self,
        id: &TaskManagerId,
        shares_machine: impl Fn(&Name) -> bool,
    ) -> Option<(&Device, &TaskManagerId)> {
        let own = self
            .workers
            .get(id)
            .filter(|own| !own.template.devices.is_empty() && shares_machine(&own.provider))?;
        self.workers.iter().filter(|(_, other)| shares_machine(&other.provider)).find_map(
            |(other_id, other)| {
                let device =
                    own.template.devices.iter().find(|device| other.template.devices.contains(device))?;
                (self.number_of(other_id) < self.number_of(id)).then_some((device, other_id))
            },
        )
    }

    /// What providers mark this cluster's workers with; `None` if it never had a pool.
    pub fn mark(&self) -> Option<ClusterId> {
        self.mark
    }

    /// The number of the newest worker.
    pub fn last_worker(&self) -> u64 {
        self.last_worker
    }

    pub(crate) fn id_prefix(&self) -> Option<String> {
        self.mark.map(|mark| format!("worker-{:08x}-", mark.0.as_fields().0))
    }

    /// The number in `id`, if it has the form of this cluster's workers.
    pub(crate) fn number_of(&self, id: &TaskManagerId) -> Option<u64> {
        id.as_str().strip_prefix(&self.id_prefix()?)?.parse().ok()
    }
}

/// Whether a worker with this TaskManager may be ended: it is drained or lost, so no work can start on it.
pub fn is_vacated(task_manager: Option<&TaskManager>) -> bool {
    task_manager.is_none_or(|known| matches!(known.condition, Condition::Drained | Condition::Lost { .. }))
}
