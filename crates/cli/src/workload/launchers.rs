//! `slotkeeper launchers`: what the caller's jobs can run. Also the variables with which a launched process
//! reaches the cluster.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use slotkeeper_agent::Launcher;
use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::workload::launchers::COMMAND_LAUNCHER;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Table;

/// List the launchers that your queues may use
#[derive(Debug, clap::Args)]
pub(crate) struct ListLaunchers {
    /// Only those that this queue may use
    #[arg(long)]
    queue: Option<QueueName>,
}

pub(crate) async fn run(verb: &ListLaunchers, context: &Context) -> Result<(), Failure> {
    context.printer.list(&context.client.launchers(verb.queue.as_ref()).await?.items, |items| {
        let mut table = Table::new(&["LAUNCHER", "TASK MANAGERS", "POOLS"]);
        for item in items {
            table.row([item.name.to_string(), item.task_managers.to_string(), item.pools.to_string()]);
        }
        table.render()
    });
    Ok(())
}

/// The launcher of `--allow-commands`.
pub(crate) fn for_any_command() -> (Name, Launcher) {
    // A job that may run any command could fetch any image itself.
    let mut launcher = Launcher::for_any_command();
    launcher.images = vec!["*".to_owned()];
    (Name::new(COMMAND_LAUNCHER).expect("the name is valid"), launcher)
}

/// The queues that something is kept for, if there are any.
pub(crate) fn names(queues: &[QueueName]) -> Option<String> {
    (!queues.is_empty()).then(|| queues.iter().map(QueueName::as_str).collect::<Vec<_>>().join(" "))
}

/// Gives the launcher's processes the agent's servers and CAs, unless its `env` names others.
pub(crate) fn name_cluster(launcher: &mut Launcher, context: &Context) {
    let mut variables = vec![("SLOTKEEPER_SERVERS", context.servers.join(","))];
    if let Some(authorities) = context.client.credentials().authorities() {
        // Clients prefer the file, and follow its changes.
        let keeps_user = launcher.user.is_none() && launcher.work_users.is_none() && !launcher.as_owner;
        let file = authorities.file.as_ref().filter(|file| keeps_user || is_readable_by_all(file));
        if file.is_none() || authorities.pem().len() <= slotkeeper_base::tls::VARIABLE_BYTES_MAX {
            variables.push(("SLOTKEEPER_TLS_CA_PEM", authorities.pem().to_owned()));
        }
        variables.extend(file.map(|file| ("SLOTKEEPER_TLS_CA", file.display().to_string())));
    }
    for (name, value) in variables {
        launcher.env.entry(name.to_owned()).or_insert(value);
    }
}

fn is_readable_by_all(file: &Path) -> bool {
    let allows =
        |path: &Path, bit: u32| path.metadata().is_ok_and(|found| found.permissions().mode() & bit != 0);
    let is_reachable = |path: &Path| path.ancestors().skip(1).all(|folder| allows(folder, 0o001));
    allows(file, 0o004) && is_reachable(file) && file.canonicalize().is_ok_and(|real| is_reachable(&real))
}
