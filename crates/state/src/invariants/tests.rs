//! Tests that each invariant detects a violation, by corrupting a valid state field by field.

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use super::*;
use crate::election::{Candidacy, Elections, Term};
use crate::{
    Allocate, AllocationId, AllocationMode, ClusterId, Command, Condition, EndReason, EndedAllocation, Epoch,
    FencingToken, Fulfil, Generation, IdempotencyKey, Job, JobEnd, JobId, JobPhase, LogicalTime, MintedNode,
    Offer, Placement, PlacementRules, PutRequirements, QueueName, Record, RequestKey, Requirement,
    RequirementName, RequirementVersion, ResourceLimit, ResourceProfile, Revision, Round, SessionNumber,
    SessionStart, Step, TakenSlots, TaskManager, TaskManagerId, TaskManagerSession, limits,
};
use crate::{ElectionAction, ElectionCommand, FeatureLevel, KeptCordon};
use crate::{Launch, Revocation, RevocationCause, StuckSlot, WorkSpec};

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(7 << 64));

fn task_manager_id() -> TaskManagerId {
    TaskManagerId::new("tm").unwrap()
}

fn job_id() -> JobId {
    JobId::new("job").unwrap()
}

fn line_name() -> RequirementName {
    RequirementName::new("line").unwrap()
}

fn first() -> AllocationId {
    AllocationId::minted(CLUSTER, 1)
}

fn second() -> AllocationId {
    AllocationId::minted(CLUSTER, 2)
}

/// One TaskManager of three slots; one job with an imperative allocation in slot 0 and a requirement with one
/// in slot 1.
fn sound() -> State {
    let mut state = State::new();
    state.apply(&Record::Begin(SessionStart { cluster: CLUSTER, node_id: 1, at: LogicalTime(1_000) }));
    let slot_profile = ResourceProfile::from_plain([500, 0, 0, 0, 0]);
    let requirement = Requirement {
        name: line_name(),
        profile: None,
        min: 0,
        desired: 1,
        rules: PlacementRules::default(),
        work: None,
    };
    let version = RequirementVersion(1);
    let placements = vec![Placement { task_manager: task_manager_id(), epoch: Epoch(1) }];
    let commands = [
        Command::RegisterTaskManager {
            id: task_manager_id(),
            session: TaskManagerSession::new("session").unwrap(),
            address: Arc::from("host:1"),
            offer: Offer::Static { slots: 3, slot_profile },
            labels: BTreeMap::new(),
            capabilities: Default::default(),
            resumes: None,
            launchers: Default::default(),
            problem: None,
        },
        Command::PutJob {
            id: job_id(),
            queue: QueueName::new("default").unwrap(),
            priority: 0,
            job_master_id: None,
            lease_ms: None,
            details: Default::default(),
            takeover: None,
        },
        Command::Allocate(Allocate {
            job: job_id(),
            job_master_id: None,
            slots: 1,
            profile: None,
            mode: AllocationMode::AllOrNothing,
            placements: placements.clone(),
            reasons: Vec::new(),
            shortfall: None,
            work: None,
        }),
        Command::PutRequirements(PutRequirements {
            job: job_id(),
            job_master_id: None,
            version,
            requirements: vec![requirement],
            release: Vec::new(),
        }),
        Command::Fulfil(Fulfil { job: job_id(), version, requirement: line_name(), placements }),
        Command::MintNodeId { peer_addr: Arc::from("host:2"), incarnation: Uuid::from_u128(3) },
    ];
    for (number, command) in commands.into_iter().enumerate() {
        let key = IdempotencyKey::new(&format!("key-{number}")).unwrap();
        let key = Some(RequestKey { key, fingerprint: [0; 16] });
        let commands = vec![Step::new(key, command)];
        let batch = Round { session: state.session, at: LogicalTime(2_000), steps: commands };
        let applied = state.apply(&Record::Round(batch));
        assert!(applied.outcomes.iter().all(|outcome| outcome.result.is_ok()), "{applied:?}");
    }
    assert_eq!(state.violations(), []);
    state
}

