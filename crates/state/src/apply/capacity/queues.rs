//! Applies the commands that create, update and delete queues. `queue_tree.rs` has their rules.

use crate::apply::Transaction;
use crate::{
    Event, FeatureLevel, Queue, QueueChange, QueueConfig, QueueLimitsPatch, QueueName, QueuePatch, Rejection,
    Reply, ResourceLimit,
};

impl Transaction<'_> {
    pub(crate) fn change_queues(&mut self, change: &QueueChange) -> Result<Reply, Rejection> {
        change.put.iter().try_for_each(|(name, config)| config.limits.check(name))?;
        self.store_queues(change.clone())
    }

    /// A change of exactly one queue is answered with that queue.
    fn store_queues(&mut self, mut change: QueueChange) -> Result<Reply, Rejection> {
        if self.state.feature_level() >= FeatureLevel::SEVEN {
            for (_, QueueConfig { maximum, policy, limits, .. }) in &mut change.put {
                [
                    maximum,
                    &mut policy.guaranteed,
                    &mut policy.borrowing_limit,
                    &mut policy.lending_limit,
                    &mut limits.owner_maximum,
                ]
                .into_iter()
                .for_each(ResourceLimit::extend_to_gpu_devices);
            }
        }

        let queues = self.state.changed_queues(&change)?;
        let before = std::mem::replace(&mut self.state.queues, queues);
        self.state.indexes.lenders = self.state.lenders();
        self.state.indexes.has_queue_limits = self.state.has_queue_limits();

        self.events.extend(change.delete.iter().map(|name| Event::QueueDeleted { name: name.clone() }));
        self.events.extend(change.put.iter().map(|(name, _)| Event::QueuePut { name: name.clone() }));
        let [(name, _)] = change.put.as_slice() else { return Ok(Reply::Done) };
        let queue = Box::new(self.state.queues[name].clone());
        Ok(Reply::QueuePut { created: !before.contains_key(name), queue })
    }

    pub(crate) fn put_queue(
        &mut self,
        name: &QueueName,
        config: QueueConfig,
        force: bool,
    ) -> Result<Reply, Rejection> {
        self.store_queues(QueueChange { put: vec![(name.clone(), config)], delete: Vec::new(), force })
    }

    pub(crate) fn patch_queue(
        &mut self,
        name: &QueueName,
        patch: &QueuePatch,
        force: bool,
    ) -> Result<Reply, Rejection> {
        let known = self.state.queues.get(name);
        let config = patch.clone().applied_to(known.map(Queue::config).unwrap_or_default());
        if patch.limits != QueueLimitsPatch::default() {
            config.limits.check(name)?;
        }
        if known.is_none() {
            return Err(Rejection::UnknownQueue(name.clone()));
        }
        self.put_queue(name, config, force)
    }

    /// On reaching level 7. A queue whose limits would then contradict those of other queues stays as it is.
    pub(crate) fn extend_limits_to_gpu_devices(&mut self) {
        let names_gpus = |name: &&QueueName| {
            let QueueConfig { maximum, policy, limits, .. } = self.state.queues[*name].config();
            [maximum, policy.guaranteed, policy.borrowing_limit, policy.lending_limit, limits.owner_maximum]
                .iter()
                .any(|limit| limit.implied_gpu_devices().is_some())
        };
        for name in self.state.queues.keys().filter(names_gpus).cloned().collect::<Vec<_>>() {
            let changed_in = self.state.queues[&name].changed_in;
            let _it_stays = self.patch_queue(&name, &QueuePatch::default(), true);
            // No operator has changed it.
            self.state.queues.entry(name).and_modify(|queue| queue.changed_in = changed_in);
        }
    }

    pub(crate) fn delete_queue(&mut self, name: &QueueName) -> Result<Reply, Rejection> {
        self.store_queues(QueueChange { delete: vec![name.clone()], ..QueueChange::default() })
    }
}
