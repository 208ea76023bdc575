//! The key with which a cluster's ports refuse strangers. The plug-in's `Tls.java` is the other end.

use std::collections::BTreeMap;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::flink::{KEY_RECORD, TLS_VARIABLE};
use slotkeeper_api::framework::allocations::EndedAllocation;
use slotkeeper_api::ids::QueueName;
use slotkeeper_base::files::write_private;
use slotkeeper_base::tls::{TlsError, issue, keystore};
use slotkeeper_client::Client;
use slotkeeper_client::access::contexts::Contexts;

use super::cluster::{Cluster, ClusterName, unless};
use super::controller::write_to_inbox;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

pub(super) const OPTION: &str = "slotkeeper.tls";
/// Flink's default ciphers need an RSA key.
const CIPHERS: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_AES_128_GCM_SHA256";

/// Whether an agent of 0.7.0 has refused the process. The leader then tries the other agents.
pub(super) fn needs_newer_agent(ended: &EndedAllocation) -> bool {
    ended.reason_detail.as_ref().is_some_and(|detail| detail.contains(TLS_VARIABLE))
}

/// Gives a cluster without processes a new key, because the last one may be known to an earlier owner.
pub(super) async fn replace_key(
    client: &Client,
    name: &ClusterName,
    queue: Option<QueueName>,
) -> Result<(), Failure> {
    let key = issue::shared_identity(&name.to_string()).map_err(unusable_key)?;
    Ok(write_to_inbox(client, name, queue, KEY_RECORD, key, None).await?)
}

/// Gives a cluster a key unless it has one, which its processes may be using.
pub(super) async fn add_key(
    client: &Client,
    name: &ClusterName,
    queue: Option<QueueName>,
) -> Result<(), Failure> {
    let key = issue::shared_identity(&name.to_string()).map_err(unusable_key)?;
    unless(
        ProblemCode::VersionMismatch,
        write_to_inbox(client, name, queue, KEY_RECORD, key, Some(0)).await,
    )?;
    Ok(())
}

/// Saves the key for Flink's own client, and adds the options that name it, if the caller may have the key.
pub(super) async fn equip_client(cluster: &mut Cluster, name: &ClusterName, context: &Context) {
    if !cluster.status.web_ui_needs_key {
        return;
    }
    match save_key(&context.client, name).await {
        Ok(path) => cluster.client_configuration.extend(path.iter().flat_map(|path| client_options(path))),
        Err(failure) => {
            context.printer.talk(&format!("warning: `bin/flink` gets no key: {}", failure.message))
        }
    }
}

/// Returns the path of the key store.
async fn save_key(client: &Client, name: &ClusterName) -> Result<Option<String>, Failure> {
    let Some(read) = unless(ProblemCode::Forbidden, client.record(&name.inbox(), KEY_RECORD).await)? else {
        return Ok(None);
    };
    let store = keystore::from_pem(&read.record.value).map_err(unusable_key)?;

    let folder = Contexts::of_user().ok_or_else(|| Failure::usage("it needs HOME or XDG_CONFIG_HOME"))?.0;
    let servers_id = client.cluster().await?.cluster_id.map(|id| id.to_string()).unwrap_or_default();
    let path = folder.join("flink").join(servers_id).join(format!("{name}.jks"));
    if std::fs::read(&path).ok().as_ref() != Some(&store) {
        write_private(&path, store).map_err(|error| Failure::new(Exit::Refused, error.to_string()))?;
    }
    Ok(Some(path.display().to_string()))
}

fn client_options(store: &str) -> BTreeMap<&'static str, String> {
    let options = [
        ("security.ssl.algorithms", CIPHERS),
        ("security.ssl.rest.enabled", "true"),
        ("security.ssl.rest.authentication-enabled", "true"),
        ("security.ssl.rest.keystore", store),
        ("security.ssl.rest.keystore-password", keystore::PASSWORD),
        ("security.ssl.rest.key-password", keystore::PASSWORD),
        ("security.ssl.rest.truststore", store),
        ("security.ssl.rest.truststore-password", keystore::PASSWORD),
    ];
    options.map(|(key, value)| (key, value.to_owned())).into()
}

fn unusable_key(error: TlsError) -> Failure {
    Failure::new(Exit::Refused, format!("the key of the Flink cluster is unusable: {error}"))
}
