//! `slotkeeper transfer-leadership`.

use crate::context::Context;
use crate::failure::Failure;

/// Transfer leadership and wait until the new leader serves
#[derive(Debug, clap::Args)]
pub(crate) struct TransferLeadership {
    /// Node id of the new leader [default: the fittest, most up-to-date voter]
    #[arg(long, value_name = "NODE_ID")]
    to: Option<u64>,
}

pub(crate) async fn run(transfer: &TransferLeadership, context: &Context) -> Result<(), Failure> {
    let answer = context.client.transfer_leadership(transfer.to).await?;
    context.printer.done(&answer, &format!("node {} at {} leads", answer.leader_id, answer.api_addr));
    Ok(())
}
