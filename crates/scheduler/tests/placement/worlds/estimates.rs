//! Reservations for work without time limits, the expected start, and a time limit that changes.

use std::collections::BTreeMap;

use slotkeeper_scheduler::{Cause, Certainty, ExpectedStart};
use slotkeeper_state::*;

use super::shorthand::{fleet, line, task};
use super::world::World;
use crate::level_2::{change, launching, name, on_gpus, slots, spec};
use crate::pools::{config, put};
use crate::support::*;

fn limited(min: u32, desired: u32, seconds: u64) -> Requirement {
    line(min, desired, WorkSpec { max_duration_ms: Some(seconds * 1000), ..launching("sh", "") })
}

fn service(count: u32) -> Requirement {
    line(count, count, WorkSpec::default())
}

impl World {
    /// The owner's last tasks have run for this long.
    fn teach(&mut self, owner: &str, seconds: u64) {
        let id = format!("earlier-of-{owner}");
        self.submit_as(owner, &id, task(0, 1));
        self.pass(seconds);
        self.finish(&id);
    }

    fn expected_starts(&mut self, ids: &[&str]) -> BTreeMap<JobId, ExpectedStart> {
        let ids = ids.iter().map(|id| job(id)).collect();
        let question = self.scheduler.start_question(&self.state, &self.blocklist, self.state.now(), ids);
        question.map(|question| question.answer()).unwrap_or_default()
    }

    /// In seconds from now, with the jobs in the way.
    fn expected(&mut self, id: &str) -> (Option<u64>, Certainty, String) {
        let now = self.state.now();
        let start = self.expected_starts(&[id]).remove(&job(id)).unwrap();
        let jobs: Vec<_> = start.in_the_way.iter().map(JobId::as_str).collect();
        (start.at.map(|at| (at.0 - now.0) / 1000), start.certainty, jobs.join(" "))
    }

    fn set_time_limit(&mut self, id: &str, seconds: Option<u64>) -> Result<Reply, Rejection> {
        self.try_command(Command::SetTimeLimit(job(id), seconds.map(|seconds| seconds * 1000)))
    }
}

#[test]
fn a_job_that_waits_for_a_gpu_leaves_the_other_cores_to_any_work() {
    let mut world = World::new();
    world.add_machine(8, 2, "");
    world.submit_as("ann", "sweep", line(0, 2, on_gpus(1000)));
    world.submit_as("bob", "next", line(0, 1, on_gpus(1000)));
    world.pass(6);

    world.start("web", "default", 0, line(0, 8, WorkSpec::default()));
    assert_eq!(world.held(["sweep", "next", "web"]), [2, 0, 6]);
    world.exit(world.slots("sweep")[0], 0);
    world.pass(1);
    assert_eq!(world.held(["next"]), [1]);
}

#[test]
fn a_large_job_reserves_cores_on_the_machine_on_which_another_waits_for_a_gpu() {
    let mut world = World::new();
    world.add_machine(8, 1, "");
    let training = WorkSpec { max_duration_ms: Some(86_400_000), ..on_gpus(1000) };
    for id in ["training", "next"] {
        world.submit_as("ann", id, line(0, 1, training.clone()));
    }
    world.submit_as("bob", "first", limited(0, 4, 600));
    world.submit_as("bob", "large", limited(6, 6, 600));
    world.pass(6);

    world.submit_as("bob", "later", limited(0, 8, 600));
    assert_eq!(world.held(["later"]), [1]);
    world.finish("first");
    assert_eq!(world.held(["large", "later"]), [6, 1]);
}

#[test]
fn short_work_keeps_passing_a_job_that_waits_for_a_task_without_an_end() {
    let mut world = fleet(&[2]);
    world.teach("ann", 1);
    world.submit_as("ann", "endless", task(0, 1));
    world.pass(40);
    world.submit_as("bob", "wide", task(2, 2));
    for number in 0..30 {
        world.pass(5);
        let id = format!("short-{number}");
        world.submit_as("bob", &id, limited(0, 1, 15));
        assert_eq!(world.held([&id]), [1], "{id}");
        world.finish(&id);
    }
}

