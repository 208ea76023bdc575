//! Seeded worlds that mix all features. `SLOTKEEPER_WORLDS` sets their number, and `SLOTKEEPER_SEED` replays
//! one.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use slotkeeper_state::pool::{PoolConfig, Template};
use slotkeeper_state::*;
use slotkeeper_state::{BatchAction, Command};
use slotkeeper_testkit::counts::{count_from, is_thorough};

use super::oracle::judge;
use super::world::World;
use crate::level_2::*;
use crate::pools::{config, put};
use crate::start_rules;
use crate::support::*;

const CPU: Resource = Resource::Plain(0);
const GRACE_SECONDS: u64 = 2;
/// Longer than every timer of these worlds that leads to a decision, but for `reservation_timeout`.
const QUIET_SECONDS: u64 = 10;

fn zone(random: &mut StdRng) -> String {
    (*["x", "y"].choose(random).unwrap()).to_owned()
}

fn machine(random: &mut StdRng) -> Template {
    let (cores, gpus) = (random.random_range(2..=6), *[0, 0, 1, 2].choose(random).unwrap());
    let offer = Offer::Dynamic { total: profile(u64::from(cores) * 1000, 0), slot_profile: profile(1000, 0) };
    Template {
        offer,
        slots: cores,
        labels: [(name("zone"), zone(random))].into(),
        devices: (0..gpus).map(gpu).collect(),
        queues: ["p", "a", "b", "c"].into_iter().filter(|_| random.random_bool(0.1)).map(queue).collect(),
    }
}

fn queues(random: &mut StdRng) -> Command {
    let put = ["p", "a", "b", "c"].map(|name| {
        let mut config = QueueConfig::default();
        config.policy.parent = matches!(name, "a" | "b").then(|| QueueName::new("p").unwrap());
        if name != "p" && random.random_bool(0.6) {
            config.policy.guaranteed.set(&CPU, random.random_range(1..=4) * 1000);
            if name == "c" && random.random_bool(0.3) {
                config.policy.lending_limit.set(&CPU, 0);
            }
        }
        if random.random_bool(0.2) {
            config.maximum.set(&CPU, random.random_range(if name == "p" { 8..=10 } else { 4..=8 }) * 1000);
        }
        if random.random_bool(0.2) {
            config.policy.ordering = JobOrdering::Fair;
        }
        (QueueName::new(name).unwrap(), config)
    });
    Command::ChangeQueues(QueueChange { put: put.into_iter().collect(), delete: Vec::new(), force: false })
}

fn line(random: &mut StdRng, line_name: &str) -> Requirement {
    let desired = random.random_range(1..=3);
    let mut line = requirement(line_name, *[0, 1, desired, desired].choose(random).unwrap(), desired);
    line.profile = Some(profile(random.random_range(1..=3) * 1000, 0));
    let work = if random.random_bool(0.2) { on_gpus(1000) } else { WorkSpec::default() };
    line.work = Some(Arc::new(WorkSpec { exclusive: random.random_bool(0.1), ..work }));
    line.rules.constraints.extend(match random.random_range(0..6) {
        0 => Some(Constraint::Label {
            label: name("zone"),
            operator: LabelOperator::Equal,
            values: vec![zone(random)],
        }),
        1 => Some(Constraint::SpreadBy { label: name("zone"), per_value_max: random.random_range(1..=2) }),
        _ => None,
    });
    line
}

fn build(random: &mut StdRng) -> World {
    let mut world = World::new();
    world.run(queues(random));
    if random.random_bool(0.6) {
        world.preempt(GRACE_SECONDS);
    }
    let pools = random.random_range(0..=2);
    for number in 0..pools {
        let cost = random.random_range(0..3);
        world.run(put(
            &format!("pool-{number}"),
            PoolConfig {
                template: Arc::new(machine(random)),
                max: random.random_range(1..=2),
                idle_timeout_ms: 3_000,
                ..config(1, cost)
            },
        ));
    }
    for number in 0..random.random_range(2 - pools..=4 - pools) {
        world.join(&task_manager(&format!("tm-{number}")), &machine(random));
    }
    if world.state.revision().0.is_multiple_of(2) {
        world
            .try_command(Command::ChangeSettings(SettingsPatch {
                usage_half_life_ms: Some(20_000),
                ..SettingsPatch::default()
            }))
            .unwrap();
    }
    world
}

/// Returns false if no user or fault has changed the state.
fn disturb(world: &mut World, random: &mut StdRng, step: usize, crashed: &mut BTreeSet<JobId>) -> bool {
    let state = world.state.clone();
    let (slot, host) =
        (state.allocations().iter().choose(random), state.task_managers().keys().choose(random));
    match (random.random_range(0..12), slot, host) {
        (0 | 1, ..) => {
            world.change_leader();
            return false;
        }
        (2, Some((_, slot)), _) => world.run(Command::DeleteJob { id: slot.job.clone() }),
        (3, _, Some(id)) => world.run(Command::Drain { id: id.clone(), deadline_ms: Some(2_000) }),
        (4..=7, Some((id, slot)), _) if slot.task.is_some() => world.exit(*id, random.random_range(0..2)),
        (4 | 5, Some((id, slot)), _) if crashed.insert(slot.job.clone()) => {
            let (since, held) =
                (world.history.len(), |state: &State| state.jobs().get(&slot.job).unwrap().usage.slots);
            world.crash(*id);
            if random.random_bool(0.3) {
                world.change_leader();
            }
            world.pass(1);
            let job = state.jobs().get(&slot.job).unwrap();
            // Other ends, an incomplete gang, a drain or a lending limit may rightly keep the slot from
            // returning.
            let is_calm = world.history[since..]
                .iter()
                .filter(|(_, event)| matches!(event, Event::AllocationEnded { .. }))
                .count()
                == 1
                && state.indexes().revoked().is_empty()
                && job.requirements.values().all(|line| line.below_minimum() == 0)
                && state.task_managers().get(&slot.task_manager).unwrap().is_accepting()
                && state.queues().values().all(|queue| queue.policy.lending_limit.is_empty());
            assert!(
                !is_calm || held(&world.state) >= held(&state),
                "{} has lost the room of its crashed process",
                slot.job
            );
        }
        (10 | 11, ..) => world.submit_batch(
            &format!("batch-{step}"),
            ["a", "b", "c"].choose(random).unwrap(),
            random.random_range(0..3),
            line(random, "l"),
        ),
        _ => {
            let lines = ["l", "m"][..if random.random_bool(0.25) { 2 } else { 1 }]
                .iter()
                .map(|name| line(random, name))
                .collect();
            world.declare(
                &format!("job-{step}"),
                ["a", "b", "c"].choose(random).unwrap(),
                random.random_range(0..3),
                lines,
            );
        }
    }
    true
}

