//! `slotkeeper dev`: a development cluster in one process.
//!
//! It runs three ordinary replicas, each with real sockets and its own data directory, and a few TaskManagers
//! with the launcher `sleep`. All traffic stays on loopback. A temporary directory is removed on exit.
//!
//! `replicas` and `task_managers` start the parts, `flink` adds a launcher, and `control` takes `dev kill`
//! and `dev restart`.

pub mod control;
mod flink;
mod moved;
mod replicas;
mod task_managers;
mod workers;

use std::fmt;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotkeeper_agent::{AgentHandle, Launcher};
use slotkeeper_base::sockets;
use slotkeeper_client::dev::SERVERS;
use slotkeeper_provider::Provider;
use slotkeeper_state::{ClusterId, Name};
use tempfile::TempDir;

use self::control::Control;
use self::flink::DevFlink;
use self::replicas::Replicas;
use crate::Extensions;
use crate::dev_ports::{self, DevServer};
use crate::exit::ServerError;
use crate::options::LogFormatOption;
use crate::run::{THREADS_DEADLINE, listen, runtime, system_deps};
use crate::signals::StopSignals;
use crate::{config, panic_hook};

/// The default log filter. It shows only problems and failovers, to keep the terminal readable.
const QUIET_FILTER: &str = "error,slotkeeper=warn,slotkeeper::failover=info";
/// How long the cluster may take to serve.
const READY_DEADLINE: Duration = Duration::from_secs(30);

/// The options of `slotkeeper dev`.
#[derive(Debug, Clone, clap::Args)]
pub struct DevOptions {
    /// Data directory of all servers [default: a temporary one, removed on exit]
    #[arg(long, env = "SLOTKEEPER_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// API port of the first server; with 0, or if a port is taken, free ports are used. A reused data
    /// directory keeps its ports
    #[arg(long, value_name = "PORT", default_value_t = 7400)]
    pub port: u16,
    /// Number of TaskManagers
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub task_managers: u32,
    /// Slots per TaskManager
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub slots: u32,
    /// Log format
    #[arg(long, env = "SLOTKEEPER_LOG_FORMAT", value_name = "FORMAT", default_value = "human")]
    pub log_format: LogFormatOption,
    /// Log filter, for example `slotkeeper=info`
    #[arg(long, env = "SLOTKEEPER_LOG", value_name = "FILTER", default_value = QUIET_FILTER)]
    pub log: String,
}

/// The description of a running development cluster.
#[derive(Debug, Clone)]
pub struct DevCluster {
    /// The servers.
    pub servers: Vec<DevServer>,
    /// The TaskManagers' ids.
    pub task_managers: Vec<String>,
    /// Where the data is.
    pub data_dir: PathBuf,
    /// Whether the data is removed at the end.
    pub is_temporary: bool,
}

/// Runs a cluster until it is asked to stop or a replica cannot go on. Blocks. Calls `ready` once the cluster
/// serves.
///
/// # Errors
/// Why it did not start or had to stop; [`ServerError::exit_status`] is the status to exit with.
pub fn run(options: DevOptions, ready: impl FnOnce(&DevCluster)) -> Result<(), ServerError> {
    run_with(options, None, &[], Extensions::default(), ready)
}

/// Like [`run`], with TaskManagers that can launch the Flink in `flink_home`, and the caller's strategies and
/// providers.
pub fn run_with(
    options: DevOptions,
    flink_home: Option<&Path>,
    launchers: &[(Name, Launcher)],
    extensions: Extensions,
    ready: impl FnOnce(&DevCluster),
) -> Result<(), ServerError> {
    config::init_log(config::log_format(options.log_format), &options.log)?;
    panic_hook::install();
    let runtime = runtime(None)?;
    let ended = runtime.block_on(async {
        let mut signals = listen()?;
        let dev = tokio::select! {
            started = Dev::start_with(&options, flink_home, launchers, extensions) => started?,
            _ = signals.next() => return Ok(()),
        };
        let control = Control::listen(&dev.cluster.servers);
        let _moved = moved::MovedPorts::publish(&dev.cluster.servers, options.port).await;
        ready(&dev.cluster);
        dev.until_end(control, &mut signals).await
    });
    runtime.shutdown_timeout(THREADS_DEADLINE);
    ended
}

/// A running development cluster.
pub struct Dev {
    cluster: DevCluster,
    replicas: Replicas,
    agents: Vec<AgentHandle>,
    /// Only Linux has this provider.
    local: Option<Arc<dyn Provider>>,
    cluster_id: Option<ClusterId>,
    /// Removed when it is dropped.
    _temporary: Option<TempDir>,
}

