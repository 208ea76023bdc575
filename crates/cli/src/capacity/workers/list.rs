//! `slotkeeper workers list`.

use slotkeeper_api::capacity::task_managers::{TaskManager, TaskManagerState};
use slotkeeper_api::framework::constraints::selector;
use slotkeeper_client::TaskManagerFilter;

use super::get::launchers;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Table;
use crate::output::watch::{self, WatchOption};

/// List the registered workers; `pools workers` also has those that a pool is starting or stopping
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Filter by state: active, cordoned, draining, drained or lost
    #[arg(long, value_parser = state)]
    state: Option<TaskManagerState>,
    /// Filter by labels, for example `zone=a,disk=ssd` or `zone in (a,b)`
    #[arg(long, value_name = "SELECTOR", value_parser = checked_selector)]
    label: Option<String>,
    /// Only the workers of this pool
    #[arg(long)]
    pool: Option<String>,
    #[command(flatten)]
    watch: WatchOption,
}

/// A malformed selector is a usage error, and needs no request.
fn checked_selector(text: &str) -> Result<String, String> {
    selector::parse(text).map(|_| text.to_owned())
}

fn state(text: &str) -> Result<TaskManagerState, String> {
    let known = TaskManagerState::ALL.into_iter().find(|state| state.as_str() == text);
    known.ok_or_else(|| "a state is active, cordoned, draining, drained or lost".to_owned())
}

pub(super) async fn run(list: &List, context: &Context) -> Result<(), Failure> {
    watch::show(context, list.watch, |context| async move {
        let filter = TaskManagerFilter {
            state: list.state,
            label: list.label.clone(),
            ..TaskManagerFilter::default()
        };
        let mut items = context.client.all_task_managers(filter).await?;
        if let Some(pool) = &list.pool {
            items.retain(|item| item.pool.as_ref().is_some_and(|own| own.as_str() == pool));
        }
        context.printer.list(&items, |items| table(items).render());
        Ok(())
    })
    .await
}

fn table(items: &[TaskManager]) -> Table {
    let mut table = Table::new(&[
        "TASK MANAGER",
        "STATE",
        "SLOTS",
        "FREE",
        "ADDRESS",
        "HEARTBEAT",
        "LABELS",
        "HEALTH",
        "STOPPING",
        "STUCK",
        "LAUNCHERS",
        "POOL",
    ]);
    for item in items {
        let labels: Vec<String> = item.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let heartbeat = item.last_heartbeat_ago_ms.map(|ago| format!("{ago}ms ago")).unwrap_or_default();
        table.row([
            item.task_manager_id.to_string(),
            item.state.as_str().to_owned(),
            item.slots_total.to_string(),
            item.slots_free.to_string(),
            item.address.clone(),
            heartbeat,
            labels.join(","),
            item.health.as_str().to_owned(),
            item.slots_stopping.to_string(),
            item.stuck_slots.len().to_string(),
            launchers(item),
            item.pool.as_ref().map(ToString::to_string).unwrap_or_default(),
        ]);
    }
    table
}
