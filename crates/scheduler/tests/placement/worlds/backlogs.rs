//! A backlog in which each job asks for another size, as the steps of a workflow do.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::shorthand::fleet;
use super::world::World;
use crate::support::*;

const JOBS: u64 = 250;

/// Ends the oldest slot until none is left. Returns the jobs in the order of their grants, and the tries.
fn drain(mut world: World, seed: u64, has_waited: bool, memory_of: impl Fn(u64) -> u64) -> (Vec<JobId>, u32) {
    let mut random = StdRng::seed_from_u64(seed);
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
    for (seed, has_waited) in [(1, false), (2, true), (3, true)].into_iter().take(by_tier(2, 3)) {
        // No job lacks memory, and there is no choice of a TaskManager, so only the cores decide.
        let (expected, _) = drain(fleet(&[16]), seed, has_waited, |_| 1);
        let (order, tries) = drain(fleet(&[16]), seed, has_waited, |number| 1 + number);
        assert_eq!(order.len() as u64, JOBS);
        assert_eq!(order, expected, "seed {seed}");
        assert!(u64::from(tries) < 15 * JOBS, "{tries} tries with seed {seed}");
    }
}

#[test]
fn a_pass_that_ends_early_beside_a_reservation_grants_what_a_whole_pass_does() {
    let seed = 2;
    // Any lending limit makes the pass try each demand. This one keeps nothing.
    let mut thorough = fleet(&[8, 8]);
    thorough.queue("idle", |config| config.policy.lending_limit.set(&Resource::Plain(0), 0));
    let (expected, all_tries) = drain(thorough, seed, true, |number| 1 + number);
    let (order, tries) = drain(fleet(&[8, 8]), seed, true, |number| 1 + number);
    assert_eq!(order, expected, "seed {seed}");
    assert!(2 * tries < all_tries, "{tries} of {all_tries} tries with seed {seed}");
}
