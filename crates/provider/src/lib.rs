//! Providers, which start, stop and list the workers of pools on an outside system.
//!
//! - Every call is idempotent by the worker's id, because the leader logs each intent before it calls a
//!   provider, and any leader may repeat any call.
//! - A provider keeps no state in memory. The outside system is its only record.
//!
//! `process`, `docker`, `kubernetes`, `yarn` and `webhook` are the kinds of providers.
//!
//! This crate may use `agent` and `base`. It is internal, so any release may change it.

mod docker;
mod input;
mod kubernetes;
mod message;
#[cfg(target_os = "linux")]
mod process;
mod users;
mod web;
mod webhook;
mod yarn;
mod yarn_master;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;

pub use self::users::AgentOptions;
pub use self::webhook::Webhook;

/// The kind of device that providers ask their systems for.
const GPU: &str = "gpu";

/// A worker to start. It is a `slotkeeper agent` that runs with the variables of `env`.
#[derive(Clone, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct WorkerSpec {
    /// Unique and never reused; a DNS label such as `worker-6f1c2d52-17`.
    pub worker_id: String,
    /// Its pool: a name of up to 128 characters, which need not be a valid label of the outside system.
    pub pool: String,
    /// Thousandths of a core; 0 if the template does not say.
    pub cpu_millis: u64,
    /// All memory; 0 if the template does not say.
    pub memory_bytes: u64,
    /// Named amounts, such as `nvidia.com/gpu`.
    pub extended_resources: BTreeMap<String, u64>,
    /// The ids of its devices by kind. The provider must give no other worker the same physical device.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub devices: BTreeMap<String, Vec<String>>,
    /// `SLOTKEEPER_ID`, `SLOTKEEPER_SERVERS`, `SLOTKEEPER_POOL_WORKER`, the template as the agent's
    /// variables, and in a secured cluster `SLOTKEEPER_TLS_CA_PEM` and the secret `SLOTKEEPER_TOKEN`.
    pub env: BTreeMap<String, String>,
}

impl std::fmt::Debug for WorkerSpec {
    /// Leaves out `env`, which may hold a token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WorkerSpec")
            .field("worker_id", &self.worker_id)
            .field("pool", &self.pool)
            .finish_non_exhaustive()
    }
}

impl WorkerSpec {
    /// A worker without resources or variables.
    pub fn new(worker_id: impl Into<String>, pool: impl Into<String>) -> Self {
        Self { worker_id: worker_id.into(), pool: pool.into(), ..Self::default() }
    }

    /// Sets the devices, and the variable with which the agent offers them.
    pub fn offer_devices(&mut self, devices: BTreeMap<String, Vec<String>>) {
        let offered: Vec<_> = devices.iter().map(|(kind, ids)| format!("{kind}={}", ids.join(","))).collect();
        if !offered.is_empty() {
            self.env.insert("SLOTKEEPER_OFFERED_DEVICES".to_owned(), offered.join(";"));
        }
        self.devices = devices;
    }

    fn gpus(&self) -> &[String] {
        self.devices.get(GPU).map_or(&[], Vec::as_slice)
    }

    /// This worker as a container sees it: CUDA numbers the GPUs of a container from 0. UUIDs stay.
    fn in_container(&self) -> Self {
        if self.gpus().iter().any(|id| id.parse::<u32>().is_ok()) {
            return self.with_any_gpus();
        }
        let mut worker = self.clone();
        worker.offer_devices(self.devices.clone());
        worker
    }

    /// This worker on a system that chooses the cards itself, so that no id of the template is valid there.
    fn with_any_gpus(&self) -> Self {
        let mut worker = self.clone();
        let mut devices = self.devices.clone();
        if !self.gpus().is_empty() {
            devices.insert(GPU.to_owned(), (0..self.gpus().len()).map(|index| index.to_string()).collect());
        }
        worker.offer_devices(devices);
        worker
    }
}

/// The cause of a `Blocked` worker that the outside system is ending, and whose work may still run.
pub const TERMINATING: &str = "it is terminating";

/// What the outside system says of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum InstanceState {
    /// It is starting or runs.
    Alive,
    /// It does not run yet, for a cause that may pass, such as `Unschedulable`.
    Blocked(String),
    /// It has ended or will never run, for this cause.
    Failed(String),
}

/// A failed call. The message is shown to operators, so it has the outside system's own words and no
/// credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ProviderError(pub String);

