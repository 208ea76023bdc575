//! The provider `kubernetes`: one pod for each worker. Its name is the worker's id, and a label holds the
//! mark.

mod status;
mod template;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config, ResourceExt};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::Mutex;

use self::template::Template;
use crate::message::{Context, failed, head};
use crate::{InstanceState, Provider, ProviderError, WorkerSpec, input};

const CLUSTER_LABEL: &str = "slotkeeper/cluster";
/// The container of the agent.
const CONTAINER: &str = "worker";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    /// A kubeconfig file. The default is the service account of the server's pod.
    kubeconfig: Option<PathBuf>,
    /// The context in that file. The default is its current context.
    context: Option<String>,
    /// The namespace of the pods. The default is that of the context, or of the server's pod.
    namespace: Option<String>,
    /// A YAML or JSON file with a Pod, which is read when the server starts.
    pod_template: Option<PathBuf>,
    /// The image. Required if the pod template has none.
    image: Option<String>,
    /// The command that starts the agent. The default is the pod template's `command` or `args`, or else
    /// `["slotkeeper", "agent"]`.
    command: Option<Vec<String>>,
    /// Further variables of each worker.
    #[serde(default)]
    env: BTreeMap<String, String>,
}

struct Kubernetes {
    keys: Keys,
    template: Template,
    /// Made at the first call, because it needs a runtime, and again when its credentials may be old.
    client: Mutex<Option<Client>>,
}

pub(crate) fn create(keys: toml::Table) -> Result<Arc<dyn Provider>, ProviderError> {
    let keys: Keys = input::keys(keys)?;
    input::env(&keys.env)?;
    input::labels(keys.namespace.as_deref().as_slice()).context("`namespace`")?;
    if keys.context.is_some() && keys.kubeconfig.is_none() {
        return Err(ProviderError("`context` needs `kubeconfig`".to_owned()));
    }
    keys.kubeconfig.as_deref().map(read_kubeconfig).transpose()?;
    let template = Template::new(&keys)?;
    Ok(Arc::new(Kubernetes { keys, template, client: Mutex::default() }))
}

fn read_kubeconfig(path: &Path) -> Result<Kubeconfig, ProviderError> {
    input::file("kubeconfig", path)?;
    // The parser's message would quote the file, with its tokens.
    Kubeconfig::read_from(path)
        .map_err(|_| ProviderError(format!("`kubeconfig`: {} is not a valid kubeconfig", path.display())))
}

/// Chooses the proxy as kubectl does: `proxy-url` always holds, and HTTPS_PROXY only for `https`.
async fn config_of(file: Kubeconfig, context: Option<String>) -> Result<Config, ProviderError> {
    let name = context.as_ref().or(file.current_context.as_ref());
    let named_proxy = file.contexts.iter().find(|known| Some(&known.name) == name).and_then(|known| {
        let cluster = &known.context.as_ref()?.cluster;
        file.clusters
            .iter()
            .find(|known| known.name == *cluster)?
            .cluster
            .as_ref()?
            .proxy_url
            .as_ref()?
            .parse()
            .ok()
    });
    let options = KubeConfigOptions { context, ..Default::default() };
    let mut config = Config::from_custom_kubeconfig(file, &options).await.context("`kubeconfig`")?;
    let is_https = config.cluster_url.scheme_str() == Some("https");
    config.proxy_url = named_proxy.or(config.proxy_url.filter(|_| is_https));
    Ok(config)
}

