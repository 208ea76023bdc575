//! `slotkeeper workers drain`.

use slotkeeper_api::capacity::task_managers::Drain as DrainRequest;
use slotkeeper_api::units::DurationText;

use super::changed;
use crate::context::Context;
use crate::failure::Failure;

/// Stop new grants on a worker and let its work finish
#[derive(Debug, clap::Args)]
pub(crate) struct Drain {
    /// Worker id
    #[arg(value_name = "WORKER")]
    id: String,
    /// Revoke the remaining allocations after this long [default: no deadline]
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    deadline: Option<DurationText>,
}

pub(super) async fn run(drain: &Drain, context: &Context) -> Result<(), Failure> {
    let request = DrainRequest { deadline: drain.deadline };
    let answer = context.client.drain_task_manager(&drain.id, &request).await?;
    changed(context, &answer, "drains");
    Ok(())
}
