//! Batches that wait for others, and their owners' changes.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use slotkeeper_state::codec::{at_level, decode, encode};
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::world::World;
use crate::level_3::{batch_action, submit};
use crate::start_rules;
use crate::support::*;

fn world_with(slots: u32) -> World {
    let mut world = World::new();
    world.run(register("tm", "session", Offer::Static { slots, slot_profile: ResourceProfile::default() }));
    world
}

fn after(other: &str, awaits: AwaitedEnd) -> BatchOptions {
    BatchOptions { after: vec![Dependency { job: job(other), awaits }], ..BatchOptions::default() }
}

fn array(indexes: &[u32]) -> BatchOptions {
    let array = TaskArray::new(&indexes.iter().copied().collect());
    BatchOptions { array: Some(array), ..BatchOptions::default() }
}

impl World {
    /// Two tasks run at a time, without retries.
    fn try_submit(&mut self, id: &str, tasks: u32, options: BatchOptions) -> Result<Reply, Rejection> {
        self.declare(id, "default", 0, Vec::new());
        let command = submit(id, requirement("tasks", 0, tasks.min(2)), tasks, 0);
        self.try_command(with_options(command, options.into()))
    }

    fn control(&mut self, id: &str, control: BatchControl) -> Result<Reply, Rejection> {
        self.try_command(Command::ControlBatch { job: job(id), control })
    }

    fn batch_of(&self, id: &str) -> &BatchJob {
        self.state.jobs().get(&job(id)).unwrap().batch.as_ref().unwrap()
    }

    /// Lets every task that can start exit, with 1 if it is among `failing`. Returns them in order.
    fn run_tasks(&mut self, failing: &[&str]) -> Vec<String> {
        let mut ran = Vec::new();
        for _ in 0..100 {
            self.pass(1);
            let Some((id, slot)) = self.state.allocations().iter().next() else { return ran };
            ran.push(format!("{}/{}", slot.job, slot.task.as_ref().unwrap().index));
            self.exit(*id, i32::from(failing.contains(&ran[ran.len() - 1].as_str())));
        }
        panic!("the tasks do not end: {ran:?}");
    }
}

#[test]
fn a_retry_runs_only_the_failed_tasks_and_lets_the_chain_go_on() {
    let mut world = world_with(4);
    world.try_submit("a", 3, array(&[1, 5, 200])).unwrap();
    world.try_submit("b", 1, after("a", AwaitedEnd::Success)).unwrap();
    world.try_submit("c", 1, after("b", AwaitedEnd::Success)).unwrap();
    world.try_submit("always", 1, after("a", AwaitedEnd::Any)).unwrap();
    world.try_submit("alarm", 1, after("a", AwaitedEnd::Failure)).unwrap();
    assert_eq!(world.run_tasks(&["a/5"]), ["a/1", "a/5", "a/200", "always/0", "alarm/0"]);
    assert_eq!(world.batch_of("b").phase(), BatchPhase::Waiting);
    assert!(world.control("a", BatchControl::Retry(Some(1))).is_err(), "it has succeeded");
    assert!(world.control("a", BatchControl::Retry(Some(2))).is_err(), "there is no such task");
    world.change_leader();
    world.control("a", BatchControl::Retry(None)).unwrap();
    world.control("a", BatchControl::Retry(None)).unwrap();
    assert_eq!(world.run_tasks(&[]), ["a/5", "b/0", "c/0"]);
    assert_eq!((world.batch_of("a").phase(), world.batch_of("a").succeeded), (BatchPhase::Succeeded, 3));
}

