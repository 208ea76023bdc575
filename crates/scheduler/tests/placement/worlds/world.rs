//! The real scheduler and autoscaler on a real state, with agents and a provider that do as they are told.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotkeeper_scheduler::autoscaler::Scaler;
use slotkeeper_scheduler::{Blocklist, Decision, Explanation, Registry, Scheduler};
use slotkeeper_state::pool::{WorkerPhase, is_vacated};
use slotkeeper_state::*;
use slotkeeper_state::{BatchOptions, Command, Step};

use crate::level_2::capable;
use crate::pools::registration;
use crate::start_rules::StartRules;
use crate::support::*;

const TICK_MS: u64 = 500;

pub struct World {
    pub state: State,
    pub scheduler: Scheduler,
    pub blocklist: Blocklist,
    scaler: Scaler,
    pub history: Vec<(LogicalTime, Event)>,
    /// Pools whose workers never come.
    pub silent: Vec<PoolName>,
    /// The most workers that the provider runs at a time.
    pub quota: usize,
    /// Whether the blocklist has the machines that batches avoid, as on a leader.
    pub follows_avoided: bool,
    pub starts: StartRules,
    boots_at: BTreeMap<TaskManagerId, LogicalTime>,
    is_traced: bool,
    searches_beside: bool,
}

impl World {
    pub fn new() -> Self {
        Self::at(FeatureLevel::NEWEST)
    }

    pub fn at(level: FeatureLevel) -> Self {
        let mut state = State::new();
        state.apply(&Record::Found(
            level,
            SessionStart { cluster: cluster(), node_id: 1, at: LogicalTime(1_000) },
        ));
        Self {
            scheduler: Scheduler::new(Registry::default(), &state),
            state,
            blocklist: Blocklist::default(),
            scaler: Scaler::default(),
            history: Vec::new(),
            silent: Vec::new(),
            quota: usize::MAX,
            follows_avoided: false,
            starts: StartRules::default(),
            boots_at: BTreeMap::new(),
            searches_beside: false,
            is_traced: std::env::var_os("SLOTKEEPER_SEED").is_some(),
        }
    }

    /// From now on, victims and reservations are searched on copies, as by the leader of a large fleet.
    pub fn search_beside(&mut self) {
        self.searches_beside = true;
        self.scheduler = self.scheduler.clone().with_searches_beside(0);
    }

    fn apply(&mut self, at: LogicalTime, operation: Command) -> Result<Reply, Rejection> {
        let mut round = self.state.begin_round(self.state.session(), at);
        let step = Step::new(None, operation);
        let outcome = self.state.apply_step(&mut round, &step);
        self.scheduler.observe(&self.state, round.events());
        let events = self.state.end_round(round).events;
        if self.is_traced && !events.is_empty() {
            println!("{} {:?}", at.0, step.command);
        }
        self.starts.follow([(&step.command, &outcome)].into_iter(), &events, &self.state);
        self.history.extend(events.into_iter().map(|event| (at, event)));
        (*outcome.result).clone()
    }

    pub fn try_command(&mut self, command: Command) -> Result<Reply, Rejection> {
        self.apply(self.state.now(), command)
    }

    pub fn try_run(&mut self, command: Command) -> Result<Reply, Rejection> {
        self.apply(self.state.now(), command)
    }

    pub fn run(&mut self, command: Command) {
        self.try_run(command.clone()).unwrap_or_else(|rejection| panic!("{rejection}: {command:?}"));
    }

    /// Registers a TaskManager with the launcher `sh`.
    pub fn join(&mut self, id: &TaskManagerId, template: &pool::Template) {
        let mut command = capable(registration(id, template), &["sh"], None);
        if let Command::RegisterTaskManager { capabilities, .. } = &mut command {
            capabilities.devices.clone_from(&template.devices);
            // A pool's worker does not name its queues itself.
            if !self.state.pools().workers().contains_key(id) {
                capabilities.kept_for.machine.clone_from(&template.queues);
            }
        }
        self.run(command);
    }

    pub fn declare(&mut self, id: &str, queue: &str, priority: i32, lines: Vec<Requirement>) {
        self.run(Command::PutJob {
            id: job(id),
            queue: QueueName::new(queue).unwrap(),
            priority,
            job_master_id: None,
            lease_ms: None,
            details: Default::default(),
            takeover: None,
        });
        self.run(declaration(id, self.state.revision().0, lines));
    }

    /// A gang if the requirement has a minimum; otherwise two tasks more than run at a time.
    pub fn submit_batch(&mut self, id: &str, queue: &str, priority: i32, line: Requirement) {
        self.declare(id, queue, priority, Vec::new());
        self.run(batch_of(id, line));
    }

    pub fn submit_with(&mut self, id: &str, queue: &str, line: Requirement, options: BatchOptions) {
        self.declare(id, queue, 0, Vec::new());
        let command = batch_of(id, line);
        self.try_command(with_options(command, options.into())).unwrap();
    }

