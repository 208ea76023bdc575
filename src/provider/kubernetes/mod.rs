//! The provider `kubernetes`: one pod for each worker. Its name is the worker's id, and a label holds the
//! mark.

mod status;
mod template;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config, ResourceExt};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::OnceCell;

use self::template::Template;
use super::message::{Context, failed, head};
use super::{InstanceState, Provider, ProviderError, WorkerSpec, input};

const CLUSTER_LABEL: &str = "slotkeeper/cluster";
/// The container of the agent.
const CONTAINER: &str = "worker";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    kubeconfig: Option<PathBuf>,
    context: Option<String>,
    namespace: Option<String>,
    pod_template: Option<PathBuf>,
    image: Option<String>,
    command: Option<Vec<String>>,
    #[serde(default)]
    env: BTreeMap<String, String>,
}

struct Kubernetes {
    keys: Keys,
    kubeconfig: Option<Kubeconfig>,
    template: Template,
    /// Made at the first call, because it needs a runtime.
    client: OnceCell<Client>,
}

pub(super) fn create(keys: toml::Table) -> Result<Arc<dyn Provider>, ProviderError> {
    let keys: Keys = input::keys(keys)?;
    input::env(&keys.env)?;
    input::labels(keys.namespace.as_deref().as_slice()).context("`namespace`")?;
    if keys.context.is_some() && keys.kubeconfig.is_none() {
        return Err(ProviderError("`context` needs `kubeconfig`".to_owned()));
    }
    let kubeconfig = keys.kubeconfig.as_deref().map(|path| {
        input::file("kubeconfig", path)?;
        // The parser's message would quote the file, with its tokens.
        Kubeconfig::read_from(path)
            .map_err(|_| ProviderError(format!("`kubeconfig`: {} is not a valid kubeconfig", path.display())))
    });
    let (kubeconfig, template) = (kubeconfig.transpose()?, Template::new(&keys)?);
    Ok(Arc::new(Kubernetes { keys, kubeconfig, template, client: OnceCell::new() }))
}

fn explain(error: kube::Error) -> ProviderError {
    let is_about_credentials =
        |error: &(dyn std::error::Error + 'static)| error.is::<kube::client::AuthError>();
    match error {
        kube::Error::Api(status) => ProviderError(head(&format!("{}: {}", status.reason, status.message))),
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
        let connect = || async {
            let mut config = match self.kubeconfig.clone() {
                Some(file) => {
                    let options =
                        KubeConfigOptions { context: self.keys.context.clone(), ..Default::default() };
                    Config::from_custom_kubeconfig(file, &options).await.context("`kubeconfig`")?
                }
                None => Config::incluster().context("`kubeconfig` is needed outside a pod")?,
            };
            if let Some(namespace) = &self.keys.namespace {
                config.default_namespace.clone_from(namespace);
            }
            // This may run a credential plug-in and wait for it.
            let client = tokio::task::spawn_blocking(|| Client::try_from(config).map_err(explain));
            client.await.context("Kubernetes")?
        };
        self.client.get_or_try_init(connect).await.cloned()
    }

    async fn pods(&self) -> Result<Api<Pod>, ProviderError> {
        Ok(Api::default_namespaced(self.client().await?))
    }

    async fn marked(&self, cluster: &str, name: &str) -> Result<Option<Pod>, ProviderError> {
        let pod = self.pods().await?.get_opt(name).await.map_err(explain)?;
        Ok(pod.filter(|pod| pod.labels().get(CLUSTER_LABEL).is_some_and(|mark| mark == cluster)))
    }
}

#[async_trait]
impl Provider for Kubernetes {
    async fn start(&self, cluster: &str, worker: &WorkerSpec) -> Result<(), ProviderError> {
        input::labels(&[cluster, &worker.worker_id])?;
        let client = self.client().await?;
        // Not by `Api::create`, which cannot ask the API server to refuse a misspelt field of the template.
        let path = format!("/api/v1/namespaces/{}/pods?fieldValidation=Strict", client.default_namespace());
        let pod = serde_json::to_vec(&self.template.pod(cluster, worker)).context("the pod")?;
        let request = http::Request::post(path).header("content-type", "application/json").body(pod);
        match client.request::<IgnoredAny>(request.context("the namespace")?).await {
            Ok(_) => Ok(()),
            // Not only `AlreadyExists`: a full quota refuses a repeated request first.
            Err(kube::Error::Api(_))
                if matches!(self.marked(cluster, &worker.worker_id).await, Ok(Some(_))) =>
            {
                Ok(())
            }
            Err(error) => Err(explain(error)),
        }
    }

    async fn stop(&self, cluster: &str, worker_id: &str) -> Result<(), ProviderError> {
        input::labels(&[cluster, worker_id])?;
        let Some(pod) = self.marked(cluster, worker_id).await? else { return Ok(()) };
        let preconditions = Some(Preconditions { uid: pod.uid(), resource_version: None });
        let parameters = DeleteParams { preconditions, ..DeleteParams::default() };
        self.pods().await?.delete_opt(worker_id, &parameters).await.map(drop).map_err(explain)
    }

    async fn list(&self, cluster: &str) -> Result<BTreeMap<String, InstanceState>, ProviderError> {
        input::labels(&[cluster])?;
        let marked = ListParams::default().labels(&format!("{CLUSTER_LABEL}={cluster}"));
        let pods = self.pods().await?.list(&marked).await.map_err(explain)?;
        // A deleted pod stays visible during its grace period, and Kubernetes ends it without a further call.
        let kept = pods.into_iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        Ok(kept.map(|pod| (pod.name_any(), status::state(&pod.status.unwrap_or_default()))).collect())
    }
}