fn explain(error: kube::Error) -> ProviderError {
    let is_about_credentials =
        |error: &(dyn std::error::Error + 'static)| error.is::<kube::client::AuthError>();
    match error {
        kube::Error::Api(status) => ProviderError(head(&format!("{}: {}", status.reason, status.message))),
        // These errors quote the proxy's URL, with its password.
        kube::Error::ProxyProtocolDisabled { .. } | kube::Error::ProxyProtocolUnsupported { .. } => {
            ProviderError(
                "the proxy of `proxy-url` or HTTPS_PROXY must start with http:// or https://".to_owned(),
            )
        }
        // Such an error can quote the output of a credential plug-in.
        error
            if std::iter::successors(Some(&error as &dyn std::error::Error), |&error| error.source())
                .any(is_about_credentials) =>
        {
            ProviderError(
                "the credentials for Kubernetes cannot be loaded; try the kubeconfig with kubectl".to_owned(),
            )
        }
        error => failed("Kubernetes", &error),
    }
}

impl Kubernetes {
    async fn client(&self) -> Result<Client, ProviderError> {
        let mut known = self.client.lock().await;
        if let Some(client) = &*known {
            return Ok(client.clone());
        }
        let mut config = match self.keys.kubeconfig.as_deref().map(read_kubeconfig).transpose()? {
            Some(file) => config_of(file, self.keys.context.clone()).await?,
            None => Config::incluster().context("`kubeconfig` is needed outside a pod")?,
        };
        if let Some(namespace) = &self.keys.namespace {
            config.default_namespace.clone_from(namespace);
        }
        // This may run a credential plug-in and wait for it.
        let client = tokio::task::spawn_blocking(|| Client::try_from(config).map_err(explain));
        Ok(known.insert(client.await.context("Kubernetes")??).clone())
    }

    /// Makes a call, and once more with new credentials if the API server refuses the old ones.
    async fn call<T, Calling>(&self, call: impl Fn(Client) -> Calling) -> Result<T, ProviderError>
    where
        Calling: Future<Output = kube::Result<T>>,
    {
        let error = match call(self.client().await?).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        // An old certificate or CA ends the connection before any answer.
        if matches!(&error, kube::Error::Api(status) if status.code != 401) {
            return Err(explain(error));
        }
        *self.client.lock().await = None;
        call(self.client().await?).await.map_err(explain)
    }
}

fn pods(client: &Client) -> Api<Pod> {
    Api::default_namespaced(client.clone())
}

async fn marked(client: &Client, cluster: &str, name: &str) -> kube::Result<Option<Pod>> {
    let pod = pods(client).get_opt(name).await?;
    Ok(pod.filter(|pod| pod.labels().get(CLUSTER_LABEL).is_some_and(|mark| mark == cluster)))
}

async fn create_pod(client: Client, cluster: &str, name: &str, pod: Vec<u8>) -> kube::Result<()> {
    // Not by `Api::create`, which cannot ask the API server to refuse a misspelt field of the template.
    let path = format!("/api/v1/namespaces/{}/pods?fieldValidation=Strict", client.default_namespace());
    let request = http::Request::post(path).header("content-type", "application/json").body(pod);
    match client.request::<IgnoredAny>(request.map_err(kube::Error::HttpError)?).await {
        // Not only `AlreadyExists`: a full quota refuses a repeated request first.
        Err(kube::Error::Api(_)) if matches!(marked(&client, cluster, name).await, Ok(Some(_))) => Ok(()),
        result => result.map(drop),
    }
}

async fn delete_pod(client: Client, cluster: &str, name: &str) -> kube::Result<()> {
    let Some(pod) = marked(&client, cluster, name).await? else { return Ok(()) };
    let preconditions = Some(Preconditions { uid: pod.uid(), resource_version: None });
    let parameters = DeleteParams { preconditions, ..DeleteParams::default() };
    pods(&client).delete_opt(name, &parameters).await.map(drop)
}

#[async_trait]
impl Provider for Kubernetes {
    fn lacks_work_user(&self) -> bool {
        self.template.lacks_work_user()
    }

    async fn start(&self, cluster: &str, worker: &WorkerSpec) -> Result<(), ProviderError> {
        input::labels(&[cluster, &worker.worker_id])?;
        let pod = serde_json::to_vec(&self.template.pod(cluster, worker)).context("the pod")?;
        self.call(|client| create_pod(client, cluster, &worker.worker_id, pod.clone())).await
    }

    async fn stop(&self, cluster: &str, worker_id: &str) -> Result<(), ProviderError> {
        input::labels(&[cluster, worker_id])?;
        self.call(|client| delete_pod(client, cluster, worker_id)).await
    }

    async fn list(&self, cluster: &str) -> Result<BTreeMap<String, InstanceState>, ProviderError> {
        input::labels(&[cluster])?;
        let marked = &ListParams::default().labels(&format!("{CLUSTER_LABEL}={cluster}"));
        let pods = self.call(|client| async move { pods(&client).list(marked).await }).await?;
        // A deleted pod stays during its grace period, and for as long as its node cannot be reached.
        let state = |pod: Pod| match pod.metadata.deletion_timestamp {
            Some(_) => InstanceState::Blocked(crate::TERMINATING.to_owned()),
            None => status::state(&pod.status.unwrap_or_default()),
        };
        Ok(pods.into_iter().map(|pod| (pod.name_any(), state(pod))).collect())
    }
}