#[test]
fn only_a_task_whose_owner_runs_short_ones_backfills_and_it_may_outlive_its_estimate() {
    for changes_leader in [false, true] {
        let mut world = fleet(&[4]);
        world.teach("quick", 2);
        world.teach("slow", 30);
        world.submit_as("ann", "running", limited(0, 2, 25));
        world.submit_as("ann", "large", task(4, 4));
        world.pass(6);
        if changes_leader {
            world.change_leader();
        }

        for owner in ["new", "slow", "quick"] {
            world.submit_as(owner, owner, task(0, 1));
        }
        world.pass(25);
        assert_eq!(world.held(["new", "slow", "quick", "large"]), [0, 0, 1, 0]);
        world.finish("running");
        world.finish("quick");
        assert_eq!(world.held(["large"]), [4]);
    }
}

#[test]
fn the_default_limit_of_a_queue_is_no_estimate() {
    let mut world = fleet(&[2]);
    let limits = QueueLimits { time_default_ms: Some(3_600_000), ..QueueLimits::default() };
    world.try_command(with_limits(change([spec("default")]), &queue("default"), limits)).unwrap();
    world.teach("quick", 2);
    world.submit_as("ann", "running", task(0, 1));
    world.submit_as("ann", "large", task(2, 2));
    world.pass(6);

    world.submit_as("quick", "short", task(0, 1));
    assert_eq!(world.held(["short"]), [1]);
}

#[test]
fn a_gang_behind_services_lets_tasks_pass_at_once_and_services_after_the_timeout() {
    let mut world = fleet(&[4]);
    world.start("old", "default", 0, service(1));
    world.submit_as("ann", "wide", task(4, 4));
    world.pass(6);
    assert_eq!(world.expected("wide"), (None, Certainty::Service, "old".to_owned()));

    world.submit_as("bob", "task", task(0, 1));
    world.start("new", "default", 0, service(1));
    assert_eq!(world.held(["task", "new"]), [1, 0]);
    assert_eq!(world.explain(&job("new")).missing[0].cause, Cause::Reserved);
    world.pass(55);
    assert_eq!(world.held(["new"]), [1]);

    // Without the services it has a start again, and reserves.
    for id in ["old", "new"] {
        world.run(Command::DeleteJob { id: job(id) });
    }
    world.pass(3);
    world.start("late", "default", 0, service(1));
    world.finish("task");
    assert_eq!(world.held(["wide", "late"]), [4, 0]);
}

#[test]
fn a_gang_that_needs_busy_machines_and_a_pool_reserves_the_machines() {
    let mut world = fleet(&[2]);
    world.submit_as("ann", "running", task(0, 2));
    world.run(put("pool", pool::PoolConfig { max: 1, ..config(2, 1) }));
    world.submit_as("ann", "wide", task(4, 4));
    world.pass(6);

    world.exit(world.slots("running")[0], 0);
    let rules = PlacementRules {
        constraints: vec![Constraint::TaskManager(task_manager("tm-0"))],
        ..Default::default()
    };
    world.submit_as("bob", "later", Requirement { rules, ..limited(0, 1, 86_400) });
    assert_eq!(world.held(["later"]), [0]);
    world.finish("running");
    world.pass(5);
    assert_eq!(world.held(["wide"]), [4]);
}

