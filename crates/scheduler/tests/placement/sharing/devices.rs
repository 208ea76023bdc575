//! Devices in the scheduler, and the strategies that score.

use std::sync::Arc;

use slotkeeper_scheduler::{Blocklist, Cause, Plan, SlotRequest};
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::cluster::*;
use super::draw::Draw;
use crate::world::{job, tm};

const SCORING: [&str; 3] = ["best_fit", "dot_product", "least_fragmentation"];

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

pub fn gpus(millis: u32) -> Option<Arc<WorkSpec>> {
    let devices = DeviceDemand([(name("gpu"), millis)].into());
    (millis > 0).then(|| Arc::new(WorkSpec { devices, ..WorkSpec::default() }))
}

/// TaskManagers `tm-0`, `tm-1`, ... with these cores, GPUs and values of the label `model`, and the job `job`.
pub fn fleet(nodes: &[(u64, u32, &str)], queues: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(&[], queues);
    for (number, (cores, count, model)) in nodes.iter().enumerate() {
        let devices =
            (0..*count).map(|id| Device { kind: name("gpu"), id: name(&format!("{number}-{id}")) }).collect();
        cluster
            .apply(Command::RegisterTaskManager {
                id: tm(&format!("tm-{number}")),
                session: TaskManagerSession::new("session").unwrap(),
                address: Arc::from("localhost:1"),
                offer: Offer::Dynamic { total: size(*cores, 0), slot_profile: size(1, 0) },
                labels: Labels::from([(name("model"), (*model).to_owned())]),
                capabilities: Capabilities { devices, ..Capabilities::default() },
                resumes: None,
                launchers: Default::default(),
                problem: None,
            })
            .unwrap();
    }
    cluster.put_job("job", "default", 0);
    cluster
}

fn request(strategy: &str, cores: u64, millis: u32) -> SlotRequest {
    let rules = PlacementRules { strategy: strategy.parse().ok(), ..PlacementRules::default() };
    SlotRequest {
        job: job("job"),
        job_master_id: None,
        slots: 1,
        profile: Some(size(cores, 0)),
        mode: AllocationMode::AllOrNothing,
        rules,
        wait_ms: 0,
        work: gpus(millis),
    }
}

fn with(constraint: Constraint, mut request: SlotRequest) -> SlotRequest {
    request.rules.constraints.push(constraint);
    request
}

fn on(id: &str, request: SlotRequest) -> SlotRequest {
    with(Constraint::TaskManager(tm(id)), request)
}

/// The TaskManagers of the granted slots.
fn ask(cluster: &mut Cluster, request: SlotRequest) -> Vec<String> {
    let ticket = cluster.scheduler.submit(&cluster.state, request, cluster.state.now());
    cluster.settle();
    match cluster.answers.remove(&ticket).unwrap() {
        Ok(Reply::Allocated { allocations, .. }) => {
            allocations.iter().map(|grant| grant.task_manager.to_string()).collect()
        }
        Err(Rejection::InsufficientResources { .. }) => Vec::new(),
        other => panic!("{other:?}"),
    }
}

fn plan(cluster: &mut Cluster, request: &SlotRequest) -> (Plan, Option<String>) {
    cluster.scheduler.dry_run(&cluster.state, &Blocklist::default(), cluster.state.now(), request).unwrap()
}

