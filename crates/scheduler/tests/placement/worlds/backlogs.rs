//! A backlog in which each job asks for another size, as the steps of a workflow do.

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use slotkeeper_scheduler::Decision;
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::shorthand::{fleet, line};
use super::world::World;
use crate::level_2::launching;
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
fn the_quick_test_of_reservations_grants_what_trying_each_demand_does() {
    let seed = 2;
    // With any lending limit, a reservation may be passed, so each demand is tried. This one keeps nothing.
    let mut thorough = fleet(&[8, 8]);
    thorough.queue("idle", |config| config.policy.lending_limit.set(&Resource::Plain(0), 0));
    let (expected, all_tries) = drain(thorough, seed, true, |number| 1 + number);
    let (order, tries) = drain(fleet(&[8, 8]), seed, true, |number| 1 + number);
    assert_eq!(order, expected, "seed {seed}");
    assert!(2 * tries < all_tries, "{tries} of {all_tries} tries with seed {seed}");
}

/// A `fair` queue on full workers, in which single slots of many owners, sizes and time limits wait.
fn fair_backlog(random: &mut StdRng, jobs: u64, has_limits: bool) -> World {
    // Without time limits and with a long delay, no reservation changes the order.
    let mut world = fleet(&[8; 4]);
    let reservation_delay_ms = Some(if has_limits { 0 } else { 3_600_000 });
    let scheduling = SchedulingPatch { reservation_delay_ms, ..Default::default() };
    world.run(Command::ChangeSettings(SettingsPatch { scheduling, ..Default::default() }));
    world.queue("default", |config| {
        config.policy.ordering = JobOrdering::Fair;
        // A limit that is never reached must cost no tries.
        config.maximum.set(&Resource::Plain(0), 1_000_000);
    });

    // A worker that is always free, and that none of the jobs can use.
    let idle = crate::pools::registration(&task_manager("idle"), &crate::pools::config(8, 0).template);
    world.run(idle);

    for number in 0..jobs {
        let max_duration_ms = has_limits.then(|| random.random_range(1..=48) * 600_000);
        let work = WorkSpec { max_duration_ms, ..launching("sh", "") };
        let profile = Some(profile(random.random_range(1..=4) * 1_000, 1 + number));
        let id = format!("job-{number}");
        world.put_as(&format!("owner-{}", random.random_range(0..20)), &id, "default", 0);
        world.run(declaration(&id, 1, vec![Requirement { profile, ..line(0, 1, work) }]));
        world.schedule();
    }
    world
}

fn end_any_job(world: &mut World, random: &mut StdRng) {
    let id = world.state.allocations().values().choose(random).unwrap().job.clone();
    world.run(Command::DeleteJob { id });
}

#[test]
fn the_tries_for_an_end_do_not_grow_with_a_fair_backlog() {
    const ENDS: u32 = 30;

    for jobs in [100, by_tier(600, 3_000)] {
        let random = &mut StdRng::seed_from_u64(1);
        let mut world = fair_backlog(random, jobs, true);
        let mut tries = 0;
        for _ in 0..ENDS {
            end_any_job(&mut world, random);
            tries += world.schedule();
        }
        assert!(tries < 12 * ENDS, "{tries} tries beside {jobs} jobs");
    }
}

/// Of the waiting jobs that fit, the oldest of the owner with the fewest cores. Memory is never scarce.
fn first_that_fits(state: &State) -> Option<JobId> {
    let workers = state.task_managers().iter().filter(|(id, _)| id.as_str() != "idle");
    let room = workers.map(|(_, worker)| worker.free.cpu_millis).max()?;
    let fits = |job: &Job| {
        let is_waiting = |line: &&RequirementState| line.pending() > 0;
        let mut waiting = job.requirements.values().filter(is_waiting);
        waiting.any(|line| line.requirement.profile.as_ref().unwrap().cpu_millis <= room)
    };
    let cores_of = |owner: &Option<Name>| -> u64 {
        state.jobs().values().filter(|job| job.owner == *owner).map(|job| job.usage.profile.cpu_millis).sum()
    };

    let fitting = state.jobs().iter().filter(|(_, job)| fits(job));
    fitting.min_by_key(|(_, job)| (cores_of(&job.owner), job.epoch)).map(|(id, _)| id.clone())
}