#[test]
fn a_reservation_of_quota_leaves_what_its_demand_will_not_need() {
    let mut world = fleet(&[20]);
    world.queue("default", |config| config.maximum.set(&Resource::Plain(0), 8_000));
    let cores = |count: u64, line| Requirement { profile: Some(profile(count * 1000, 0)), ..line };
    let total = Offer::Dynamic { total: profile(20_000, 0), slot_profile: profile(1000, 0) };
    world.join(&task_manager("large"), &pool::Template { offer: total, ..(*config(20, 0).template).clone() });
    world.submit_as("ann", "running", cores(5, task(0, 1)));
    world.submit_as("ann", "next", cores(7, task(0, 1)));
    world.pass(6);

    world.start("web", "default", 0, cores(1, line(0, 3, WorkSpec::default())));
    assert_eq!(world.held(["web"]), [1]);
    assert_eq!(world.expected("next").2, "running");
    world.finish("running");
    assert_eq!(world.held(["next", "web"]), [1, 1]);
}

#[test]
fn the_expected_start_counts_the_jobs_ahead_and_says_what_it_rests_on() {
    let mut world = fleet(&[2, 2]);
    world.teach("ann", 20);
    world.submit_as("bob", "running", limited(4, 4, 100));
    world.submit_as("bob", "first", limited(4, 4, 50));
    world.submit_as("ann", "second", task(4, 4));
    world.submit_as("bob", "third", limited(4, 4, 10));

    assert_eq!(world.expected("first"), (Some(100), Certainty::Limit, "running".to_owned()));
    assert_eq!(world.expected("second"), (Some(150), Certainty::Limit, "first running".to_owned()));
    assert_eq!(world.expected("third"), (Some(170), Certainty::Estimate, "second first running".to_owned()));
    world.submit_as("ann", "sweep", task(0, 1_000));
    world.submit_as("bob", "last", task(0, 1));
    assert_eq!(world.expected("last"), (None, Certainty::Estimate, "sweep third second first".to_owned()));
    assert_eq!(world.expected_starts(&["running", "unknown"]), BTreeMap::new());
}

#[test]
fn one_forecast_for_a_list_gives_each_job_the_start_that_it_gets_alone() {
    let mut world = fleet(&[4, 4]);
    world.add_machine(2, 2, "");
    world.start("web", "default", 0, service(2));
    world.submit_as("bob", "running", limited(8, 8, 100));

    // One job has the service in its way, one lacks other room, and the last is behind too many tasks.
    let on_gpu = WorkSpec { devices: on_gpus(1_000).devices, ..launching("sh", "") };
    let waiting = [
        ("first", limited(6, 6, 50)),
        ("whole", limited(10, 10, 10)),
        ("second", limited(0, 5, 200)),
        ("gpu", line(2, 2, on_gpu)),
        ("third", task(8, 8)),
        ("sweep", task(0, 1_000)),
        ("last", task(0, 1)),
    ];
    let ids = waiting.each_ref().map(|(id, _)| *id);
    for (id, line) in waiting {
        world.submit_as("ann", id, line);
    }

    let alone: BTreeMap<_, _> = ids.iter().flat_map(|id| world.expected_starts(&[id])).collect();
    assert_eq!(alone.len(), ids.len());
    assert_eq!(alone[&job("whole")].certainty, Certainty::Service);
    assert_eq!(world.expected_starts(&ids), alone);
}

#[test]
fn the_expected_starts_of_a_fair_queue_follow_the_shares_of_the_owners() {
    let mut world = fleet(&[2]);
    world.queue("default", |config| config.policy.ordering = JobOrdering::Fair);
    world.submit_as("ann", "long", limited(0, 1, 1_000));
    world.submit_as("bob", "short", limited(0, 1, 100));
    for (owner, id) in [("ann", "earlier"), ("eve", "later"), ("ann", "last")] {
        world.submit_as(owner, id, limited(0, 1, 10));
    }

    assert_eq!(
        ["later", "earlier", "last"].map(|id| world.expected(id).0),
        [Some(100), Some(110), Some(120)]
    );
}

