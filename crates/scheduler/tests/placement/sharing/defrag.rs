//! `defrag`: examples, plans that no longer fit, and a comparison with brute force.

use std::collections::BTreeSet;
use std::time::Duration;

use slotkeeper_scheduler::solver::TimedSolver;
use slotkeeper_scheduler::{Blocklist, DefragGoal, Defragmentation, MOVES_MAX, Rearrangement, defragment};
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::cluster::*;
use super::draw::Draw;
use super::fleets::*;
use crate::world::{job, tm};

const ALL: DefragGoal = DefragGoal::Free(u32::MAX);

pub fn plan(cluster: &Cluster, goal: &DefragGoal) -> Defragmentation {
    defragment((&cluster.state, &Blocklist::default()), goal, MOVES_MAX, &patient()).unwrap()
}

/// The state after a plan.
pub fn after(cluster: &Cluster, plan: &Rearrangement) -> Result<State, Rejection> {
    let mut state = cluster.state.clone();
    let mut round = state.begin_round(state.session(), state.now());
    for command in plan.commands(&cluster.state, &Blocklist::default())? {
        assert!(state.apply_step(&mut round, &Step::new(None, command)).result.is_ok());
    }
    state.end_round(round);
    assert_eq!(state.violations(), Vec::new());
    Ok(state)
}

/// Four TaskManagers of 4 cores, each with one slot of 1 core and one of 2.
fn scattered() -> Cluster {
    let mut cluster = Cluster::new(&[4; 4], &["q"]);
    cluster.start("small", "q", 0, &[gang(4)]);
    cluster.start("large", "q", 0, &[gang(4).of(2, 0)]);
    cluster
}

#[test]
fn a_task_manager_is_emptied_by_a_chain_of_moves_that_the_heuristic_misses() {
    let cluster = scattered();
    let found = plan(&cluster, &ALL);
    assert_eq!((found.freed.len(), found.plan.moves.len(), found.is_optimal), (1, 3, true));
    assert!(
        (found.freed_bound.unwrap() - 1.0).abs() < 1e-6 && (found.moves_bound.unwrap() - 2.0).abs() < 1e-6,
        "{found:?}"
    );
    let state = after(&cluster, &found.plan).unwrap();
    assert_eq!(
        (state.allocations().len(), state.task_managers().get(&found.freed[0]).unwrap().slots_used()),
        (8, 0)
    );
    assert_eq!(state.ended_allocation(found.plan.moves[0].allocation).unwrap().reason.cause(), Some("moved"));

    let too_few = defragment((&cluster.state, &Blocklist::default()), &ALL, 2, &patient()).unwrap();
    assert!(too_few.plan.is_empty() && too_few.is_optimal, "{too_few:?}");
}

#[test]
fn without_time_for_the_solver_the_plan_of_the_heuristic_stands() {
    let mut cluster = Cluster::new(&[4; 4], &["q"]);
    cluster.start("job", "q", 0, &[gang(4)]);
    let hurried = |cluster: &Cluster, goal| {
        let found = defragment(
            (&cluster.state, &Blocklist::default()),
            &goal,
            MOVES_MAX,
            &TimedSolver::new(Duration::ZERO),
        )
        .unwrap();
        (found.freed.len(), found.plan.moves.len(), found.plan.grants.len())
    };
    assert_eq!((hurried(&cluster, ALL), hurried(&cluster, DefragGoal::Free(1))), ((3, 3, 0), (1, 1, 0)));
    cluster.start("gang", "q", 0, &[gang(2).of(4, 0)]);
    assert_eq!(hurried(&cluster, DefragGoal::RoomFor(job("gang"))), (0, 2, 2));
}

#[test]
fn work_without_devices_is_not_moved_beside_them() {
    let mut cluster = super::devices::fleet(&[(16, 2, "a"), (16, 0, "b")], &[]);
    cluster.start("notebook", "default", 0, &[Requirement { work: super::devices::gpus(500), ..gang(1) }]);
    let mut plain = gang(3).of(5, 0);
    plain.rules.strategy = "least_fragmentation".parse().ok();
    cluster.start("plain", "default", 0, &[plain]);
    assert_eq!(cluster.state.task_managers().get(&tm("tm-1")).unwrap().slots_used(), 3);
    assert!(plan(&cluster, &ALL).plan.is_empty());
}

#[test]
fn slots_that_were_requested_directly_stay() {
    let mut cluster = Cluster::new(&[4, 4], &["q"]);
    cluster.put_job("job", "q", 0);
    cluster.request("job", 2, 0);
    cluster.settle();
    let found = plan(&cluster, &ALL);
    assert_eq!((found.plan.is_empty(), found.fixed), (true, 2));
}

#[test]
fn an_exclusive_gang_gets_an_empty_task_manager() {
    let mut cluster = Cluster::new(&[4, 4], &["q"]);
    cluster.start("job", "q", 0, &[gang(2)]);
    let work = Some(std::sync::Arc::new(WorkSpec { exclusive: true, ..WorkSpec::default() }));
    cluster.start("alone", "q", 0, &[Requirement { work, ..gang(1) }]);
    let found = plan(&cluster, &DefragGoal::RoomFor(job("alone")));
    assert_eq!((found.plan.moves.len(), after(&cluster, &found.plan).unwrap().allocations().len()), (1, 3));
}

