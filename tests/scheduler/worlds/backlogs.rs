//! A backlog in which each job asks for another size, as the steps of a workflow do.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use slotkeeper::domain::*;

use super::shorthand::fleet;
use crate::support::*;

const JOBS: u64 = 400;

/// Ends the oldest slot until none is left. Returns the jobs in the order of their grants, and the tries.
fn drain(seed: u64, has_waited: bool, memory_of: impl Fn(u64) -> u64) -> (Vec<JobId>, u32) {
    let mut random = StdRng::seed_from_u64(seed);
    // With a second TaskManager, the free memory would decide where a slot goes.
    let mut world = fleet(&[16]);
    for number in 0..JOBS {
        let cores = [1, 1, 2, 4][random.random_range(0..4)];
        let profile = Some(profile(cores * 1_000, memory_of(number)));
        world.declare(
            &format!("step-{number}"),
            "default",
            0,
            vec![Requirement { profile, ..requirement("w", 0, 1) }],
        );
    }
    // After its delay, a reservation binds the whole backlog.
    world.pass(if has_waited { 10 } else { 0 });
    let mut order = Vec::new();
    let mut tries = 0;
    while let Some((_, oldest)) = world.state.allocations().first_key_value() {
        let id = oldest.job.clone();
        world.run(Command::DeleteJob { id: id.clone() });
        order.push(id);
        tries += world.schedule();
    }
    (order, tries)
}

#[test]
fn different_sizes_cost_few_tries_for_each_end_and_do_not_change_the_order() {
    for (seed, has_waited) in [(1, false), (2, true), (3, true)] {
        // No job lacks memory, so only the cores decide.
        let (expected, _) = drain(seed, has_waited, |_| 1);
        let (order, tries) = drain(seed, has_waited, |number| 1 + number);
        assert_eq!(order.len() as u64, JOBS);
        assert_eq!(order, expected, "seed {seed}");
        assert!(u64::from(tries) < 15 * JOBS, "{tries} tries with seed {seed}");
    }
}
