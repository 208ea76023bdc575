//! Demand for which a placement exists is granted: examples, a comparison with brute force, and the end of the budget.

use slotkeeper_scheduler::{Blocklist, Cause, SlotRequest};
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::cluster::*;
use super::draw::Draw;
use super::fleets::*;
use crate::world::job;

const OUT_OF_BUDGET: &str = "the exact search ran out of its budget";

pub fn request_for(line: &Requirement) -> SlotRequest {
    SlotRequest {
        job: job("job"),
        job_master_id: None,
        slots: line.min,
        profile: line.profile.clone(),
        mode: AllocationMode::AllOrNothing,
        rules: line.rules.clone(),
        wait_ms: 0,
        work: line.work.clone(),
    }
}

#[test]
fn a_gang_is_granted_where_only_a_mix_on_each_task_manager_fits() {
    let mut cluster = Cluster::new(&[7, 7], &["q"]);
    cluster.start("job", "q", 0, &[gang(2).of(3, 0).named("a"), gang(4).of(2, 0).named("b")]);
    assert_eq!(cluster.held(["job"]), [6]);
    let mut cluster = Cluster::new(&[10, 9], &["q"]);
    cluster.start("job", "q", 0, &[gang(3).of(3, 0).named("a"), gang(2).of(5, 0).named("b")]);
    assert_eq!(cluster.held(["job"]), [5]);
}

#[test]
fn a_request_is_granted_where_the_first_choice_would_use_up_a_zone_and_a_rack() {
    let mut cluster = Cluster::new(&[], &["q"]);
    for (id, zone, rack) in [("tm-0", "a", "1"), ("tm-1", "a", "2"), ("tm-2", "b", "1")] {
        register(&mut cluster, id, dynamic(4, 0), &[("zone", zone), ("rack", rack)]);
    }
    cluster.put_job("job", "q", 0);
    let request = request_for(&constrained(gang(2), &[spread("zone", 1), spread("rack", 1)]));
    let (plan, _) = cluster
        .scheduler
        .dry_run(&cluster.state, &Blocklist::default(), cluster.state.now(), &request)
        .unwrap();
    let mut places: Vec<_> =
        plan.placements.iter().map(|placement| placement.task_manager.as_str()).collect();
    places.sort_unstable();
    assert_eq!(places, ["tm-1", "tm-2"]);
}

#[test]
fn a_refusal_says_so_if_the_budget_ran_out() {
    // One slot in each row, column and diagonal of an even square does not exist, and no count shows that.
    let mut cluster = Cluster::new(&[], &["q"]);
    for (row, column) in (0..12).flat_map(|row| (0..12).map(move |column| (row, column))) {
        let values = [row, column, (row + column) % 12].map(|value| value.to_string());
        let pairs = [("row", &*values[0]), ("column", &*values[1]), ("diagonal", &*values[2])];
        register(&mut cluster, &format!("tm-{row}-{column}"), dynamic(1, 0), &pairs);
    }
    let line = constrained(gang(12), &[spread("row", 1), spread("column", 1), spread("diagonal", 1)]);
    cluster.put_job("job", "q", 0);
    let ticket = cluster.scheduler.submit(&cluster.state, request_for(&line), cluster.state.now());
    cluster.settle();
    let refusal = format!("{:?}", cluster.answers[&ticket].as_ref().unwrap_err());
    assert!(refusal.contains(OUT_OF_BUDGET), "{refusal}");
    cluster.declare("job", &[line]).unwrap();
    let missing = cluster.explain("job").missing.remove(0);
    assert!(missing.cause == Cause::NoCapacity && missing.detail.contains(OUT_OF_BUDGET), "{missing:?}");
}

#[test]
fn a_gang_or_a_request_is_granted_exactly_if_brute_force_finds_a_placement() {
    let (mut granted, mut refused) = (0_u32, 0);
    for seed in seeds(1_500) {
        let mut draw = Draw::new(seed);
        let cores_max = if draw.percent(30) { draw.within(6..=16) } else { 1_000 };
        let mut cluster = Cluster::new(&[], &[&format!("q maximum={cores_max}")]);
        let (parts, workers) = (draw.within(1..=3), draw.within(2..=4));
        random_fleet(&mut cluster, &mut draw, workers + u64::from(parts == 1));
        let (slots_max, percent) = if parts == 1 { (5, 70) } else { (3, 15) };
        let lines: Vec<_> = (0..parts)
            .map(|part| random_requirement(&mut draw, slots_max, percent).named(&format!("r{part}")))
            .collect();
        let mut exists = false;
        each_placement(&cluster.state, &lines.iter().collect::<Vec<_>>(), &mut |_, cost| {
            exists |= cost.cpu_millis <= cores_max * 1000
        });

        cluster.put_job("job", "q", 0);
        if let [line] = &lines[..] {
            let asked = cluster.scheduler.dry_run(
                &cluster.state,
                &Blocklist::default(),
                cluster.state.now(),
                &request_for(line),
            );
            let (plan, _) = asked.unwrap();
            assert_eq!((plan.missing == 0, plan.is_out_of_budget), (exists, false), "SLOTKEEPER_SEED={seed}");
        }
        cluster.declare("job", &lines).unwrap();
        cluster.settle();
        assert_eq!(cluster.job("job").pending() == 0, exists, "SLOTKEEPER_SEED={seed}");
        assert!(
            cost_if_valid(&cluster.state, &placement(&cluster.state)).is_some(),
            "SLOTKEEPER_SEED={seed}"
        );
        *(if exists { &mut granted } else { &mut refused }) += 1;
    }
    assert!(
        replayed_seed().is_some() || granted.min(refused) > by_tier(37, 300),
        "{granted} granted, {refused} refused"
    );
}
