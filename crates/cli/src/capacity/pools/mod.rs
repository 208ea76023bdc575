//! `slotkeeper pools`.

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
    /// List the workers of pools, also those that start or stop, with the cause of a wait or a stop
    Workers {
        /// Only the workers of this pool
        #[arg(value_name = "POOL")]
        name: Option<String>,
        /// The same as POOL
        #[arg(long, conflicts_with = "name")]
        pool: Option<String>,
        #[command(flatten)]
        watch: WatchOption,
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
        Pools::Workers { name, pool, watch } => {
            let pool = name.as_deref().or(pool.as_deref());
            watch::show(context, *watch, |context| async move {
                context.printer.list(&context.client.all_workers(pool).await?, show::workers);
                Ok(())
            })
            .await?;
        }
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
