//! Tables of pools and workers.

use slotkeeper_api::capacity::pools::{Pool, Worker, WorkerCounts};

use crate::output::allocations::one_line;
use crate::output::amounts::amounts;
use crate::output::table::{Details, Table};

pub(super) fn pools(pools: &[Pool]) -> String {
    let mut table = Table::new(&[
        "POOL", "PROVIDER", "STATE", "RUNNING", "STARTING", "STOPPING", "MIN", "MAX", "COST/H", "WORKER",
    ]);
    for pool in pools {
        table.row([
            pool.name.to_string(),
            pool.provider.to_string(),
            state(pool).to_owned(),
            pool.workers.running.to_string(),
            (pool.workers.requested + pool.workers.starting).to_string(),
            pool.workers.stopping.to_string(),
            pool.min.to_string(),
            pool.max.to_string(),
            pool.cost_per_hour.to_string(),
            size(pool),
        ]);
    }
    table.render()
}

pub(super) fn pool(pool: &Pool) -> String {
    let WorkerCounts { requested, starting, running, stopping } = pool.workers;
    let labels: Vec<_> = pool.template.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    Details::default()
        .with("pool", &pool.name)
        .with("state", state(pool))
        .with("provider", &pool.provider)
        .with("worker", size(pool))
        .with("labels", labels.join(","))
        .with_some("kept for", crate::workload::launchers::names(&pool.queues))
        .with(
            "workers",
            format!("{running} running, {starting} starting, {requested} requested, {stopping} stopping"),
        )
        .with("size", format!("{} to {}, {} spare", pool.min, pool.max, pool.spare))
        .with("idle timeout", pool.idle_timeout)
        .with("start timeout", pool.start_timeout)
        .with("cost per hour", pool.cost_per_hour)
        .with_some(
            "thresholds",
            pool.thresholds.as_ref().map(|thresholds| format!("{} steps", thresholds.steps.len())),
        )
        .with_some(
            "last failure",
            pool.last_failure.as_ref().map(|failure| format!("{}: {}", failure.at, one_line(&failure.cause))),
        )
        .with_some("next try", pool.retry_at)
        .render()
}

pub(super) fn workers(workers: &[Worker]) -> String {
    let mut table = Table::new(&["WORKER", "POOL", "STATE", "REQUESTED", "CAUSE"]);
    for worker in workers {
        let cause = one_line(worker.cause.as_deref().unwrap_or_default());
        table.row([
            worker.worker_id.clone(),
            worker.pool.to_string(),
            worker.state.clone(),
            worker.requested_at.to_string(),
            cause,
        ]);
    }
    table.render()
}

fn state(pool: &Pool) -> &'static str {
    match (pool.deleting, pool.retry_at) {
        _ if pool.paused => "paused",
        (true, _) => "deleting",
        (false, Some(_)) => "failing",
        (false, None) => "ok",
    }
}

fn size(pool: &Pool) -> String {
    let total = pool.template.total_profile.as_ref().map(|total| format!(" {}", amounts(total)));
    let devices: Vec<_> =
        pool.template.devices.iter().map(|device| format!(" {}:{}", device.kind, device.id)).collect();
    format!("slots={}{}{}", pool.template.slots, total.unwrap_or_default(), devices.concat())
}
