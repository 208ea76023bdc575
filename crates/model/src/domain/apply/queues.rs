//! Applies the commands that create, update and delete queues. `queue_tree.rs` has their rules.

use super::Transaction;
use crate::domain::{Event, QueueChange, QueueConfig, QueueName, QueuePatch, Rejection, Reply};

impl Transaction<'_> {
    /// A change of exactly one queue is answered with that queue.
    pub(super) fn change_queues(&mut self, change: &QueueChange) -> Result<Reply, Rejection> {
        let queues = self.state.changed_queues(change)?;
        let before = std::mem::replace(&mut self.state.queues, queues);
        self.state.indexes.lenders = self.state.lenders();
        self.events.extend(change.delete.iter().map(|name| Event::QueueDeleted { name: name.clone() }));
        self.events.extend(change.put.iter().map(|(name, _)| Event::QueuePut { name: name.clone() }));
        let [(name, _)] = change.put.as_slice() else { return Ok(Reply::Done) };
        let queue = Box::new(self.state.queues[name].clone());
        Ok(Reply::QueuePut { created: !before.contains_key(name), queue })
    }

    pub(super) fn put_queue(
        &mut self,
        name: &QueueName,
        config: QueueConfig,
        force: bool,
    ) -> Result<Reply, Rejection> {
        self.change_queues(&QueueChange { put: vec![(name.clone(), config)], delete: Vec::new(), force })
    }

    pub(super) fn patch_queue(
        &mut self,
        name: &QueueName,
        patch: &QueuePatch,
        force: bool,
    ) -> Result<Reply, Rejection> {
        let queue = self.state.queues.get(name).ok_or_else(|| Rejection::UnknownQueue(name.clone()))?;
        self.put_queue(name, patch.clone().applied_to(queue.config()), force)
    }

    pub(super) fn delete_queue(&mut self, name: &QueueName) -> Result<Reply, Rejection> {
        self.change_queues(&QueueChange { delete: vec![name.clone()], ..QueueChange::default() })
    }
}
