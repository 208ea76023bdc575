//! Seeded random queue trees and loads. The cluster checks the rules on every decision; these tests add what needs a state at rest.
//!
//! `SLOTKEEPER_SHARING_SEEDS` raises the number of seeds. Each test fails unless its cases occurred.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use slotkeeper_scheduler::Cause::{self, Gang, NeverFits, NoCapacity, Preempting, QueueLimit, Reserved};
use slotkeeper_state::{Preemption, Requirement, SchedulingPatch};
use slotkeeper_testkit::counts::count_from;

use super::cluster::*;
use super::draw::Draw;
use super::rules::{Case, deadlocked_gangs, unused_kept};

pub const LEAVES: [&str; 5] = ["a", "b", "c", "x", "y"];
pub const JOBS: [&str; 7] = ["j0", "j1", "j2", "j3", "j4", "j5", "j6"];

/// Runs `run` for each seed. Each of `cases` must occur in a tenth of the seeds. Where those are of D1 or P2, the
/// rule must judge at least a fifth of its cases.
pub fn for_seeds(cases: &[Case], run: impl Fn(&mut Draw) -> Cluster) {
    for_at_least(3, cases, run);
}

fn for_at_least(quick_seeds: u64, cases: &[Case], run: impl Fn(&mut Draw) -> Cluster) {
    let seeds: u64 = count_from("SLOTKEEPER_SHARING_SEEDS", quick_seeds, 20);
    let (mut seen, mut failed) = (BTreeMap::<Case, u64>::new(), Vec::new());
    let mut totals = BTreeMap::<Case, u64>::new();
    for seed in replayed_seed().map_or(0..seeds.max(20), |seed| seed..seed + 1) {
        // A case may occur in only a tenth of the seeds, so a short run goes on until it has seen each.
        let has_seen_all = cases.iter().all(|case| seen.contains_key(case));
        if seed >= seeds && has_seen_all && replayed_seed().is_none() {
            break;
        }

        match catch_unwind(AssertUnwindSafe(|| run(&mut Draw::new(seed)))) {
            Ok(cluster) => {
                assert_eq!(cluster.state.violations(), [], "seed {seed}");
                for (case, count) in cluster.rules.seen {
                    *seen.entry(case).or_default() += 1;
                    *totals.entry(case).or_default() += count;
                }
            }
            Err(_) => failed.push(seed),
        }
    }
    println!("{seeds} seeds saw {totals:?}");
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
    if replayed_seed().is_some() {
        return;
    }

    for case in cases {
        assert!(seen.get(case).is_some_and(|count| count * 10 >= seeds), "{case:?} is too rare: {seen:?}");
        let (judged, skipped) = match case {
            Case::ContestedGrant | Case::ContestedGrantAfterExit => {
                (Case::ContestedGrant, Case::SkippedGrant)
            }
            Case::NeededVictims | Case::NeededVictimsAfterExit => (Case::NeededVictims, Case::SkippedVictims),
            _ => continue,
        };
        assert!(
            totals[&judged] * 4 >= totals.get(&skipped).copied().unwrap_or(0),
            "too many are skipped: {totals:?}"
        );
    }
}

pub fn count(draw: &mut Draw, from: u64, to: u64) -> u32 {
    u32::try_from(draw.within(from..=to)).unwrap()
}

