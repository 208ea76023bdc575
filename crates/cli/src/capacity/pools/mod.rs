//! `slotkeeper pools` and `slotkeeper workers`.

mod put;
mod show;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::watch::{self, WatchOption};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Pools {
    /// List pools
    List {
        #[command(flatten)]
        watch: WatchOption,
    },
    /// Show a pool, with its last failure
    Get {
        /// Pool name
        #[arg(value_name = "POOL")]
        name: String,
    },
    Put(Box<put::Put>),
    Set(Box<put::Set>),
    /// Let the pools of a restored cluster start and terminate workers again
    Resume,
    /// Delete a pool; each of its workers is terminated when its last slot is released
    Delete {
        /// Pool name
        #[arg(value_name = "POOL")]
        name: String,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Workers {
    /// List workers, with the cause of a wait or a stop
    List {
        /// Only the workers of this pool
        #[arg(long)]
        pool: Option<String>,
        #[command(flatten)]
        watch: WatchOption,
    },
    /// Forget a stopping worker that its provider cannot terminate
    Forget {
        /// Worker id
        #[arg(value_name = "WORKER")]
        id: String,
    },
}

pub(crate) async fn run(verb: &Pools, context: &Context) -> Result<(), Failure> {
    match verb {
        Pools::List { watch } => {
            watch::show(context, *watch, |context| async move {
                context.printer.list(&context.client.all_pools().await?, show::pools);
                Ok(())
            })
            .await?;
        }
        Pools::Get { name } => context.printer.data(&context.client.pool(name).await?, show::pool),
        Pools::Put(put) => put::run_put(put, context).await?,
        Pools::Set(set) => put::run_set(set, context).await?,
        Pools::Resume => {
            context.confirm(
                "Resume the pools, and end every worker of the old cluster that the backup lacks?",
            )?;
            let resumed = context.client.resume_pools().await?;
            context.printer.done(&resumed, &format!("pools resumed: {}", resumed.pools.len()));
        }
        Pools::Delete { name } => {
            context.confirm(&format!("Delete pool `{name}` and end its workers?"))?;
            let deleted = context.client.delete_pool(name).await?;
            let sentence = format!(
                "pool `{}` is deleted; its workers are drained and terminated (revision {})",
                deleted.name, deleted.revision
            );
            context.printer.done(&deleted, &sentence);
        }
    }
    Ok(())
}

pub(crate) async fn run_workers(verb: &Workers, context: &Context) -> Result<(), Failure> {
    let (pool, watch) = match verb {
        Workers::List { pool, watch } => (pool, watch),
        Workers::Forget { id } => {
            context.confirm(&format!("Forget worker `{id}`, which may still run and cost money?"))?;
            let forgotten = context.client.forget_worker(id).await?;
            context.printer.done(&forgotten, &format!("worker `{}` is forgotten", forgotten.task_manager_id));
            return Ok(());
        }
    };
    watch::show(context, *watch, |context| async move {
        let workers = context.client.all_workers(pool.as_deref()).await?;
        context.printer.list(&workers, show::workers);
        if workers.is_empty() && context.printer.is_for_people() {
            context.printer.talk("hint: this lists only the workers of pools; `slotkeeper task-managers list` shows all machines");
        }
        Ok(())
    })
    .await
}
