//! The planner's value iteration against all policies of small cases, and its model against known results.

use std::collections::BTreeSet;

use slotkeeper_simulator::scaling::{DISCOUNT, Demand, Model, Problem, Rates};
use slotkeeper_simulator::{Job, Trace};

fn problem(slots: u32, max: u32, wait_cost_per_hour: f64) -> Problem {
    Problem { slots, max, boot_ms: 60_000, cost_per_hour: 1.0, wait_cost_per_hour }
}

fn demand(problem: &Problem, jobs_per_hour: f64, minutes: f64) -> Demand {
    Demand::given(problem, Rates { jobs_per_hour, duration_ms: minutes * 60_000.0, job_slots: 1.0 }).unwrap()
}

/// The exact value of `policy` in each state: V = c + γPV by Gauss-Jordan elimination, which needs no
/// pivoting here.
fn values(model: &Model, states: &[(usize, usize)], policy: &[usize]) -> Vec<f64> {
    let mut rows: Vec<Vec<f64>> = Vec::new();
    for (&(load, workers), &next) in states.iter().zip(policy) {
        let chances = model.transitions(load);
        let mut row: Vec<f64> =
            states.iter().map(|to| if to.1 == next { -DISCOUNT * chances[to.0] } else { 0.0 }).collect();
        row[rows.len()] += 1.0;
        row.push(model.cost(load, workers, next));
        rows.push(row);
    }
    for index in 0..states.len() {
        let pivot: Vec<f64> = rows[index].iter().map(|value| value / rows[index][index]).collect();
        for row in &mut rows {
            let factor = row[index];
            row.iter_mut().zip(&pivot).for_each(|(value, pivot)| *value -= factor * pivot);
        }
        rows[index] = pivot;
    }
    rows.iter().map(|row| row[states.len()]).collect()
}

#[test]
fn no_policy_of_a_small_case_costs_less_than_the_solvers_in_any_state() {
    let mut solutions = BTreeSet::new();
    for (slots, wait_cost) in
        [(1, 0.0), (1, 6.0), (1, 9.0), (1, 14.0), (1, 30.0), (1, 500.0), (2, 9.0), (2, 40.0)]
    {
        let problem = problem(slots, 2, wait_cost);
        let model = demand(&problem, 10.0, 3.0).model();
        let states: Vec<_> = (0..=problem.capacity()).flat_map(|load| [0, 1, 2].map(|n| (load, n))).collect();
        let mut policies = vec![Vec::new()];
        for (load, _) in &states {
            let longer = |start: Vec<usize>| {
                (problem.workers_for(*load)..=2).map(move |next| [&start[..], &[next]].concat())
            };
            policies = policies.into_iter().flat_map(longer).collect();
        }
        assert_eq!(policies.len(), if slots == 1 { 216 } else { 1728 });
        let solution = model.solve().concat();
        assert!(policies.contains(&solution));
        let best = values(&model, &states, &solution);
        for policy in &policies {
            let is_no_better =
                values(&model, &states, policy).iter().zip(&best).all(|(own, best)| *own > best - 1e-6);
            assert!(is_no_better, "{problem:?}: {policy:?} beats {solution:?}");
        }
        solutions.insert(solution);
    }
    assert!(solutions.len() >= 6, "the cases are too alike: {solutions:?}");
    let keeps_what_it_would_not_start = |policy: &Vec<usize>| policy.chunks(3).any(|next| next[0] < next[2]);
    assert!(solutions.iter().any(keeps_what_it_would_not_start));
}

#[test]
fn the_load_of_the_model_settles_at_the_poisson_distribution_of_a_queue_without_waits() {
    let model = demand(&problem(1, 30, 1.0), 60.0, 3.0).model();
    let rows: Vec<_> = (0..=30).map(|load| model.transitions(load)).collect();
    let mut chances = rows[0].clone();
    for _ in 0..100 {
        let next = |to: usize| (0..=30).map(|from| chances[from] * rows[from][to]).sum::<f64>();
        chances = (0..=30).map(next).collect();
    }
    let mut expected = (-3.0_f64).exp();
    for (load, chance) in chances.iter().enumerate() {
        assert!((chance - expected).abs() < 1e-8, "{load}: {chance} is not {expected}");
        expected *= 3.0 / (load + 1) as f64;
    }
}

#[test]
fn a_trace_is_counted_by_periods_and_a_gang_waits_as_one_job() {
    // Four periods. The first adds 3 slots, because its short job has ended before the gang arrives.
    let job =
        |(submit_ms, run_ms, slots)| Job { submit_ms, run_ms, min: slots, desired: slots, ..Job::default() };
    let jobs = [(0, 10_000, 1), (20_000, 100_000, 3), (200_000, 10_000, 1)].map(job).to_vec();
    let model = Demand::measured(&problem(2, 2, 100.0), &Trace { jobs, ..Trace::default() }).unwrap().model();
    assert_eq!(model.transitions(0), [0.75, 0.0, 0.0, 0.25, 0.0]);
    assert_eq!([0, 1, 2].map(|workers| model.cost(0, workers, workers)), [75.0, 1.0 + 25.0, 2.0]);
    assert_eq!(model.cost(0, 0, 2), 2.0 + 75.0 / 2.0);
}

#[test]
fn free_waiting_gives_scaling_on_demand_and_a_higher_price_starts_workers_earlier() {
    let starts = |wait_cost| -> Vec<u32> {
        let steps = demand(&problem(2, 8, wait_cost), 30.0, 10.0).plan().thresholds.steps;
        assert!(steps.windows(2).all(|pair| pair[1].stop_below <= pair[0].start_at), "{steps:?}");
        steps.iter().map(|step| step.start_at).collect()
    };
    let [free, low, high] = [0.0, 20.0, 500.0].map(starts);
    assert_eq!(free, [1, 3, 5, 7, 9, 11, 13, 15, 17]);
    for (later, earlier) in [(&free, &low), (&low, &high)] {
        assert!(later != earlier && later.iter().zip(earlier).all(|(a, b)| a >= b), "{later:?} {earlier:?}");
    }
}
