//! `slotkeeper queues get`, and the detail view of a queue.

use slotkeeper_api::capacity::queues::Queue;
use slotkeeper_api::capacity::queues::ResourceSeconds;

use super::fields::{inherited_limits, sharing_policy, state_text};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::amounts::{held, limits};
use crate::output::table::Details;

/// Show a queue
#[derive(Debug, clap::Args)]
pub(crate) struct Get {
    /// Queue name
    #[arg(value_name = "QUEUE")]
    name: String,
}

pub(super) async fn run(get: &Get, context: &Context) -> Result<(), Failure> {
    let queue = context.client.queue(&get.name).await?;
    context.printer.data(&queue, |queue| details(queue).render());
    Ok(())
}

pub(super) fn details(queue: &Queue) -> Details {
    let details = Details::default()
        .with("queue", &queue.name)
        .with("state", state_text(queue.state))
        .with("jobs", queue.active_jobs())
        .with("pending", queue.pending)
        .with("holds", held(&queue.used))
        .with("maximum", limits(&queue.maximum));

    let own = sharing_policy(queue).map(|(field, value)| (field.to_owned(), value));
    let inherited = inherited_limits(queue).map(|(field, value)| (format!("effective {field}"), value));
    own.chain(inherited)
        .fold(details, |details, (field, value)| details.with(&field.replace('_', " "), value))
        .with_some("metered", metered(&queue.resource_seconds))
        .with("changed in", format!("revision {}", queue.changed_in_revision))
}

fn metered(seconds: &ResourceSeconds) -> Option<String> {
    let plain = [("slot", seconds.slots), ("core", seconds.cpu_cores), ("MiB", seconds.memory_mib)];
    let extended = seconds.extended_resources.iter().map(|(name, amount)| (name.as_str(), *amount));
    let used = plain.into_iter().chain(extended).filter(|(_, amount)| *amount > 0);
    let parts: Vec<String> = used.map(|(unit, amount)| format!("{amount} {unit}-seconds")).collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}
