//! Shows what a batch has requested beside what it has used, and how to raise a limit that it has reached.

use slotkeeper_api::units::{CpuCores, DurationText, MemorySize};
use slotkeeper_api::workload::attempts::Attempt;
use slotkeeper_api::workload::batch_usage::{BatchUsage, Measurement, TaskSize};
use slotkeeper_api::workload::batches::BatchTask;

use crate::context::Context;
use crate::output::amounts;
use crate::output::table::Table;

fn cores(millis: u64) -> String {
    amounts::cores(CpuCores { millis })
}

/// Rounded up to a MiB.
fn memory(bytes: u64) -> String {
    amounts::memory(MemorySize { bytes: bytes.div_ceil(1 << 20) << 20 })
}

/// A measured time, as in `250ms`, `2.4s` or `1h5m3s`.
pub(super) fn time(ms: u64) -> String {
    let seconds = ms.div_ceil(1000);
    match ms {
        0..1_000 => format!("{ms}ms"),
        1_000..60_000 => format!("{}.{}s", ms / 1000, ms % 1000 / 100),
        60_000..3_600_000 => format!("{}m{}s", seconds / 60, seconds % 60),
        _ => format!("{}h{}m{}s", seconds / 3600, seconds / 60 % 60, seconds % 60),
    }
}

/// The limits of cores, memory and time.
fn limits(size: &TaskSize) -> [Option<String>; 3] {
    [
        (size.cpu_millis > 0).then(|| cores(size.cpu_millis)),
        (size.memory_bytes > 0).then(|| memory(size.memory_bytes)),
        size.max_duration.map(|limit| limit.to_string()),
    ]
}

/// `cpus=1 mem=512MiB time=1h dir=3f9a01bc`.
pub(crate) fn size_text(size: &TaskSize) -> String {
    let dir = size.dir_id.as_ref().map(|id| id.chars().take(8).collect());
    let parts = ["cpus", "mem", "time", "dir"].into_iter().zip(limits(size).into_iter().chain([dir]));
    parts.filter_map(|(name, value)| Some(format!("{name}={}", value?))).collect::<Vec<_>>().join(" ")
}

pub(super) fn is_default_slot(requested: &TaskSize) -> bool {
    requested.cpu_millis == 0 && requested.memory_bytes == 0
}

pub(crate) fn usage_table(requested: &TaskSize, used: &BatchUsage) -> String {
    let texts = |size| limits(size).map(|limit| limit.unwrap_or_else(|| "no limit".to_owned()));
    let mut wanted = texts(requested);
    if is_default_slot(requested) {
        wanted[..2].fill("default slot".to_owned());
    }
    let granted = texts(&used.granted);

    let mut table =
        Table::new(&["EACH TASK", "REQUESTED", "MOST GRANTED", "MEDIAN USED", "MAXIMUM USED", "TASKS"]);
    let mut add = |name: &str, sizes: [&str; 2], found: Option<Measurement>, text: fn(u64) -> String| {
        let [median, max, tasks] = found
            .map(|found| [text(found.median), text(found.max), found.tasks.to_string()])
            .unwrap_or_default();
        table.row([name, sizes[0], sizes[1], &median, &max, &tasks]);
    };
    add("cores", [&wanted[0], &granted[0]], used.cpu_millis, |millis| cores(millis.next_multiple_of(10)));
    add("processor time", ["", ""], used.cpu_ms, time);
    add("peak memory", [&wanted[1], &granted[1]], used.memory_peak_bytes, memory);
    add("duration", [&wanted[2], &granted[2]], used.duration_ms, time);

    let mut text = table.render();
    for (count, what) in [(used.out_of_memory, "memory"), (used.timed_out, "time")] {
        if count > 0 {
            text += &format!(
                "note: the {what} limit has stopped {count} of the tasks, so the need is higher than shown\n"
            );
        }
    }
    text
}

/// Names the limits that the `failed` tasks have reached, and the command that doubles them.
pub(crate) async fn raise_hint(id: &str, failed: &[BatchTask], context: &Context) -> Option<String> {
    let sizes = |has_reached: fn(&&Attempt) -> bool| {
        let attempts = failed.iter().filter_map(|task| task.last_attempt.as_ref());
        attempts.filter(has_reached).filter_map(|attempt| attempt.granted.as_ref())
    };
    let bytes = sizes(|attempt| attempt.out_of_memory).map(|size| size.memory_bytes).max();
    let timed_out = sizes(|attempt| attempt.cause.as_deref() == Some("max_duration"));
    let ms = timed_out.filter_map(|size| Some(size.max_duration?.ms)).max();

    let of_memory = bytes.map(|bytes| match bytes {
        0 => ("the machine ran out of memory".to_owned(), "--mem SIZE".to_owned()),
        _ => (format!("the memory limit was {}", memory(bytes)), format!("--mem {}", memory(bytes * 2))),
    });

    let mut of_time = None;
    if let Some(ms) = ms {
        let limit = format!("the time limit was {}", DurationText { ms });
        let raised_ms = (ms * 2).min(time_max_ms(id, context).await.unwrap_or(u64::MAX));
        if raised_ms > ms {
            of_time = Some((limit, format!("--time {}", DurationText { ms: raised_ms })));
        } else if of_memory.is_none() {
            return Some(format!("{limit}, and the time_max of the job's queue allows no more"));
        }
    }

    let (limits, options): (Vec<_>, Vec<_>) = of_memory.into_iter().chain(of_time).unzip();
    (!limits.is_empty()).then(|| {
        format!(
            "{}; `slotkeeper jobs retry {id} {}` runs the failed tasks again with more",
            limits.join(", and "),
            options.join(" ")
        )
    })
}

async fn time_max_ms(id: &str, context: &Context) -> Option<u64> {
    let job = context.client.job(id).await.ok()?;
    let queue = context.client.queue(job.queue.as_str()).await.ok()?;
    Some(queue.effective_limits.time_max?.0.ms)
}
