//! What `--flink-home` and `flink = true` add to an agent's registration and launchers.

use std::path::Path;

use slotkeeper_agent::LaunchConfig;
use slotkeeper_agent::flink::{self, FlinkHome, LAUNCHER, PluginBuild};
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_client::read_token;

use crate::context::Context;
use crate::failure::Failure;

pub(crate) fn offer(
    (flink_home, token_file): (Option<&Path>, Option<&Path>),
    build: PluginBuild,
    address: &str,
    context: &Context,
    registration: &mut RegisterTaskManager,
    launch: &mut LaunchConfig,
) -> Result<(), Failure> {
    if launch.launchers.get(&flink::name(LAUNCHER)).is_some_and(|own| !own.is_flink) {
        return Err(Failure::usage(format!(
            "`--flink-home` defines the launcher `{LAUNCHER}`, and so does the file"
        )));
    }
    let home = flink_home.map(FlinkHome::open).transpose()?;
    let host = flink::host_of(address);
    let mut launcher = match &home {
        Some(home) => home.launcher(build, &launch.work_dir, host, &context.servers)?,
        None => flink::launcher_for_images(host, &context.servers),
    };
    if let Some(path) = token_file {
        read_token(path).map_err(|error| Failure::usage(error.to_string()))?;
        let path = std::path::absolute(path).map_err(|error| Failure::usage(error.to_string()))?;
        launcher.env.insert("SLOTKEEPER_TOKEN_FILE".to_owned(), path.display().to_string());
    }
    // Beside the file's launchers, this one would let every queue run code as the agent's user.
    if !launch.launchers.values().any(|own| own.is_flink) {
        let mut launcher = slotkeeper_agent::Launcher::new(&launcher.command);
        launcher.is_flink = true;
        launch.launchers.insert(flink::name(LAUNCHER), launcher);
    }
    for (name, own) in launch.launchers.iter_mut().filter(|(_, own)| own.is_flink) {
        if !flink::is_launcher_name(name) {
            return Err(Failure::usage(format!(
                "launcher `{name}`: with `flink = true` its name is `flink` or begins with `flink-`"
            )));
        }
        flink::complete(own, &launcher)
            .map_err(|problem| Failure::usage(format!("launcher `{name}`: {problem}")))?;
        own.token |= context.client.credentials().token().is_some();
    }
    let id = registration.task_manager_id.as_str();
    registration.labels.insert(flink::name(flink::AGENT_LABEL), id.to_owned());
    registration.labels.extend(home.iter().flat_map(|home| home.labels(id)));
    if registration.total_profile.is_none() && registration.slot_profile.is_none() {
        let unknown = || Failure::usage("the size of this machine is not known; give `--total-profile`");
        registration.total_profile = Some(flink::machine_profile().ok_or_else(unknown)?);
    }
    Ok(())
}
