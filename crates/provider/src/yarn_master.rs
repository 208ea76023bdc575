//! The provider `yarn-master`: a webhook whose receiver is the ApplicationMaster of `slotkeeper yarn start`.
//!
//! YARN moves an ApplicationMaster, and may demand Kerberos before it says where to. So the ApplicationMaster
//! writes its URL and its CA to a record of an election, and signs them with the webhook's secret.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use reqwest::redirect::Policy;
use ring::hmac;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use slotkeeper_base::sync::locked;

use crate::message::{Context, head};
use crate::webhook::{Webhook, signing_key};
use crate::{InstanceState, Inventory, Provider, ProviderError, ReadRecord, WorkerSpec, input, web};

const SYSTEM: &str = "the ApplicationMaster";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    /// The name that the ApplicationMaster was started with. Required.
    name: String,
    /// The file with the secret that the ApplicationMaster also has. Required.
    secret_file: PathBuf,
}

struct YarnMaster {
    keys: Keys,
    election: String,
    located: Mutex<Option<Located>>,
}

/// The last valid record, and the client that keeps the connections to its address.
struct Located {
    record: Arc<str>,
    webhook: Arc<Webhook>,
}

#[derive(Deserialize)]
struct Address {
    url: String,
    ca: String,
}

pub(crate) fn create(keys: toml::Table) -> Result<Arc<dyn Provider>, ProviderError> {
    let keys: Keys = input::keys(keys)?;
    input::labels(&[&keys.name]).context("`name`")?;
    signing_key(&keys.secret_file)?;

    Ok(Arc::new(YarnMaster { election: format!("yarn.{}", keys.name), keys, located: Mutex::default() }))
}

impl YarnMaster {
    /// Any tenant can create an election, so only the signature shows that the address may get tokens.
    fn connect(&self, record: &str) -> Result<Webhook, ProviderError> {
        let (signature, address) = record.split_once(' ').unwrap_or_default();
        let (key, signed) = (signing_key(&self.keys.secret_file)?, format!("{}.{address}", self.election));
        if hmac::verify(&key, signed.as_bytes(), &hex::decode(signature).unwrap_or_default()).is_err() {
            return Err(ProviderError(format!(
                "the address in the election `{}` is not signed with the secret of `secret_file`",
                self.election
            )));
        }

        let invalid = "the ApplicationMaster's address is not valid";
        let Address { url, ca } = serde_json::from_str(address).context(invalid)?;
        let ca = CertificateDer::from_pem_slice(ca.as_bytes()).context(invalid)?;
        Ok(Webhook {
            system: SYSTEM,
            client: web::client_trusting(vec![ca], true, Policy::none())?,
            url: web::url("url", &url)?,
            secret_file: self.keys.secret_file.clone(),
        })
    }

    fn absent(&self, status: Option<&str>) -> ProviderError {
        let cause = head(status.unwrap_or("`slotkeeper yarn start` starts it"));
        ProviderError(format!("{SYSTEM} `{}` does not run: {cause}", self.keys.name))
    }

    /// An ApplicationMaster that has ended leaves its address behind.
    fn with_hint(&self, ProviderError(cause): ProviderError) -> ProviderError {
        if !cause.starts_with(&format!("{SYSTEM} did not answer")) {
            return ProviderError(cause);
        }
        ProviderError(format!("{cause}; if it has ended, run `slotkeeper yarn start {}`", self.keys.name))
    }

    fn webhook(&self) -> Result<Arc<Webhook>, ProviderError> {
        let located = locked(&self.located);
        located.as_ref().map(|located| located.webhook.clone()).ok_or_else(|| self.absent(None))
    }
}

#[async_trait]
impl Provider for YarnMaster {
    fn locate(&self, read: &ReadRecord<'_>) -> Result<(), ProviderError> {
        let record = read(&self.election, "address").unwrap_or_default();
        if record.is_empty() {
            return Err(self.absent(read(&self.election, "status").as_deref()));
        }

        let mut located = locked(&self.located);
        if located.as_ref().is_none_or(|known| known.record != record) {
            *located = Some(Located { webhook: Arc::new(self.connect(&record)?), record });
        }
        Ok(())
    }

    async fn start(&self, cluster: &str, worker: &WorkerSpec) -> Result<(), ProviderError> {
        self.webhook()?.start(cluster, &worker.with_any_gpus()).await.map_err(|error| self.with_hint(error))
    }

    async fn stop(&self, cluster: &str, worker_id: &str) -> Result<(), ProviderError> {
        self.webhook()?.stop(cluster, worker_id).await
    }

    async fn list(&self, cluster: &str) -> Result<BTreeMap<String, InstanceState>, ProviderError> {
        self.webhook()?.list(cluster).await
    }

    async fn inventory(&self, cluster: &str) -> Result<Inventory, ProviderError> {
        self.webhook()?.inventory(cluster).await.map_err(|error| self.with_hint(error))
    }
}
