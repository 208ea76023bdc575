//! Services keep their endpoints through updates, failures and changes of the leader.

use std::collections::BTreeSet;

use slotkeeper_state::pool::PoolConfig;
use slotkeeper_state::*;
use slotkeeper_testkit::counts::count_from;
use slotkeeper_testkit::draw::Draw;
use slotkeeper_testkit::services::{check, replicas, submit_service};

use super::shorthand::fleet;
use super::world::World;
use crate::pools::{config, put};
use crate::support::*;

impl World {
    fn service(&self) -> &RequirementState {
        self.state.jobs().get(&job("web")).unwrap().service_line().unwrap()
    }

    fn deploy(&mut self, version: &str, desired: u32) {
        self.run(submit_service("web", replicas("sh", version, desired)));
    }

    fn version_of(&self, id: AllocationId) -> String {
        let work = self.state.allocations().get(&id).unwrap().work.as_ref();
        work.unwrap().launch.as_ref().unwrap().args.concat()
    }

    fn ready(&self) -> Vec<AllocationId> {
        let ready = self.service().standings(&self.state).filter(|(.., standing)| standing.is_ready());
        ready.map(|(id, ..)| id).collect()
    }

    fn ready_versions(&self) -> Vec<String> {
        self.ready().into_iter().map(|id| self.version_of(id)).collect()
    }

    fn report(&mut self, id: AllocationId, problem: Option<&str>, is_overdue: bool) {
        if let Some(command) = check(&self.state, id, problem, is_overdue) {
            self.run(command);
        }
    }

    /// Each starting replica does what its version says. Returns the fewest that were ready.
    fn serve(&mut self, seconds: u64) -> usize {
        let mut fewest = usize::MAX;
        for _ in 0..seconds {
            self.pass(1);
            fewest = fewest.min(self.ready().len());
            let starting =
                self.service().standings(&self.state).filter(|found| found.2 == Standing::Starting);
            for id in starting.map(|(id, ..)| id).collect::<Vec<_>>() {
                match self.state.allocations().contains_key(&id).then(|| self.version_of(id)).as_deref() {
                    Some("crashes") => self.crash(id),
                    Some("answers 500") => self.report(id, Some("status 500"), true),
                    Some("loads") | None => {}
                    Some(_) => self.report(id, None, false),
                }
            }
        }
        fewest
    }

    fn trouble(&self) -> Option<Trouble<'_>> {
        self.service().trouble(self.state.now())
    }
}

fn serving(slots: &[u32]) -> World {
    let mut world = fleet(slots);
    world.deploy("v1", 3);
    world.serve(2);
    assert_eq!(world.ready_versions(), ["v1"; 3]);
    world
}

#[test]
fn replicas_prefer_different_machines_also_after_an_update() {
    let mut world = serving(&[8, 8, 8]);
    assert_eq!(world.hosts("web").into_iter().collect::<BTreeSet<_>>().len(), 3);

    world.deploy("v2", 3);
    assert_eq!(world.serve(5), 3);
    world.change_leader();
    assert_eq!(world.serve(15), 3);
    assert_eq!(world.ready_versions(), ["v2"; 3]);
    assert_eq!(world.hosts("web").into_iter().collect::<BTreeSet<_>>().len(), 3);
}

#[test]
fn the_healthy_time_counts_from_the_first_passed_check() {
    let mut world = serving(&[8]);
    let old = world.ready();
    world.deploy("loads", 3);
    world.serve(30);
    assert_eq!(world.ready(), old);

    world.report(world.slots("web")[3], None, false);
    world.pass(1);
    assert_eq!(world.ready().len(), 4);
    world.pass(2);
    assert_eq!(world.ready_versions(), ["v1", "v1", "loads"]);
}

#[test]
fn a_version_that_crashes_or_never_becomes_ready_is_rolled_back_and_reported_once() {
    for version in ["crashes", "answers 500"] {
        let mut world = serving(&[8]);
        let old = world.slots("web");
        world.deploy(version, 3);
        assert_eq!(world.serve(20), 3);

        assert_eq!(world.slots("web"), old);
        assert!(matches!(world.trouble(), Some(Trouble::RolledBack { version: 2, .. })));
        assert_eq!(world.state.outbox().pending.len(), 1);
        world.deploy("v1", 3);
        assert_eq!((world.trouble(), world.slots("web")), (None, old));
    }
}