/// A provider's list, with the losses that the outside system has announced.
#[derive(Debug, Default)]
pub struct Inventory {
    /// As [`Provider::list`] returns them.
    pub workers: BTreeMap<String, InstanceState>,
    /// The time until the outside system ends a worker, by the worker's id.
    pub notices_ms: BTreeMap<String, u64>,
}

/// Reads a record, given the name of its election and its key.
pub type ReadRecord<'a> = dyn Fn(&str, &str) -> Option<Arc<str>> + 'a;

/// An outside system that runs workers. `cluster` is the mark of the calling cluster, a UUID.
///
/// The caller limits the time of each call, and may drop it at any point.
#[async_trait]
pub trait Provider: Send + Sync {
    /// Creates the worker with the mark, unless one with its id exists in any state. It need not wait until
    /// the worker runs.
    async fn start(&self, cluster: &str, worker: &WorkerSpec) -> Result<(), ProviderError>;

    /// Ends the worker and removes its record. An unknown worker is no error. A worker with another mark
    /// stays.
    async fn stop(&self, cluster: &str, worker_id: &str) -> Result<(), ProviderError>;

    /// Every worker that has the mark, by id. An ended worker is listed until it is stopped.
    async fn list(&self, cluster: &str) -> Result<BTreeMap<String, InstanceState>, ProviderError>;

    /// Whether all its workers run on the servers' machine. The leader then starts no worker with a device
    /// that another one has.
    fn shares_machine(&self) -> bool {
        false
    }

    /// Whether `start` may take the pool's whole `start_timeout`, for example to pull an image.
    fn starts_slowly(&self) -> bool {
        false
    }

    /// Whether its agents have a launcher, cannot switch users, and are told no shared user. On a cluster
    /// with tokens they would refuse to start, so the leader refuses its pools.
    fn lacks_work_user(&self) -> bool {
        false
    }

    /// Finds an outside system that keeps its address in the cluster. The leader does this before each call.
    fn locate(&self, _read: &ReadRecord<'_>) -> Result<(), ProviderError> {
        Ok(())
    }

    /// The leader calls this in place of `list`.
    async fn inventory(&self, cluster: &str) -> Result<Inventory, ProviderError> {
        Ok(Inventory { workers: self.list(cluster).await?, ..Inventory::default() })
    }
}

/// Makes a provider from the keys of its table in the configuration file. It makes no connection.
pub type Factory = Arc<dyn Fn(toml::Table) -> Result<Arc<dyn Provider>, ProviderError> + Send + Sync>;

/// The kinds of providers by name.
#[derive(Clone)]
pub struct Kinds(BTreeMap<&'static str, Factory>);

impl Default for Kinds {
    /// The kinds that come with the program.
    fn default() -> Self {
        let mut kinds = Self(BTreeMap::new());
        kinds.register("docker", Arc::new(docker::create));
        kinds.register("kubernetes", Arc::new(kubernetes::create));
        #[cfg(target_os = "linux")]
        kinds.register("process", Arc::new(process::create));
        kinds.register("webhook", Arc::new(webhook::create));
        kinds.register("yarn", Arc::new(yarn::create));
        kinds.register("yarn-master", Arc::new(yarn_master::create));
        kinds
    }
}

impl Kinds {
    /// Adds a kind, or replaces the one of the same name.
    pub fn register(&mut self, kind: &'static str, factory: Factory) {
        self.0.insert(kind, factory);
    }

    /// A provider of `kind`.
    ///
    /// # Errors
    /// The kind is unknown, or it refuses the keys.
    pub fn create(&self, kind: &str, keys: toml::Table) -> Result<Arc<dyn Provider>, ProviderError> {
        let factory = self.0.get(kind).ok_or_else(|| {
            let known = self.0.keys().copied().collect::<Vec<_>>().join(", ");
            ProviderError(format!("the kind `{kind}` is unknown; the kinds are {known}"))
        })?;
        factory(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uuid_stays_only_where_the_provider_attaches_that_card() {
        let mut worker = WorkerSpec::new("worker", "pool");
        worker.devices.insert(GPU.to_owned(), vec!["GPU-a".to_owned(), "GPU-b".to_owned()]);
        assert_eq!(worker.in_container().env["SLOTKEEPER_OFFERED_DEVICES"], "gpu=GPU-a,GPU-b");
        assert_eq!(worker.with_any_gpus().env["SLOTKEEPER_OFFERED_DEVICES"], "gpu=0,1");
    }
}
