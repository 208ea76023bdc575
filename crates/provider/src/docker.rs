//! The provider `docker`: one container for each worker. Its name is the worker's id, and a label holds the
//! mark.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bollard::auth::DockerCredentials;
use bollard::errors::Error;
use bollard::models::{
    ContainerCreateBody, ContainerState, ContainerStateStatusEnum, ContainerSummaryStateEnum, DeviceRequest,
    HostConfig, ResourcesUlimits,
};
use bollard::query_parameters::{
    CreateContainerOptions, CreateImageOptions, ListContainersOptions, LogsOptions, RemoveContainerOptions,
    StopContainerOptions,
};
use futures::TryStreamExt;
use serde::Deserialize;

use crate::message::{Context, failed, head, with_output};
use crate::{AgentOptions, InstanceState, Provider, ProviderError, WorkerSpec, input};

const SYSTEM: &str = "Docker";
const CLUSTER_LABEL: &str = "slotkeeper.cluster";
const WORKER_LABEL: &str = "slotkeeper.worker";
const STOP_GRACE_SECONDS: i32 = 5;
/// What NCCL asks for. Docker's default is 64 MiB.
const GPU_SHM_BYTES_MIN: u64 = 1 << 30;
/// How often, and at what interval, a call looks whether a concurrent one has created or removed the
/// container.
const POLLS_MAX: u32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Docker {
    /// The image, which is pulled if the engine does not have it. Required.
    image: String,
    /// The engine's Unix socket, the same for all servers. The default is `DOCKER_HOST`, or else
    /// `unix:///var/run/docker.sock`.
    #[serde(default = "default_host")]
    host: String,
    /// Replaces the image's entry point and command. The default is `["slotkeeper", "agent"]`.
    #[serde(default = "default_command")]
    command: Vec<String>,
    /// The container's network.
    network: Option<String>,
    /// Further variables of each worker.
    #[serde(default)]
    env: BTreeMap<String, String>,
    /// A list of `SOURCE:TARGET[:OPTIONS]`, as for `docker run --volume`.
    #[serde(default)]
    mounts: Vec<String>,
    /// The size of `/dev/shm`. With GPUs, the default is half the worker's memory.
    shm_size_mib: Option<NonZeroU32>,
    /// Sets `--ulimit memlock=-1`, as NCCL recommends. A rootless engine may refuse that.
    #[serde(default)]
    unlimited_memlock: bool,
    /// The user who pulls the image.
    registry_user: Option<String>,
    /// The file with that user's password.
    registry_password_file: Option<PathBuf>,
}

fn default_host() -> String {
    let variable = std::env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty());
    variable.unwrap_or_else(|| "unix:///var/run/docker.sock".to_owned())
}

fn default_command() -> Vec<String> {
    vec!["slotkeeper".to_owned(), "agent".to_owned()]
}

pub(crate) fn create(keys: toml::Table) -> Result<Arc<dyn Provider>, ProviderError> {
    let docker: Docker = input::keys(keys)?;
    input::command(&docker.command)?;
    input::env(&docker.env)?;
    if docker.image.is_empty() {
        return Err(ProviderError("`image` must not be empty".to_owned()));
    }
    if !docker.host.starts_with("unix://") {
        return Err(ProviderError("`host`, or else DOCKER_HOST, must start with unix://".to_owned()));
    }
    docker.credentials()?;
    Ok(Arc::new(docker))
}

fn has_status<T>(result: &Result<T, Error>, status: u16) -> bool {
    matches!(result, Err(Error::DockerResponseServerError { status_code, .. }) if *status_code == status)
}

struct Container {
    id: String,
    mark: Option<String>,
    state: ContainerState,
}

async fn inspect(engine: &bollard::Docker, name: &str) -> Result<Option<Container>, ProviderError> {
    let result = engine.inspect_container(name, None).await;
    if has_status(&result, 404) {
        return Ok(None);
    }
    let container = result.context(SYSTEM)?;
    Ok(Some(Container {
        id: container.id.unwrap_or_default(),
        mark: container.config.and_then(|config| config.labels?.remove(CLUSTER_LABEL)),
        state: container.state.unwrap_or_default(),
    }))
}

impl Container {
    /// Why Docker could not run the command.
    fn error(&self) -> Option<&str> {
        self.state.error.as_deref().filter(|error| !error.is_empty())
    }