fn task_manager(state: &mut State) -> &mut TaskManager {
    Arc::make_mut(state.task_managers.get_mut(&task_manager_id()).unwrap())
}

fn job(state: &mut State) -> &mut Job {
    Arc::make_mut(state.jobs.get_mut(&job_id()).unwrap())
}

fn queue(state: &mut State) -> &mut crate::Queue {
    state.queues.get_mut(&QueueName::new("default").unwrap()).unwrap()
}

#[test]
fn a_check_rests_for_each_thing_that_it_looks_at() {
    let (state, rests) = (sound(), std::cell::Cell::new(0));
    let rest = || rests.set(rests.get() + 1);
    assert_eq!(Checked { state: &state, rest: &rest }.violations(), []);
    assert!(rests.get() > state.idempotency.len(), "{} rests", rests.get());
}

/// Damages a sound state; the invariant of that number must be among those that notice.
fn notices(number: u8, damage: impl FnOnce(&mut State)) {
    let mut state = sound();
    damage(&mut state);
    let violations = state.violations();
    assert!(
        violations.iter().any(|found| found.number == number),
        "I{number} did not notice: {violations:?}"
    );
}

/// As [`notices`], for invariants that compare with the state before the damage.
fn notices_since(number: u8, damage: impl FnOnce(&mut State)) {
    let previous = sound();
    let mut state = previous.clone();
    state.revision = state.revision.next();
    assert_eq!(state.violations_since(&previous), []);
    damage(&mut state);
    let violations = state.violations_since(&previous.into_earlier());
    assert!(
        violations.iter().any(|found| found.number == number),
        "I{number} did not notice: {violations:?}"
    );
}

#[test]
fn the_numbers_are_in_order_and_the_names_differ() {
    let numbers: Vec<_> = super::INVARIANTS.iter().map(|invariant| invariant.number).collect();
    assert_eq!(numbers, (1..).take(numbers.len()).collect::<Vec<u8>>());
    let names: std::collections::BTreeSet<_> =
        super::INVARIANTS.iter().map(|invariant| invariant.name).collect();
    assert_eq!(names.len(), numbers.len());
}

#[test]
fn i1_notices_a_slot_given_twice_and_an_allocation_without_its_slot() {
    notices(1, |state| {
        task_manager(state).slots.insert(2, first());
    });
    notices(1, |state| {
        task_manager(state).slots.remove(1);
    });
    notices(1, |state| Arc::make_mut(state.allocations.get_mut(&first()).unwrap()).slot_index = 1);
}

#[test]
fn i2_notices_a_wrong_free_amount_and_a_slot_beyond_the_offer() {
    notices(2, |state| task_manager(state).free.cpu_millis += 1);
    notices(2, |state| {
        let slots = &mut task_manager(state).slots;
        let id = slots.remove(1).unwrap();
        slots.insert(3, id);
    });
}

#[test]
fn i3_notices_a_number_that_falls_or_a_change_that_nobody_sees() {
    notices_since(3, |state| state.counters.allocation -= 1);
    notices_since(3, |state| state.counters.fencing_token = FencingToken(1));
    notices_since(3, |state| state.counters.epoch = Epoch(0));
    notices_since(3, |state| state.counters.node_id = 0);
    notices_since(3, |state| task_manager(state).epoch = Epoch(0));
    notices_since(3, |state| task_manager(state).generation = Generation(0));
    notices_since(3, |state| {
        task_manager(state).slots.remove(1);
    });
    notices_since(3, |state| {
        Arc::make_mut(state.allocations.get_mut(&first()).unwrap()).fencing_token = FencingToken(9);
    });
    notices_since(3, |state| {
        let copy = state.task_managers.get(&task_manager_id()).unwrap().clone();
        state.task_managers.insert(TaskManagerId::new("other").unwrap(), copy);
    });
}

