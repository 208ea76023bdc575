//! `slotkeeper workers cordon`.

use super::changed;
use crate::context::Context;
use crate::failure::Failure;

/// Stop new grants on a worker and keep its allocations
#[derive(Debug, clap::Args)]
pub(crate) struct Cordon {
    /// Worker id
    #[arg(value_name = "WORKER")]
    id: String,
}

pub(super) async fn run(cordon: &Cordon, context: &Context) -> Result<(), Failure> {
    let answer = context.client.cordon_task_manager(&cordon.id).await?;
    changed(context, &answer, "takes no new slots");
    Ok(())
}