/// 16 cores and 32 GiB. `a`, `b` and `c` are below the root, `x` and `y` below `team`. The guarantees fit the fleet.
pub fn cluster(draw: &mut Draw, limit_percent: u64) -> Cluster {
    let mut queues = Vec::new();
    for name in ["a", "b", "c", "team", "x parent=team", "y parent=team"] {
        let guaranteed = if name == "team" { 6 } else { draw.within(1..=3) };
        let options = [
            (60, format!("guaranteed={guaranteed}")),
            (50, format!("weight={}", draw.within(2..=4))),
            (30, "ordering=fair".to_owned()),
            (limit_percent, format!("maximum={}", guaranteed + draw.within(0..=4))),
            (limit_percent, format!("borrowing_limit={}", draw.within(3..=6))),
            (limit_percent, format!("lending_limit={}", draw.within(0..=1))),
        ];
        let chosen = options.into_iter().filter(|(percent, _)| draw.percent(*percent));
        queues.push(chosen.fold(name.to_owned(), |text, (_, option)| format!("{text} {option}")));
    }
    Cluster::of(&vec![size(4, 8); 4], &queues.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Elastic demand, a gang, or a gang of two requirements, of slots with up to `cores_max` cores.
pub fn requirements(draw: &mut Draw, cores_max: u64) -> Vec<Requirement> {
    let (min, more, cores) = (count(draw, 1, 3), count(draw, 0, 4), draw.within(1..=cores_max));
    let lines = match draw.index(4) {
        0 => vec![slots(min, min + more)],
        1 => vec![gang(1).named("master"), slots(min, min + more)],
        _ => vec![up_to(min + 2 * more)],
    };
    lines.into_iter().map(|line| line.of(cores, 0)).collect()
}

/// One job starts, changes its demand or ends.
fn change_a_job(cluster: &mut Cluster, draw: &mut Draw, cores_max: u64) {
    let id = *draw.one_of(&JOBS);
    let is_running = cluster.state.jobs().get(&crate::world::job(id)).is_some_and(|job| job.is_running());
    let (leaf, priority, lines) = (*draw.one_of(&LEAVES), count(draw, 0, 2), requirements(draw, cores_max));
    match is_running {
        false => cluster.add(id, leaf, priority.cast_signed(), &lines),
        true if draw.percent(50) => drop(cluster.declare(id, &lines).unwrap()),
        true => cluster.finish(id),
    }
}

pub fn preempting(draw: &mut Draw, limit_percent: u64) -> Cluster {
    let mut cluster = cluster(draw, limit_percent);
    cluster.preempt(Preemption::On, *draw.one_of(&[0, 2]));
    let preemption_slots_max = Some(*draw.one_of(&[1, 3, 100]));
    cluster.configure(SchedulingPatch { preemption_slots_max, ..SchedulingPatch::default() });
    cluster
}

#[test]
fn q1_b1_no_grant_passes_a_maximum_or_a_limit_on_borrowing_or_lending() {
    for_seeds(&[Case::AtMaximum, Case::AtBorrowingLimit, Case::AtLendingLimit], |draw| {
        let mut cluster = cluster(draw, 35);
        for _ in 0..20 {
            change_a_job(&mut cluster, draw, 2);
            if draw.percent(10) {
                cluster.put_queues(&[&format!("a maximum={}", draw.within(0..=5))], true).unwrap();
            }
            cluster.wait(draw.within(0..=3));
        }
        cluster
    });
}

#[test]
fn d1_each_slot_goes_to_the_queue_with_the_lowest_share_that_can_use_it() {
    for_seeds(&[Case::ContestedGrant], |draw| {
        let mut cluster = cluster(draw, 10);
        for id in JOBS {
            let line = up_to(count(draw, 1, 12)).of(draw.within(1..=2), draw.within(0..=4));
            cluster.add(id, LEAVES[draw.index(LEAVES.len())], 0, &[line]);
        }
        cluster.settle();
        for id in JOBS {
            assert!(cluster.causes(id).iter().all(|(_, cause)| *cause != Cause::Ready), "{id} still fits");
            cluster.finish(id);
        }
        cluster
    });
}

#[test]
fn b2_a_queue_gets_what_it_does_not_lend_at_once() {
    for_seeds(&[Case::AtLendingLimit], |draw| {
        let mut cluster = cluster(draw, 0);
        let keeper = format!("keeper guaranteed={} lending_limit={}", draw.within(2..=4), draw.within(0..=1));
        cluster.put_queues(&[&keeper], false).unwrap();
        cluster.preempt(*draw.one_of(&[Preemption::Off, Preemption::On]), 5);
        cluster.put_job("keeper", "keeper", -1);
        for _ in 0..15 {
            change_a_job(&mut cluster, draw, 1);
            cluster.wait(draw.within(0..=3));
            let kept = unused_kept(&cluster.state, &queue("keeper"), &CPU) / 1000;
            for wanted in [draw.within(1..=kept), kept, 0] {
                cluster.declare("keeper", &[up_to(u32::try_from(wanted).unwrap())]).unwrap();
                cluster.settle();
                assert_eq!(cluster.held(["keeper"]), [wanted], "B2: {:?}", cluster.explain("keeper"));
            }
        }
        cluster
    });
}

#[test]
fn b3_p2_preemption_takes_only_what_is_needed_and_leaves_every_guarantee() {
    for_seeds(&[Case::Reclaim, Case::PriorityPreemption, Case::NeededVictims, Case::GangPreempted], |draw| {
        let mut cluster = preempting(draw, 10);
        for _ in 0..25 {
            change_a_job(&mut cluster, draw, 2);
            cluster.wait(draw.within(0..=3));
        }
        cluster
    });
}

#[test]
fn p1_p3_with_fixed_demand_preemption_ends() {
    for_seeds(&[Case::FurtherPreemption], |draw| {
        let mut cluster = preempting(draw, 10);
        cluster.preempt(Preemption::Off, 0);
        for id in JOBS {
            let (leaf, priority) = (*draw.one_of(&LEAVES), count(draw, 0, 2).cast_signed());
            cluster.start(id, leaf, priority, &requirements(draw, 2));
        }
        cluster.preempt(Preemption::On, *draw.one_of(&[0, 2]));
        cluster.wait(draw.within(0..=3));
        if draw.percent(50) {
            cluster.restart_scheduler();
        }
        cluster.wait(90);
        let victims = cluster.victims.len();
        cluster.wait(30);
        assert_eq!(cluster.victims.len(), victims, "P3: preemption goes on");
        cluster
    });
}

#[test]
fn g1_g2_gangs_are_granted_whole_and_do_not_block_each_other_after_losses() {
    for_seeds(&[Case::GangGranted, Case::GangDissolved], |draw| {
        let mut cluster = cluster(draw, 0);
        for id in &JOBS[..5] {
            let (leaf, priority) = (*draw.one_of(&LEAVES), count(draw, 0, 1).cast_signed());
            cluster.start(id, leaf, priority, &[gang(1).named("master"), gang(count(draw, 2, 5))]);
        }
        for lost in ["tm-0", "tm-2"] {
            cluster.lose(lost);
            cluster.wait(draw.within(0..=3));
            if draw.percent(30) {
                cluster.restart_scheduler();
            }
            cluster.wait(20);
            assert_eq!(deadlocked_gangs(&cluster.state), None, "G2");
        }
        cluster
    });
}

#[test]
fn every_required_slot_is_held_or_has_one_cause() {
    let causes = std::cell::RefCell::new(Vec::new());
    // Fewer seeds do not show every cause.
    for_at_least(20, &[], |draw| {
        let mut cluster = preempting(draw, 15);
        for _ in 0..12 {
            change_a_job(&mut cluster, draw, 3);
            cluster.wait(draw.within(0..=2));
            for id in cluster.state.jobs().keys().cloned().collect::<Vec<_>>() {
                let (held, missing) = (cluster.explain(id.as_str()).held, cluster.causes(id.as_str()));
                let lines = cluster.job(id.as_str()).requirements.values();
                let required: u64 = lines.map(|line| u64::from(line.requirement.desired)).sum();
                assert_eq!(required, held + missing.iter().map(|(slots, _)| u64::from(*slots)).sum::<u64>());
                assert!(missing.iter().all(|(_, cause)| *cause != Cause::Ready), "{id} still fits");
                causes.borrow_mut().extend(missing.iter().map(|(_, cause)| *cause));
            }
        }
        cluster
    });
    let causes = causes.into_inner();
    for cause in [NeverFits, NoCapacity, QueueLimit, Reserved, Gang, Preempting] {
        assert!(causes.contains(&cause), "{cause:?} did not occur");
    }
}