#[test]
fn i4_notices_an_allocation_of_nobody_or_nowhere() {
    notices(4, |state| {
        state.jobs.remove(&job_id());
    });
    notices(4, |state| {
        state.task_managers.remove(&task_manager_id());
    });
    notices(4, |state| {
        job(state).allocations.insert(AllocationId::minted(CLUSTER, 9));
    });
}

#[test]
fn i5_notices_a_wrong_charge_and_a_wrong_count_of_jobs() {
    notices(5, |state| queue(state).used.slots += 1);
    notices(5, |state| queue(state).used.profile.cpu_millis += 1);
    notices(5, |state| job(state).usage.slots = 0);
    notices(5, |state| queue(state).jobs = 0);
    notices(5, |state| job(state).queue = QueueName::new("nowhere").unwrap());
}

#[test]
fn i6_notices_a_queue_above_its_maximum() {
    notices(6, |state| queue(state).maximum = ResourceLimit { slots: Some(1), ..Default::default() });
}

#[test]
fn i7_notices_slots_on_a_lost_taskmanager() {
    notices(7, |state| task_manager(state).condition = Condition::Lost { since: LogicalTime(1) });
}

#[test]
fn i8_notices_time_that_falls_and_a_cluster_that_changes() {
    notices_since(8, |state| state.now = LogicalTime(1));
    notices_since(8, |state| state.revision = Revision(1));
    notices_since(8, |state| state.session = SessionNumber(0));
    notices_since(8, |state| state.cluster = None);
}

#[test]
fn i9_notices_a_finished_job_with_slots_or_lines() {
    notices(9, |state| {
        job(state).phase = JobPhase::Finished { at: LogicalTime(1), reason: JobEnd::Deleted };
    });
}

#[test]
fn i10_notices_an_index_that_was_forgotten() {
    notices(10, |state| state.indexes.unconfirmed = crate::CowMap::new());
    notices(10, |state| job(state).requirements.get_mut(&line_name()).unwrap().requirement.desired = 5);
    notices(10, |state| task_manager(state).condition = Condition::Cordoned);
}

#[test]
fn i11_notices_a_node_id_minted_twice() {
    let again = MintedNode { node_id: 1, incarnation: Uuid::from_u128(9), peer_addr: "host:3".to_owned() };
    notices(11, |state| state.minted_nodes.push(again));
    notices(11, |state| state.counters.node_id = 0);
}

#[test]
fn i12_notices_a_line_that_lost_track() {
    notices(12, |state| job(state).requirements.get_mut(&line_name()).unwrap().granted = Default::default());
    notices(12, |state| job(state).requirements.get_mut(&line_name()).unwrap().requirement.desired = 0);
    notices(12, |state| job(state).requirements.clear());
}

#[test]
fn i13_notices_a_drain_that_can_not_end_and_one_that_has_not() {
    notices(13, |state| task_manager(state).condition = Condition::Drained);
    notices(13, |state| {
        task_manager(state).slots = TakenSlots::default();
        task_manager(state).condition = Condition::Draining { deadline: None };
    });
    notices(13, |state| task_manager(state).returns_as = Some(Condition::Cordoned));
}

#[test]
fn i14_notices_what_was_never_minted_or_ended_before() {
    notices(14, |state| state.counters.allocation = 1);
    notices(14, |state| state.counters.fencing_token = FencingToken(1));
    notices(14, |state| {
        Arc::make_mut(state.allocations.get_mut(&second()).unwrap()).fencing_token = FencingToken(1);
    });
    notices(14, |state| {
        let ended = EndedAllocation {
            id: first(),
            job: job_id(),
            task_manager: task_manager_id(),
            slot_index: 0,
            fencing_token: FencingToken(1),
            reason: EndReason::Released,
            ended_at: LogicalTime(1),
            ended_in: Revision(1),
        };
        state.ended.push_back(Arc::new(ended));
        state.rebuild_indexes();
    });
}

