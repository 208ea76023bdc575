//! `slotkeeper workers remove`.

use super::changed;
use crate::context::Context;
use crate::failure::Failure;

/// Deregister a worker and revoke its allocations
#[derive(Debug, clap::Args)]
pub(crate) struct Remove {
    /// Worker id
    #[arg(value_name = "WORKER")]
    id: String,
    /// Deregister only if this is still its registration epoch
    #[arg(long, value_name = "EPOCH")]
    epoch: Option<u64>,
}

pub(super) async fn run(remove: &Remove, context: &Context) -> Result<(), Failure> {
    context.confirm(&format!("Remove TaskManager `{}` and release all that it holds?", remove.id))?;
    let answer = match remove.epoch {
        Some(epoch) => context.client.leave_task_manager(&remove.id, epoch).await?,
        None => context.client.remove_task_manager(&remove.id).await?,
    };
    changed(context, &answer, "is removed");
    Ok(())
}
