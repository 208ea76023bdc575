//! `slotkeeper workers forget`.

use crate::context::Context;
use crate::failure::Failure;

/// Forget a stopping worker of a pool that its provider cannot terminate
#[derive(Debug, clap::Args)]
pub(crate) struct Forget {
    /// Worker id
    #[arg(value_name = "WORKER")]
    id: String,
}

pub(super) async fn run(Forget { id }: &Forget, context: &Context) -> Result<(), Failure> {
    context.confirm(&format!("Forget worker `{id}`, which may still run and cost money?"))?;
    let forgotten = context.client.forget_worker(id).await?;
    context.printer.done(&forgotten, &format!("worker `{}` is forgotten", forgotten.task_manager_id));
    Ok(())
}
