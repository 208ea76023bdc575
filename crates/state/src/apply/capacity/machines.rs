//! Keeps work away from bad machines: one batch, the batches of one queue, or all work.
//!
//! - A batch avoids a machine only while others could run it. So a batch that fails everywhere goes on to its
//!   end.
//! - A job blames a machine only for a task that has succeeded elsewhere.
//! - The jobs of one tenant quarantine a machine only for their own queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::apply::Transaction;
use crate::entities::capacity::machine_health::{BLAMES_MIN, Blame};
use crate::{
    AllocationPhase, BatchJob, Condition, JobId, LogicalTime, MachineHealth, QueueName, RefusalReason,
    TaskManager, TaskManagerId, WorkSpec,
};

const QUARANTINE_MS: u64 = 3_600_000;
const BLAMES_MAX: usize = 32;
/// At most one of so many machines is quarantined for all work, because blames can be wrong.
const QUARANTINED_ONE_IN: usize = 3;
/// How often a batch that avoids machines checks that it still has others.
const REVIEW_MS: u64 = 30_000;
/// A batch that fails on so many machines, and runs on no other, waits for no further one.
const FAILING_MACHINES_MAX: usize = 3;

type Avoided = BTreeMap<TaskManagerId, LogicalTime>;

impl Transaction<'_> {
    /// Whether the active TaskManagers that `may_use` admits could run a task, or the gang, if they were
    /// empty.
    pub(crate) fn could_run(
        &self,
        id: &JobId,
        may_use: impl Fn(&TaskManagerId, &TaskManager) -> bool,
    ) -> bool {
        let Some((job, batch)) = self.state.jobs.get(id).zip(self.batch_of(id)) else { return false };
        let submitted = &batch.spec.requirement;
        let wanted = job.requirements.get(&submitted.name).map_or(submitted, |line| &line.requirement);
        let work = wanted.work.as_deref();
        let mut missing = batch.unit_size();
        for (machine, known) in &self.state.task_managers {
            let is_candidate = known.condition == Condition::Active
                && may_use(machine, known)
                && wanted.rules.constraints.iter().all(|rule| rule.admits(machine, &known.labels));
            let Some(entry) = self.state.indexes.capacity.seat(machine).filter(|_| is_candidate) else {
                continue;
            };
            let empty = entry.shape.emptied();
            let has_launcher = empty.allows(id, work) != Err(RefusalReason::NoLauncher);
            if has_launcher && empty.serves(self.state.lineage_of(job, work), work).is_ok() {
                let by_devices = WorkSpec::devices_of(work)
                    .map_or(u32::MAX, |demand| empty.devices().slots_possible(demand));
                missing =
                    missing.saturating_sub(empty.slots_possible(wanted.profile.as_ref()).min(by_devices));
            }
            if missing == 0 {
                return true;
            }
        }
        false
    }

    /// Whether the batch could run on healthy machines that have not kept failing it, apart from `excluded`.
    pub(crate) fn has_better_machines(&self, id: &JobId, excluded: impl Fn(&TaskManagerId) -> bool) -> bool {
        let Some(batch) = self.batch_of(id).filter(|batch| !self.fails_everywhere(batch)) else {
            return false;
        };
        self.may_get_new_worker(batch)
            || self.could_run(id, |machine, known| {
                let is_failing =
                    batch.faults.suspects.get(machine).is_some_and(|streak| streak.paused_until.is_some());
                known.is_accepting() && !is_failing && !excluded(machine)
            })
    }

    /// Whether the pool of a worker that keeps failing the batch can start another.
    fn may_get_new_worker(&self, batch: &BatchJob) -> bool {
        let pools = self.state.pools();
        let failing = batch.faults.suspects.iter().filter(|(_, streak)| streak.awaits_replacement());
        let mut workers = failing.filter_map(|(machine, _)| pools.workers().get(machine));
        workers.any(|worker| pools.room(&worker.pool) > 0)
    }

    fn fails_everywhere(&self, batch: &BatchJob) -> bool {
        let runs_elsewhere = || {
            let mut slots = batch.running.values().filter_map(|slot| self.state.allocations.get(slot));
            slots.any(|slot| !batch.faults.suspects.contains_key(&slot.task_manager))
        };
        batch.faults.is_widespread()
            || (batch.succeeded == 0
                && batch.faults.failing().count() >= FAILING_MACHINES_MAX
                && !runs_elsewhere())
    }

    /// When a task of the batch will have run on a paused machine for so long that the machine is healthy.
    fn proves_health_at(&self, id: &JobId, machine: &TaskManagerId) -> Option<LogicalTime> {
        let batch = self.batch_of(id).filter(|batch| !batch.is_gang())?;
        let needed_ms = batch.faults.suspects.get(machine)?.disproved_after_ms()?;

        let slots = self.state.task_managers.get(machine)?.slots.allocations();
        let running = slots
            .filter_map(|slot| self.state.allocations.get(slot))
            .filter(|slot| slot.job == *id && slot.phase == AllocationPhase::Active);
        running.map(|slot| slot.granted_at.after(needed_ms)).min()
    }

    /// Ends the pauses of the machines that have proved healthy. Returns when the next one will have.
    fn resume_healthy_machines(&mut self, id: &JobId) -> Option<LogicalTime> {
        let paused = self.batch_of(id)?.faults.failing();
        let (healthy, later): (Vec<_>, Vec<_>) = paused
            .filter_map(|(machine, _)| Some((self.proves_health_at(id, machine)?, machine.clone())))
            .partition(|(at, _)| *at <= self.state.now);

        for (_, machine) in healthy {
            self.change_batch(id, |batch| {
                if let Some(streak) = batch.faults.suspects.get_mut(&machine) {
                    streak.paused_until = None;
                }
            });
        }
        later.into_iter().map(|(at, _)| at).min()
    }

    /// Decides which machines a changed batch avoids.
    pub(crate) fn review_avoided(&mut self, id: &JobId) {
        let next_proof_at = self.resume_healthy_machines(id);
        let Some(batch) = self.batch_of(id) else { return };
        let avoided = if batch.ended_at.is_some() { Avoided::new() } else { self.to_avoid(id, batch) };
        let is_current =
            avoided == batch.faults.avoided && avoided.is_empty() == batch.faults.review_at.is_none();
        if is_current && next_proof_at.is_none() {
            return;
        }
        let next_review = self.state.now.after(REVIEW_MS).min(next_proof_at.unwrap_or(LogicalTime(u64::MAX)));
        let review_at = avoided.values().min().map(|until| next_review.min(*until));
        self.change_batch(id, |batch| {
            batch.faults.avoided = avoided;
            batch.faults.review_at = review_at;
        });
    }

    /// As many of the causes as leave the batch some machines, the gravest first.
    fn to_avoid(&self, id: &JobId, batch: &BatchJob) -> Avoided {
        let queue = self.state.jobs.get(id).map(|job| &job.queue);
        let quarantined = self.state.quarantines.iter().filter(|(_, machine)| {
            let health = self.state.machine_health(machine);
            health.zip(queue).is_some_and(|(health, queue)| health.quarantining_queues().contains(queue))
        });
        let causes: [Vec<_>; 3] = [
            quarantined.map(|(until, machine)| (machine, *until)).collect(),
            batch.faults.failing().collect(),
            batch.avoided_by_retries(),
        ];
        let mut avoided = Avoided::new();
        for cause in causes {
            let mut wider = avoided.clone();
            for (machine, until) in cause.into_iter().filter(|(_, until)| *until > self.state.now) {
                wider.entry(machine.clone()).or_insert(until);
            }
            if wider.len() > avoided.len()
                && self.has_better_machines(id, |machine| wider.contains_key(machine))
            {
                avoided = wider;
            }
        }
        avoided
    }

    /// Notes that `machine` has failed what other machines have completed for `job`.
    pub(crate) fn blame(&mut self, machine: &TaskManagerId, job: &JobId) {
        let mut health = self.state.machine_health(machine).cloned().unwrap_or_default();
        let is_new = health.blames.iter().all(|blame| blame.job != *job);
        let is_known = self.state.task_managers.contains_key(machine);
        let Some(queue) =
            self.state.jobs.get(job).map(|job| job.queue.clone()).filter(|_| is_new && is_known)
        else {
            return;
        };
        let top_queue = self.state.queue_path(&queue).last().map_or(&queue, |(name, _)| name).clone();
        let has_second_tenant = health.blames.iter().any(|blame| blame.top_queue != top_queue);
        health.blames.push(Blame { job: job.clone(), queue, top_queue });
        if health.blames.len() > BLAMES_MAX {
            health.blames.remove(0);
        }
        let speaks_for_all = has_second_tenant || self.state.queues.len() == 1;
        health.is_quarantined_for_all |=
            health.blames.len() >= BLAMES_MIN && speaks_for_all && self.may_quarantine_another();
        self.set_machine_health(machine, health);
    }

    fn may_quarantine_another(&self) -> bool {
        let quarantined =
            self.state.doubtful_machines().filter(|(_, health)| health.is_quarantined_for_all).count();
        let living = self.state.task_managers.values().filter(|known| !known.is_lost()).count();
        quarantined < living.div_ceil(QUARANTINED_ONE_IN)
    }

    /// A success of a queue on `machine` disproves the blames of that queue.
    pub(crate) fn note_success_on(&mut self, machine: &TaskManagerId, job: &JobId) {
        let Some((health, job)) = self.state.machine_health(machine).zip(self.state.jobs.get(job)) else {
            return;
        };
        let mut health = health.clone();
        health.blames.retain(|blame| blame.queue != job.queue);
        health.is_quarantined_for_all &= health.blames.len() >= BLAMES_MIN;
        self.set_machine_health(machine, health);
    }

    /// Takes what an agent says of itself. A new process also ends a quarantine, because it may follow a
    /// repair.
    pub(crate) fn note_registered_health(
        &mut self,
        machine: &TaskManagerId,
        is_new_session: bool,
        problem: Option<Arc<str>>,
    ) {
        let known = self.state.machine_health(machine).filter(|_| !is_new_session);
        let health = MachineHealth { problem, ..known.cloned().unwrap_or_default() };
        self.set_machine_health(machine, health);
    }

    /// Ends a quarantine, and forgets the blames.
    pub(crate) fn end_quarantine(&mut self, machine: &TaskManagerId) {
        let problem = self.state.machine_health(machine).and_then(|health| health.problem.clone());
        self.set_machine_health(machine, MachineHealth { problem, ..MachineHealth::default() });
    }

    /// An operator says that `machine` is sound, so each batch tries it again.
    pub(crate) fn trust_again(&mut self, machine: &TaskManagerId) {
        self.end_quarantine(machine);
        for id in self.open_batches(|_, batch| batch.faults.suspects.contains_key(machine)) {
            self.change_batch(&id, |batch| batch.faults.suspects.remove(machine));
        }
    }

    /// Ends one quarantine, if one is due.
    pub(crate) fn expire_quarantine(&mut self) -> bool {
        let first = self.state.quarantines.iter().next();
        let Some((_, machine)) = first.filter(|(until, _)| *until <= self.state.now).cloned() else {
            return false;
        };
        self.end_quarantine(&machine);
        true
    }

    /// Stores `health`, and updates what follows from it.
    fn set_machine_health(&mut self, machine: &TaskManagerId, mut health: MachineHealth) {
        let stored = self.state.machine_health(machine).cloned();
        if stored.is_none() && health == MachineHealth::default() {
            return;
        }

        self.change_quarantine(machine, &stored.unwrap_or_default(), &mut health);
        let health = (health != MachineHealth::default()).then(|| Arc::new(health));
        self.change_status(machine, |record| record.machine_health = health);
    }

    /// Begins or ends the quarantine that `health` calls for, and has the affected batches review it.
    pub(crate) fn change_quarantine(
        &mut self,
        machine: &TaskManagerId,
        before: &MachineHealth,
        health: &mut MachineHealth,
    ) {
        let queues = health.quarantining_queues();
        let earlier_queues = before.quarantining_queues();
        let changed_queues: Vec<QueueName> =
            queues.symmetric_difference(&earlier_queues).map(|queue| (*queue).clone()).collect();
        let is_quarantined = health.is_quarantined_for_all || !queues.is_empty();

        let until = before.quarantined_until.unwrap_or(self.state.now.after(QUARANTINE_MS));
        health.quarantined_until = is_quarantined.then_some(until);
        self.state.quarantines.remove(&(until, machine.clone()));
        if is_quarantined {
            self.state.quarantines.insert((until, machine.clone()));
        }

        if !changed_queues.is_empty() {
            let batches = self.open_batches(|queue, _| changed_queues.contains(queue));
            self.changed_batches.extend(batches);
        }
    }

    fn open_batches(&self, is_wanted: impl Fn(&QueueName, &BatchJob) -> bool) -> Vec<JobId> {
        let jobs = self.state.jobs.iter().filter(|(_, job)| {
            job.batch.as_ref().is_some_and(|batch| batch.ended_at.is_none() && is_wanted(&job.queue, batch))
        });
        jobs.map(|(id, _)| id.clone()).collect()
    }
}
