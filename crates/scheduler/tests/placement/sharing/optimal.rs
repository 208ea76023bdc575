//! The strategy `optimal`: the worked case of `docs/design/models.md`, the pause, and a comparison with its
//! heuristic.

use slotkeeper_scheduler::{
    Blocklist, Programme, Question, Registry, Scheduler, SlotRequest, Solution, Solver,
};
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::cluster::*;
use super::draw::Draw;
use super::exact::request_for;
use super::fleets::*;

const JOBS: [&str; 4] = ["a", "b", "c", "d"];

fn optimal(cores: &[u64], has_solver: bool) -> Cluster {
    let mut cluster = Cluster::new(cores, &["q"]);
    let strategy = Some(StrategyName::new("optimal").unwrap());
    cluster.apply(Command::ChangeSettings(SettingsPatch { strategy, ..SettingsPatch::default() })).unwrap();
    if has_solver {
        cluster.scheduler = Scheduler::new(Registry::default(), &cluster.state).with_solver();
    }
    cluster
}

fn question(cluster: &mut Cluster) -> Option<Question> {
    cluster.settle();
    cluster.scheduler.take_question(&cluster.state, &Blocklist::default(), cluster.state.now())
}

/// Settles with a solver, and says whether it gave advice.
pub fn solve(cluster: &mut Cluster, solver: &dyn Solver) -> bool {
    let Some(question) = question(cluster) else { return false };
    let advice = question.answer(solver);
    let improves = advice.improves();
    cluster.scheduler.advise(advice);
    cluster.settle();
    improves
}

/// Jobs of 3, 5, 5 and 7 cores wait for two TaskManagers of 10.
fn worked_case() -> Cluster {
    let mut cluster = optimal(&[10, 10], true);
    for (id, cores) in JOBS.into_iter().zip([3, 5, 5, 7]) {
        cluster.add(id, "q", 0, &[gang(1).of(cores, 0)]);
    }
    cluster
}

#[test]
fn the_solver_places_all_jobs_of_the_worked_case() {
    let mut cluster = worked_case();
    assert!(solve(&mut cluster, &patient()));
    assert_eq!(cluster.held(JOBS), [1; 4]);
}

#[test]
fn waiting_requests_and_growth_follow_the_advice_too() {
    let mut cluster = optimal(&[10, 10], true);
    cluster.put_job("job", "q", 0);
    cluster.rules.note_request(&crate::world::job("job"));
    let request = SlotRequest { wait_ms: 60_000, ..request_for(&gang(1).of(3, 0)) };
    cluster.scheduler.submit(&cluster.state, request, cluster.state.now());
    cluster.add("a", "q", 0, &[slots(1, 2).of(5, 0)]);
    cluster.add("b", "q", 0, &[gang(1).of(7, 0)]);
    assert!(solve(&mut cluster, &patient()));
    assert_eq!(cluster.held(["job", "a", "b"]), [1, 2, 1]);
}

#[test]
fn the_heuristic_decides_if_the_advice_is_late() {
    let mut cluster = worked_case();
    let question = question(&mut cluster).unwrap();
    assert_eq!(cluster.held(JOBS), [0; 4]);
    cluster.wait(1);
    cluster.scheduler.advise(question.answer(&patient()));
    cluster.settle();
    assert_eq!(cluster.held(JOBS), [1, 1, 1, 0]);
}

#[test]
fn a_request_that_cannot_wait_ends_the_pause() {
    let mut cluster = worked_case();
    assert!(question(&mut cluster).is_some());
    cluster.put_job("hurried", "q", 0);
    let ticket = cluster.request("hurried", 1, 0);
    cluster.settle();
    assert!(cluster.answers[&ticket].is_ok());
    assert_eq!(cluster.held(JOBS), [1, 1, 1, 0]);
}

/// Claims that every variable may have its largest value.
struct Wrong;

impl Solver for Wrong {
    fn solve(&self, programme: &Programme, _: Option<&[u32]>) -> Option<Solution> {
        Some(Solution {
            values: programme.variables.iter().map(|variable| variable.max).collect(),
            is_optimal: true,
        })
    }

    fn bound(&self, _: &Programme) -> Option<f64> {
        None
    }
}

#[test]
fn a_wrong_solution_is_no_advice() {
    let mut cluster = worked_case();
    assert!(!solve(&mut cluster, &Wrong));
    assert_eq!(cluster.held(JOBS), [1, 1, 1, 0]);
}

#[test]
fn no_job_gets_less_than_from_the_heuristic_and_all_are_placed_if_they_fit() {
    let mut improved = 0;
    for seed in seeds(250) {
        let [heuristic, solved] = [false, true].map(|has_solver| {
            let (mut draw, mut cluster) = (Draw::new(seed), optimal(&[], has_solver));
            random_fleet(&mut cluster, &mut draw, 3);
            for id in JOBS {
                cluster.add(id, "q", 0, &[random_requirement(&mut draw, 2, 10)]);
            }
            improved += u32::from(solve(&mut cluster, &patient()));
            cluster
        });
        let (before, after) = (heuristic.held(JOBS), solved.held(JOBS));
        assert!(before.iter().zip(after).all(|(before, after)| *before <= after), "SLOTKEEPER_SEED={seed}");
        let placed = placement(&solved.state);
        assert!(cost_if_valid(&solved.state, &placed).is_some(), "SLOTKEEPER_SEED={seed}");
        if after.contains(&0) {
            let lines: Vec<_> = placed.iter().map(|(line, _)| *line).collect();
            each_placement(&solved.state, &lines, &mut |all, _| {
                panic!("SLOTKEEPER_SEED={seed}: {all:?} fits")
            });
        }
    }
    assert!(replayed_seed().is_some() || improved >= by_tier(1, 10), "the solver improved {improved} cases");
}
