//! The provider `yarn`: one service of YARN's Services API for each worker.
//!
//! The Services API has no list and no free tags, so the mark is a prefix of the name, and the list comes
//! from the Applications API.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use reqwest::redirect::Policy;
use reqwest::{Method, StatusCode, Url};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use slotkeeper_base::sync::locked;

use crate::message::{Context, head, with_output};
use crate::web::{self, Answer};
use crate::{AgentOptions, InstanceState, Provider, ProviderError, WorkerSpec, input};

const SYSTEM: &str = "YARN";
const SERVICES: &str = "/app/v1/services";
/// YARN needs an amount, and this is its smallest container by default.
const DEFAULT_MEMORY_MIB: u64 = 1024;
const DELETION_POLL: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    /// The addresses of all ResourceManagers. Required.
    urls: Vec<String>,
    /// The YARN user of the workers. Required.
    user: String,
    /// The YARN queue of the workers.
    queue: Option<String>,
    /// The command that starts the agent. The default is `slotkeeper agent`.
    command: Option<String>,
    /// The `id` and `type` of a YARN artifact. YARN unpacks a `TARBALL` into `lib/`, so set `command =
    /// "lib/slotkeeper agent"` for one.
    artifact: Option<Artifact>,
    /// Further variables of each worker.
    #[serde(default)]
    env: BTreeMap<String, String>,
    /// CA certificates for `https`.
    ca_file: Option<PathBuf>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Artifact {
    id: String,
    r#type: String,
}

struct Yarn {
    keys: Keys,
    client: reqwest::Client,
    urls: Vec<Url>,
    /// The ResourceManager to ask first.
    preferred: AtomicUsize,
    /// A cache of the applications whose service is deleted. YARN goes on listing up to 1,000 of them.
    deleted: Mutex<BTreeSet<String>>,
}

#[derive(Deserialize)]
struct Listing {
    /// `null` or `{}` if there are none. The key itself is required.
    #[serde(deserialize_with = "Option::deserialize")]
    apps: Option<Applications>,
}

#[derive(Deserialize)]
struct Applications {
    #[serde(default)]
    app: Vec<Application>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Application {
    id: String,
    name: String,
    state: String,
    final_status: String,
    diagnostics: Option<String>,
}

impl Application {
    fn state(&self) -> InstanceState {
        let diagnostics = self.diagnostics.as_deref().unwrap_or_default();
        match self.state.as_str() {
            // A service does not pass on why its container has ended.
            "FINISHED" if diagnostics.trim().is_empty() => InstanceState::Failed(format!(
                "the service ended as {}; `yarn logs -applicationId {}` has the cause",
                self.final_status, self.id
            )),
            "FINISHED" | "FAILED" | "KILLED" => {
                InstanceState::Failed(with_output(&format!("{} {}", self.id, self.final_status), diagnostics))
            }
            "ACCEPTED" if !diagnostics.is_empty() => InstanceState::Blocked(head(diagnostics)),
            _ => InstanceState::Alive,
        }
    }
}

pub(crate) fn create(keys: toml::Table) -> Result<Arc<dyn Provider>, ProviderError> {
    let keys: Keys = input::keys(keys)?;
    input::env(&keys.env)?;
    if keys.urls.is_empty() || keys.user.is_empty() {
        return Err(ProviderError("`urls` and `user` must not be empty".to_owned()));
    }
    let urls = keys.urls.iter().map(|url| web::url("urls", url)).collect::<Result<Vec<_>, _>>()?;
    let client = web::client(&urls, keys.ca_file.as_deref(), Policy::limited(3))?;
    Ok(Arc::new(Yarn { keys, client, urls, preferred: AtomicUsize::new(0), deleted: Mutex::default() }))
}

/// A digest, because the mark and an id together can exceed the 63 characters of a name.
fn prefix(cluster: &str) -> String {
    format!("sk-{}-", &blake3::hash(cluster.as_bytes()).to_hex()[..16])
}

/// YARN replaces `{{`, `}}` and words such as `<CPS>` in a value, and writes it between double quotes into a
/// shell script. An empty pair of quotes separates those characters. Those that could run a command are
/// refused. The quotes keep line breaks.
fn literal(name: &str, value: &str) -> Result<String, ProviderError> {
    let mut text = String::new();
    for character in value.chars() {
        match character {
            '$' | '`' => {
                return Err(ProviderError(format!("{name} contains {character:?}, which YARN would expand")));
            }
            '"' | '\\' => text.extend(['\\', character]),
            '{' | '}' | '<' => text.extend([character, '"', '"']),
            _ => text.push(character),
        }
    }
    Ok(text)
}

impl Yarn {
    /// The answer of the active ResourceManager.
    async fn call(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<Answer, ProviderError> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for index in (first..first + self.urls.len()).map(|index| index % self.urls.len()) {
            // If this one hangs and the caller gives up, the next call starts with another.
            self.preferred.store(index + 1, Ordering::Relaxed);
            let base = self.urls[index].as_str().trim_end_matches('/');
            let mut request = self.client.request(method.clone(), format!("{base}{path}"));
            request = request.header("accept", "application/json");
            request = request.query(&[("user.name", &self.keys.user)]).query(query);
            if let Some(body) = body {
                request = request.json(body);
            }
            match web::send(base, request).await {
                Ok(answer) if is_standby(&answer) => failures.push(answer.refusal(base).0),
                Ok(answer) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(answer);
                }
                Err(error) => failures.push(error.0),
            }
        }
        Err(ProviderError(format!("no ResourceManager of YARN is active: {}", failures.join("; "))))
    }

