//! A real `Scheduler` and `State`, driven as the leader drives them, on a clock that the test moves.
//!
//! Changes take effect in the state at once. The scheduler decides only in `settle` and `wait`.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotkeeper_scheduler::{
    Blocklist, Cause, Decision, Explanation, Registry, Scheduler, SlotRequest, Ticket,
};
use slotkeeper_state::*;
use slotkeeper_state::{Command, JobDetailsPatch, Round, Step};
use slotkeeper_testkit::support::with_job_details;

use super::rules::Rules;
use crate::world::{job, tm};

pub const CPU: Resource = Resource::Plain(0);
/// Every TaskManager has it.
pub const LAUNCHER: &str = "run";
const DECISIONS_MAX: usize = 5_000;

pub struct Cluster {
    pub state: State,
    pub scheduler: Scheduler,
    pub rules: Rules,
    pub answers: BTreeMap<Ticket, Result<Reply, Rejection>>,
    /// What the mode `observe` reported.
    pub observed: Vec<(JobId, Vec<AllocationId>)>,
    /// Every allocation that got notice, in order.
    pub victims: Vec<AllocationId>,
}

/// With `SLOTKEEPER_SEED` the property tests run that seed alone, and print every round.
pub fn replayed_seed() -> Option<u64> {
    std::env::var("SLOTKEEPER_SEED").ok().map(|seed| seed.parse().unwrap())
}

pub fn size(cores: u64, heap_gib: u64) -> ResourceProfile {
    ResourceProfile::from_plain([cores * 1000, heap_gib << 30, 0, 0, 0])
}

pub fn queue(name: &str) -> QueueName {
    QueueName::new(name).unwrap()
}

/// A requirement for slots of one core.
pub fn slots(min: u32, desired: u32) -> Requirement {
    let name = RequirementName::new("main").unwrap();
    Requirement {
        name,
        profile: Some(size(1, 0)),
        min,
        desired,
        rules: PlacementRules::default(),
        work: None,
    }
}

pub fn gang(count: u32) -> Requirement {
    slots(count, count)
}

pub fn up_to(desired: u32) -> Requirement {
    slots(0, desired)
}

pub trait Terms {
    fn named(self, name: &str) -> Self;
    fn of(self, cores: u64, heap_gib: u64) -> Self;
    fn lasting(self, seconds: u64) -> Self;
}

impl Terms for Requirement {
    fn named(self, name: &str) -> Self {
        Self { name: RequirementName::new(name).unwrap(), ..self }
    }

    fn of(self, cores: u64, heap_gib: u64) -> Self {
        Self { profile: Some(size(cores, heap_gib)), ..self }
    }

    fn lasting(self, seconds: u64) -> Self {
        let work = WorkSpec { max_duration_ms: Some(seconds * 1000), ..WorkSpec::default() };
        Self { work: Some(Arc::new(work)), ..self }
    }
}

/// Reads `NAME key=value ...`. Amounts are cores.
fn queue_config(text: &str) -> (QueueName, QueueConfig) {
    let mut words = text.split_whitespace();
    let (name, mut config) = (queue(words.next().unwrap()), QueueConfig::default());
    for (key, value) in words.map(|word| word.split_once('=').unwrap()) {
        let (policy, number) = (&mut config.policy, || value.parse::<u64>().unwrap());
        match (key, value) {
            ("parent", _) => policy.parent = Some(queue(value)),
            ("weight", _) => policy.weight = value.parse().unwrap(),
            ("maximum", _) => config.maximum.set(&CPU, number() * 1000),
            ("guaranteed", _) => policy.guaranteed.set(&CPU, number() * 1000),
            ("borrowing_limit", _) => policy.borrowing_limit.set(&CPU, number() * 1000),
            ("lending_limit", _) => policy.lending_limit.set(&CPU, number() * 1000),
            ("running_jobs_max", _) => policy.running_jobs_max = Some(number()),
            ("pending_max", _) => policy.pending_max = Some(number()),
            ("ordering", "fair") => policy.ordering = JobOrdering::Fair,
            ("state", "stopped") => config.phase = QueuePhase::Stopped,
            _ => panic!("unknown: {key}={value}"),
        }
    }
    (name, config)
}

impl Cluster {
    /// TaskManagers `tm-0`, `tm-1`, ... with these cores and no memory.
    pub fn new(cores: &[u64], queues: &[&str]) -> Self {
        Self::of(&cores.iter().map(|cores| size(*cores, 0)).collect::<Vec<_>>(), queues)
    }

    pub fn of(totals: &[ResourceProfile], queues: &[&str]) -> Self {
        let mut state = State::new();
        let start = SessionStart {
            cluster: ClusterId(uuid::Uuid::from_u128(7 << 64)),
            node_id: 1,
            at: LogicalTime(1_000),
        };
        state.apply(&Record::Found(FeatureLevel::NEWEST, start));
        let mut cluster = Self {
            scheduler: Scheduler::new(Registry::default(), &state),
            state,
            rules: Rules::default(),
            answers: BTreeMap::new(),
            observed: Vec::new(),
            victims: Vec::new(),
        };
        for (number, total) in totals.iter().enumerate() {
            cluster.register(&format!("tm-{number}"), total.clone());
        }
        cluster.put_queues(queues, false).unwrap();
        cluster
    }

