//! The real use of a job's slots as a table, with hints at better sizes.

use slotkeeper_api::workload::jobs::Job;
use slotkeeper_api::workload::usage::{SlotSize, UsageGroup};

use crate::context::Context;
use crate::output::amounts::cores;
use crate::output::table::Table;

/// How long a command waits for figures that it can do without.
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(2);

/// Empty if no slot is measured, and also if the server cannot tell, for example without a leader.
pub(super) async fn fetch(context: &Context, job: &Job) -> Vec<UsageGroup> {
    if job.slots_allocated == 0 {
        return Vec::new();
    }
    let usage = context.client.with_deadline_at_most(PATIENCE).job_usage(job.job_id.as_str()).await;
    usage.map(|usage| usage.groups).unwrap_or_default()
}

/// The table after an empty line; nothing without groups.
pub(super) fn render(groups: &[UsageGroup]) -> String {
    if groups.is_empty() {
        return String::new();
    }
    let mut table =
        Table::new(&["REQUIREMENT", "MEASURED", "GRANTED", "MEAN USE", "HIGHEST USE", "BETTER SIZE"]);
    for group in groups {
        table.row([
            group.requirement.as_ref().map(ToString::to_string).unwrap_or_default(),
            format!("{} for {}s", group.slots, group.measured_ms / 1000),
            size(group.granted),
            size(group.mean),
            size(group.highest),
            group.hint.map(size).unwrap_or_default(),
        ]);
    }
    format!("\n{}", table.render())
}

fn size(size: SlotSize) -> String {
    format!("cpu={} mem={}MiB", cores(size.cpu_cores), size.memory_bytes.div_ceil(1 << 20))
}
