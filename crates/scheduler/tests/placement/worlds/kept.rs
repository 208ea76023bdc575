//! Machines and pools that are kept for queues.

use std::sync::Arc;

use slotkeeper_state::pool::{PoolConfig, Template};

use super::world::World;
use crate::pools::{config, put};
use crate::support::*;

fn kept_for(name: &str) -> Template {
    Template { queues: [queue(name)].into(), ..Template::clone(&config(2, 0).template) }
}

fn teams() -> World {
    let mut world = World::new();
    ["org", "a", "b"].into_iter().for_each(|name| world.queue(name, |_| ()));
    world
}

#[test]
fn a_pool_starts_a_worker_only_when_the_queue_has_moved_below_its_own() {
    let mut world = teams();
    world.join(&task_manager("of-b"), &kept_for("b"));
    world.run(put("pool", PoolConfig { template: Arc::new(kept_for("org")), ..config(2, 1) }));
    world.start("job", "a", 0, requirement("w", 1, 1));
    world.pass(10);
    assert_eq!((world.held(["job"]), world.state.pools().last_worker()), ([0], 0));
    assert!(world.why("job").contains("kept for other queues than `a`"), "{}", world.why("job"));
    world.queue("a", |config| config.policy.parent = Some(queue("org")));
    world.pass(10);
    world.start("other", "default", 0, requirement("w", 1, 1));
    assert_eq!((world.held(["job", "other"]), world.state.pools().last_worker()), ([1, 0], 1));
}

#[test]
fn each_team_reserves_its_own_machine_for_its_gang() {
    let mut world = teams();
    ["a", "b"].into_iter().for_each(|team| world.join(&task_manager(team), &kept_for(team)));
    for (kind, slots) in [("first", 1), ("gang", 2), ("late", 1)] {
        for team in ["a", "b"] {
            world.start(&format!("{kind}-{team}"), team, 0, requirement("w", slots, slots));
        }
        world.pass(12);
    }
    assert_eq!(world.held(["first-a", "first-b", "late-a", "late-b"]), [1, 1, 0, 0]);
}
