//! Short forms for the worked examples.

use std::sync::Arc;

use slotkeeper_model::domain::*;

use super::world::World;
use crate::pools::config;
use crate::support::*;

/// TaskManagers `tm-0`, `tm-1`, ... with these default slots of one core and 1 GiB.
pub fn fleet(slots: &[u32]) -> World {
    let mut world = World::new();
    slots.iter().for_each(|slots| world.add(*slots));
    world
}

pub fn line(min: u32, desired: u32, work: WorkSpec) -> Requirement {
    Requirement { work: Some(Arc::new(work)), ..requirement("w", min, desired) }
}

impl World {
    pub fn add(&mut self, slots: u32) {
        self.join(
            &task_manager(&format!("tm-{}", self.state.task_managers().len())),
            &config(slots, 0).template,
        );
    }

    /// Declares one requirement, and lets a second pass.
    pub fn start(&mut self, id: &str, queue: &str, priority: i32, line: Requirement) {
        self.declare(id, queue, priority, vec![line]);
        self.pass(1);
    }

    pub fn slots(&self, id: &str) -> Vec<AllocationId> {
        self.state.jobs().get(&job(id)).unwrap().allocations.iter().copied().collect()
    }

    pub fn held<const N: usize>(&self, ids: [&str; N]) -> [usize; N] {
        ids.map(|id| self.slots(id).len())
    }

    pub fn hosts(&self, id: &str) -> Vec<&str> {
        self.slots(id)
            .iter()
            .map(|slot| self.state.allocations().get(slot).unwrap().task_manager.as_str())
            .collect()
    }

    pub fn why(&mut self, id: &str) -> String {
        self.explain(&job(id)).missing.remove(0).detail
    }

    pub fn drain(&mut self, id: &str, deadline_seconds: u64) {
        self.run(Command::Drain { id: task_manager(id), deadline_ms: Some(deadline_seconds * 1000) });
    }

    pub fn queue(&mut self, name: &str, change: impl FnOnce(&mut QueueConfig)) {
        let mut config = QueueConfig::default();
        change(&mut config);
        let put = [(QueueName::new(name).unwrap(), config)].into_iter().collect();
        self.run(Command::ChangeQueues(QueueChange { put, delete: Vec::new(), force: false }));
    }
}
