//! `slotkeeper agent --flink-home`: what the option adds to an agent's registration and launchers.

use std::path::Path;

use crate::agent::LaunchConfig;
use crate::agent::flink::{self, FlinkHome, LAUNCHER};
use crate::api::task_managers::RegisterTaskManager;
use crate::cli::context::Context;
use crate::cli::failure::Failure;
use crate::client::read_token;

pub(in crate::cli) fn offer(
    (flink_home, token_file): (&Path, Option<&Path>),
    address: &str,
    context: &Context,
    registration: &mut RegisterTaskManager,
    launch: &mut LaunchConfig,
) -> Result<(), Failure> {
    if launch.launchers.contains_key(&flink::name(LAUNCHER)) {
        return Err(Failure::usage(format!(
            "`--flink-home` defines the launcher `{LAUNCHER}`, and so does the file"
        )));
    }
    let home = FlinkHome::open(flink_home)?;
    let mut launcher = home.launcher(&launch.work_dir, flink::host_of(address), &context.servers)?;
    if let Some(authorities) = context.client.credentials().authorities() {
        if authorities.file.is_none() || authorities.pem().len() <= crate::tls::VARIABLE_BYTES_MAX {
            launcher.env.insert("SLOTKEEPER_TLS_CA_PEM".to_owned(), authorities.pem().to_owned());
        }
        // The plug-in prefers the file, and follows its changes.
        let file = authorities.file.as_ref().map(|file| file.display().to_string());
        launcher.env.extend(file.map(|file| ("SLOTKEEPER_TLS_CA".to_owned(), file)));
    }
    if let Some(path) = token_file {
        read_token(path).map_err(|error| Failure::usage(error.to_string()))?;
        let path = std::path::absolute(path).map_err(|error| Failure::usage(error.to_string()))?;
        launcher.env.insert("SLOTKEEPER_TOKEN_FILE".to_owned(), path.display().to_string());
    }
    launch.launchers.insert(flink::name(LAUNCHER), launcher);
    registration.labels.extend(home.labels(registration.task_manager_id.as_str()));
    if registration.total_profile.is_none() && registration.slot_profile.is_none() {
        let unknown = || Failure::usage("the size of this machine is not known; give `--total-profile`");
        registration.total_profile = Some(flink::machine_profile().ok_or_else(unknown)?);
    }
    Ok(())
}