#[test]
fn during_an_update_a_lost_replica_returns_as_the_last_good_version() {
    let mut world = serving(&[8]);
    world.deploy("loads", 3);
    world.serve(2);
    let replacement = world.slots("web")[3];
    world.ready().into_iter().for_each(|id| world.crash(id));
    world.serve(4);
    assert_eq!((world.ready_versions(), world.trouble()), (vec!["v1".to_owned(); 3], None));

    world.report(replacement, None, false);
    world.serve(3);
    assert_eq!(world.ready_versions(), ["loads", "v1", "v1"]);
}

#[test]
fn a_hung_replica_is_replaced_and_the_replacement_counts_the_restart() {
    let mut world = serving(&[3]);
    let hung = world.ready()[0];
    world.report(hung, Some("no answer"), false);
    assert_eq!(world.ready().len(), 2);

    world.serve(8);
    assert!(world.ready().len() == 3 && !world.slots("web").contains(&hung));
    let newest = world.state.allocations().get(&world.ready()[2]).unwrap();
    assert_eq!(newest.replica.as_ref().unwrap().history.restarts, 1);
}

#[test]
fn during_an_update_hung_replicas_restart_in_turn_as_the_last_good_version() {
    let mut world = serving(&[8]);
    world.deploy("loads", 3);
    world.serve(2);
    let hung = world.ready();
    hung.iter().for_each(|id| world.report(*id, Some("no answer"), false));
    world.pass(10);
    assert_eq!(world.slots("web").iter().filter(|id| hung.contains(id)).count(), 2);

    world.serve(10);
    assert_eq!(world.ready_versions(), ["v1"; 3]);
}

#[test]
fn when_all_checks_fail_at_once_the_replicas_stay_and_return() {
    let mut world = serving(&[8]);
    let all = world.ready();
    all.iter().for_each(|id| world.report(*id, Some("the database is down"), false));
    world.pass(60);
    assert_eq!((&world.slots("web")[..3], world.slots("web").len()), (&all[..], 4));

    all.iter().for_each(|id| world.report(*id, None, false));
    assert_eq!(world.ready(), all);
}

#[test]
fn each_replica_has_its_own_backoff_and_a_crash_loop_ends_by_itself() {
    let mut world = serving(&[8]);
    for backoff in [1, 2, 4] {
        world.crash(world.slots("web")[2]);
        world.serve(backoff + 1);
    }
    world.crash(world.slots("web")[2]);
    assert!(matches!(world.trouble(), Some(Trouble::CrashLoop(_))));

    world.crash(world.slots("web")[0]);
    world.change_leader();
    world.serve(3);
    assert_eq!(world.ready().len(), 2);
    world.serve(80);
    assert_eq!((world.ready().len(), world.trouble()), (3, None));
}

/// The last of three replicas has crashed so often in a row, and is ready again.
fn after_crashes(count: u32) -> World {
    let mut world = serving(&[8]);
    for earlier in 0..count {
        world.crash(world.slots("web")[2]);
        world.serve((1 << earlier) + 1);
    }
    assert_eq!(world.ready().len(), 3);
    world
}

#[test]
fn a_crash_of_an_old_replica_does_not_count_against_the_version_that_replaces_it() {
    for count in [3, 4] {
        let mut world = after_crashes(count);
        world.deploy("v2", 3);
        world.crash(world.ready()[2]);
        world.serve(20);
        assert_eq!((world.ready_versions(), world.trouble()), (vec!["v2".to_owned(); 3], None), "{count}");
    }
}

#[test]
fn a_version_is_not_good_because_replicas_of_an_earlier_one_serve() {
    let mut world = after_crashes(4);
    world.deploy("loads", 3);
    world.serve(2);
    world.deploy("v3", 3);
    assert_eq!(world.service().rollout.as_ref().unwrap().good, None);
}

#[test]
fn a_rollback_to_an_equal_version_leaves_no_pending_slot_of_a_move() {
    let mut world = serving(&[8]);
    world.deploy("v1", 0);
    world.deploy("loads", 2);
    world.deploy("v1", 2);
    world.serve(3);
    let moving = world.service().moves.under_way[0].clone();
    assert!(moving.replacement.is_some());

    world.crash(moving.old);
    world.run(Command::Service(ServiceCommand::RollBack(job("web"))));
    world.serve(15);
    assert_eq!(world.ready_versions(), ["v1"; 2]);
    assert!(world.state.indexes().pending().is_empty());
}