    pub fn preempt(&mut self, grace_seconds: u64) {
        let scheduling = SchedulingPatch {
            preemption: Some(Preemption::On),
            preemption_grace_ms: Some(grace_seconds * 1000),
            ..Default::default()
        };
        self.run(Command::ChangeSettings(SettingsPatch { scheduling, ..Default::default() }));
    }

    fn host_of(&self, slot: AllocationId) -> (TaskManagerId, Epoch) {
        let id = &self.state.allocations().get(&slot).unwrap().task_manager;
        (id.clone(), self.state.task_managers().get(id).unwrap().epoch)
    }

    pub fn crash(&mut self, slot: AllocationId) {
        self.exit(slot, 1);
    }

    pub fn exit(&mut self, slot: AllocationId, code: i32) {
        let ((id, epoch), exit) = (self.host_of(slot), Exit { code: Some(code), ..Exit::default() });
        self.run(Command::Report {
            id,
            epoch,
            started: Vec::new(),
            failed: Vec::new(),
            exited: vec![(slot, exit)],
            ends: Vec::new(),
        });
    }

    pub fn change_leader(&mut self) {
        if self.is_traced {
            println!("{} new leader", self.state.now().0);
        }
        (self.scheduler, self.scaler) = (Scheduler::new(Registry::default(), &self.state), Scaler::default());
        if self.searches_beside {
            self.search_beside();
        }
    }

    fn follow_avoided(&mut self) {
        self.blocklist = Blocklist::default();
        for (id, known) in self.state.jobs() {
            for host in known.batch.iter().flat_map(|batch| batch.avoided()) {
                self.blocklist.avoid(host, Some(id));
            }
        }
        self.scheduler.note_blocklist_change();
    }

    /// Applies decisions until the scheduler has none, and returns the number of tries.
    pub fn schedule(&mut self) -> u32 {
        if self.follows_avoided {
            self.follow_avoided();
        }
        let mut looks = 100_000;
        self.follow_decisions(&mut looks);
        while looks > 0 {
            let victims = self.scheduler.take_victim_question();
            let plans = self.scheduler.take_plan_question(&self.state, &self.blocklist, self.state.now());
            if victims.is_none() && plans.is_none() {
                break;
            }

            // The plans come last, so that the state may change between their question and their answer.
            if let Some(question) = victims {
                self.scheduler.note_victim_answer(question.answer());
                self.follow_decisions(&mut looks);
            }
            if let Some(question) = plans {
                self.scheduler.note_plan_answer(&self.state, question.answer());
                self.follow_decisions(&mut looks);
            }
        }
        assert!(!self.scheduler.has_work(), "the pass does not end");
        100_000 - looks
    }

    pub fn follow_decisions(&mut self, looks: &mut u32) {
        while let Some(decision) = self.scheduler.next(&self.state, &self.blocklist, self.state.now(), looks)
        {
            let Decision::Commands(_, commands) = decision else { panic!("{decision:?}") };
            commands.into_iter().for_each(|command| self.run(command));
            *looks = looks.saturating_sub(1);
        }
    }

    /// Workers come one after the other.
    fn scale(&mut self) {
        let now = self.state.now();
        for command in self.scaler.decide(&self.scheduler.outlook(&self.state, &self.blocklist, now)) {
            self.run(Command::Pool(command));
        }
        self.schedule();
        for (id, worker) in self.state.pools().workers().clone().iter() {
            let next = self.boots_at.values().copied().fold(now, LogicalTime::max).after(1_000);
            if worker.phase < WorkerPhase::Running
                && !self.silent.contains(&worker.pool)
                && now >= *self.boots_at.entry(id.clone()).or_insert(next)
            {
                if self.state.task_managers().len() < self.quota {
                    self.join(id, &worker.template);
                } else {
                    self.run(Command::Pool(PoolCommand::Report(
                        id.clone(),
                        WorkerReport::Failed("quota".into()),
                    )));
                }
            } else if worker.phase == WorkerPhase::Stopping
                && is_vacated(self.state.task_managers().get(id).map(Arc::as_ref))
            {
                self.run(Command::Pool(PoolCommand::Report(id.clone(), WorkerReport::Stopped)));
            }
        }
    }

    pub fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 1000 / TICK_MS {
            self.schedule();
            if !self.state.pools().all().is_empty() {
                self.scale();
            }
            for slot in self.state.indexes().unconfirmed().clone().keys() {
                let (id, epoch) = self.host_of(*slot);
                self.run(Command::Report {
                    id,
                    epoch,
                    started: vec![*slot],
                    failed: Vec::new(),
                    exited: Vec::new(),
                    ends: Vec::new(),
                });
            }
            self.schedule();
            self.apply(self.state.now().after(TICK_MS), Command::ExpireDue).unwrap();
        }
        self.schedule();
        assert_eq!(self.state.violations(), []);
    }

    pub fn explain(&mut self, id: &JobId) -> Explanation {
        self.scheduler.explain(&self.state, &self.blocklist, self.state.now(), id).unwrap()
    }
}

fn batch_of(id: &str, mut line: Requirement) -> Command {
    line.min = line.min.min(1) * line.desired;
    let tasks = if line.min > 0 { line.min } else { line.desired + 2 };
    crate::level_3::submit(id, line, tasks, 2)
}
