//! `slotkeeper queues apply`: changes the queue tree from a file, all or nothing.

use std::collections::BTreeMap;

use serde::Serialize;
use slotkeeper_api::capacity::queues::{ChangeQueues, QueueSpec};
use slotkeeper_api::ids::{QueueName, Revision};

use super::fields::{Difference, differences};
use super::file::{QueueFile, refuse_empty_amounts};
use super::warn_of_unknown_resources;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Table;
use crate::values::definition::DefinitionFile;
use crate::values::document;

const FILE_HELP: &str = "JSON or YAML: `queues` maps names to configurations, `delete` lists names; or the output \
    of `list`; `-` is standard input";

/// Create, replace and delete queues from a file, all or nothing
#[derive(Debug, clap::Args)]
#[command(mut_arg("definition", |file| file.help(FILE_HELP)))]
pub(crate) struct Apply {
    #[command(flatten)]
    file: DefinitionFile,
    /// Validate and show the difference, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Also delete the queues that the file does not name, except `default`
    #[arg(long)]
    prune: bool,
    /// Allow a maximum below the current use
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Serialize)]
struct Applied {
    changes: Vec<QueueChange>,
    dry_run: bool,
    revision: Revision,
}

#[derive(Debug, Serialize)]
struct QueueChange {
    queue: QueueName,
    action: &'static str,
    fields: Vec<Difference>,
}

pub(super) async fn run(apply: &Apply, context: &Context) -> Result<(), Failure> {
    let (QueueFile(mut request), source) = document::read_with_source(apply.file.path())?;
    refuse_empty_amounts("", &source.value())?;
    let failed = |error| source.failure(error, Failure::from);
    let queues = context.client.all_queues().await?;
    let before: BTreeMap<_, _> = queues.iter().map(|queue| (queue.name.clone(), queue.spec())).collect();
    let is_pruned =
        |name: &QueueName| apply.prune && name.as_str() != "default" && !request.put.contains_key(name);
    // A queue that is gone already is no error, so that a file can be applied twice.
    for name in request.delete.iter().filter(|name| !before.contains_key(*name)) {
        context.printer.talk(&format!("note: there is no queue `{name}` to delete"));
    }
    request.delete =
        before.keys().filter(|name| is_pruned(name) || request.delete.contains(name)).cloned().collect();
    request.force |= apply.force;
    request.dry_run |= apply.dry_run;

    let mut check = request.clone();
    check.dry_run = true;
    let revision = context.client.change_queues(&check).await.map_err(failed)?.revision;
    let mut applied = Applied { changes: changes(&before, &request), dry_run: request.dry_run, revision };
    if !applied.dry_run && !applied.changes.is_empty() {
        if !request.delete.is_empty() {
            let names: Vec<String> = request.delete.iter().map(|name| format!("`{name}`")).collect();
            context.confirm(&format!("Delete {}?", names.join(", ")))?;
        }
        applied.revision = context.client.change_queues(&request).await.map_err(failed)?.revision;
    }
    context.printer.data(&applied, |applied| table(&applied.changes));
    context.printer.talk(&match (applied.changes.len(), applied.dry_run) {
        (0, _) => "nothing to change".to_owned(),
        (_, true) => "the file is valid; nothing was changed".to_owned(),
        (count, false) => format!("queues changed: {count} (revision {})", applied.revision),
    });
    warn_of_unknown_resources(request.put.values(), context).await;
    Ok(())
}

fn changes(before: &BTreeMap<QueueName, QueueSpec>, request: &ChangeQueues) -> Vec<QueueChange> {
    let put = request.put.iter().filter_map(|(name, spec)| {
        let old = before.get(name);
        let fields: Vec<_> = differences(old.unwrap_or(&QueueSpec::default()), spec).collect();
        let action = if old.is_some() { "update" } else { "create" };
        (old.is_none() || !fields.is_empty()).then(|| QueueChange { queue: name.clone(), action, fields })
    });
    let deleted =
        |name: &QueueName| QueueChange { queue: name.clone(), action: "delete", fields: Vec::new() };
    put.chain(request.delete.iter().map(deleted)).collect()
}

fn table(changes: &[QueueChange]) -> String {
    if changes.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["QUEUE", "ACTION", "FIELD", "BEFORE", "AFTER"]);
    for QueueChange { queue, action, fields } in changes {
        if fields.is_empty() {
            table.row([queue.as_str(), action, "", "", ""]);
        }
        for Difference { field, before, after } in fields {
            let before = if *action == "create" { "" } else { before };
            table.row([queue.as_str(), action, field, before, after]);
        }
    }
    table.render()
}
