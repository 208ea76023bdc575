//! `slotkeeper queues tree`: the hierarchy, with each queue's use against its guarantee.

use std::collections::BTreeMap;

use slotkeeper_api::capacity::queues::Queue;
use slotkeeper_api::capacity::queues::QueueState;
use slotkeeper_api::ids::QueueName;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::amounts::{held, limits};
use crate::output::table::Table;
use crate::output::watch::{self, WatchOption};

/// Show the queue tree, with use against guarantee
#[derive(Debug, clap::Args)]
pub(crate) struct Tree {
    #[command(flatten)]
    watch: WatchOption,
}

type Children<'a> = BTreeMap<Option<&'a QueueName>, Vec<&'a Queue>>;

pub(super) async fn run(tree: &Tree, context: &Context) -> Result<(), Failure> {
    watch::show(context, tree.watch, |context| async move {
        let queues = context.client.all_queues().await?;
        context.printer.list(&queues, |queues| table(queues).render());
        Ok(())
    })
    .await
}

fn table(queues: &[Queue]) -> Table {
    let mut children = Children::new();
    for queue in queues {
        // A tenant does not see the queues above its own.
        let parent = queue.parent.as_ref().filter(|parent| queues.iter().any(|shown| shown.name == **parent));
        children.entry(parent).or_default().push(queue);
    }
    let mut table =
        Table::new(&["QUEUE", "WEIGHT", "HOLDS", "GUARANTEED", "OF GUARANTEE", "MAXIMUM", "JOBS", "PENDING"]);
    add_rows(&mut table, &children, None, "");
    table
}

fn add_rows(table: &mut Table, children: &Children<'_>, parent: Option<&QueueName>, indent: &str) {
    let siblings = children.get(&parent).map_or(&[][..], Vec::as_slice);
    for (index, queue) in siblings.iter().enumerate() {
        let (branch, below) = match parent {
            None => ("", ""),
            Some(_) if index + 1 == siblings.len() => ("└─ ", "   "),
            Some(_) => ("├─ ", "│  "),
        };
        table.row([
            format!(
                "{indent}{branch}{}{}",
                queue.name,
                if queue.state == QueueState::Stopped { " (stopped)" } else { "" }
            ),
            queue.weight.to_string(),
            held(&queue.used),
            limits(&queue.guaranteed),
            percent_of_guarantee(queue).map(|percent| format!("{percent}%")).unwrap_or_default(),
            limits(&queue.maximum),
            queue.active_jobs().to_string(),
            queue.pending.to_string(),
        ]);
        add_rows(table, children, Some(&queue.name), &format!("{indent}{below}"));
    }
}

/// The highest ratio of use to guarantee over the guaranteed resources.
fn percent_of_guarantee(queue: &Queue) -> Option<u128> {
    let (guaranteed, used) = (&queue.guaranteed, &queue.used.profile);
    let plain = [
        (queue.used.slots, guaranteed.slots),
        (used.cpu_cores.millis, guaranteed.cpu_cores.map(|cpu| cpu.millis)),
        (used.task_heap_memory, guaranteed.task_heap_memory.map(|size| size.bytes)),
        (used.task_off_heap_memory, guaranteed.task_off_heap_memory.map(|size| size.bytes)),
        (used.managed_memory, guaranteed.managed_memory.map(|size| size.bytes)),
        (used.network_memory, guaranteed.network_memory.map(|size| size.bytes)),
    ];
    let mut extended = guaranteed.extended_resources.clone();
    if let Some((devices, millis)) = slotkeeper_state::ResourceLimit::from(guaranteed).implied_gpu_devices() {
        extended.entry(devices).or_insert(millis);
    }
    let extended = extended
        .iter()
        .map(|(name, amount)| (used.extended_resources.get(name).copied().unwrap_or(0), Some(*amount)));
    let percent =
        |(used, guaranteed): (u64, Option<u64>)| (u128::from(used) * 100).checked_div(guaranteed?.into());
    plain.into_iter().chain(extended).filter_map(percent).max()
}
