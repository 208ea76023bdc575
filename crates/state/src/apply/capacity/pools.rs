//! Applies the commands of pools and workers.
//!
//! - A stopping worker takes no new slots, and is removed only when it holds none.
//! - A worker that has left the state cannot register again, so an orphan gets no work.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_devices, check_labels, check_length, check_offer, check_room, invalid};
use crate::pool::{
    POOLS_MAX, Pool, PoolConfig, THRESHOLD_STEPS_MAX, WORKERS_MAX, Worker, WorkerPhase, is_vacated,
};
use crate::{
    Capabilities, Condition, EndReason, Event, Generation, LogicalTime, PoolCommand, PoolEvent, PoolName,
    Rejection, Reply, TaskManagerId, WorkerReport,
};

/// The pause after a pool's first failure. It doubles with each further one, up to the maximum.
const BACKOFF_MS: u64 = 2_000;
const BACKOFF_MAX_MS: u64 = 300_000;

/// Before an announced loss: the time for an agent to learn that it must stop its work.
const STOP_MARGIN_MS: u64 = 1_000;
/// A quota error of Kubernetes has about 300 bytes.
const CAUSE_BYTES_MAX: usize = 1_024;

impl Transaction<'_> {
    pub(crate) fn pool_command(&mut self, command: &PoolCommand) -> Result<Reply, Rejection> {
        match command {
            PoolCommand::Put(name, config) => return self.put_pool(name, config),
            PoolCommand::Delete(name) => self.delete_pool(name)?,
            PoolCommand::Start { pool, count, after } => {
                let pools = self.state.pools();
                if *after != pools.last_worker || *count > pools.room(pool) {
                    return Err(invalid("count", "the pool has changed since the decision"));
                }
                (0..*count).for_each(|_| self.request_worker(pool, LogicalTime::default()));
            }
            PoolCommand::StopIdle { id, generation } => self.stop_idle(id, *generation),
            PoolCommand::Report(id, report) => self.report_worker(id, report),
            PoolCommand::Forget(id) => {
                if self.phase_of(id) != Some(WorkerPhase::Stopping) || !self.is_vacated(id) {
                    return Err(invalid(
                        "worker_id",
                        "only a worker that is stopping and holds no slots can be forgotten",
                    ));
                }
                self.report_worker(id, &WorkerReport::Stopped);
            }
            PoolCommand::Notice { id, deadline_ms } => self.notice(id, *deadline_ms)?,
        }
        Ok(Reply::Done)
    }

    fn put_pool(&mut self, name: &PoolName, config: &Arc<PoolConfig>) -> Result<Reply, Rejection> {
        check_config(config)?;
        let pools = &mut self.state.pools;
        let known = pools.by_name.get(name);
        let created = known.is_none();
        if created {
            check_room("pools", pools.by_name.len(), POOLS_MAX)?;
        }

        let launcher_rules = known.and_then(|known| known.launcher_rules.clone());
        pools.mark = pools.mark.or(self.state.cluster);
        pools.by_name.insert(name.clone(), Pool { launcher_rules, ..Pool::new(config.clone()) });
        self.events.push(Event::Pool(PoolEvent::Put(name.clone())));
        Ok(Reply::PoolPut(created))
    }

    fn delete_pool(&mut self, name: &PoolName) -> Result<(), Rejection> {
        let pools = &mut self.state.pools;
        pools.by_name.get_mut(name).ok_or_else(|| Rejection::UnknownPool(name.clone()))?.is_deleted = true;
        let workers: Vec<_> = pools.workers_of(name).map(|(id, _)| id.clone()).collect();
        if !workers.is_empty() {
            self.events.push(Event::Pool(PoolEvent::Put(name.clone())));
        }
        workers.iter().for_each(|id| self.stop_worker(id, "its pool is deleted".into()));
        self.remove_if_deleted(name);
        Ok(())
    }

    fn remove_if_deleted(&mut self, name: &PoolName) {
        let pools = &mut self.state.pools;
        if pools.by_name.get(name).is_some_and(|pool| pool.is_deleted)
            && pools.workers_of(name).next().is_none()
        {
            pools.by_name.remove(name);
            self.events.push(Event::Pool(PoolEvent::Deleted(name.clone())));
        }
    }

    /// The pool must have room.
    fn request_worker(&mut self, pool: &PoolName, needed_until: LogicalTime) {
        let pools = &mut self.state.pools;
        let config = pools.by_name.get(pool).expect("a pool with room exists").config.clone();
        let prefix = pools.id_prefix().expect("the first pool has set the mark");
        pools.last_worker += 1;
        let id =
            TaskManagerId::new(&format!("{prefix}{}", pools.last_worker)).expect("the form is a valid id");
        let worker = Worker {
            pool: pool.clone(),
            provider: config.provider.clone(),
            template: config.template.clone(),
            phase: WorkerPhase::Requested,
            requested_at: self.state.now,
            cause: None,
            needed_until,
            has_notice: false,
        };
        pools.workers.insert(id.clone(), worker);
        let phase = Some(WorkerPhase::Requested);
        self.events.push(Event::Pool(PoolEvent::Worker { id, pool: pool.clone(), phase, cause: None }));
    }

    fn stop_idle(&mut self, id: &TaskManagerId, generation: Option<Generation>) {
        let task_manager = self.state.task_managers.get(id);
        if task_manager.map(|known| known.generation) == generation
            && task_manager.is_none_or(|known| known.slots.is_empty())
        {
            self.stop_worker(id, "it is not needed".into());
        }
    }

    /// Does nothing if the worker is unknown or stopping already.
    fn stop_worker(&mut self, id: &TaskManagerId, cause: Arc<str>) {
        if self.phase_of(id).is_none_or(|phase| phase == WorkerPhase::Stopping) {
            return;
        }
        self.set_phase(id, WorkerPhase::Stopping, Some(cause));
        if self
            .state
            .task_managers
            .get(id)
            .is_some_and(|known| matches!(known.condition, Condition::Active | Condition::Cordoned))
        {
            self.set_condition(id, Condition::Draining { deadline: None });
            self.finish_drain(id);
        }
    }

    fn report_worker(&mut self, id: &TaskManagerId, report: &WorkerReport) {
        let Some(Worker { pool, phase, cause: known_cause, .. }) =
            self.state.pools().workers.get(id).cloned()
        else {
            return;
        };
        match report {
            WorkerReport::Started(cause) if phase < WorkerPhase::Running => {
                let cause = cause.as_ref().map(cut_cause);
                if let Some(cause) = &cause {
                    self.note_failure(&pool, cause, false);
                }
                self.set_phase(id, WorkerPhase::Starting, cause);
            }
            WorkerReport::Failed(cause) if phase < WorkerPhase::Stopping => {
                self.note_failure(&pool, &cut_cause(cause), true);
                self.stop_worker(id, cut_cause(cause));
            }
            WorkerReport::TimedOut if phase < WorkerPhase::Running => {
                let because = known_cause.map(|cause| format!(": {cause}")).unwrap_or_default();
                let cause = format!("the worker did not register within start_timeout{because}");
                self.report_worker(id, &WorkerReport::Failed(cause.into()));
            }
            WorkerReport::StopFailed(cause) if phase == WorkerPhase::Stopping => {
                self.set_phase(id, phase, Some(cut_cause(cause)));
            }
            WorkerReport::Stopped if phase == WorkerPhase::Stopping && self.is_vacated(id) => {
                if let Some(known) = self.state.task_managers.get(id) {
                    // The provider has ended the machine, and with it the work that was unreachable.
                    let unreachable: Vec<_> = known.slots.allocations().copied().collect();
                    self.end_allocations(unreachable, &EndReason::TaskManagerLost);
                    self.forget_task_manager(id);
                }
                self.state.kept_cordons.remove(id);
                self.state.pools.workers.remove(id);
                self.remove_worker_tokens(id);
                let gone =
                    PoolEvent::Worker { id: id.clone(), pool: pool.clone(), phase: None, cause: known_cause };
                self.events.push(Event::Pool(gone));
                self.remove_if_deleted(&pool);
            }
            _ => {}
        }
    }

    /// Failures within one pause count once, because they come from one attempt.
    fn note_failure(&mut self, pool: &PoolName, cause: &Arc<str>, backs_off: bool) {
        let now = self.state.now;
        let pool = self.state.pools.by_name.get_mut(pool).expect("a worker's pool exists");
        pool.last_failure = Some((now, cause.clone()));
        if backs_off && now >= pool.retry_at {
            pool.retry_at = now.after((BACKOFF_MS << pool.failures.min(16)).min(BACKOFF_MAX_MS));
            pool.failures = pool.failures.saturating_add(1);
        }
    }

    fn notice(&mut self, id: &TaskManagerId, deadline_ms: u64) -> Result<(), Rejection> {
        let known = self.task_manager(id)?;
        let grace_ms =
            |held: &_| Some(self.state.stop_grace_ms(known, *held)?.saturating_add(STOP_MARGIN_MS));
        let stopping_ms = known.slots.allocations().filter_map(grace_ms).max().unwrap_or(0);
        self.drain(id, Some(deadline_ms.saturating_sub(stopping_ms)))?;
        if self.phase_of(id) != Some(WorkerPhase::Running) {
            return Ok(());
        }
        let worker = self.state.pools.workers.get_mut(id).expect("it has a phase");
        worker.has_notice = true;
        let pool = worker.pool.clone();
        self.stop_worker(id, "its loss was announced".into());
        if self.state.pools().room(&pool) > 0 {
            self.request_worker(&pool, self.state.now.after(deadline_ms));
        }
        Ok(())
    }

    /// Refuses a worker that its provider is about to end, or should have ended.
    pub(crate) fn check_worker_may_register(&self, id: &TaskManagerId) -> Result<(), Rejection> {
        let is_over = match self.phase_of(id) {
            None => self.state.pools().number_of(id).is_some(),
            Some(WorkerPhase::Stopping) => {
                self.state.task_managers.get(id).is_none_or(|known| known.is_lost())
            }
            Some(_) => false,
        };
        if is_over {
            Err(invalid("task_manager_id", "this id belongs to a pool, which has no such worker any more"))
        } else {
            Ok(())
        }
    }

    pub(crate) fn check_worker_is_not_stopping(&self, id: &TaskManagerId) -> Result<(), Rejection> {
        match self.phase_of(id) {
            Some(WorkerPhase::Stopping) => {
                Err(invalid("task_manager_id", "its pool is stopping this worker"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn note_worker_registered(&mut self, id: &TaskManagerId, capabilities: &Capabilities) {
        let pools = &mut self.state.pools;
        let Some(worker) = pools.workers.get(id).filter(|worker| worker.phase < WorkerPhase::Running) else {
            return;
        };
        let pool = pools.by_name.get_mut(&worker.pool).expect("a worker's pool exists");
        pool.launchers = Some(capabilities.launchers.clone());
        pool.last_kept_for = capabilities.kept_for.clone();
        // A worker that differs from its template fails next, and must not end the back-off.
        if self.state.task_managers.get(id).is_some_and(|known| worker.matches(id, known)) {
            (pool.failures, pool.retry_at) = (0, LogicalTime::default());
            self.set_phase(id, WorkerPhase::Running, None);
        } else {
            let cause = "the worker registered with other resources or labels than the template has";
            self.report_worker(id, &WorkerReport::Failed(cause.into()));
        }
    }

    fn is_vacated(&self, id: &TaskManagerId) -> bool {
        is_vacated(self.state.task_managers.get(id).map(Arc::as_ref))
    }

    fn phase_of(&self, id: &TaskManagerId) -> Option<WorkerPhase> {
        self.state.pools().workers.get(id).map(|worker| worker.phase)
    }

    fn set_phase(&mut self, id: &TaskManagerId, phase: WorkerPhase, cause: Option<Arc<str>>) {
        let worker = self.state.pools.workers.get_mut(id).expect("the worker is known");
        if (worker.phase, &worker.cause) != (phase, &cause) {
            (worker.phase, worker.cause) = (phase, cause.clone());
            let changed =
                PoolEvent::Worker { id: id.clone(), pool: worker.pool.clone(), phase: Some(phase), cause };
            self.events.push(Event::Pool(changed));
        }
    }
}

fn check_config(config: &PoolConfig) -> Result<(), Rejection> {
    check_offer(&config.template.offer)?;
    crate::apply::shape::check_length(
        "queues",
        config.template.queues.len(),
        crate::limits::KEPT_QUEUES_MAX,
    )?;
    check_devices("template.devices", &config.template.devices)?;
    check_labels("template.labels", &config.template.labels)?;
    if config.max > WORKERS_MAX {
        return Err(invalid("max", &format!("at most {WORKERS_MAX}")));
    }
    for (field, count) in [("min", config.min), ("spare", config.spare)] {
        if count > config.max {
            return Err(invalid(field, &format!("{count} is above `max`, which is {}", config.max)));
        }
    }
    if config.start_timeout_ms < 1_000 {
        return Err(invalid("start_timeout", "at least 1s"));
    }
    let steps = config.thresholds.as_ref().map_or(&[][..], |thresholds| &thresholds.steps);
    check_length("thresholds.steps", steps.len(), THRESHOLD_STEPS_MAX)?;
    match steps.windows(2).position(|pair| pair[1].stop_below > pair[0].start_at) {
        None => Ok(()),
        Some(index) => Err(invalid(
            &format!("thresholds.steps[{}].stop_below", index + 1),
            "it is above `start_at` of the step before, so a worker would start and stop in turn",
        )),
    }
}

fn cut_cause(cause: &Arc<str>) -> Arc<str> {
    cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)].into()
}