/// Submits a batch with conditions, ends one, or changes one.
fn act_as_owner(world: &mut World, random: &mut StdRng, step: usize) {
    let state = world.state.clone();
    let batches = start_rules::batches(&state);
    match (random.random_range(0..4), batches.choose(random).copied().cloned()) {
        (0, Some(job)) => world.run(crate::level_3::batch_action(job.as_str(), BatchAction::Cancel)),
        (1, Some(job)) => {
            let control = start_rules::random_control(|| random.random_range(0..180));
            // A gang, for one, refuses some of them.
            let _ = world.try_command(Command::ControlBatch { job, control });
        }
        _ => {
            let options = start_rules::random_options(|| random.random_range(0..60), &batches);
            let queue = ["a", "b", "c"].choose(random).unwrap();
            world.submit_with(&format!("later-{step}"), queue, line(random, "l"), options);
        }
    }
}

/// The number of victims, each of which must have led to a grant unless the world was disturbed meanwhile.
fn check_victims(world: &World, disturbances: &[LogicalTime]) -> usize {
    let mut victims = 0;
    for (index, (at, event)) in world.history.iter().enumerate() {
        let Event::AllocationEnded { id, reason: EndReason::Revoked(notice), .. } = event else { continue };
        let until = at.after(2_000 * GRACE_SECONDS);
        let mut soon = world.history[index..].iter().take_while(|(then, _)| *then <= until);
        let is_used = soon.any(
            |(_, event)| matches!(event, Event::AllocationGranted { job, .. } if *job == notice.for_job),
        );
        assert!(
            is_used || disturbances.iter().any(|then| then.after(1_000) >= *at && *then <= until),
            "{id} ended in vain at {} for {}",
            at.0,
            notice.for_job
        );
        victims += 1;
    }
    victims
}

/// Returns what the world has shown.
fn play(seed: u64) -> Vec<&'static str> {
    let random = &mut StdRng::seed_from_u64(seed);
    let (mut world, mut disturbances, mut crashed) = (build(random), Vec::new(), BTreeSet::new());
    if seed % 2 == 1 {
        world.search_beside();
    }
    for step in 0..random.random_range(2..=12) {
        let now = world.state.now();
        disturbances.extend(disturb(&mut world, random, step, &mut crashed).then_some(now));
        if seed % 3 == 2 {
            act_as_owner(&mut world, random, step);
            disturbances.push(world.state.now());
        }
        world.pass(*[0, 1, 2, 6].choose(random).unwrap());
    }
    let rests = (0..12).any(|_| {
        let known = world.history.len();
        world.pass(QUIET_SECONDS);
        world.history.len() == known
    });
    assert!(rests, "workers or victims come and go for ever");
    let state = world.state.clone();
    let causes = judge(&state, |id| world.explain(id));
    let is_idle =
        |id: &TaskManagerId| state.task_managers().get(id).is_none_or(|known| known.slots.is_empty());
    assert!(!state.pools().workers().keys().any(is_idle), "an idle worker stays");
    let shown = [
        ("victims", check_victims(&world, &disturbances) > 0),
        ("workers", state.pools().last_worker() > 0),
        ("late starts", world.starts.late_starts > 0),
    ];
    causes
        .into_iter()
        .map(|cause| cause.code())
        .chain(shown.into_iter().filter_map(|(what, is_shown)| is_shown.then_some(what)))
        .collect()
}

#[test]
fn every_world_comes_to_rest_with_all_promises_kept() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    if let Some(seed) = number("SLOTKEEPER_SEED") {
        return drop(play(seed));
    }
    let (mut shown, mut failed) = (BTreeSet::new(), Vec::new());
    // Few worlds come to rest with a demand that waits only for a reservation. One of the last ten does.
    for seed in (0..count_from("SLOTKEEPER_WORLDS", 30, 300)).chain(120..130) {
        match std::panic::catch_unwind(|| play(seed)) {
            Ok(cases) => shown.extend(cases),
            Err(_) => {
                println!("SLOTKEEPER_SEED={seed} has failed");
                failed.push(seed);
            }
        }
    }
    assert!(failed.is_empty(), "{} worlds have failed: {failed:?}", failed.len());

    let mut cases = BTreeSet::from([
        "late starts",
        "never_fits",
        "no_capacity",
        "queue_limit",
        "reserved",
        "victims",
        "workers",
    ]);
    // It is too rare for the worlds of a quick run.
    if is_thorough() || shown.contains("gang") {
        cases.insert("gang");
    }
    assert_eq!(shown, cases);
}
