//! Short forms for the worked examples.

use std::sync::Arc;

use slotkeeper_state::*;
use slotkeeper_state::{Command, JobDetailsPatch};

use super::world::World;
use crate::level_2::{gpu, launching, name};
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

/// Launched slots without a time limit.
pub fn task(min: u32, desired: u32) -> Requirement {
    line(min, desired, launching("sh", ""))
}

impl World {
    /// With the label `rack`, unless that is empty.
    pub fn add_machine(&mut self, slots: u32, gpus: u16, rack: &str) {
        let mut template = (*config(slots, 0).template).clone();
        template.devices = (0..gpus).map(gpu).collect();
        template.labels.extend((!rack.is_empty()).then(|| (name("rack"), rack.to_owned())));
        self.join(&task_manager(&format!("tm-{}", self.state.task_managers().len())), &template);
    }

    pub fn put_as(&mut self, owner: &str, id: &str, leaf: &str, priority: i32) {
        let command = Command::PutJob {
            id: job(id),
            queue: queue(leaf),
            priority,
            job_master_id: None,
            lease_ms: None,
            details: Default::default(),
            takeover: None,
        };
        let details = JobDetailsPatch { owner: Some(name(owner)), ..JobDetailsPatch::default() };
        self.try_command(with_job_details(command, details)).unwrap();
    }

    /// Submits a batch with one task for each slot, and schedules.
    pub fn submit_as(&mut self, owner: &str, id: &str, line: Requirement) {
        self.put_as(owner, id, "default", 0);
        let tasks = line.desired;
        self.run(crate::level_3::submit(id, line, tasks, 0));
        self.schedule();
    }

    /// All its processes succeed.
    pub fn finish(&mut self, id: &str) {
        self.slots(id).into_iter().for_each(|slot| self.exit(slot, 0));
        self.schedule();
    }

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
