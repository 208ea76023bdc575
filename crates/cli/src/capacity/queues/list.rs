//! `slotkeeper queues list`.

use slotkeeper_api::capacity::queues::Queue;

use super::fields::state_text;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::amounts::{held, limits};
use crate::output::table::Table;

/// List queues
#[derive(Debug, clap::Args)]
pub(crate) struct List {}

pub(super) async fn run(_list: &List, context: &Context) -> Result<(), Failure> {
    let queues = context.client.all_queues().await?;
    context.printer.list(&queues, |queues| table(queues).render());
    Ok(())
}

fn table(queues: &[Queue]) -> Table {
    let mut table = Table::new(&["QUEUE", "STATE", "JOBS", "PENDING", "HOLDS", "MAXIMUM"]);
    for queue in queues {
        table.row([
            queue.name.to_string(),
            state_text(queue.state).to_owned(),
            queue.active_jobs().to_string(),
            queue.pending.to_string(),
            held(&queue.used),
            limits(&queue.maximum),
        ]);
    }
    table
}
