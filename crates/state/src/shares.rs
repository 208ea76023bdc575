//! The share that one tenant gets of a limit of the whole cluster.
//!
//! A tenant must leave free a sixteenth of what its queue holds, and as much for each queue above it. So the
//! largest holder is refused first, and a team gains little by spreading over its child queues.

use crate::{CowMap, QueueName, State};

/// A queue leaves one unit free for this many that it holds.
const HELD_PER_FREE: u64 = 16;
/// One in this many units of a limit is only for operators and agents.
const RESERVED_ONE_IN: u64 = 64;

/// Amounts by queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holdings(CowMap<QueueName, u64>);

impl Holdings {
    pub fn of(&self, queue: &QueueName) -> u64 {
        self.0.get(queue).copied().unwrap_or(0)
    }

    pub fn add(&mut self, queue: &QueueName, amount: u64) {
        self.0.insert(queue.clone(), self.of(queue).saturating_add(amount));
    }

    pub fn subtract(&mut self, queue: &QueueName, amount: u64) {
        match self.of(queue).saturating_sub(amount) {
            0 => self.0.remove(queue),
            left => self.0.insert(queue.clone(), left),
        };
    }

    pub fn iter(&self) -> impl Iterator<Item = (&QueueName, u64)> {
        self.0.iter().map(|(queue, held)| (queue, *held))
    }
}

impl State {
    /// Whether `tenant` may raise the use of `limit` to `total`. `held` lists what the queues hold, in any
    /// order and in any number of parts. It is read only when the limit is nearly reached.
    pub fn is_within_share<'a>(
        &self,
        tenant: &QueueName,
        limit: u64,
        total: u64,
        held: impl Iterator<Item = (&'a QueueName, u64)>,
    ) -> bool {
        let Some(free) = (limit - limit / RESERVED_ONE_IN).checked_sub(total) else { return false };
        // A token may name a queue that does not exist.
        let path = || std::iter::once(tenant).chain(self.queue_path(tenant).skip(1).map(|(name, _)| name));
        if path().map(|_| total / HELD_PER_FREE).sum::<u64>() <= free {
            return true;
        }
        let mut by_queue = std::collections::BTreeMap::<&QueueName, u64>::new();
        held.for_each(|(queue, amount)| *by_queue.entry(queue).or_default() += amount);
        let held_within = |top: &QueueName| {
            let within =
                by_queue.iter().filter(|(queue, _)| **queue == top || self.is_within_queue(queue, top));
            within.map(|(_, amount)| *amount).sum::<u64>().min(total)
        };
        path().map(|top| held_within(top) / HELD_PER_FREE).sum::<u64>() <= free
    }

    pub fn input_bytes_by_queue(&self) -> impl Iterator<Item = (&QueueName, u64)> {
        self.indexes.input_bytes.iter()
    }

    /// The jobs of each queue that count against the limit. From level 5 on, ended ones do not.
    pub fn jobs_by_queue(&self) -> impl Iterator<Item = (&QueueName, u64)> {
        let counts_ended = self.feature_level() < crate::FeatureLevel::FIVE;
        let running = self
            .queues
            .iter()
            .map(move |(name, queue)| (name, if counts_ended { queue.jobs } else { self.active_jobs(name) }));
        running.chain(counts_ended.then(|| self.indexes.finished_by_queue.iter()).into_iter().flatten())
    }
}
