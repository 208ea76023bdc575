//! `slotkeeper queues list`.

use slotkeeper_api::queues::Queue;

use super::fields::state_text;
use crate::cli::context::Context;
use crate::cli::failure::Failure;
use crate::cli::output::amounts::{held, limits};
use crate::cli::output::table::Table;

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
            queue.jobs.to_string(),
            queue.pending.to_string(),
            held(&queue.used),
            limits(&queue.maximum),
        ]);
    }
    table
}
