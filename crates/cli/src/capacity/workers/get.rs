//! `slotkeeper workers get`.

use slotkeeper_api::capacity::task_managers::TaskManager;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::allocations::{allocations_table, one_line};
use crate::output::amounts::amounts;
use crate::output::table::{Details, Table};
use crate::workload::launchers::names;

/// Show a worker and its allocations
#[derive(Debug, clap::Args)]
pub(crate) struct Get {
    /// Worker id
    #[arg(value_name = "WORKER")]
    pub(super) id: String,
}

pub(super) async fn run(get: &Get, context: &Context) -> Result<(), Failure> {
    let item = context.client.task_manager(&get.id).await?;
    context.printer.data(&item, |item| {
        let mut parts = vec![details(item).render()];
        if !item.allocations.is_empty() {
            parts.push(allocations_table(&item.allocations).render());
        }
        if !item.stuck_slots.is_empty() {
            parts.push(stuck_table(item).render());
        }
        parts.join("\n")
    });
    Ok(())
}

fn stuck_table(item: &TaskManager) -> Table {
    let mut table = Table::new(&["STUCK SLOT", "ALLOCATION", "PROFILE", "DETAIL"]);
    for slot in &item.stuck_slots {
        table.row([
            slot.slot_index.to_string(),
            slot.allocation_id.to_string(),
            crate::capacity::devices::beside(amounts(&slot.profile), &slot.devices),
            one_line(&slot.detail),
        ]);
    }
    table
}

pub(super) fn launchers(item: &TaskManager) -> String {
    let shown = |name: &slotkeeper_api::ids::Name| match item
        .launcher_queues
        .get(name)
        .and_then(|queues| names(queues))
    {
        Some(queues) => format!("{name}({queues})"),
        None => format!("{name}"),
    };
    item.launchers.iter().map(shown).collect::<Vec<_>>().join(",")
}

fn details(item: &TaskManager) -> Details {
    let labels: Vec<String> = item.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let devices: Vec<String> =
        item.devices.iter().map(|device| format!("{}:{}={}", device.kind, device.id, device.free)).collect();
    Details::default()
        .with("task manager", &item.task_manager_id)
        .with("state", item.state.as_str())
        .with("health", item.health.as_str())
        .with_some("problem", item.problem.as_ref())
        .with_some("held back until", item.held_back_until)
        .with_some("drain deadline", item.drain_deadline)
        .with_some("lost since", item.lost_since)
        .with_some("pool", item.pool.as_ref())
        .with("address", &item.address)
        .with("slots", format!("{} ({} free)", item.slots_total, item.slots_free))
        .with_some("slots stopping", Some(item.slots_stopping).filter(|count| *count > 0))
        .with_some("exclusive to", item.exclusive_to.as_ref())
        .with("total", amounts(&item.total_profile))
        .with("free", amounts(&item.free_profile))
        .with_some("devices free", (!devices.is_empty()).then(|| devices.join(" ")))
        .with("default slot", amounts(&item.slot_profile))
        .with_some("labels", (!labels.is_empty()).then(|| labels.join(",")))
        .with_some("kept for", names(&item.queues))
        .with_some("pool kept for", names(&item.pool_queues))
        .with_some("launchers", (!item.launchers.is_empty()).then(|| launchers(item)))
        .with_some(
            "limits",
            item.enforces_limits.map(|enforces| if enforces { "enforced" } else { "not enforced" }),
        )
        .with_some("gpus", crate::capacity::devices::gpu_restriction(&item.labels))
        .with("epoch", item.epoch)
        .with("generation", item.generation)
        .with("session", &item.session_id)
        .with_some("last heartbeat", item.last_heartbeat_ago_ms.map(|ago| format!("{ago}ms ago")))
        .with("registered at", item.registered_at)
}
