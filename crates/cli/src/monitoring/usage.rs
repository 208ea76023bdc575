//! `slotkeeper usage`: what queues and owners have held and waited for.

use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::moment::Moment;
use slotkeeper_api::monitoring::past_use::PastUseRow;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::Table;

/// Show the core-hours, GPU-hours and waits of past days, deleted jobs included
#[derive(Debug, clap::Args)]
pub(crate) struct Usage {
    /// From the start of the UTC day of this date, or that was this long ago
    #[arg(long, value_name = "WHEN", default_value = "7d")]
    since: Moment,
    /// What a row stands for
    #[arg(long, value_enum, default_value_t = By::Queue)]
    by: By,
    /// Only this queue and those below it
    #[arg(long)]
    queue: Option<QueueName>,
    /// Only this owner
    #[arg(long, value_parser = Name::of_person)]
    owner: Option<Name>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum By {
    Queue,
    Owner,
    Day,
}

pub(crate) async fn run(verb: &Usage, context: &Context) -> Result<(), Failure> {
    let key = match verb.by {
        By::Queue => "QUEUE",
        By::Owner => "OWNER",
        By::Day => "DAY",
    };
    let parameters = [
        ("since", Some(verb.since.to_string())),
        ("by", Some(key.to_ascii_lowercase())),
        ("queue", verb.queue.as_ref().map(ToString::to_string)),
        ("owner", verb.owner.as_ref().map(ToString::to_string)),
    ];
    let usage = context.client.past_use(&parameters).await?;
    context.printer.list(&usage.rows, |rows| table(key, rows));
    if context.printer.is_for_people() {
        context.printer.talk(&format!("from {} to {}", usage.since, usage.until));
    }
    if !usage.is_complete {
        let problem = "these figures are too low, because the cluster has dropped the oldest of these days";
        return Err(Failure::new(Exit::Refused, problem).with_hint("give a later `--since`"));
    }
    Ok(())
}

fn table(key: &'static str, rows: &[PastUseRow]) -> String {
    let mut table =
        Table::new(&[key, "CORE-HOURS", "GPU-HOURS", "SLOT-HOURS", "MEAN WAIT", "LONGEST WAIT", "CPU USED"]);
    // A first short job should not look like no use.
    let hours =
        |hours: f64| if hours > 0.0 && hours < 0.1 { format!("{hours:.4}") } else { format!("{hours:.2}") };
    let wait = |seconds: Option<f64>| match seconds {
        Some(seconds @ ..120.0) => format!("{seconds:.1}s"),
        Some(seconds @ ..7_200.0) => format!("{:.0}m", seconds / 60.0),
        Some(seconds) => format!("{:.1}h", seconds / 3_600.0),
        None => String::new(),
    };
    for row in rows {
        table.row([
            row.key.clone(),
            hours(row.core_hours),
            hours(row.gpu_hours),
            hours(row.slot_hours),
            wait(row.wait_mean_s),
            wait(row.wait_max_s),
            row.cpu_used_share.map(|share| format!("{:.0} %", share * 100.0)).unwrap_or_default(),
        ]);
    }
    table.render()
}