#[test]
fn a_changed_time_limit_holds_for_running_and_later_tasks_and_moves_the_reservation() {
    let mut world = fleet(&[3]);
    world.submit_batch("running", "default", 0, limited(0, 1, 20));
    world.pass(1);
    world.submit_as("ann", "large", task(3, 3));
    world.pass(5);
    world.submit_as("bob", "medium", limited(0, 1, 30));
    assert_eq!(world.held(["medium"]), [0]);

    let generation = |world: &World| world.state.task_managers().values().next().unwrap().generation;
    let before = generation(&world);
    world.set_time_limit("running", Some(60)).unwrap();
    assert_ne!(generation(&world), before, "the agent does not hear of it");
    world.schedule();
    assert_eq!((world.held(["medium"]), world.expected("large").0), ([1], Some(54)));

    world.change_leader();
    world.run(Command::DeleteJob { id: job("large") });
    let first = world.slots("running")[0];
    world.pass(50);
    assert!(world.state.allocations().get(&first).unwrap().lingering.is_none());
    world.exit(first, 0);
    world.pass(3);
    let second = world.slots("running")[0];
    assert_eq!(
        world.state.allocations().get(&second).unwrap().work.as_ref().unwrap().max_duration_ms,
        Some(60_000)
    );

    // A limit that has passed stops the task.
    world.set_time_limit("running", Some(1)).unwrap();
    world.pass(1);
    assert!(world.state.grant(second).is_none_or(|grant| grant.is_stopping));
}