    fn round(&mut self, at: LogicalTime, commands: Vec<Command>) -> Result<Reply, Rejection> {
        let commands = commands.into_iter().map(|command| Step::new(None, command)).collect();
        let batch = Round { session: self.state.session(), at, steps: commands };
        let is_decision = matches!(
            batch.steps[0].command,
            Command::Allocate(_) | Command::Fulfil(_) | Command::Revoke { .. }
        );
        if is_decision {
            self.rules.check(&self.state, &batch.clone());
        }
        let before = self.state.clone();
        let mut round = self.state.begin_round(batch.session, at);
        let mut result = Ok(Reply::Done);
        for keyed in &batch.steps {
            let known = round.events().len();
            let outcome = self.state.apply_step(&mut round, keyed);
            result = result.and((*outcome.result).clone());
            self.scheduler.observe(&self.state, &round.events()[known..]);
        }
        let events = self.state.end_round(round).events;
        if !is_decision {
            self.rules.follow(&before, [], &events, &self.state);
        }
        if !events.is_empty() && replayed_seed().is_some() {
            println!("{} ms: {:?}\n  {events:?}", at.0, batch.steps);
        }
        result
    }

    pub fn apply(&mut self, command: Command) -> Result<Reply, Rejection> {
        self.round(self.state.now(), vec![command])
    }

    fn apply_unchecked(&mut self, command: Command) {
        let mut round = self.state.begin_round(self.state.session(), self.state.now());
        let outcome = self.state.apply_step(&mut round, &Step::new(None, command));
        assert!(outcome.result.is_ok(), "{outcome:?}");
        self.scheduler.observe(&self.state, round.events());
        self.state.end_round(round);
    }

    pub fn set_half_life(&mut self, seconds: u64) {
        self.apply_unchecked(Command::ChangeSettings(SettingsPatch {
            usage_half_life_ms: Some(seconds * 1000),
            ..SettingsPatch::default()
        }));
    }

    pub fn add_owned(&mut self, id: &str, leaf: &str, owner: &str, lines: &[Requirement]) {
        let command = Command::PutJob {
            id: job(id),
            queue: queue(leaf),
            priority: 0,
            job_master_id: None,
            lease_ms: None,
            details: Default::default(),
            takeover: None,
        };
        let details = JobDetailsPatch { owner: Name::new(owner).ok(), ..Default::default() };
        self.apply_unchecked(with_job_details(command, details));
        self.declare(id, lines).unwrap();
    }

    /// Applies decisions until the scheduler has none.
    pub fn settle(&mut self) {
        let now = self.state.now();
        for _ in 0..DECISIONS_MAX {
            match self.scheduler.next(&self.state, &Blocklist::default(), now, &mut 8) {
                Some(Decision::Answer(ticket, answer)) => {
                    self.scheduler.withdraw(&self.state, ticket);
                    let result = self.apply(Command::Allocate(answer));
                    self.answers.insert(ticket, result);
                }
                Some(Decision::Commands(_, commands)) => {
                    if let [Command::Revoke { allocations, .. }] = commands.as_slice() {
                        self.victims.extend(allocations);
                    }
                    self.round(now, commands).expect("the state accepts every decision");
                }
                Some(Decision::WouldPreempt(job, victims)) => self.observed.push((job, victims)),
                Some(other) => panic!("unknown: {other:?}"),
                None if self.scheduler.has_work() => {}
                None => return,
            }
        }
        panic!("the scheduler does not come to rest");
    }

    /// Lets time pass, and stops at every timer of the state and the scheduler.
    pub fn wait(&mut self, seconds: u64) {
        let until = self.state.now().after(seconds * 1000);
        self.settle();
        while self.state.now() < until {
            let now = self.state.now();
            let timers = self.state.due_at().into_iter().chain(self.scheduler.wake_at());
            let at = timers.fold(until.min(now.after(limits::TIME_STEP_MAX_MS)), LogicalTime::min);
            self.round(at.max(now.after(1)), vec![Command::ExpireDue]).unwrap();
            self.settle();
            self.stop_evicted_tasks();
        }
    }

    /// As agents do.
    fn stop_evicted_tasks(&mut self) {
        let is_evicted = |slot: &AllocationId| {
            self.state.grant(*slot).is_some_and(|grant| grant.is_stopping && grant.task.is_some())
        };
        for slot in self.state.allocations().keys().copied().filter(is_evicted).collect::<Vec<_>>() {
            let id = self.state.grant(slot).unwrap().task_manager;
            let epoch = self.state.task_managers().get(&id).unwrap().epoch;
            self.apply(Command::EndNotHeld { id, epoch, allocations: vec![slot] }).unwrap();
            self.settle();
        }
    }

    /// As after a leader change.
    pub fn restart_scheduler(&mut self) {
        self.scheduler = Scheduler::new(Registry::default(), &self.state);
    }

