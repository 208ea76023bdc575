//! `slotkeeper workers uncordon`.

use slotkeeper_base::terminal::printable;

use super::changed;
use crate::context::Context;
use crate::failure::Failure;

/// Allow new grants on a worker again; also cancels a drain
#[derive(Debug, clap::Args)]
pub(crate) struct Uncordon {
    /// Worker id
    #[arg(value_name = "WORKER")]
    id: String,
}

pub(super) async fn run(uncordon: &Uncordon, context: &Context) -> Result<(), Failure> {
    let answer = context.client.uncordon_task_manager(&uncordon.id).await?;
    changed(context, &answer, "takes new slots again");
    if let Some(problem) =
        context.client.task_manager(&uncordon.id).await.ok().and_then(|found| found.problem)
    {
        context.printer.talk(&format!("warning: work still keeps away from it: {}", printable(&problem)));
    }
    Ok(())
}
