//! Applies the commands that create, update and delete queues. `queue_tree.rs` has their rules.

use std::sync::Arc;

use super::Transaction;
use super::shape::invalid;
use crate::domain::{
    Command, Event, QueueChange, QueueConfig, QueueLimits, QueueLimitsPatch, QueueName, QueuePatch,
    Rejection, Reply,
};

impl Transaction<'_> {
    /// A change of exactly one queue is answered with that queue.
    pub(super) fn change_queues(&mut self, change: &QueueChange) -> Result<Reply, Rejection> {
        let queues = self.state.changed_queues(change)?;
        let before = std::mem::replace(&mut self.state.queues, queues);
        self.state.indexes.lenders = self.state.lenders();
        // A put replaces the whole configuration.
        for name in change.delete.iter().chain(change.put.iter().map(|(name, _)| name)) {
            self.state.extension.queue_limits.remove(name);
        }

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
        let limits = self.state.queue_limits(name);
        let reply = self.put_queue(name, patch.clone().applied_to(queue.config()), force)?;
        self.set_queue_limits(name, limits);
        Ok(reply)
    }

    pub(super) fn change_queues_with_limits(
        &mut self,
        change: &QueueChange,
        limits: &[(QueueName, QueueLimits)],
    ) -> Result<Reply, Rejection> {
        for (name, own) in limits {
            if change.put.iter().all(|(put, _)| put != name) {
                return Err(invalid("queues", &format!("`{name}` has limits, but is not put")));
            }
            own.check(name)?;
        }

        let reply = self.change_queues(change)?;
        for (name, own) in limits {
            self.set_queue_limits(name, own.clone());
        }
        Ok(reply)
    }

    pub(super) fn patch_queue_with_limits(
        &mut self,
        command: &Command,
        limits: &QueueLimitsPatch,
    ) -> Result<Reply, Rejection> {
        let Command::PatchQueue { name, patch, force } = command else {
            return Err(invalid("command", "only a patch of a queue changes single limits"));
        };
        let limits = limits.clone().applied_to(self.state.queue_limits(name));
        limits.check(name)?;

        let reply = self.patch_queue(name, patch, *force)?;
        self.set_queue_limits(name, limits);
        Ok(reply)
    }

    fn set_queue_limits(&mut self, name: &QueueName, limits: QueueLimits) {
        if limits == QueueLimits::default() {
            self.state.extension.queue_limits.remove(name);
        } else {
            self.state.extension.queue_limits.insert(name.clone(), Arc::new(limits));
        }
    }

    pub(super) fn delete_queue(&mut self, name: &QueueName) -> Result<Reply, Rejection> {
        self.change_queues(&QueueChange { delete: vec![name.clone()], ..QueueChange::default() })
    }
}
