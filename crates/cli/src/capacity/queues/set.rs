//! `slotkeeper queues set`.

use slotkeeper_api::capacity::queues::PatchQueue;

use super::fields::Fields;
use super::get::details;
use super::put::dropped_limits;
use super::warn_of_unknown_resources;
use crate::context::Context;
use crate::failure::Failure;

/// Change the named fields of a queue
#[derive(Debug, clap::Args)]
pub(crate) struct Set {
    /// Queue name
    #[arg(value_name = "QUEUE")]
    name: String,
    #[command(flatten)]
    fields: Fields,
    /// Move the queue to the top of the tree
    #[arg(long, conflicts_with = "parent")]
    no_parent: bool,
    /// Allow a maximum below the current use
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(set: &Set, context: &Context) -> Result<(), Failure> {
    let fields = &set.fields;

    let mut patch = PatchQueue::default();
    patch.state = fields.state;
    patch.maximum = fields.maximum.clone().map(Some);
    patch.parent = if set.no_parent { Some(None) } else { fields.parent.clone().map(Some) };
    patch.weight = fields.weight.map(Some);
    patch.guaranteed = fields.guaranteed.clone().map(Some);
    patch.borrowing_limit = fields.borrowing_limit.clone().map(Some);
    patch.lending_limit = fields.lending_limit.clone().map(Some);
    patch.ordering = fields.ordering.map(Some);
    patch.running_jobs_max = fields.running_jobs_max.map(|limit| limit.0);
    patch.pending_max = fields.pending_max.map(|limit| limit.0);
    patch.priority_max = fields.priority_max.map(|limit| limit.0);
    patch.strategy = fields.strategy();
    patch.time_default = fields.time_default.map(|given| given.0);
    patch.time_max = fields.time_max.map(|given| given.0);
    patch.memory_per_core_default = fields.memory_per_core_default.map(|given| given.0);
    patch.owner_maximum = fields.owner_maximum.clone().map(Some);
    patch.tasks_only = fields.tasks_only;
    if patch == PatchQueue::default() {
        return Err(Failure::usage("no field to change is named").with_hint("for example `--weight 2`"));
    }

    let before = context.client.queue(&set.name).await?;
    let queue = context.client.patch_queue(&set.name, &patch, set.force).await?;
    context.printer.data(&queue, |queue| details(queue).render());
    if let Some(limits) = dropped_limits(&before.maximum, &queue.maximum) {
        context.printer.talk(&format!("note: queue `{}` no longer has the ceiling {limits}", queue.name));
    }
    warn_of_unknown_resources([&queue.spec()], context).await;
    Ok(())
}
