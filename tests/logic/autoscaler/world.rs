//! A leader, a provider and its workers, each of which moves only when a test says so.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotkeeper_scheduler::autoscaler::{Action, Call, CallResult, Observed, Reconciler, Scaler};
use slotkeeper_scheduler::{Blocklist, Decision, MissingSlots, Registry, Scheduler};
use slotkeeper_state::pool::{PoolConfig, Template, WorkerPhase};
use slotkeeper_state::*;

use crate::pools::{pool, put, registration};
use crate::support::*;

pub struct Instance {
    pub template: Arc<Template>,
    pub observed: Observed,
}

pub struct World {
    pub ledger: Ledger,
    scheduler: Scheduler,
    scaler: Scaler,
    pub reconciler: Reconciler,
    /// What the provider has.
    pub instances: BTreeMap<String, Instance>,
    /// How often the provider created each worker while the state had it.
    pub created: BTreeMap<String, u32>,
    /// Pools whose starts the provider refuses, and how often it did.
    pub broken: BTreeMap<PoolName, u32>,
    templates: BTreeMap<TaskManagerId, (PoolName, Arc<Template>)>,
    version: u64,
}

impl World {
    pub fn new(pools: impl IntoIterator<Item = (&'static str, PoolConfig)>) -> Self {
        let ledger = Ledger::at_level_2();
        let mut world = Self {
            scheduler: Scheduler::new(Registry::default(), &ledger.state),
            ledger,
            scaler: Scaler::default(),
            reconciler: Reconciler::default(),
            instances: BTreeMap::new(),
            created: BTreeMap::new(),
            broken: BTreeMap::new(),
            templates: BTreeMap::new(),
            version: 0,
        };
        pools.into_iter().for_each(|(name, config)| assert!(world.run(put(name, config))));
        world
    }

    pub fn now(&self) -> LogicalTime {
        LogicalTime(self.ledger.wall_ms)
    }

    /// Applies a command, and tells whether it was taken.
    pub fn run(&mut self, command: Command) -> bool {
        let is_taken = self.ledger.run(None, command).result.is_ok();
        self.scheduler.observe(&self.ledger.state, &self.ledger.events());
        for (id, worker) in self.ledger.state.pools().workers() {
            self.templates.insert(id.clone(), (worker.pool.clone(), worker.template.clone()));
        }
        is_taken
    }

    pub fn declare(&mut self, job_id: &str, queue: &str, lines: Vec<Requirement>) {
        self.version += 1;
        assert!(self.run(put_job(job_id, queue)) && self.run(declaration(job_id, self.version, lines)));
    }

    pub fn want(&mut self, job_id: &str, min: u32, desired: u32) {
        self.declare(job_id, "default", vec![requirement("w", min, desired)]);
    }

    pub fn change_leader(&mut self) {
        self.ledger.begin(1);
        self.scheduler = Scheduler::new(Registry::default(), &self.ledger.state);
        (self.scaler, self.reconciler) = Default::default();
    }

    pub fn schedule(&mut self) {
        let now = self.now();
        while let Some(decision) =
            self.scheduler.next(&self.ledger.state, &Blocklist::default(), now, &mut { u32::MAX })
        {
            let Decision::Commands(_, commands) = decision else { panic!("{decision:?}") };
            commands.into_iter().for_each(|command| assert!(self.run(command)));
        }
    }

    pub fn decide(&mut self) -> Vec<PoolCommand> {
        self.scaler.decide(&self.scheduler.outlook(&self.ledger.state, &Blocklist::default(), self.now()))
    }

    pub fn due(&mut self) -> Vec<Call> {
        let now = self.now();
        self.reconciler.due(&self.ledger.state, &[Name::new("cloud").unwrap()], now)
    }

    /// The provider executes a call, whichever leader made it.
    pub fn execute(&mut self, call: &Call) -> CallResult {
        let state = &self.ledger.state;
        match &call.action {
            Action::Start(id) => {
                let (pool, template) = self.templates[id].clone();
                if let Some(refusals) = self.broken.get_mut(&pool) {
                    *refusals += 1;
                    return Err("image not found".into());
                }
                self.instances.entry(id.to_string()).or_insert_with(|| {
                    let is_wanted = state
                        .pools()
                        .workers()
                        .get(id)
                        .is_some_and(|worker| worker.phase < WorkerPhase::Stopping);
                    *self.created.entry(id.to_string()).or_default() += u32::from(is_wanted);
                    Instance { template, observed: Observed::Alive(None) }
                });
            }
            Action::Stop(id) => {
                let id = task_manager(id);
                assert!(
                    state.task_managers().get(&id).is_none_or(|known| known.slots.is_empty()),
                    "{id} holds slots"
                );
                assert!(
                    state
                        .pools()
                        .workers()
                        .get(&id)
                        .is_none_or(|worker| worker.phase == WorkerPhase::Stopping),
                    "{id} is needed"
                );
                self.instances.remove(id.as_str());
            }
            Action::List => {
                return Ok(self
                    .instances
                    .iter()
                    .map(|(id, instance)| (id.clone(), instance.observed.clone()))
                    .collect());
            }
        }
        Ok(BTreeMap::new())
    }

    pub fn record(&mut self, call: &Call, result: &CallResult) {
        for command in Reconciler::commands(&self.ledger.state, call, result) {
            self.run(Command::Pool(command));
        }
        let now = self.now();
        self.reconciler.finish(&self.ledger.state, call, result, now);
    }

    /// Each living instance registers, and the TaskManager of each dead one is lost.
    pub fn boot(&mut self) {
        let mut commands = Vec::new();
        for (id, instance) in &self.instances {
            match (self.ledger.state.task_managers().get(&task_manager(id)), &instance.observed) {
                (None, Observed::Alive(None)) => {
                    commands.push(registration(&task_manager(id), &instance.template))
                }
                (Some(known), Observed::Failed(_)) if !known.is_lost() => {
                    commands.push(expire(id, known.epoch))
                }
                _ => {}
            }
        }
        for command in commands {
            self.run(command);
        }
    }

    /// Decides and calls the provider, but lets no worker register.
    pub fn scale(&mut self) {
        self.schedule();
        for command in self.decide() {
            assert!(self.run(Command::Pool(command)));
        }
        for call in self.due() {
            let result = self.execute(&call);
            self.record(&call, &result);
        }
    }

    /// Runs the world for `seconds`.
    pub fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.scale();
            self.boot();
            self.ledger.wall_ms += 1_000;
            // An idle leader records the time with an empty round.
            if self.now() >= self.ledger.state.now().after(30_000) {
                self.ledger.round(Vec::new());
            }
        }
        self.schedule();
    }

    pub fn size(&self, name: &str) -> usize {
        self.ledger.state.pools().workers_of(&pool(name)).count()
    }

    pub fn held(&self, job_id: &str) -> u64 {
        self.ledger.find_job(job_id).usage.slots
    }

    pub fn why(&mut self, job_id: &str) -> MissingSlots {
        let now = self.now();
        self.scheduler
            .explain(&self.ledger.state, &Blocklist::default(), now, &job(job_id))
            .unwrap()
            .missing
            .remove(0)
    }
}
