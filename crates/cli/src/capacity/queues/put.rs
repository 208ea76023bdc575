//! `slotkeeper queues put`.

use std::path::PathBuf;

use slotkeeper_api::capacity::queues::Queue;
use slotkeeper_api::capacity::queues::{QueueSpec, QueueState};
use slotkeeper_api::capacity::resources::Ceiling;
use slotkeeper_client::ClientError;

use super::fields::{Fields, sharing_policy};
use super::get::details;
use super::warn_of_unknown_resources;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::amounts::limits;
use crate::values::document::{self, Printed, PutBack};
use crate::values::source::Source;

/// Create a queue, or replace its whole configuration
#[derive(Debug, clap::Args)]
pub(crate) struct Put {
    /// Queue name
    #[arg(value_name = "QUEUE")]
    name: String,
    #[command(flatten)]
    fields: Fields,
    /// Allow a maximum below the current use
    #[arg(long)]
    force: bool,
    /// JSON or YAML: the body of the API, or the output of `get`; `-` is standard input
    #[arg(long, short, value_name = "FILE", conflicts_with = "fields")]
    file: Option<PathBuf>,
}

impl PutBack for QueueSpec {
    const REPORTED: &[&str] = &[
        "name",
        "used",
        "pending",
        "jobs",
        "jobs_active",
        "changed_in_revision",
        "resource_seconds",
        "effective_limits",
    ];
    const AMOUNTS: &[&str] = super::file::AMOUNTS;
}

pub(super) async fn run(put: &Put, context: &Context) -> Result<(), Failure> {
    let (Printed(request), source) = match &put.file {
        Some(file) => document::read_with_source(file)?,
        None => (Printed(put.fields.spec()), Source::default()),
    };
    super::file::refuse_empty_amounts("", &source.value())?;
    let before = match context.client.queue(&put.name).await {
        Ok(queue) => Some(queue),
        Err(ClientError::Refused(problem)) if problem.status == 404 => None,
        Err(error) => return Err(error.into()),
    };
    let queue = context.client.replace_queue(&put.name, &request, put.force).await;
    let queue = queue.map_err(|error| source.failure(error, Failure::from))?;
    context.printer.data(&queue, |queue| details(queue).render());
    for change in before.iter().flat_map(|before| side_effects(before, &queue)) {
        context.printer.talk(&format!("note: {change}; `queues set` changes only what it names"));
    }
    warn_of_unknown_resources([&queue.spec()], context).await;
    Ok(())
}

/// What a put has reset.
fn side_effects(before: &Queue, after: &Queue) -> Vec<String> {
    let dropped = dropped_limits(&before.maximum, &after.maximum);
    let dropped = dropped.map(|limits| format!("queue `{}` no longer has the ceiling {limits}", after.name));
    let is_resumed = (before.state, after.state) == (QueueState::Stopped, QueueState::Running);
    let resumed = is_resumed.then(|| format!("queue `{}` was stopped and now runs", after.name));
    let reset =
        sharing_policy(before).filter(|(field, _)| sharing_policy(after).all(|(kept, _)| kept != *field));
    let reset = reset.map(|(field, value)| format!("queue `{}` no longer has {field} {value}", after.name));
    dropped.into_iter().chain(resumed).chain(reset).collect()
}

/// The limits of `before` on resources that `after` does not limit.
pub(super) fn dropped_limits(before: &Ceiling, after: &Ceiling) -> Option<String> {
    let mut extended_resources = before.extended_resources.clone();
    extended_resources.retain(|name, _| !after.extended_resources.contains_key(name));
    let dropped = Ceiling {
        slots: before.slots.filter(|_| after.slots.is_none()),
        cpu_cores: before.cpu_cores.filter(|_| after.cpu_cores.is_none()),
        task_heap_memory: before.task_heap_memory.filter(|_| after.task_heap_memory.is_none()),
        task_off_heap_memory: before.task_off_heap_memory.filter(|_| after.task_off_heap_memory.is_none()),
        managed_memory: before.managed_memory.filter(|_| after.managed_memory.is_none()),
        network_memory: before.network_memory.filter(|_| after.network_memory.is_none()),
        extended_resources,
    };
    (dropped != Ceiling::default()).then(|| limits(&dropped))
}