    async fn exists(&self, name: &str) -> Result<bool, ProviderError> {
        let answer = self.call(Method::GET, &format!("{SERVICES}/{name}"), &[], None).await?;
        match answer.status {
            StatusCode::OK => Ok(true),
            StatusCode::NOT_FOUND => Ok(false),
            _ => Err(answer.refusal(SYSTEM)),
        }
    }

    /// The caller limits the time.
    async fn wait_until_deleted(&self, name: &str) {
        loop {
            tokio::time::sleep(DELETION_POLL).await;
            if self.exists(name).await == Ok(false) {
                return;
            }
        }
    }

    fn service(&self, name: &str, worker: &WorkerSpec) -> Result<Value, ProviderError> {
        input::env(&worker.env)?;
        let defaults = [("SLOTKEEPER_ADDRESS", "$NM_HOST"), ("SLOTKEEPER_WORK_DIR", "$PWD/work")];
        let mut env = BTreeMap::from(defaults.map(|(name, value)| (name.to_owned(), value.to_owned())));
        env.extend(self.keys.env.clone());
        for (name, value) in &worker.with_any_gpus().env {
            env.insert(name.clone(), literal(name, value)?);
        }
        let memory_mib = match worker.memory_bytes {
            0 => DEFAULT_MEMORY_MIB,
            bytes => bytes.div_ceil(1 << 20),
        };
        let mut additional: BTreeMap<_, _> = worker
            .extended_resources
            .iter()
            .map(|(name, amount)| (name.as_str(), json!({"value": amount})))
            .collect();
        if !worker.gpus().is_empty() {
            additional.entry("yarn.io/gpu").or_insert(json!({"value": worker.gpus().len()}));
        }
        let mut service = json!({
            "name": name,
            "version": "1",
            "components": [{
                "name": "worker",
                "number_of_containers": 1,
                "launch_command": self.keys.command.as_deref().unwrap_or("slotkeeper agent"),
                "restart_policy": "NEVER",
                "resource": {
                    "cpus": worker.cpu_millis.div_ceil(1000).max(1),
                    "memory": memory_mib.to_string(),
                    "additional": additional,
                },
                "configuration": {"env": env},
            }],
        });
        if let Some(queue) = &self.keys.queue {
            service["queue"] = json!(queue);
        }
        if let Some(artifact) = &self.keys.artifact {
            service["components"][0]["artifact"] = json!(artifact);
        }
        Ok(service)
    }
}

/// A standby that knows no active ResourceManager answers 307 without `Location`, or 200 with plain text.
fn is_standby(answer: &Answer) -> bool {
    answer.status.is_redirection()
        || (answer.status == StatusCode::OK && serde_json::from_str::<IgnoredAny>(&answer.body).is_err())
}

#[async_trait]
impl Provider for Yarn {
    fn lacks_work_user(&self) -> bool {
        AgentOptions::of_keys(self.keys.command.as_slice(), &self.keys.env).lack_work_user()
    }

    async fn start(&self, cluster: &str, worker: &WorkerSpec) -> Result<(), ProviderError> {
        let name = prefix(cluster) + &worker.worker_id;
        input::labels(&[cluster, &worker.worker_id, &name])?;
        let answer = self.call(Method::POST, SERVICES, &[], Some(&self.service(&name, worker)?)).await?;
        let taken =
            answer.status == StatusCode::INTERNAL_SERVER_ERROR && answer.body.contains("already taken");
        if answer.status.is_success() || taken { Ok(()) } else { Err(answer.refusal(SYSTEM)) }
    }

    async fn stop(&self, cluster: &str, worker_id: &str) -> Result<(), ProviderError> {
        input::labels(&[cluster, worker_id])?;
        let name = prefix(cluster) + worker_id;
        let path = format!("{SERVICES}/{name}");

        // Without ZooKeeper, YARN ends and deletes the service, and then waits for minutes before it answers.
        let answer = tokio::select! {
            answer = self.call(Method::DELETE, &path, &[], None) => answer?,
            () = self.wait_until_deleted(&name) => return Ok(()),
        };

        // YARN answers 400 both for an unknown service and for one that it could not stop.
        if answer.status.is_success() || !self.exists(&name).await? {
            Ok(())
        } else {
            Err(answer.refusal(SYSTEM))
        }
    }

    async fn list(&self, cluster: &str) -> Result<BTreeMap<String, InstanceState>, ProviderError> {
        input::labels(&[cluster])?;
        let query = [("applicationTypes", "yarn-service"), ("user", &self.keys.user)];
        let answer = self.call(Method::GET, "/ws/v1/cluster/apps", &query, None).await?;
        if answer.status != StatusCode::OK {
            return Err(answer.refusal(SYSTEM));
        }
        let listing: Listing = serde_json::from_str(&answer.body).context("YARN's list is not valid")?;
        let applications = listing.apps.map(|apps| apps.app).unwrap_or_default();
        let deleted = || locked(&self.deleted);
        let listed: BTreeSet<_> = applications.iter().map(|application| &application.id).collect();
        deleted().retain(|id| listed.contains(id));

        let prefix = prefix(cluster);
        let mut workers = BTreeMap::new();
        for application in &applications {
            let Some(id) = application.name.strip_prefix(&prefix) else { continue };
            let state = application.state();
            if !matches!(state, InstanceState::Failed(_)) {
                workers.insert(id.to_owned(), state);
            } else if deleted().contains(&application.id) {
                continue;
            } else if self.exists(&application.name).await? {
                // A live application of the same name comes first.
                workers.entry(id.to_owned()).or_insert(state);
            } else {
                deleted().insert(application.id.clone());
            }
        }
        Ok(workers)
    }
}
