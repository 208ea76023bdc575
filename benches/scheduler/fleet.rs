//! Benchmark states, built by applying commands without consensus.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotkeeper_scheduler::{Blocklist, Decision, Scheduler, SlotRequest};
use slotkeeper_state::*;

/// Slots of each TaskManager.
pub const SLOTS: u32 = 16;

pub fn cpu(cpu_millis: u64) -> ResourceProfile {
    let mut profile = ResourceProfile::default();
    profile.cpu_millis = cpu_millis;
    profile
}

pub fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

pub fn apply(state: &mut State, command: Command) -> Outcome {
    let (session, at) = (state.session(), state.now());
    let mut round = state.begin_round(session, at);
    let outcome = state.apply_step(&mut round, &Step::new(None, command));
    state.end_round(round);
    outcome
}

/// How the TaskManagers of a fleet differ.
#[derive(Clone, Copy)]
pub enum Mix {
    /// All alike, in three zones.
    Zones,
    /// Each with labels of its own: host, rack, zone.
    OwnLabels,
    /// Like `Zones`, with dynamic slots. A tenth of the TaskManagers hold one slot each, of varied sizes.
    Fragmented,
}

pub fn fleet(task_managers: u32, mix: Mix) -> State {
    let mut state = State::new();
    let cluster = ClusterId(uuid::Uuid::from_u128(7 << 64));
    state.apply(&Record::Begin(SessionStart { cluster, node_id: 1, at: LogicalTime(1_000) }));
    let offer = match mix {
        Mix::Fragmented => Offer::Dynamic { total: cpu(u64::from(SLOTS) * 1000), slot_profile: cpu(1000) },
        Mix::Zones | Mix::OwnLabels => Offer::Static { slots: SLOTS, slot_profile: cpu(1000) },
    };
    for number in 0..task_managers {
        let mut labels = Labels::from([(name("zone"), format!("z{}", number % 3))]);
        if matches!(mix, Mix::OwnLabels) {
            labels.insert(name("host"), format!("host-{number}"));
            labels.insert(name("rack"), format!("rack-{}", number / 40));
        }
        let command = Command::RegisterTaskManager {
            id: TaskManagerId::new(&format!("tm-{number:06}")).unwrap(),
            session: TaskManagerSession::new("session").unwrap(),
            address: Arc::from("localhost:1"),
            offer: offer.clone(),
            labels,
            capabilities: Default::default(),
            resumes: None,
            launchers: Default::default(),
            problem: None,
        };
        assert!(apply(&mut state, command).result.is_ok());
    }
    put_job(&mut state, "job");
    if matches!(mix, Mix::Fragmented) {
        fragment(&mut state);
    }
    let confirmed_in = state.session();
    apply(&mut state, Command::RaiseFeatureLevel { level: FeatureLevel::NEWEST, confirmed_in });
    state
}

fn put_job(state: &mut State, id: &str) {
    let (id, queue) = (JobId::new(id).unwrap(), QueueName::new("default").unwrap());
    apply(
        state,
        Command::PutJob {
            id,
            queue,
            priority: 0,
            job_master_id: None,
            lease_ms: None,
            details: Default::default(),
            takeover: None,
        },
    );
}

/// Declares a requirement of `job` for each pair of slot count and profile.
pub fn declare(state: &mut State, job: &str, lines: &[(u32, Option<ResourceProfile>)]) {
    let requirements = lines.iter().enumerate().map(|(number, (desired, profile))| Requirement {
        name: RequirementName::new(&format!("line-{number}")).unwrap(),
        profile: profile.clone(),
        min: 0,
        desired: *desired,
        rules: PlacementRules::default(),
        work: None,
    });
    let command = Command::PutRequirements(PutRequirements {
        job: JobId::new(job).unwrap(),
        job_master_id: None,
        version: RequirementVersion(1),
        requirements: requirements.collect(),
        release: Vec::new(),
    });
    assert!(apply(state, command).result.is_ok());
}

pub fn request(slots: u32, strategy: &str) -> SlotRequest {
    SlotRequest {
        job: JobId::new("job").unwrap(),
        job_master_id: None,
        slots,
        profile: None,
        mode: AllocationMode::AllOrNothing,
        rules: PlacementRules { strategy: Some(StrategyName::new(strategy).unwrap()), ..Default::default() },
        wait_ms: 0,
        work: None,
    }
}

/// Decides a request and applies the answer. Returns the time of the decision, and whether it was a grant.
pub fn decide(state: &mut State, scheduler: &mut Scheduler, request: SlotRequest) -> (Duration, bool) {
    let blocklist = Blocklist::default();
    let begin = Instant::now();
    let ticket = scheduler.submit(state, request, state.now());
    let Some(Decision::Answer(_, answer)) = scheduler.next(state, &blocklist, state.now(), &mut { u32::MAX })
    else {
        panic!("a request without a wait is answered")
    };
    let (took, is_granted) = (begin.elapsed(), !answer.placements.is_empty());
    let mut round = state.begin_round(state.session(), state.now());
    state.apply_step(&mut round, &Step::new(None, Command::Allocate(answer)));
    let events = state.end_round(round).events;
    scheduler.observe(state, &events);
    scheduler.withdraw(state, ticket);
    (took, is_granted)
}

/// Allocates one slot on every tenth TaskManager, each of another size.
fn fragment(state: &mut State) {
    let ids: Vec<_> = state.task_managers().iter().map(|(id, record)| (id.clone(), record.epoch)).collect();
    for (number, (id, epoch)) in ids.into_iter().step_by(10).enumerate() {
        let command = Command::Allocate(Allocate {
            job: JobId::new("job").unwrap(),
            job_master_id: None,
            slots: 1,
            profile: Some(cpu(number as u64 % 15_000 + 1)),
            mode: AllocationMode::AllOrNothing,
            placements: vec![Placement { task_manager: id, epoch }],
            reasons: Vec::new(),
            shortfall: None,
            work: None,
        });
        assert!(apply(state, command).result.is_ok());
    }
}
