//! `slotkeeper workers`: inspects workers and takes them out of service.

mod cordon;
mod cordons;
mod drain;
mod forget;
mod get;
mod list;
mod notice;
mod remove;
mod uncordon;

use slotkeeper_api::capacity::task_managers::TaskManagerChanged;

use crate::context::Context;
use crate::failure::Failure;

/// Looks at workers and takes them out of service
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Workers {
    List(list::List),
    Get(get::Get),
    /// As `get`, with a unique prefix of the id
    Describe {
        /// Worker id, or a unique prefix
        #[arg(value_name = "WORKER")]
        id: String,
    },
    Cordon(cordon::Cordon),
    Uncordon(uncordon::Uncordon),
    Drain(drain::Drain),
    Notice(notice::Notice),
    Cordons(cordons::Cordons),
    #[command(alias = "delete", alias = "deregister")]
    Remove(remove::Remove),
    Forget(forget::Forget),
}

pub(crate) async fn run(verb: &Workers, context: &Context) -> Result<(), Failure> {
    match verb {
        Workers::List(list) => list::run(list, context).await,
        Workers::Get(get) => get::run(get, context).await,
        Workers::Describe { id } => {
            get::run(&get::Get { id: crate::prefix::task_manager(id, context).await? }, context).await
        }
        Workers::Cordon(cordon) => cordon::run(cordon, context).await,
        Workers::Uncordon(uncordon) => uncordon::run(uncordon, context).await,
        Workers::Drain(drain) => drain::run(drain, context).await,
        Workers::Notice(notice) => notice::run(notice, context).await,
        Workers::Cordons(_) => cordons::run(context).await,
        Workers::Remove(remove) => remove::run(remove, context).await,
        Workers::Forget(forget) => forget::run(forget, context).await,
    }
}

fn changed(context: &Context, changed: &TaskManagerChanged, what: &str) {
    let sentence =
        format!("TaskManager `{}` {what} (revision {})", changed.task_manager_id, changed.revision);
    context.printer.done(changed, &sentence);
}