#[test]
fn a_batch_whose_condition_can_never_hold_is_cancelled() {
    let mut world = world_with(4);
    world.try_submit("good", 1, BatchOptions::default()).unwrap();
    world.try_submit("bad", 1, BatchOptions::default()).unwrap();
    world.try_submit("alarm", 1, after("good", AwaitedEnd::Failure)).unwrap();
    world.try_submit("report", 1, after("bad", AwaitedEnd::Success)).unwrap();
    world.try_submit("mail", 1, after("report", AwaitedEnd::Success)).unwrap();
    world.try_submit("last", 1, after("mail", AwaitedEnd::Failure)).unwrap();
    world.try_submit("held", 1, BatchOptions { hold: true, ..after("good", AwaitedEnd::Success) }).unwrap();
    assert_eq!(world.run_tasks(&["bad/0"]), ["good/0", "bad/0"]);
    world.run(Command::DeleteJob { id: job("bad") });
    world.run(Command::DeleteJob { id: job("good") });
    world.try_submit("late", 1, after("report", AwaitedEnd::Success)).unwrap();
    for id in ["alarm", "report", "mail", "last", "late"] {
        assert_eq!(world.batch_of(id).phase(), BatchPhase::Cancelled);
        assert!(world.control(id, BatchControl::Retry(None)).is_err());
    }
    world.control("held", BatchControl::Resume).unwrap();
    assert_eq!(world.run_tasks(&[]), ["held/0"], "a success counts after its job is deleted");
}

#[test]
fn an_unknown_job_and_a_circle_are_refused() {
    let mut world = world_with(1);
    assert!(matches!(
        world.try_submit("a", 1, after("typo", AwaitedEnd::Any)),
        Err(Rejection::UnknownJob(_))
    ));
    let refusal = world.try_submit("b", 1, after("b", AwaitedEnd::Any)).unwrap_err().to_string();
    assert!(refusal.contains("circle"), "{refusal}");
    let refusal = world.try_submit("c", 1, after("b", AwaitedEnd::Any)).unwrap_err().to_string();
    assert!(refusal.contains("has no batch"), "{refusal}");
}

#[test]
fn a_batch_stops_at_its_limit_of_failures_and_a_retry_runs_the_rest() {
    let mut world = world_with(1);
    world.try_submit("a", 4, BatchOptions { max_failures: Some(2), ..BatchOptions::default() }).unwrap();
    assert_eq!(world.run_tasks(&["a/0", "a/2"]), ["a/0", "a/1", "a/2"]);
    assert_eq!(world.batch_of("a").phase(), BatchPhase::Failed);
    world.control("a", BatchControl::Retry(None)).unwrap();
    assert_eq!(world.run_tasks(&[]), ["a/0", "a/2", "a/3"]);
}

#[test]
fn a_batch_with_a_cancelled_task_has_not_succeeded() {
    let mut world = world_with(1);
    world.try_submit("a", 4, BatchOptions::default()).unwrap();
    world.try_submit("b", 1, after("a", AwaitedEnd::Success)).unwrap();
    world.pass(1);
    world.control("a", BatchControl::CancelTask(0)).unwrap();
    world.control("a", BatchControl::CancelTask(2)).unwrap();
    assert_eq!(world.run_tasks(&[]), ["a/1", "a/3"]);
    assert_eq!(world.batch_of("a").phase(), BatchPhase::Cancelled);
    world.control("a", BatchControl::Retry(Some(2))).unwrap();
    assert_eq!(world.run_tasks(&[]), ["a/2"]);
    world.control("a", BatchControl::Retry(None)).unwrap();
    assert_eq!(world.run_tasks(&[]), ["a/0", "b/0"]);
}

#[test]
fn a_long_chain_of_jobs_costs_the_scheduler_nothing_while_it_waits() {
    let tries = [2, by_tier(500, 10_000)].map(|length| {
        let mut world = world_with(4);
        world.starts.is_off = true;
        world.try_submit("0", 1, BatchOptions::default()).unwrap();
        for link in 1..length {
            let options = after(&(link - 1).to_string(), AwaitedEnd::Success);
            world.try_submit(&link.to_string(), 1, options).unwrap();
        }
        world.change_leader();
        let first = world.schedule();
        let running = *world.state.allocations().keys().next().unwrap();
        world.exit(running, 0);
        let second = world.schedule();
        assert_eq!(world.batch_of("1").phase(), BatchPhase::Running);
        world.run(Command::DeleteJob { id: job("1") });
        assert_eq!(world.state.violations(), []);
        (first, second)
    });
    assert_eq!(tries[0], tries[1]);
}