#[test]
fn a_plan_that_no_longer_fits_is_refused_with_the_cause() {
    let mut cluster = scattered();
    let found = plan(&cluster, &ALL).plan;
    let refusal = |cluster: &Cluster, plan: &Rearrangement| after(cluster, plan).unwrap_err().to_string();
    let twice = Rearrangement { moves: vec![found.moves[0].clone(); 2], ..found.clone() };
    assert!(refusal(&cluster, &twice).contains("comes twice"));
    let mut elsewhere = found.clone();
    elsewhere.moves[0].to = tm("unknown");
    assert!(refusal(&cluster, &elsewhere).contains("`unknown` takes no slot"));
    cluster.start("filler", "q", 0, &[gang(4)]);
    assert!(refusal(&cluster, &found).contains("takes no slot"));
    cluster.finish("small");
    cluster.finish("large");
    assert!(refusal(&cluster, &found).contains("has ended"));
}

#[test]
fn a_goal_that_no_move_can_help_is_refused_with_the_cause() {
    let mut cluster = Cluster::new(&[4, 4], &["q maximum=3"]);
    cluster.start("whole", "q", 0, &[gang(2)]);
    cluster.start("limited", "q", 0, &[gang(2)]);
    for (id, cause) in [("whole", "lacks no slot"), ("limited", "no move helps"), ("unknown", "`unknown`")] {
        let refused = defragment(
            (&cluster.state, &Blocklist::default()),
            &DefragGoal::RoomFor(job(id)),
            MOVES_MAX,
            &patient(),
        );
        assert!(refused.unwrap_err().to_string().contains(cause), "{id}");
    }
}

/// The slots of `before` that are elsewhere in `after`.
fn moves(before: &[Placed<'_>], after: &[Placed<'_>]) -> usize {
    let moved = |((_, before), (_, after)): (&Placed<'_>, &Placed<'_>)| {
        let mut open = after.clone();
        before
            .iter()
            .filter(|id| open.iter().position(|other| other == *id).map(|at| open.remove(at)).is_none())
            .count()
    };
    before.iter().zip(after).map(moved).sum()
}

fn in_use<'a>(placed: &[Placed<'a>]) -> BTreeSet<&'a TaskManagerId> {
    placed.iter().flat_map(|(_, places)| places.iter().copied()).collect()
}

#[test]
fn no_placement_frees_more_or_needs_fewer_moves() {
    let (mut freeing, mut making_room) = (0, 0);
    for seed in seeds(200) {
        let (mut draw, mut cluster) = (Draw::new(seed), Cluster::new(&[], &["q"]));
        random_fleet(&mut cluster, &mut draw, 3);
        for id in ["a", "b", "c"] {
            cluster.start(id, "q", 0, &[random_requirement(&mut draw, 2, 10)]);
            if cluster.job(id).pending() > 0 {
                cluster.finish(id);
            }
        }
        let state = cluster.state.clone();
        let before = placement(&state);
        let mut lines: Vec<_> = before.iter().map(|(line, _)| *line).collect();
        let mut best = (in_use(&before).len(), 0);
        each_placement(&state, &lines, &mut |other, _| {
            if in_use(other).is_subset(&in_use(&before)) {
                best = best.min((in_use(other).len(), moves(&before, other)));
            }
        });
        let found = plan(&cluster, &ALL);
        assert_eq!(
            (in_use(&before).len() - found.freed.len(), found.plan.moves.len()),
            best,
            "SLOTKEEPER_SEED={seed}"
        );
        assert!(
            found.moves_bound.unwrap() <= best.1 as f64 + 1e-6
                && found.freed_bound.unwrap() + 1e-6 >= found.freed.len() as f64
        );
        let moved = after(&cluster, &found.plan).unwrap();
        assert!(cost_if_valid(&moved, &placement(&moved)).is_some(), "SLOTKEEPER_SEED={seed}");
        freeing += u32::from(best.1 > 0);

        let large = gang(1).of(draw.within(4..=7), draw.within(4..=7));
        cluster.add("gang", "q", 0, std::slice::from_ref(&large));
        lines.push(&large);
        let mut fewest = usize::MAX;
        each_placement(&state, &lines, &mut |other, _| fewest = fewest.min(moves(&before, other)));
        let Defragmentation { plan: found, moves_bound, .. } =
            plan(&cluster, &DefragGoal::RoomFor(job("gang")));
        assert!(
            found.moves.is_empty() || moves_bound.is_some_and(|bound| bound > 0.99),
            "SLOTKEEPER_SEED={seed}"
        );
        assert_eq!(
            if found.is_empty() { usize::MAX } else { found.moves.len() },
            fewest,
            "SLOTKEEPER_SEED={seed}"
        );
        making_room += u32::from(!found.moves.is_empty());
    }
    assert!(
        replayed_seed().is_some() || (freeing >= by_tier(3, 30) && making_room >= by_tier(2, 20)),
        "{freeing} and {making_room} plans"
    );
}
