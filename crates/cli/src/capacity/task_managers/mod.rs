//! `slotkeeper task-managers`: inspects TaskManagers and takes them out of service.

mod cordon;
mod cordons;
mod drain;
mod get;
mod list;
mod notice;
mod remove;
mod uncordon;

use slotkeeper_api::capacity::task_managers::TaskManagerChanged;

use crate::context::Context;
use crate::failure::Failure;

/// Looks at TaskManagers and takes them out of service
#[derive(Debug, clap::Subcommand)]
pub(crate) enum TaskManagers {
    List(list::List),
    Get(get::Get),
    /// As `get`, with a unique prefix of the id
    Describe {
        /// TaskManager id, or a unique prefix
        #[arg(value_name = "TASK_MANAGER")]
        id: String,
    },
    Cordon(cordon::Cordon),
    Uncordon(uncordon::Uncordon),
    Drain(drain::Drain),
    Notice(notice::Notice),
    Cordons(cordons::Cordons),
    #[command(alias = "delete", alias = "deregister")]
    Remove(remove::Remove),
}

pub(crate) async fn run(verb: &TaskManagers, context: &Context) -> Result<(), Failure> {
    match verb {
        TaskManagers::List(list) => list::run(list, context).await,
        TaskManagers::Get(get) => get::run(get, context).await,
        TaskManagers::Describe { id } => {
            get::run(&get::Get { id: crate::prefix::task_manager(id, context).await? }, context).await
        }
        TaskManagers::Cordon(cordon) => cordon::run(cordon, context).await,
        TaskManagers::Uncordon(uncordon) => uncordon::run(uncordon, context).await,
        TaskManagers::Drain(drain) => drain::run(drain, context).await,
        TaskManagers::Notice(notice) => notice::run(notice, context).await,
        TaskManagers::Cordons(_) => cordons::run(context).await,
        TaskManagers::Remove(remove) => remove::run(remove, context).await,
    }
}

fn changed(context: &Context, changed: &TaskManagerChanged, what: &str) {
    let sentence =
        format!("TaskManager `{}` {what} (revision {})", changed.task_manager_id, changed.revision);
    context.printer.done(changed, &sentence);
}