#[test]
fn a_retry_in_a_running_batch_resizes_only_its_own_tasks() {
    let mut world = World::new();
    world.run(register("tm", "session", Offer::Static { slots: 2, slot_profile: profile(1000, 1024) }));
    world.try_submit("a", 5, BatchOptions::default()).unwrap();
    world.pass(1);
    world.exit(world.slots("a")[0], 1);
    world.control("a", BatchControl::CancelTask(3)).unwrap();

    let change = TaskOverride { memory_bytes: Some(512), ..TaskOverride::default() };
    world.try_command(start_rules::retry_with(&job("a"), &[], change)).unwrap();
    world.change_leader();
    let mut starts = Vec::new();
    for _ in 0..4 {
        let line = world.state.jobs().get(&job("a")).unwrap().requirements.values().next().unwrap();
        let wanted = line.requirement.profile.clone();
        world.pass(1);
        let newest = *world.slots("a").last().unwrap();
        starts.push((world.state.allocations().get(&newest).unwrap().task.as_ref().unwrap().index, wanted));
        world.exit(newest, 0);
    }
    let resized = Some(profile(1000, 512));
    assert_eq!(starts, [(0, resized.clone()), (2, None), (3, resized), (4, None)]);
}

fn disturb(world: &mut World, random: &mut StdRng, step: usize) {
    let state = world.state.clone();
    let batches = start_rules::batches(&state);
    let slot = state.allocations().iter().choose(random).map(|(id, _)| *id);
    match (random.random_range(0..20), batches.choose(random), slot) {
        (0..=7, _, Some(slot)) => world.exit(slot, i32::from(random.random_bool(0.3))),
        (8..=13, Some(id), _) => {
            let control = start_rules::random_control(|| random.random_range(0..180));
            if world.control(id.as_str(), control).is_err() {
                assert_eq!(difference(&state, &world.state), None, "{control:?} was refused");
            }
        }
        (14, Some(id), _) => drop(world.try_run(batch_action(id.as_str(), BatchAction::Cancel))),
        (16 | 17, Some(id), _) => {
            let retry = start_rules::random_retry(id, || random.random_range(0..180));
            if world.try_command(retry).is_err() {
                assert_eq!(difference(&state, &world.state), None, "a retry was refused");
            }
        }
        (15, ..) => world.change_leader(),
        _ if batches.len() < 5 => {
            let indexes: BTreeSet<u32> = (0..4).map(|_| random.random_range(0..7)).collect();
            let mut options = start_rules::random_options(|| random.random_range(0..60), &batches);
            let id = format!("job-{step}");
            if random.random_bool(0.25) {
                return world.submit_with(&id, "default", requirement("tasks", 2, 2), options);
            }
            options.array = Some(TaskArray::new(&indexes));
            world.try_submit(&id, u32::try_from(indexes.len()).unwrap(), options).unwrap();
        }
        _ => {}
    }
    assert_eq!(world.state.violations_since(&state), []);
}

#[test]
fn after_any_changes_retries_finish_every_task_exactly_once() {
    for seed in 0..by_tier(12, 150) {
        println!("seed {seed}");
        let random = &mut StdRng::seed_from_u64(seed);
        let mut world = world_with(3);
        for step in 0..40 {
            disturb(&mut world, random, step);
            world.pass(random.random_range(0..2));
        }
        let bytes = at_level(FeatureLevel::NEWEST, || encode(&world.state)).unwrap();
        let mut restored: State = at_level(FeatureLevel::NEWEST, || decode(&bytes, bytes.len())).unwrap();
        restored.rebuild_indexes();
        assert_eq!(restored.hash(), world.state.hash());
        world.state = restored;
        world.change_leader();
        let ids: Vec<JobId> = start_rules::batches(&world.state).into_iter().cloned().collect();
        let mut refusals = BTreeMap::new();
        for id in ids.iter().cycle().take(ids.len() * 2) {
            world.control(id.as_str(), BatchControl::Resume).unwrap();
            refusals.insert(id, world.control(id.as_str(), BatchControl::Retry(None)).is_err());
            world.run_tasks(&[]);
        }
        for id in &ids {
            let batch = world.batch_of(id.as_str());
            let never_starts = !batch.has_started() && batch.is_kept_waiting();
            assert!(batch.succeeded == batch.spec.tasks || never_starts, "{id}: {batch:?}");
            assert!(!refusals[id] || never_starts, "{id}");
        }
    }
}