#[test]
fn every_strategy_grants_exactly_when_the_devices_have_room() {
    let strategies = [&SCORING[..], &["any_fit", "least_utilization", "most_utilization"]].concat();
    for seed in 0..by_tier(8, 60) {
        let mut draw = Draw::new(seed);
        let nodes: Vec<_> = (0..4).map(|_| (draw.within(4..=16), *draw.one_of(&[0, 1, 2, 4]), "a")).collect();
        let mut cluster = fleet(&nodes, &[]);
        for _ in 0..30 {
            let (cores, millis) = (draw.within(1..=2), *draw.one_of(&[0_u32, 230, 470, 810, 1000, 2000]));
            let slots = *draw.one_of(&[1, 1, 2, 5]);
            let room = |known: &Arc<TaskManager>| {
                let free = known.status.device_room.free_of(&name("gpu")).iter().copied().map(u32::from);
                let by_devices = match millis {
                    0 => u32::MAX,
                    1..1000 => free.map(|free| free / millis).sum(),
                    _ => free.map(|free| free / 1000).sum::<u32>() / (millis / 1000),
                };
                by_devices.min(known.free.times(&size(cores, 0)))
            };
            let fits = cluster.state.task_managers().values().map(room).sum::<u32>() >= slots;
            let granted = ask(
                &mut cluster,
                SlotRequest { slots, ..request(strategies[draw.index(strategies.len())], cores, millis) },
            );
            assert_eq!(granted.len(), if fits { slots as usize } else { 0 }, "seed {seed}");
            let any = cluster.state.allocations().keys().nth(draw.index(20)).copied();
            cluster
                .apply(Command::Release { job: job("job"), allocations: any.into_iter().collect() })
                .unwrap();
            assert_eq!(cluster.state.violations(), [], "seed {seed}");
        }
    }
}

#[test]
fn work_without_devices_takes_a_task_manager_with_devices_last() {
    for strategy in SCORING {
        let mut cluster = fleet(&[(1, 1, "a"), (3, 0, "a"), (64, 8, "a")], &[]);
        assert_eq!(
            ask(&mut cluster, SlotRequest { slots: 3, ..request(strategy, 1, 0) }),
            ["tm-1"; 3],
            "{strategy}"
        );
        assert_eq!(ask(&mut cluster, request(strategy, 2, 0)), ["tm-2"], "{strategy}");
    }
}

#[test]
fn a_sample_of_a_large_fleet_misses_neither_the_only_candidate_nor_the_only_one_without_devices() {
    let nodes: Vec<_> = (0..1_300)
        .map(|number| (number + 2, u32::from(number != 700), if number == 501 { "b" } else { "a" }))
        .collect();
    let mut cluster = fleet(&nodes, &[]);
    let model =
        Constraint::Label { label: name("model"), operator: LabelOperator::Equal, values: vec!["b".into()] };
    // The sample moves with the revision.
    for _ in 0..4 {
        assert_eq!(ask(&mut cluster, request("best_fit", 1, 0)), ["tm-700"]);
        assert_eq!(
            plan(&mut cluster, &with(model.clone(), request("best_fit", 1, 10))).0.placements[0].task_manager,
            tm("tm-501")
        );
    }
}

#[test]
fn best_fit_leaves_the_least_and_dot_product_takes_what_is_abundant() {
    let mut cluster = fleet(&[(8, 2, "a"), (8, 2, "a")], &[]);
    ask(&mut cluster, on("tm-0", request("", 6, 100)));
    ask(&mut cluster, on("tm-1", request("", 1, 1000)));
    let mut scores = |strategy| plan(&mut cluster, &request(strategy, 1, 1000)).0.scores;
    // Cores and GPUs left: 1/8 + 0.45 against 6/8 + 0.
    let best_fit = scores("best_fit");
    assert_eq!((&best_fit[0].0, &best_fit[1]), (&tm("tm-0"), &(tm("tm-1"), 750_000)));
    assert!((574_999..=575_000).contains(&best_fit[0].1));
    // Free times wanted: 2/8 * 1/8 + 0.95 * 0.5 against 7/8 * 1/8 + 0.5 * 0.5.
    assert_eq!(scores("dot_product"), [(tm("tm-0"), -506_250), (tm("tm-1"), -359_375)]);
}

#[test]
fn least_fragmentation_leaves_the_remainder_that_the_arrivals_can_use() {
    for (usual, chosen) in [(400, "tm-1"), (600, "tm-0")] {
        let mut cluster = fleet(&[(8, 1, "a"), (8, 1, "a"), (128, 64, "a")], &[]);
        ask(&mut cluster, on("tm-0", request("", 1, 600)));
        ask(&mut cluster, on("tm-1", request("", 1, 400)));
        (0..64).for_each(|_| drop(ask(&mut cluster, on("tm-2", request("", 1, usual)))));
        cluster.apply(Command::Cordon { id: tm("tm-2") }).unwrap();
        for _ in 0..2 {
            let (plan, _) = plan(&mut cluster, &request("least_fragmentation", 1, 200));
            assert_eq!(plan.placements[0].task_manager, tm(chosen), "after shares of {usual}");
            cluster.restart_scheduler();
        }
    }
}