    async fn instance_state(&self, engine: &bollard::Docker) -> InstanceState {
        if let Some(error) = self.error() {
            return InstanceState::Failed(head(error));
        }
        if self.state.status == Some(ContainerStateStatusEnum::CREATED) || self.state.running == Some(true) {
            return InstanceState::Alive;
        }
        let killed = if self.state.oom_killed == Some(true) { "OOMKilled, " } else { "" };
        let cause = format!("{killed}exit code {}", self.state.exit_code.unwrap_or_default());
        let options = LogsOptions { stderr: true, tail: "10".to_owned(), ..LogsOptions::default() };
        let lines = engine.logs(&self.id, Some(options)).map_ok(|line| line.to_string());
        // Some logging drivers cannot be read.
        InstanceState::Failed(with_output(&cause, &lines.try_collect::<String>().await.unwrap_or_default()))
    }
}

impl Docker {
    fn engine(&self) -> Result<bollard::Docker, ProviderError> {
        bollard::Docker::connect_with_host(&self.host).context(SYSTEM)
    }

    /// Read for each pull, because the passwords of cloud registries expire.
    fn credentials(&self) -> Result<Option<DockerCredentials>, ProviderError> {
        let password = match (&self.registry_user, &self.registry_password_file) {
            (None, None) => return Ok(None),
            (Some(_), Some(path)) => input::file("registry_password_file", path)?,
            _ => {
                return Err(ProviderError(
                    "`registry_user` and `registry_password_file` need each other".to_owned(),
                ));
            }
        };
        let password = slotkeeper_base::files::decode_text(&password).context("`registry_password_file`")?;
        Ok(Some(DockerCredentials {
            username: self.registry_user.clone(),
            password: Some(password.trim().to_owned()),
            ..DockerCredentials::default()
        }))
    }

    /// NCCL and PyTorch's loaders pass their data through `/dev/shm`. Only its use counts as memory.
    fn shm_bytes(&self, worker: &WorkerSpec) -> Option<u64> {
        let for_gpus = (!worker.gpus().is_empty()).then(|| GPU_SHM_BYTES_MIN.max(worker.memory_bytes / 2));
        self.shm_size_mib.map(|size| u64::from(size.get()) << 20).or(for_gpus)
    }

