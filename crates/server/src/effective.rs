//! The effective configuration of a server, for `slotkeeper config check`.

use serde_json::{Value, json};
use slotkeeper_api::units::{DurationText, MemorySize};

use crate::config::{ClusterStart, ConfigError};
use crate::{Extensions, ServerOptions};

/// Checks all that a start checks before it opens ports and data, and gives the options under their keys in
/// the file. An option that the server decides at run time is left out. Providers show only their names,
/// because they hold credentials.
pub fn configuration(options: ServerOptions, mut extensions: Extensions) -> Result<Value, ConfigError> {
    let (config, invitation) = extensions.read(options)?;
    let mut security = extensions.security.clone();
    let invitations = &extensions.invitations;
    let has_ca = crate::own_ca::OwnCa::in_data_dir(&config.data_dir).exists();
    if let Some(Err(problem)) = invitation.as_ref().filter(|_| !has_ca && !invitations.init) {
        return Err(crate::invited::unusable_invitation(problem));
    }
    let gets_ca = security.tls_cert.is_none() && (has_ca || invitations.init || invitation.is_some());
    if gets_ca {
        security.auth.get_or_insert(slotkeeper_http::AuthMode::Required);
    }
    crate::exposure::check(&config, &security, gets_ca)?;
    let loaded = security.load(&config, &crate::run::system_deps().clock)?;
    security.credentials(&loaded)?;
    (security.auth, security.audit_log) =
        (Some(loaded.auth), Some(security.audit_path(&config).unwrap_or("off".into())));
    security.tls_mode = loaded.tls.map(|_| security.tls_mode.unwrap_or_default());
    let duration =
        |time: std::time::Duration| DurationText { ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX) };
    let lower = |name: &dyn std::fmt::Debug| format!("{name:?}").to_lowercase();
    let mut all = json!({
        "data_dir": config.data_dir.display().to_string(),
        "api_addr": config.api.listen,
        "peer_addr": config.peer.listen,
        "advertise_api_addr": config.api.advertise,
        "advertise_peer_addr": config.peer.advertise,
        "replace": config.replace,
        "profile": lower(&config.profile),
        "log_format": lower(&config.log_format),
        "log": config.log_filter,
        "free_space_floor": config.free_space_floor_bytes.map(|bytes| MemorySize { bytes }),
        "queue_length": config.queue_length,
        "waiting_length": config.waiting_length,
        "submission_deadline": duration(config.submission_deadline),
        "snapshot_interval": config.snapshot_interval_entries,
        "connections_max": config.connections_max,
        "worker_threads": config.worker_threads,
        "stop_deadline": duration(config.stop_deadline),
        "store": extensions.store.store,
        "store_size": MemorySize { bytes: extensions.store.size_bytes() },
        "store_retention": duration(extensions.store.retention()),
        // A URL or a command can hold a secret.
        "notifications": extensions.receiver.as_ref().map(|receiver| receiver.key),
        "init": invitations.init.then_some(true),
        "invite_file": invitations.invite_file,
        "tls_name": (!invitations.tls_name.is_empty()).then_some(&invitations.tls_name),
        "credential_ttl": invitations.credential_ttl.map(|ttl| duration(ttl.0)),
        "providers": Some(Vec::from_iter(extensions.providers.keys())).filter(|names| !names.is_empty()),
    });
    match config.start {
        ClusterStart::InitialCluster(peers) => all["initial_cluster"] = json!(peers),
        ClusterStart::Join(server) => all["join"] = json!(server),
        ClusterStart::Existing => {}
    }
    if let (Value::Object(all), Ok(Value::Object(security))) = (&mut all, serde_json::to_value(security)) {
        all.extend(security);
        all.retain(|_, value| !value.is_null());
    }
    Ok(all)
}