#[test]
fn i15_notices_a_list_beyond_its_limit() {
    notices(15, |state| {
        let node = state.minted_nodes[0].clone();
        state.minted_nodes = vec![node; limits::MINTED_NODES_MAX + 1];
    });
    notices(15, |state| {
        for number in 0..limits::QUEUES_MAX {
            state.queues.insert(QueueName::new(&format!("queue-{number}")).unwrap(), Default::default());
        }
    });
}

#[test]
fn i16_notices_a_feature_level_that_fell() {
    let mut earlier = sound();
    earlier.feature_level = FeatureLevel::TWO;
    let found: Vec<u8> = sound().violations_since(&earlier).iter().map(|found| found.number).collect();
    assert_eq!(found, [16]);
}

#[test]
fn i17_notices_a_kept_cordon_that_can_not_be() {
    let absent = TaskManagerId::new("absent").unwrap();
    for (level, id, condition) in [
        (FeatureLevel::ONE, absent.clone(), Condition::Cordoned),
        (FeatureLevel::TWO, task_manager_id(), Condition::Cordoned),
        (FeatureLevel::TWO, absent, Condition::Active),
    ] {
        notices(17, |state| {
            state.feature_level = level;
            state.kept_cordons.insert(&id, KeptCordon { condition, absent_since: LogicalTime(1) });
        });
    }
}

#[test]
fn i18_notices_queues_that_are_no_tree() {
    for parent in ["nowhere", "child", "default"] {
        notices(18, |state| {
            let child = state.queues.entry(QueueName::new("child").unwrap()).or_default();
            child.policy.parent = Some(QueueName::new(parent).unwrap());
        });
    }
    notices(18, |state| {
        for (name, parent, slots) in [("parent", None, 1), ("child", Some("parent"), 2)] {
            let policy = &mut state.queues.entry(QueueName::new(name).unwrap()).or_default().policy;
            (policy.parent, policy.guaranteed.slots) =
                (parent.map(|name| QueueName::new(name).unwrap()), Some(slots));
        }
    });
}

#[test]
fn i19_notices_growth_above_a_maximum_or_a_borrowing_limit() {
    let ceilings: [fn(&mut crate::Queue); 2] =
        [|queue| queue.maximum.slots = Some(1), |queue| queue.policy.borrowing_limit.slots = Some(1)];
    for lower in ceilings {
        let mut earlier = sound();
        lower(queue(&mut earlier));
        let mut later = earlier.clone();
        assert_eq!(later.violations_since(&earlier), []);
        queue(&mut later).used.slots += 1;
        assert_eq!(
            later.violations_since(&earlier).iter().map(|found| found.number).collect::<Vec<_>>(),
            [19]
        );
    }
}

#[test]
fn i20_notices_a_broken_term_of_a_grant() {
    let other = || JobId::new("other").unwrap();
    let launch =
        Launch { launcher: crate::Name::new("sleep").unwrap(), args: Vec::new(), env: BTreeMap::new() };
    for work in [
        WorkSpec { exclusive: true, ..Default::default() },
        WorkSpec { launch: Some(launch), ..Default::default() },
    ] {
        notices(20, |state| {
            Arc::make_mut(state.allocations.get_mut(&first()).unwrap()).work = Some(Arc::new(work))
        });
    }
    notices(20, |state| task_manager(state).status.owner = Some(other()));
    notices(20, |state| {
        let notice = Revocation { at: LogicalTime(1), for_job: other(), cause: RevocationCause::Preempted };
        Arc::make_mut(state.allocations.get_mut(&first()).unwrap()).revocation = Some(Arc::new(notice));
    });
}

#[test]
fn i2_notices_a_stuck_slot_that_is_granted_or_not_withheld() {
    for (index, cpu_millis) in [(0, 0), (2, 500)] {
        notices(2, |state| {
            let profile = ResourceProfile::from_plain([cpu_millis, 0, 0, 0, 0]);
            task_manager(state).status.stuck.insert(
                index,
                StuckSlot { allocation: first(), profile, detail: "busy".into(), devices: Vec::new() },
            );
        });
    }
}