    fn container(&self, cluster: &str, worker: &WorkerSpec) -> ContainerCreateBody {
        let limit = |amount: u64| (amount > 0).then(|| i64::try_from(amount).unwrap_or(i64::MAX));
        let inside = worker.in_container();
        let env: BTreeMap<_, _> = self.env.iter().chain(&inside.env).collect();
        // What `docker run --gpus device=ID` sends.
        let gpus = DeviceRequest {
            device_ids: Some(worker.gpus().to_vec()),
            capabilities: Some(vec![vec!["gpu".to_owned()]]),
            ..DeviceRequest::default()
        };
        let memlock = ResourcesUlimits { name: Some("memlock".to_owned()), soft: Some(-1), hard: Some(-1) };
        let labels =
            [(CLUSTER_LABEL, cluster), (WORKER_LABEL, &worker.worker_id), ("slotkeeper.pool", &worker.pool)];
        ContainerCreateBody {
            image: Some(self.image.clone()),
            entrypoint: Some(self.command.clone()),
            env: Some(env.iter().map(|(name, value)| format!("{name}={value}")).collect()),
            labels: Some(labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into()),
            host_config: Some(HostConfig {
                nano_cpus: limit(worker.cpu_millis.saturating_mul(1_000_000)),
                memory: limit(worker.memory_bytes),
                memory_swap: limit(worker.memory_bytes),
                shm_size: self.shm_bytes(worker).and_then(limit),
                ulimits: self.unlimited_memlock.then(|| vec![memlock]),
                network_mode: self.network.clone(),
                binds: Some(self.mounts.clone()),
                device_requests: (!worker.gpus().is_empty()).then(|| vec![gpus]),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        }
    }

    /// In a task of its own, because Docker ends a pull with its connection, and a pull can outlast the call.
    async fn pull(&self, engine: bollard::Docker) -> Result<(), ProviderError> {
        // Without a tag Docker would pull all tags.
        let tagged = self.image.rsplit('/').next().is_some_and(|name| name.contains(':'));
        let options = CreateImageOptions {
            from_image: Some(self.image.clone()),
            tag: (!tagged).then(|| "latest".to_owned()),
            ..CreateImageOptions::default()
        };
        let credentials = self.credentials()?;
        let pull = async move {
            engine.create_image(Some(options), None, credentials).try_for_each(|_| async { Ok(()) }).await
        };
        let what = format!("the image {} cannot be pulled", self.image);
        tokio::spawn(pull).await.context(&what)?.context(&what)
    }

    async fn create(&self, cluster: &str, worker: &WorkerSpec) -> Result<Container, ProviderError> {
        let engine = self.engine()?;
        let options = CreateContainerOptions { name: Some(worker.worker_id.clone()), ..Default::default() };
        let create = || engine.create_container(Some(options.clone()), self.container(cluster, worker));
        for _ in 0..POLLS_MAX {
            if let Some(container) = inspect(&engine, &worker.worker_id).await? {
                return Ok(container);
            }
            let mut result = create().await;
            if has_status(&result, 404) {
                self.pull(engine.clone()).await?;
                result = create().await;
            }
            // Docker reserves a name before the container can be inspected.
            if has_status(&result, 409) {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else {
                result.context(SYSTEM)?;
            }
        }
        Err(ProviderError(format!(
            "Docker has reserved the name {} but has no such container",
            worker.worker_id
        )))
    }
}

#[async_trait]
impl Provider for Docker {
    fn lacks_work_user(&self) -> bool {
        AgentOptions::of_keys(&self.command, &self.env).lack_work_user_in_image()
    }

    fn shares_machine(&self) -> bool {
        true
    }

    fn starts_slowly(&self) -> bool {
        true
    }

    async fn start(&self, cluster: &str, worker: &WorkerSpec) -> Result<(), ProviderError> {
        input::labels(&[cluster, &worker.worker_id])?;
        let container = self.create(cluster, worker).await?;
        if container.mark.as_deref() != Some(cluster) {
            return Err(ProviderError(format!("the container {} is not of this cluster", worker.worker_id)));
        }
        // Docker would also start a container that has ended.
        if container.state.status == Some(ContainerStateStatusEnum::CREATED) && container.error().is_none() {
            self.engine()?.start_container(&container.id, None).await.context(SYSTEM)?;
        }
        Ok(())
    }

    async fn stop(&self, cluster: &str, worker_id: &str) -> Result<(), ProviderError> {
        input::labels(&[cluster, worker_id])?;
        let engine = self.engine()?;
        for _ in 0..POLLS_MAX {
            let container = inspect(&engine, worker_id).await?;
            let Some(Container { id, .. }) = container.filter(|found| found.mark.as_deref() == Some(cluster))
            else {
                return Ok(());
            };
            let grace = StopContainerOptions { t: Some(STOP_GRACE_SECONDS), signal: None };
            // If this fails, the forced removal ends the container or reports the cause.
            let _ = engine.stop_container(&id, Some(grace)).await;
            let removal = RemoveContainerOptions { force: true, v: true, link: false };
            match engine.remove_container(&id, Some(removal)).await {
                Ok(()) | Err(Error::DockerResponseServerError { status_code: 404, .. }) => return Ok(()),
                Err(Error::DockerResponseServerError { status_code: 409, .. }) => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Err(error) => return Err(failed(SYSTEM, &error)),
            }
        }
        Err(ProviderError(format!("Docker is still removing the container {worker_id}")))
    }

    async fn list(&self, cluster: &str) -> Result<BTreeMap<String, InstanceState>, ProviderError> {
        input::labels(&[cluster])?;
        let engine = self.engine()?;
        let filters = HashMap::from([("label".to_owned(), vec![format!("{CLUSTER_LABEL}={cluster}")])]);
        let options = ListContainersOptions { all: true, filters: Some(filters), ..Default::default() };
        let mut workers = BTreeMap::new();
        for summary in engine.list_containers(Some(options)).await.context(SYSTEM)? {
            let Some(id) = summary.labels.and_then(|mut labels| labels.remove(WORKER_LABEL)) else {
                continue;
            };
            if summary.state == Some(ContainerSummaryStateEnum::RUNNING) {
                workers.insert(id, InstanceState::Alive);
            } else if let Some(container) = inspect(&engine, &id).await? {
                workers.insert(id, container.instance_state(&engine).await);
            }
        }
        Ok(workers)
    }
}