#[test]
fn scaling_down_ends_the_replicas_that_take_no_requests_and_an_equal_file_keeps_the_number() {
    let mut world = serving(&[8]);
    let all = world.ready();
    world.report(all[0], Some("no answer"), false);
    world.run(Command::Service(ServiceCommand::Scale(job("web"), 2)));
    world.deploy("v1", 3);
    world.serve(5);
    assert_eq!(world.slots("web"), all[1..]);
}

#[test]
fn a_restart_and_a_rollback_replace_the_replicas_in_turn() {
    let mut world = serving(&[8]);
    world.deploy("v2", 3);
    world.serve(15);

    let old = world.ready();
    world.run(Command::Service(ServiceCommand::Restart(job("web"))));
    assert_eq!(world.serve(15), 3);
    assert!(world.slots("web").iter().all(|id| !old.contains(id)));

    world.run(Command::Service(ServiceCommand::RollBack(job("web"))));
    assert_eq!(world.serve(15), 3);
    assert_eq!(world.ready_versions(), ["v1"; 3]);
    world.deploy("v3", 3);
    assert_eq!(world.service().rollout.as_ref().unwrap().version, 3);
}

#[test]
fn a_smaller_size_replaces_the_replicas() {
    let mut world = fleet(&[8]);
    let sizes = [1_000, 500].map(|millis| {
        world.run(submit_service(
            "web",
            Requirement { profile: Some(profile(millis, 0)), ..replicas("sh", "v1", 1) },
        ));
        world.serve(8);
        world.state.jobs().get(&job("web")).unwrap().usage.profile.clone()
    });
    assert_eq!(sizes, [profile(1_000, 0), profile(500, 0)]);
}

#[test]
fn a_pool_starts_the_workers_of_a_service() {
    let mut world = World::new();
    world.run(put("pool", PoolConfig { idle_timeout_ms: 0, ..config(1, 0) }));
    world.deploy("v1", 3);
    world.serve(10);
    world.deploy("v2", 3);
    assert_eq!(world.serve(30), 3);
    assert_eq!(world.ready_versions(), ["v2"; 3]);
}

fn disturb(world: &mut World, draw: &mut Draw) {
    let slots = world.slots("web");
    let slot = (!slots.is_empty()).then(|| *draw.one_of(&slots));
    let desired = u32::from(draw.byte() % 5);
    match (draw.index(10), slot) {
        (0 | 1, _) => world.deploy(draw.one_of(&["v1", "v2", "loads", "crashes", "answers 500"]), desired),
        (2, _) => world.run(Command::Service(ServiceCommand::Scale(job("web"), desired))),
        (3, _) => world.run(Command::Service(ServiceCommand::Restart(job("web")))),
        (4, _) => drop(world.try_run(Command::Service(ServiceCommand::RollBack(job("web"))))),
        (5, _) => world.change_leader(),
        (6, Some(slot)) => world.exit(slot, draw.percent(80).into()),
        (7, Some(slot)) => world.report(slot, Some("no answer"), draw.percent(30)),
        (8, Some(slot)) => {
            let id = world.state.allocations().get(&slot).unwrap().task_manager.clone();
            world.run(Command::Drain { id: id.clone(), deadline_ms: Some(draw.within(0..=2_000)) });
            world.serve(3);
            world.run(Command::Uncordon { id });
        }
        _ => {}
    }
}

#[test]
fn after_any_history_a_sound_version_comes_to_serve() {
    for seed in 0..count_from("SLOTKEEPER_WORLDS", 100, 3_000) {
        let mut draw = Draw::new(seed);
        let mut world = serving(draw.one_of(&[&[2, 2][..], &[3, 3, 3]]));
        for _ in 0..20 {
            disturb(&mut world, &mut draw);
            world.serve(draw.within(0..=4));
        }

        world.deploy("last", 4);
        world.run(Command::Service(ServiceCommand::Scale(job("web"), 4)));
        world.serve(40);
        assert_eq!(world.ready_versions(), ["last"; 4], "seed {seed}: {:?}", world.service());
        assert_eq!((world.slots("web").len(), world.trouble()), (4, None), "seed {seed}");
        assert_eq!(world.service().rollout.as_ref().unwrap().good, None, "seed {seed}");
    }
}
