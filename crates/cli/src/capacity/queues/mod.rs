//! `slotkeeper queues`: manages the queues that jobs are charged to, with one file per subcommand.

mod apply;
mod delete;
mod fields;
pub(crate) mod file;
mod get;
mod list;
mod put;
mod set;
mod tree;

use std::collections::BTreeSet;

use slotkeeper_api::capacity::devices::RESOURCE_SUFFIX;
use slotkeeper_api::capacity::queues::QueueSpec;
use slotkeeper_client::TaskManagerFilter;

use crate::context::Context;
use crate::failure::Failure;

/// Puts, shows and deletes queues
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Queues {
    List(list::List),
    Tree(tree::Tree),
    Get(get::Get),
    Put(Box<put::Put>),
    Set(Box<set::Set>),
    Apply(apply::Apply),
    Delete(delete::Delete),
}

pub(crate) async fn run(verb: &Queues, context: &Context) -> Result<(), Failure> {
    match verb {
        Queues::List(list) => list::run(list, context).await,
        Queues::Get(get) => get::run(get, context).await,
        Queues::Put(put) => put::run(put, context).await,
        Queues::Set(set) => set::run(set, context).await,
        Queues::Tree(tree) => tree::run(tree, context).await,
        Queues::Apply(apply) => apply::run(apply, context).await,
        Queues::Delete(delete) => delete::run(delete, context).await,
    }
}

/// A limit on a misspelled resource limits nothing. It is allowed, because the TaskManagers may come later.
async fn warn_of_unknown_resources<'a>(specs: impl IntoIterator<Item = &'a QueueSpec>, context: &Context) {
    let amounts = specs.into_iter().flat_map(|spec| {
        [&spec.maximum, &spec.guaranteed, &spec.borrowing_limit, &spec.lending_limit, &spec.owner_maximum]
    });
    let names: BTreeSet<_> = amounts.flatten().flat_map(|amount| amount.extended_resources.keys()).collect();
    if names.is_empty() {
        return;
    }
    // The queue is changed either way, so a failed look-up is no failure of the verb.
    let Ok(all) = context.client.all_task_managers(TaskManagerFilter::default()).await else { return };
    let has_devices = |kind: &str| {
        all.iter().flat_map(|task_manager| &task_manager.devices).any(|device| device.kind.as_str() == kind)
    };
    for name in names {
        let limits_gpus = name.as_str() == "gpu" && has_devices("gpu");
        if limits_gpus || name.as_str().strip_suffix(RESOURCE_SUFFIX).is_some_and(has_devices) {
            continue;
        }
        let singular = name.as_str().strip_suffix('s').unwrap_or(name.as_str());
        if let Some(kind) = [name.as_str(), singular].into_iter().find(|kind| has_devices(kind)) {
            context.printer.talk(&format!(
                "warning: `{name}` does not limit devices; `{kind}{RESOURCE_SUFFIX}` does, in thousandths"
            ));
        } else if all
            .iter()
            .all(|task_manager| !task_manager.total_profile.extended_resources.contains_key(name))
        {
            context.printer.talk(&format!("warning: no TaskManager offers the extended resource `{name}`, so its limit has no effect yet"));
        }
    }
}