#[test]
fn freed_room_goes_to_the_first_job_in_the_fair_order_that_fits() {
    for seed in 0..by_tier(2, 20) {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut world = fair_backlog(random, 100, false);

        while !world.state.allocations().is_empty() {
            end_any_job(&mut world, random);
            loop {
                let expected = first_that_fits(&world.state);
                let decision =
                    world.scheduler.next(&world.state, &world.blocklist, world.state.now(), &mut 10_000);
                let Some(Decision::Commands(granted, commands)) = decision else {
                    assert_eq!(expected, None, "seed {seed}");
                    break;
                };
                assert_eq!(Some(granted), expected, "seed {seed}");
                commands.into_iter().for_each(|command| world.run(command));
            }
        }
    }
}

#[test]
fn reservations_that_are_planned_on_copies_do_not_change_the_order() {
    let mut beside = fleet(&[16]);
    beside.search_beside();
    let (expected, _) = drain(fleet(&[16]), 2, true, |number| 1 + number);
    assert_eq!(drain(beside, 2, true, |number| 1 + number).0, expected);
}

#[test]
fn a_gang_keeps_freed_room_and_other_teams_get_slots_while_its_plan_is_computed() {
    let mut world = fleet(&[1, 1, 1]);
    world.search_beside();
    world.queue("team", |_| ());
    let own =
        pool::Template { queues: [queue("team")].into(), ..(*crate::pools::config(1, 0).template).clone() };
    world.join(&task_manager("own"), &own);
    for name in ["first", "second", "third"] {
        world.start(name, "default", 0, requirement("w", 1, 1));
    }

    // The question stays open, so the gang has only provisional plans.
    world.declare("gang", "default", 1, vec![requirement("w", 3, 3)]);
    world.follow_decisions(&mut 1_000);
    let question = world.scheduler.take_plan_question(&world.state, &world.blocklist, world.state.now());
    world.start("small", "default", 0, requirement("w", 1, 1));
    for name in ["first", "second"] {
        world.run(Command::DeleteJob { id: job(name) });
        world.schedule();
    }
    let mut on_own = requirement("w", 1, 1);
    on_own.rules.constraints.push(Constraint::TaskManager(task_manager("own")));
    world.start("other", "team", 0, on_own);
    assert_eq!(world.held(["gang", "small", "other"]), [0, 0, 1]);

    world.scheduler.note_plan_answer(&world.state, question.unwrap().answer());
    world.schedule();
    assert_eq!(world.held(["gang", "small"]), [0, 0]);

    world.run(Command::DeleteJob { id: job("third") });
    world.schedule();
    assert_eq!(world.held(["gang", "small"]), [3, 0]);
}

#[test]
fn the_tries_for_an_end_do_not_grow_with_the_queues() {
    let mut world = fleet(&[64]);
    // A worker that is always free, and that none of the jobs can use.
    world.run(crate::pools::registration(&task_manager("idle"), &crate::pools::config(8, 0).template));
    world.start("low-0", "default", 0, line(1, 1, launching("sh", "")));
    for number in 0..30 {
        let name = format!("queue-{number}");
        world.queue(&name, |_| ());
        world.start(&format!("running-{number}"), &name, 0, line(2, 2, launching("sh", "")));
    }
    world.start("rest", "queue-0", 0, line(3, 3, launching("sh", "")));
    world.start("low-1", "default", 0, line(1, 1, launching("sh", "")));
    for number in 0..30 {
        world.start(
            &format!("waiting-{number}"),
            &format!("queue-{number}"),
            0,
            line(1, 1, launching("sh", "")),
        );
    }

    world.run(Command::DeleteJob { id: job("low-0") });
    let tries = world.schedule();
    assert_eq!(world.held(["low-1"]), [1]);
    assert!(tries < 10, "{tries} tries");
}