impl fmt::Debug for Dev {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cluster.fmt(f)
    }
}

impl Dev {
    /// Starts a cluster of three servers in the runtime of the caller; it serves when this returns.
    ///
    /// # Errors
    /// The cluster did not start.
    pub async fn start(options: &DevOptions) -> Result<Self, ServerError> {
        Self::start_with(options, None, &[], Extensions::default()).await
    }

    async fn start_with(
        options: &DevOptions,
        flink_home: Option<&Path>,
        launchers: &[(Name, Launcher)],
        mut extensions: Extensions,
    ) -> Result<Self, ServerError> {
        let (data_dir, temporary) = folder(options)?;
        extensions.store.has_default = true;
        let runs_commands = flink_home.is_some() || !launchers.is_empty();
        extensions.security.serves_only_own_user = runs_commands && sockets::TELLS_USERS;
        // The servers of an earlier release shared this folder.
        let shared_store = data_dir.join(slotkeeper_raft_log::STORE_FOLDER);
        if shared_store.exists() {
            extensions.store.store.get_or_insert(shared_store);
        }
        let servers = dev_ports::addresses(&data_dir, SERVERS, options.port)?;
        // This may block for seconds, while nothing else runs yet.
        let flink = flink_home.map(|home| DevFlink::prepare(home, &data_dir, &servers)).transpose()?;
        let launchers = task_managers::launchers(launchers);
        let local = cfg!(target_os = "linux")
            .then(|| workers::add_provider(&mut extensions, &data_dir, flink_home, &launchers))
            .transpose()?;
        let deps = system_deps();
        let started = tokio::time::timeout(READY_DEADLINE, async {
            let replicas = Replicas::start(&servers, &data_dir, &deps, extensions).await?;
            let agents =
                task_managers::start(options, flink.as_ref(), &launchers, &servers, &data_dir, &deps).await?;
            Ok::<_, ServerError>((replicas, agents))
        });
        let (replicas, agents) = started.await.map_err(|_| {
            ServerError::Unavailable(format!("the cluster does not serve after {READY_DEADLINE:?}"))
        })??;
        let task_managers = agents.iter().map(|agent| agent.view().task_manager_id).collect();
        let is_temporary = temporary.is_some();
        let cluster = DevCluster { servers, task_managers, data_dir, is_temporary };
        Ok(Self {
            cluster,
            cluster_id: replicas.cluster_id(),
            replicas,
            agents,
            local,
            _temporary: temporary,
        })
    }

    async fn until_end(mut self, control: Control, signals: &mut StopSignals) -> Result<(), ServerError> {
        tokio::select! {
            error = self.serve(&control) => {
                self.stop_workers().await;
                return Err(error);
            }
            _ = signals.next() => drop(control),
        }
        tokio::select! {
            () = self.stop() => {}
            // A second signal aborts the shutdown.
            _ = signals.next() => {}
        }
        Ok(())
    }

    /// Executes `dev kill` and `dev restart` until a server cannot go on.
    async fn serve(&mut self, control: &Control) -> ServerError {
        loop {
            let (request, caller) = tokio::select! {
                error = self.replicas.failed() => return error,
                next = control.next() => next,
            };
            caller.answer(&self.replicas.execute(request).await).await;
        }
    }

    /// The cluster's servers, TaskManagers and data directory.
    pub fn cluster(&self) -> &DevCluster {
        &self.cluster
    }

    /// Stops everything in order.
    pub async fn stop(mut self) {
        // Without a quorum, the agents would wait in vain for their deregistration.
        if self.replicas.has_quorum() {
            join_all(self.agents.drain(..).map(AgentHandle::leave)).await;
        }
        self.replicas.stop_autoscaling().await;
        self.stop_workers().await;
        self.replicas.stop().await;
    }

    async fn stop_workers(&self) {
        if let (Some(local), Some(cluster)) = (&self.local, self.cluster_id) {
            workers::stop_all(local.as_ref(), cluster).await;
        }
    }
}

fn folder(options: &DevOptions) -> Result<(PathBuf, Option<TempDir>), ServerError> {
    let refused =
        |error: std::io::Error| ServerError::Unavailable(format!("no folder for the data: {error}"));
    match &options.data_dir {
        Some(path) => {
            std::fs::create_dir_all(path).map_err(refused)?;
            Ok((path.clone(), None))
        }
        None => {
            let mut private = tempfile::Builder::new();
            private.prefix("slotkeeper-dev-").permissions(Permissions::from_mode(0o700));
            let temporary = private.tempdir().map_err(refused)?;
            Ok((temporary.path().to_owned(), Some(temporary)))
        }
    }
}