    pub fn register(&mut self, id: &str, total: ResourceProfile) {
        self.apply(Command::RegisterTaskManager {
            id: tm(id),
            session: TaskManagerSession::new("session").unwrap(),
            address: Arc::from("localhost:1"),
            offer: Offer::Dynamic { total, slot_profile: size(1, 0) },
            labels: Labels::new(),
            capabilities: Capabilities {
                launchers: [Name::new(LAUNCHER).unwrap()].into(),
                ..Capabilities::default()
            },
            resumes: None,
            launchers: Default::default(),
            problem: None,
        })
        .unwrap();
    }

    /// The process of an allocation exits. The scheduler does not run yet.
    pub fn exit(&mut self, allocation: AllocationId, code: i32) {
        let id = self.state.allocations().get(&allocation).unwrap().task_manager.clone();
        let epoch = self.state.task_managers().get(&id).unwrap().epoch;
        let exited = vec![(allocation, Exit { code: Some(code), ..Exit::default() })];
        self.apply(Command::Report {
            id,
            epoch,
            started: vec![allocation],
            failed: Vec::new(),
            exited,
            ends: Vec::new(),
        })
        .unwrap();
    }

    pub fn lose(&mut self, id: &str) {
        let epoch = self.state.task_managers().get(&tm(id)).unwrap().epoch;
        self.apply(Command::ExpireTaskManager { id: tm(id), epoch }).unwrap();
    }

    pub fn put_queues(&mut self, queues: &[&str], force: bool) -> Result<Reply, Rejection> {
        let put = queues.iter().map(|text| queue_config(text)).collect();
        self.apply(Command::ChangeQueues(QueueChange { put, delete: Vec::new(), force }))
    }

    pub fn configure(&mut self, scheduling: SchedulingPatch) {
        self.apply(Command::ChangeSettings(SettingsPatch { scheduling, ..SettingsPatch::default() }))
            .unwrap();
    }

    pub fn preempt(&mut self, mode: Preemption, grace_seconds: u64) {
        self.configure(SchedulingPatch {
            preemption: Some(mode),
            preemption_grace_ms: Some(grace_seconds * 1000),
            ..SchedulingPatch::default()
        });
    }

    pub fn put_job(&mut self, id: &str, leaf: &str, priority: i32) {
        let put = Command::PutJob {
            id: job(id),
            queue: queue(leaf),
            priority,
            job_master_id: None,
            lease_ms: None,
            details: Default::default(),
            takeover: None,
        };
        self.apply(put).unwrap();
    }

    pub fn declare(&mut self, id: &str, requirements: &[Requirement]) -> Result<Reply, Rejection> {
        self.apply(Command::PutRequirements(PutRequirements {
            job: job(id),
            job_master_id: None,
            version: RequirementVersion(self.job(id).requirements_version.0 + 1),
            requirements: requirements.to_vec(),
            release: Vec::new(),
        }))
    }

    /// Puts a job with its requirements. The scheduler does not run yet.
    pub fn add(&mut self, id: &str, leaf: &str, priority: i32, requirements: &[Requirement]) {
        self.put_job(id, leaf, priority);
        self.declare(id, requirements).unwrap();
    }

    /// As `add`, and the scheduler runs.
    pub fn start(&mut self, id: &str, leaf: &str, priority: i32, requirements: &[Requirement]) {
        self.add(id, leaf, priority, requirements);
        self.settle();
    }

    /// Deletes a job, and the scheduler runs.
    pub fn finish(&mut self, id: &str) {
        self.apply(Command::DeleteJob { id: job(id) }).unwrap();
        self.settle();
    }

    /// Submits a request for slots of one core.
    pub fn request(&mut self, id: &str, slots: u32, wait_ms: u64) -> Ticket {
        let request = SlotRequest {
            job: job(id),
            job_master_id: None,
            slots,
            profile: Some(size(1, 0)),
            mode: AllocationMode::AllOrNothing,
            rules: PlacementRules::default(),
            wait_ms,
            work: None,
        };
        self.rules.note_request(&request.job);
        self.scheduler.submit(&self.state, request, self.state.now())
    }

    pub fn job(&self, id: &str) -> &Job {
        self.state.jobs().get(&job(id)).unwrap()
    }

    /// The number of slots of each job.
    pub fn held<const N: usize>(&self, ids: [&str; N]) -> [u64; N] {
        ids.map(|id| self.job(id).usage.slots)
    }

    /// The number of each job's slots that have notice.
    pub fn noticed<const N: usize>(&self, ids: [&str; N]) -> [usize; N] {
        let has_notice = |id: &&AllocationId| self.state.allocations().get(*id).unwrap().revocation.is_some();
        ids.map(|id| self.job(id).allocations.iter().filter(has_notice).count())
    }

    pub fn explain(&mut self, id: &str) -> Explanation {
        self.scheduler.explain(&self.state, &Blocklist::default(), self.state.now(), &job(id)).unwrap()
    }

    /// The missing slots of a job by cause.
    pub fn causes(&mut self, id: &str) -> Vec<(u32, Cause)> {
        self.explain(id).missing.iter().map(|missing| (missing.slots, missing.cause)).collect()
    }
}