/// A sound state with an election that `candidate` has won.
fn elected(candidate: &str, allocation: AllocationId) -> State {
    let mut state = sound();
    state.feature_level = FeatureLevel::TWO;
    let candidacy = Candidacy { candidate: candidate.into(), lease_ms: 1_000, allocation: Some(allocation) };
    let command = ElectionCommand { name: "e".parse().unwrap(), action: ElectionAction::Campaign(candidacy) };
    let commands = vec![Step::new(None, Command::Election(command))];
    state.apply(&Record::Round(Round { session: state.session, at: state.now, steps: commands }));
    assert_eq!(state.violations(), []);
    state
}

#[test]
fn i21_notices_elections_that_do_not_add_up() {
    let damages: [fn(&mut Elections); 3] =
        [|all| all.bytes += 1, |all| all.last_term = Term(0), |all| all.bound = Default::default()];
    for damage in damages {
        notices(21, |state| {
            *state = elected("a", first());
            damage(&mut state.elections);
        });
    }
}

#[test]
fn i22_notices_another_holder_in_the_same_term() {
    let found = elected("b", second()).violations_since(&elected("a", first()));
    assert_eq!(found.iter().map(|found| found.number).collect::<Vec<_>>(), [22]);
}

#[test]
fn i25_notices_a_device_that_is_oversold_miscounted_or_not_asked_for() {
    use crate::{Device, DeviceRoom, DeviceShare, Name};
    let device = Device { kind: Name::new("gpu").unwrap(), id: Name::new("0").unwrap() };
    let share = |millis| DeviceShare { device: device.clone(), position: 0, millis };
    for devices in [vec![share(600), share(600)], vec![share(600)]] {
        notices(25, |state| {
            let status = &mut task_manager(state).status;
            status.devices = Some([device.clone()].into());
            status.device_room = DeviceRoom::of(status.devices());
            let profile = ResourceProfile::default();
            status
                .stuck
                .insert(2, StuckSlot { allocation: first(), profile, detail: "busy".into(), devices });
        });
    }
    notices(25, |state| {
        Arc::make_mut(state.allocations.get_mut(&first()).unwrap()).devices = Some(Arc::new(vec![share(1)]));
    });
}

#[test]
fn i26_notices_tokens_that_outlive_their_worker() {
    notices(26, |state| {
        state.tokens.of_workers.insert("gone".parse().unwrap(), Vec::new());
    });
}

#[test]
fn i27_notices_an_allocation_that_waits_for_work_without_keep_for() {
    notices(27, |state| {
        Arc::make_mut(state.allocations.get_mut(&first()).unwrap()).lingering = Some(Arc::default());
    });
}

#[test]
fn i28_notices_a_planned_move_of_an_unknown_slot() {
    notices(28, |state| {
        let line = job(state).requirements.get_mut(&line_name()).unwrap();
        line.moves.planned.insert(AllocationId(uuid::Uuid::nil()), None);
    });
}

#[test]
fn i31_notices_the_quarantine_of_a_healthy_task_manager() {
    notices(31, |state| {
        let id = state.task_managers.keys().next().unwrap().clone();
        state.quarantines.insert((state.now, id));
    });
}

#[test]
fn i31_notices_an_unhealthy_task_manager_without_a_cause() {
    notices(31, |state| task_manager(state).status.health = crate::Health::UNHEALTHY);
}

#[test]
fn i32_notices_the_attempts_of_an_unknown_job() {
    notices(32, |state| {
        state.attempts.by_job.insert(JobId::new("gone").unwrap(), Arc::default());
    });
}

#[test]
fn i34_notices_the_user_of_a_revoked_token() {
    notices(34, |state| {
        state.credentials.users.insert("0123456789abcdef".parse().unwrap(), crate::Name::new("a").unwrap());
    });
}

#[test]
fn i35_notices_an_account_that_pays_for_no_slot() {
    notices(35, |state| {
        let one_slot = crate::Usage { slots: 1, ..Default::default() };
        state.usage.charge(("gone".parse().unwrap(), None), state.now, |_| Some(one_slot.clone()));
    });
}
