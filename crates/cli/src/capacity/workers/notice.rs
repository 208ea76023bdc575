//! `slotkeeper workers notice`.

use slotkeeper_api::capacity::pools;
use slotkeeper_api::units::DurationText;

use super::changed;
use crate::context::Context;
use crate::failure::Failure;

/// Announce the loss of a worker: it drains, and its pool orders a replacement
#[derive(Debug, clap::Args)]
pub(crate) struct Notice {
    /// Worker id
    #[arg(value_name = "WORKER")]
    id: String,
    /// The time until the loss; the remaining allocations are revoked then
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    deadline: DurationText,
}

pub(super) async fn run(notice: &Notice, context: &Context) -> Result<(), Failure> {
    let answer = context.client.notice_task_manager(&notice.id, &pools::Notice::new(notice.deadline)).await?;
    changed(context, &answer, "drains");
    Ok(())
}
