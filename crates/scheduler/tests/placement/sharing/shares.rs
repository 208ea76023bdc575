//! Shares of devices in gangs, in the exact search, in `optimal` and in `defrag`.

use slotkeeper_scheduler::{DefragGoal, Registry, Scheduler};
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::cluster::*;
use super::defrag::{after, plan};
use super::devices::{fleet, gpus};
use super::draw::Draw;
use super::fleets::{patient, seeds};
use super::optimal::solve;
use crate::world::job;

fn shares(count: u32, millis: u32) -> Requirement {
    Requirement { work: gpus(millis), ..gang(count) }
}

/// Whether the slots fit when each takes the fullest devices that have room, on a TaskManager of our choice.
fn fits(workers: &[Vec<u32>], slots: &[u32]) -> bool {
    let Some((millis, rest)) = slots.split_first() else { return true };
    (0..workers.len()).any(|worker| {
        let mut workers = workers.to_vec();
        let each = 1000.min(*millis);
        let mut take = |_| {
            workers[worker].iter_mut().filter(|free| **free >= each).min().map(|free| *free -= each).is_some()
        };
        (0..millis.div_ceil(1000)).all(&mut take) && fits(&workers, rest)
    })
}

#[test]
fn a_gang_of_shares_is_granted_whole_if_it_fits_from_the_largest_share_down() {
    let (mut granted, mut refused) = (0, 0);
    for seed in seeds(600) {
        let mut draw = Draw::new(seed);
        let counts: Vec<u32> = (0..draw.within(1..=3)).map(|_| draw.within(1..=3) as u32).collect();
        let mut cluster = fleet(&counts.iter().map(|count| (64, *count, "a")).collect::<Vec<_>>(), &[]);
        let parts: Vec<_> = (0..3)
            .map(|_| (draw.within(1..=2) as u32, *draw.one_of(&[250, 300, 400, 600, 700, 1000, 2000])))
            .collect();
        let lines: Vec<_> = parts
            .iter()
            .zip(["a", "b", "c"])
            .map(|((count, millis), name)| shares(*count, *millis).named(name))
            .collect();
        cluster.declare("job", &lines).unwrap();
        cluster.settle();
        let mut slots: Vec<_> =
            parts.iter().flat_map(|(count, millis)| vec![*millis; *count as usize]).collect();
        slots.sort_unstable_by(|left, right| right.cmp(left));
        let exists =
            fits(&counts.iter().map(|count| vec![1000; *count as usize]).collect::<Vec<_>>(), &slots);
        let [held] = cluster.held(["job"]);
        assert!(held == slots.len() as u64 || (held == 0 && !exists), "SLOTKEEPER_SEED={seed}");
        assert_eq!(cluster.state.violations(), Vec::new());
        *(if exists { &mut granted } else { &mut refused }) += 1;
    }
    assert!(
        replayed_seed().is_some() || (granted > by_tier(12, 100) && refused > by_tier(12, 100)),
        "{granted} granted, {refused} refused"
    );
}

#[test]
fn optimal_grants_more_shares_than_its_heuristic_and_never_fewer() {
    let (jobs, mut improved) = (["a", "b", "c", "d", "e", "f"], 0);
    for seed in seeds(100) {
        let [before, after] = [false, true].map(|has_solver| {
            let (mut draw, mut cluster) =
                (Draw::new(seed), fleet(&[(64, 1, "a"), (64, 1, "a"), (64, 2, "a")], &[]));
            if has_solver {
                cluster.scheduler = Scheduler::new(Registry::default(), &cluster.state).with_solver();
            }
            for id in jobs {
                let mut line = shares(1, *draw.one_of(&[300, 400, 500, 600, 700, 1000, 2000]));
                line.rules.strategy = "optimal".parse().ok();
                cluster.add(id, "default", 0, &[line]);
            }
            improved += u32::from(solve(&mut cluster, &patient()));
            cluster.held(jobs)
        });
        assert!(before.iter().zip(after).all(|(before, after)| *before <= after), "SLOTKEEPER_SEED={seed}");
    }
    assert!(replayed_seed().is_some() || improved > 0);
}

#[test]
fn defrag_joins_shares_to_free_whole_devices() {
    let mut cluster = fleet(&[(8, 2, "a"), (8, 2, "a")], &[]);
    for id in ["a", "b", "c", "d"] {
        cluster.start(id, "default", 0, &[shares(1, 1000)]);
    }
    // Each device in turn gets a share that stays, and one that fills it for now.
    for id in ["a", "b", "c", "d"] {
        cluster.finish(id);
        cluster.start(&format!("{id}-stays"), "default", 0, &[shares(1, 400)]);
        cluster.start(&format!("{id}-goes"), "default", 0, &[shares(1, 600)]);
    }
    ["a", "b", "c", "d"].iter().for_each(|id| cluster.finish(&format!("{id}-goes")));
    cluster.start("large", "default", 0, &[shares(1, 2000)]);
    let found = plan(&cluster, &DefragGoal::RoomFor(job("large")));
    assert_eq!((found.plan.moves.len(), found.is_optimal), (2, true), "{found:?}");
    assert_eq!(after(&cluster, &found.plan).unwrap().allocations().len(), 5);
    let found = plan(&cluster, &DefragGoal::Free(9));
    assert_eq!((found.freed.len(), found.plan.moves.len()), (1, 2), "{found:?}");
}
