//! Keeps a server from opening a cluster to the network by accident.
//!
//! A cluster that is open to the network already starts as before, and takes new servers.

use std::io;
use std::path::Path;

use slotkeeper_base::files::write_private;
use slotkeeper_base::sockets::is_loopback;
use slotkeeper_http::AuthMode;

use crate::config::{ClusterStart, ConfigError, ServerConfig};
use crate::security::SecurityOptions;

/// The file in the data directory of a restored or recovered cluster that has tokens.
const MARKER: &str = "has-tokens";

/// The first port of the server that is bound beyond loopback. Without TLS, the peer port gives all rights.
pub(crate) fn network_address(config: &ServerConfig) -> Option<&str> {
    [&config.api, &config.peer]
        .into_iter()
        .map(|port| port.listen.as_str())
        .find(|listen| !is_loopback(listen))
}

/// `has_ca` says whether the cluster is one from `--init`, which has its first admin from the start.
pub(crate) fn check(
    config: &ServerConfig,
    security: &SecurityOptions,
    has_ca: bool,
) -> Result<(), ConfigError> {
    let Some(address) = network_address(config) else { return Ok(()) };
    if security.auth == Some(AuthMode::Off) {
        return Ok(());
    }

    let mode = security.auth_mode();
    let is_new = !config.data_dir.join("identity").exists();
    let problem = match &config.start {
        ClusterStart::InitialCluster(_) if is_new => {
            // Without a first admin token, `tokens bootstrap` would give one to the first caller.
            if mode == AuthMode::Required && (has_ca || security.admin_token_file.is_some()) {
                return Ok(());
            }
            if mode == AuthMode::Permissive {
                "`permissive` is only for securing a running cluster; found this one with `--auth required`"
            } else {
                "secure the new cluster with `--init` or `--admin-token-file FILE`"
            }
        }
        _ if mode != AuthMode::Off => return Ok(()),
        ClusterStart::Join(server) if is_new && is_loopback(server.trim_start_matches("http://")) => {
            "the cluster is on loopback so far; secure it first"
        }
        _ if config.data_dir.join(MARKER).exists() => {
            "the restored cluster has tokens, so pass `--auth required` and its TLS options"
        }
        _ => return Ok(()),
    };

    let problem = format!(
        "anyone who reaches {address} would control the cluster; {problem} (docs/operating/security.md), listen on \
         127.0.0.1, or pass `--auth off` if you trust the whole network"
    );
    Err(ConfigError::Option { option: "--auth", problem })
}

/// A backup does not hold the options of its servers, so the new data directory records that they matter.
pub(crate) fn mark_secured(data_dir: &Path) -> io::Result<()> {
    write_private(&data_dir.join(MARKER), "On a network address, this server needs the option --auth.\n")
}
