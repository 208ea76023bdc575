//! `slotkeeper workers cordons`.

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Table;

/// List the cordons and drains of unregistered workers
#[derive(Debug, clap::Args)]
pub(crate) struct Cordons {}

pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let items = context.client.kept_cordons().await?;
    context.printer.list(&items, |items| {
        let mut table = Table::new(&["TASK MANAGER", "RETURNS AS", "ABSENT SINCE"]);
        for item in items {
            table.row([
                item.task_manager_id.to_string(),
                item.state.as_str().to_owned(),
                item.absent_since.to_string(),
            ]);
        }
        table.render()
    });
    Ok(())
}