#[test]
fn a_new_time_limit_must_be_within_the_queues_maximum_and_needs_tasks() {
    let mut world = fleet(&[3]);
    let limits = QueueLimits { time_max_ms: Some(60_000), ..QueueLimits::default() };
    world.try_command(with_limits(change([spec("default")]), &queue("default"), limits)).unwrap();
    world.start("web", "default", 0, service(1));
    world.submit_as("ann", "ended", task(0, 1));
    world.finish("ended");
    world.submit_as("ann", "running", task(0, 1));

    for (id, seconds, cause) in [
        ("running", Some(61), "at most 1m"),
        ("running", None, "at most 1m"),
        ("running", Some(0), "at least 100ms"),
        ("web", Some(10), "no task that runs"),
        ("ended", Some(10), "has ended"),
    ] {
        let refusal = world.set_time_limit(id, seconds).unwrap_err().to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn an_urgent_job_gets_past_its_owners_sweep_and_keeps_nothing_from_other_people() {
    for preempts in [false, true] {
        let mut world = fleet(&[8]);
        let limits = QueueLimits { owner_maximum: slots(4), ..QueueLimits::default() };
        world.try_command(with_limits(change([spec("default")]), &queue("default"), limits)).unwrap();
        world.submit_as("bob", "other", task(0, 2));
        world.submit_as("ann", "sweep", task(0, 50));
        world.pass(10);
        world.put_as("ann", "urgent", "default", 10);
        world.run(crate::level_3::submit("urgent", task(3, 3), 3, 0));

        if preempts {
            world.preempt(30);
            world.pass(1);
            let victims =
                world.state.indexes().revoked().iter().map(|(_, id)| world.state.grant(*id).unwrap().job);
            assert_eq!(victims.collect::<Vec<_>>(), vec![job("sweep"); 3]);
        } else {
            for ended in 1..=3 {
                // Each of the others has now outlived the estimate a little.
                world.pass(1);
                world.exit(world.slots("sweep")[0], 0);
                world.submit_as(&format!("guest-{ended}"), &format!("guest-{ended}"), task(0, 1));
            }
            assert_eq!(world.held(["urgent", "sweep", "guest-1", "guest-2"]), [3, 1, 1, 1]);
        }
    }
}

#[test]
fn in_a_fair_queue_many_jobs_of_one_person_do_not_outweigh_one_job_of_another() {
    let mut world = fleet(&[4]);
    world.queue("default", |config| config.policy.ordering = JobOrdering::Fair);
    for number in 0..12 {
        world.submit_as("ann", &format!("ann-{number}"), task(0, 1));
    }
    world.submit_as("bob", "sweep", task(0, 10));
    assert_eq!(world.explain(&job("sweep")).missing[0].position, 1);

    for (number, bob_holds) in [1, 2, 2, 2].into_iter().enumerate() {
        world.finish(&format!("ann-{number}"));
        assert_eq!(world.held(["sweep"]), [bob_holds]);
    }
    assert_eq!(world.held(["ann-4", "ann-5", "ann-6"]), [1, 1, 0]);
}

#[test]
fn gpu_in_a_limit_counts_devices_also_in_a_queue_from_before_the_upgrade() {
    let mut two_gpus = ResourceLimit::default();
    two_gpus.set(&Resource::Extended(name("gpu")), 2);
    for (level, is_of_owner) in [(7, false), (7, true), (6, false), (6, true)] {
        let mut world = World::at(FeatureLevel(level));
        world.add_machine(8, 4, "");
        let mut tree = change([spec("default")]);
        let mut limits = QueueLimits::default();
        *(if is_of_owner { &mut limits.owner_maximum } else { &mut tree.put[0].1.maximum }) =
            two_gpus.clone();
        world.try_command(with_limits(tree, &queue("default"), limits)).unwrap();
        world.run(Command::RaiseFeatureLevel {
            level: FeatureLevel::NEWEST,
            confirmed_in: world.state.session(),
        });

        world.submit_as("ann", "halves", line(0, 8, on_gpus(500)));
        assert_eq!(world.held(["halves"]), [4], "level {level}");
    }
}

/// Many workers of four slots, all taken by single tasks, and a gang that has reserved whole workers.
fn large_fleet_with_a_waiting_gang(members: u32) -> World {
    let mut world = fleet(&[4; 80]);
    for number in 0..80 {
        let constraints = vec![Constraint::TaskManager(task_manager(&format!("tm-{number}")))];
        let rules = PlacementRules { constraints, ..Default::default() };
        world.submit_as(
            "bob",
            &format!("running-{number}"),
            Requirement { rules, ..limited(0, 4, 1_000 + number) },
        );
    }

    // Without any free worker, the gang would not be tried. This one has no launcher.
    world.run(crate::pools::registration(&task_manager("idle"), &config(4, 0).template));
    let whole = Requirement { profile: Some(profile(4_000, 0)), ..limited(members, members, 10) };
    world.submit_as("ann", "gang", whole);

    // The reservation binds after its delay. An end then makes the gang plan again.
    world.pass(10);
    world.exit(slots_on(&world, "tm-0")[0], 0);
    world.schedule();
    world
}

fn slots_on(world: &World, id: &str) -> Vec<AllocationId> {
    world.state.task_managers().get(&task_manager(id)).unwrap().slots.allocations().copied().collect()
}

#[test]
fn a_costly_reservation_outlasts_the_ends_that_do_not_help_it_for_a_moment() {
    let mut world = large_fleet_with_a_waiting_gang(1);
    world.exit(slots_on(&world, "tm-7")[0], 0);
    world.schedule();

    let now = world.state.now();
    assert!(
        world.scheduler.wake_at().is_some_and(|at| now < at && at <= now.after(1_000)),
        "no plan was kept"
    );
    world.pass(1);
    assert!(world.scheduler.wake_at().is_none_or(|at| at > world.state.now().after(1_000)));
}

#[test]
fn a_gang_gets_all_room_that_is_freed_for_it_while_its_reservation_is_kept() {
    let mut world = large_fleet_with_a_waiting_gang(3);
    let whole = Requirement { profile: Some(profile(4_000, 0)), ..limited(0, 3, 5_000) };
    world.submit_as("eve", "behind", whole);

    // No time passes, and the plan has expected other workers.
    for id in ["tm-41", "tm-57", "tm-73"] {
        for slot in slots_on(&world, id) {
            world.exit(slot, 0);
            world.schedule();
        }
    }
    assert_eq!(world.held(["gang", "behind"]), [3, 0]);
}
