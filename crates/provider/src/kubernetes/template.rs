//! Makes a worker's pod from the operator's template.
//!
//! Only the fields that the provider sets have types. All others pass as they are, also those of newer
//! versions of Kubernetes, which the types of `k8s_openapi` would drop.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{CLUSTER_LABEL, CONTAINER, Keys};
use crate::message::Context;
use crate::{AgentOptions, ProviderError, WorkerSpec, input};

const ADDRESS: &str = "SLOTKEEPER_ADDRESS";

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Template {
    metadata: Metadata,
    spec: Spec,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
struct Metadata {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
struct Spec {
    containers: Vec<Container>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
struct Container {
    name: String,
    env: Vec<Value>,
    resources: BTreeMap<String, Value>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl Template {
    /// The file of `pod_template` with the other keys applied. The agent's container is the first.
    pub(super) fn new(keys: &Keys) -> Result<Self, ProviderError> {
        let mut pod: Self = match &keys.pod_template {
            Some(path) => {
                // As kubectl does, it reads `0400` as an octal number.
                let options = serde_saphyr::options! {
                    legacy_octal_numbers: true,
                    budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false },
                };
                let yaml: Value =
                    serde_saphyr::from_slice_with_options(&input::file("pod_template", path)?, options)
                        .map_err(|error| {
                            ProviderError(format!("`pod_template` is not YAML: {}", first_line(&error)))
                        })?;
                serde_path_to_error::deserialize(yaml).context("`pod_template`")?
            }
            None => Self::default(),
        };
        pod.rest.entry("apiVersion").or_insert(json!("v1"));
        if pod.rest.entry("kind").or_insert(json!("Pod")) != "Pod" {
            return Err(ProviderError("the kind of `pod_template` must be Pod".to_owned()));
        }
        pod.metadata.rest.remove("namespace");
        pod.spec.rest.insert("restartPolicy".to_owned(), json!("Never"));
        // A Service named `slotkeeper` would add variables with the prefix of the agent's own.
        pod.spec.rest.entry("enableServiceLinks").or_insert(json!(false));
        let containers = &mut pod.spec.containers;
        let mut worker = match containers.iter().position(|container| container.name == CONTAINER) {
            Some(index) => containers.remove(index),
            None => Container { name: CONTAINER.to_owned(), ..Container::default() },
        };
        worker.configure(keys)?;
        containers.insert(0, worker);
        Ok(pod)
    }

    pub(super) fn lacks_work_user(&self) -> bool {
        let agent = &self.spec.containers[0];
        let user_in = |fields: &Map<String, Value>| fields.get("securityContext")?.get("runAsUser")?.as_u64();
        let is_root = user_in(&agent.rest).or_else(|| user_in(&self.spec.rest)) == Some(0);

        let lists = ["command", "args"].into_iter().filter_map(|field| agent.rest.get(field)?.as_array());
        // The value of a variable with `valueFrom` is not known here.
        let env = agent.env.iter().filter_map(|variable| {
            Some((variable["name"].as_str()?, variable["value"].as_str().unwrap_or("true")))
        });
        !is_root
            && AgentOptions::new(lists.flatten().filter_map(Value::as_str), env).lack_work_user_in_image()
    }

    pub(super) fn pod(&self, cluster: &str, worker: &WorkerSpec) -> Self {
        let mut pod = self.clone();
        pod.metadata.rest.insert("name".to_owned(), json!(worker.worker_id));
        pod.metadata.labels.insert(CLUSTER_LABEL.to_owned(), cluster.to_owned());
        pod.metadata.annotations.insert("slotkeeper/pool".to_owned(), worker.pool.clone());
        let container = &mut pod.spec.containers[0];
        container.set_env(&worker.with_any_gpus().env);
        let own = [("cpu", worker.cpu_millis, "m"), ("memory", worker.memory_bytes, "")];
        let extended = worker.extended_resources.iter().map(|(name, amount)| (name.as_str(), *amount, ""));
        for (name, amount, unit) in own.into_iter().chain(extended.filter(|(name, ..)| is_known(name))) {
            container.request(name, amount, unit);
        }
        // Without a request, Kubernetes would let the pods of one node use the same GPU.
        if !container.requests_gpus() {
            container.request("nvidia.com/gpu", worker.gpus().len() as u64, "");
        }
        pod
    }
}

/// Kubernetes refuses any other resource without a domain; such a one exists only in Slotkeeper.
fn is_known(resource: &str) -> bool {
    resource.contains('/') || resource == "ephemeral-storage" || resource.starts_with("hugepages-")
}

impl Container {
    fn request(&mut self, name: &str, amount: u64, unit: &str) {
        if amount > 0 {
            for side in ["requests", "limits"] {
                self.resources.entry(side.to_owned()).or_default()[name] = json!(format!("{amount}{unit}"));
            }
        }
    }

    /// Whether the operator has asked for GPUs: of any vendor, as MIG slices, or by a resource claim.
    fn requests_gpus(&self) -> bool {
        let mut names = self.resources.values().filter_map(Value::as_object).flat_map(Map::keys);
        self.resources.contains_key("claims")
            || names.any(|name| name.contains("gpu") || name.starts_with("nvidia.com/"))
    }

    fn configure(&mut self, keys: &Keys) -> Result<(), ProviderError> {
        if let Some(image) = &keys.image {
            self.rest.insert("image".to_owned(), json!(image));
        }
        if !self.rest.contains_key("image") {
            let text =
                format!("`image` is needed, or a `pod_template` whose container `{CONTAINER}` has an image");
            return Err(ProviderError(text));
        }
        for side in ["requests", "limits"] {
            if self.resources.get(side).is_some_and(|amounts| !amounts.is_object() && !amounts.is_null()) {
                return Err(ProviderError(format!("`pod_template`: resources.{side} must be a map")));
            }
        }
        if let Some(command) = &keys.command {
            input::command(command)?;
            self.rest.insert("command".to_owned(), json!(command));
            self.rest.remove("args");
        } else if !self.rest.contains_key("args") {
            self.rest.entry("command").or_insert(json!(["slotkeeper", "agent"]));
        }
        self.rest.entry("terminationMessagePolicy").or_insert(json!("FallbackToLogsOnError"));
        if !self.env.iter().any(|variable| variable["name"] == ADDRESS) {
            self.env.push(json!({"name": ADDRESS, "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}));
        }
        self.set_env(&keys.env);
        Ok(())
    }

    fn set_env(&mut self, env: &BTreeMap<String, String>) {
        for (name, value) in env {
            self.env.retain(|variable| variable["name"] != *name);
            // Kubernetes would replace `$(NAME)` by another variable, which may be a secret.
            self.env.push(json!({"name": name, "value": value.replace('$', "$$")}));
        }
    }
}

/// Without the quoted lines of the file, which may hold a credential.
fn first_line(error: &serde_saphyr::Error) -> String {
    error.to_string().lines().next().unwrap_or_default().to_owned()
}
