//! Pools as answers show them.

use slotkeeper_state::pool::{self, WorkerPhase};
use slotkeeper_state::{Offer, PoolName};

use super::timestamp;
use crate::capacity::devices::Device;
use crate::capacity::pools::{Pool, PoolFailure, PoolTemplate, ThresholdStep, Thresholds, WorkerCounts};
use crate::capacity::resources::Profile;
use crate::units::DurationText;

#[allow(clippy::cast_precision_loss, reason = "a price has at most 13 digits")]
pub fn pool(state: &slotkeeper_state::State, name: &PoolName, pool: &pool::Pool) -> Pool {
    let (config, mut workers) = (&pool.config, WorkerCounts::default());
    for (_, worker) in state.pools().workers_of(name) {
        *match worker.phase {
            WorkerPhase::Requested => &mut workers.requested,
            WorkerPhase::Starting => &mut workers.starting,
            WorkerPhase::Running => &mut workers.running,
            WorkerPhase::Stopping => &mut workers.stopping,
        } += 1;
    }
    let total_profile = match &config.template.offer {
        Offer::Dynamic { total, .. } => Some(Profile::from(total)),
        Offer::Static { .. } => None,
    };
    let step =
        |step: &pool::ThresholdStep| ThresholdStep { start_at: step.start_at, stop_below: step.stop_below };
    Pool {
        name: name.clone(),
        provider: config.provider.clone(),
        template: PoolTemplate {
            slots: config.template.slots,
            total_profile,
            labels: config.template.labels.clone(),
            devices: config
                .template
                .devices
                .iter()
                .map(|device| Device::new(device.kind.clone(), device.id.clone()))
                .collect(),
        },
        queues: config.template.queues.iter().cloned().collect(),
        min: config.min,
        max: config.max,
        spare: config.spare,
        idle_timeout: DurationText { ms: config.idle_timeout_ms },
        start_timeout: DurationText { ms: config.start_timeout_ms },
        cost_per_hour: config.cost_micros as f64 / 1e6,
        thresholds: config.thresholds.as_ref().map(|stored| Thresholds {
            steps: stored.steps.iter().map(step).collect(),
            wait_max: Some(DurationText { ms: stored.wait_max_ms }),
        }),
        workers,
        last_failure: pool
            .last_failure
            .as_ref()
            .map(|(at, cause)| PoolFailure { at: timestamp(*at), cause: cause.to_string() }),
        retry_at: (pool.failures > 0 && !pool.is_paused()).then(|| timestamp(pool.retry_at)),
        deleting: pool.is_deleted,
        paused: state.pools().are_paused(),
    }
}
