//! Postpones a job whose workers were stopped unused, because the provider could not start the rest of them.
//!
//! Otherwise a gang that a quota cannot complete would buy the same machines again after each `idle_timeout`.

use std::collections::BTreeMap;

use super::scaler::has_started;
use slotkeeper_state::pool::Worker;
use slotkeeper_state::{JobId, LogicalTime, PoolName, State};

/// The first pause. It doubles with each further one, up to about four hours.
const PAUSE_MS: u64 = 60_000;
const DOUBLINGS_MAX: u32 = 8;

#[derive(Debug)]
struct Order {
    first_at: LogicalTime,
    pools: Vec<PoolName>,
    pauses: u32,
    paused_until: LogicalTime,
}

/// The jobs that have asked for workers, and have started nothing since.
#[derive(Debug, Default)]
pub(super) struct Orders(BTreeMap<JobId, Order>);

impl Orders {
    pub(super) fn forget_served(&mut self, state: &State) {
        self.0.retain(|job, order| {
            state
                .jobs()
                .get(job)
                .is_some_and(|job| job.is_registered() && !has_started(state, job, order.first_at))
        });
    }

    pub(super) fn note(&mut self, job: JobId, pool: PoolName, now: LogicalTime) {
        let first = Order { first_at: now, pools: Vec::new(), pauses: 0, paused_until: now };
        let order = self.0.entry(job).or_insert(first);
        if !order.pools.contains(&pool) {
            order.pools.push(pool);
        }
    }

    /// An idle worker is stopped while its pool fails to start others.
    pub(super) fn note_unused(&mut self, worker: &Worker, now: LogicalTime) {
        let was_for_it =
            |order: &&mut Order| order.pools.contains(&worker.pool) && order.first_at <= worker.requested_at;
        for order in self.0.values_mut().filter(was_for_it).filter(|order| order.paused_until <= now) {
            order.paused_until = now.after(PAUSE_MS << order.pauses.min(DOUBLINGS_MAX));
            order.pauses += 1;
        }
    }

    pub(super) fn is_postponed(&self, job: &JobId, now: LogicalTime) -> bool {
        self.0.get(job).is_some_and(|order| now < order.paused_until)
    }
}
