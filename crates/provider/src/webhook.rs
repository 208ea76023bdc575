//! The provider `webhook`: each call is a signed POST to a receiver. `docs/operating/pools.md` has the
//! protocol.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use reqwest::redirect::Policy;
use ring::hmac;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::message::{Context, head};
use crate::{InstanceState, Inventory, Provider, ProviderError, WorkerSpec, input, web};

const SYSTEM: &str = "the webhook";
const SECRET_BYTES_MIN: usize = 16;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    /// The address of the receiver. Required.
    url: String,
    /// The file with the secret that signs each request, of at least 16 bytes. Required.
    secret_file: PathBuf,
    /// CA certificates, which replace those of the system.
    ca_file: Option<PathBuf>,
}

/// Sends signed requests. Notifications use it too.
pub struct Webhook {
    /// The receiver's name in errors.
    pub(crate) system: &'static str,
    pub(crate) client: reqwest::Client,
    pub(crate) url: reqwest::Url,
    pub(crate) secret_file: PathBuf,
}

#[derive(Deserialize)]
struct Listing {
    workers: BTreeMap<String, Listed>,
}

#[derive(Deserialize)]
struct Listed {
    state: State,
    cause: Option<String>,
    notice_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Alive,
    Blocked,
    Failed,
}

pub(crate) fn create(keys: toml::Table) -> Result<Arc<dyn Provider>, ProviderError> {
    let Keys { url, secret_file, ca_file } = input::keys(keys)?;
    Ok(Arc::new(Webhook::new(&url, secret_file, ca_file.as_deref())?))
}

pub(crate) fn signing_key(path: &Path) -> Result<hmac::Key, ProviderError> {
    let bytes = input::file("secret_file", path)?;
    let secret = bytes.trim_ascii();
    if secret.len() < SECRET_BYTES_MIN {
        return Err(ProviderError(format!("`secret_file` must hold at least {SECRET_BYTES_MIN} bytes")));
    }
    Ok(hmac::Key::new(hmac::HMAC_SHA256, secret))
}

impl Webhook {
    /// Checks the URL and the files. It makes no connection.
    pub fn new(url: &str, secret_file: PathBuf, ca_file: Option<&Path>) -> Result<Self, ProviderError> {
        let url = web::url("url", url)?;
        signing_key(&secret_file)?;
        // A redirect would hand a signed request to another host.
        let client = web::client(std::slice::from_ref(&url), ca_file, Policy::none())?;
        Ok(Self { system: SYSTEM, client, url, secret_file })
    }

    /// Returns the body of a successful answer.
    pub async fn post(&self, body: Value) -> Result<String, ProviderError> {
        // Read for each call, so that a new secret needs no restart.
        let key = signing_key(&self.secret_file)?;
        let body = body.to_string();
        let timestamp = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let signature = hex::encode(hmac::sign(&key, format!("{timestamp}.{body}").as_bytes()));
        let request = self
            .client
            .post(self.url.clone())
            .header("content-type", "application/json")
            .header("slotkeeper-timestamp", timestamp)
            .header("slotkeeper-signature", format!("sha256={signature}"));
        let answer = web::send(self.system, request.body(body)).await?;
        if answer.status.is_success() { Ok(answer.body) } else { Err(answer.refusal(self.system)) }
    }
}

#[async_trait]
impl Provider for Webhook {
    async fn start(&self, cluster: &str, worker: &WorkerSpec) -> Result<(), ProviderError> {
        input::labels(&[cluster, &worker.worker_id])?;
        self.post(json!({"action": "start", "cluster": cluster, "worker": worker})).await.map(drop)
    }

    async fn stop(&self, cluster: &str, worker_id: &str) -> Result<(), ProviderError> {
        input::labels(&[cluster, worker_id])?;
        self.post(json!({"action": "stop", "cluster": cluster, "worker_id": worker_id})).await.map(drop)
    }

    async fn list(&self, cluster: &str) -> Result<BTreeMap<String, InstanceState>, ProviderError> {
        Ok(self.inventory(cluster).await?.workers)
    }

    async fn inventory(&self, cluster: &str) -> Result<Inventory, ProviderError> {
        input::labels(&[cluster])?;
        let body = self.post(json!({"action": "list", "cluster": cluster})).await?;
        let listing: Listing =
            serde_json::from_str(&body).context(format!("{}'s list is not valid", self.system))?;

        let mut inventory = Inventory::default();
        for (id, Listed { state, cause, notice_ms }) in listing.workers {
            let cause = head(cause.as_deref().unwrap_or("the webhook gave no cause"));
            let state = match state {
                State::Alive => InstanceState::Alive,
                State::Blocked => InstanceState::Blocked(cause),
                State::Failed => InstanceState::Failed(cause),
            };
            if let Some(notice_ms) = notice_ms {
                inventory.notices_ms.insert(id.clone(), notice_ms);
            }
            inventory.workers.insert(id, state);
        }
        Ok(inventory)
    }
}