#[test]
fn least_fragmentation_spares_the_model_that_other_work_needs() {
    for (needed, spared, other) in [("a", "tm-0", "tm-1"), ("b", "tm-1", "tm-0")] {
        let mut cluster = fleet(&[(64, 8, "a"), (64, 8, "b")], &[]);
        let model = Constraint::Label {
            label: name("model"),
            operator: LabelOperator::Equal,
            values: vec![needed.into()],
        };
        assert_eq!(ask(&mut cluster, with(model, request("least_fragmentation", 1, 1000))), [spared]);
        assert_eq!(ask(&mut cluster, request("least_fragmentation", 1, 1000)), [other]);
    }
}

#[test]
fn a_request_overrides_its_queue_and_a_queue_inherits_its_parents_strategy() {
    let mut cluster = fleet(&[(8, 0, "a"), (8, 0, "a")], &["org", "team parent=org"]);
    cluster.put_job("job", "team", 0);
    let patch = QueuePatch { strategy: Some("best_fit".parse().ok()), ..QueuePatch::default() };
    cluster.apply(Command::PatchQueue { name: queue("org"), patch: Box::new(patch), force: false }).unwrap();
    assert_eq!(ask(&mut cluster, SlotRequest { slots: 2, ..request("", 1, 0) }), ["tm-0"; 2]);
    assert_eq!(ask(&mut cluster, request("least_utilization", 1, 0)), ["tm-1"]);
}

#[test]
fn a_refusal_names_the_devices_that_are_short() {
    let mut cluster = fleet(&[(8, 2, "a")], &[]);
    ask(&mut cluster, SlotRequest { slots: 2, ..request("", 1, 600) });
    for (millis, words) in [
        (500, "gpu devices: a slot wants 0.5, at most 0.4 free"),
        (4000, "gpu devices: a slot wants 4, at most 2 offered"),
    ] {
        let shortfall = plan(&mut cluster, &request("", 1, millis)).1.unwrap();
        assert!(shortfall.contains(words), "{shortfall}");
    }
}

#[test]
fn preemption_clears_one_device_and_spares_the_shares_on_the_other() {
    let mut cluster = fleet(&[(16, 2, "a")], &[]);
    cluster.preempt(Preemption::On, 0);
    cluster.start("low", "default", 0, &[Requirement { work: gpus(500), ..up_to(4) }]);
    cluster.add("high", "default", 1, &[Requirement { work: gpus(1000), ..gang(1) }]);
    cluster.wait(5);
    assert_eq!((cluster.held(["low", "high"]), cluster.victims.len()), ([2, 1], 2));
    assert_eq!(cluster.causes("low"), [(2, Cause::NoCapacity)]);
}

#[test]
fn queues_share_devices_equally() {
    let mut cluster = fleet(&[(64, 4, "a")], &["a", "b"]);
    cluster.add("halves", "a", 0, &[Requirement { work: gpus(500), ..up_to(8) }]);
    cluster.start("whole", "b", 0, &[Requirement { work: gpus(1000), ..up_to(4) }]);
    assert_eq!(cluster.held(["halves", "whole"]), [4, 2]);
}

#[test]
fn a_refusal_names_what_the_suitable_task_managers_lack() {
    let detail = |cluster: &mut Cluster, id, line| {
        cluster.start(id, "default", 0, &[line]);
        cluster.explain(id).missing.remove(0).detail
    };
    let mut cluster = fleet(&[(8, 1, "a"), (3, 0, "b")], &[]);
    cluster.start("filler", "default", 0, &[gang(1).of(7, 0)]);
    let text = detail(&mut cluster, "large", gang(1).of(4, 0));
    assert!(text.contains("at most 1 free"), "{text}");
    let profile = size(1, 0).with_extended(name("gpu"), 1);
    let text = detail(&mut cluster, "mistaken", Requirement { profile: Some(profile), ..gang(1) });
    assert!(text.contains("`gpu` is a kind of device"), "{text}");
}
