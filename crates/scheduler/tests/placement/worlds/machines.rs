//! Batches on machines that fail them, under the real scheduler.

use slotkeeper_scheduler::autoscaler::{Action, Call, Observed, Reconciler};
use slotkeeper_state::*;
use slotkeeper_state::{BatchJob, BatchPhase};

use super::shorthand::{fleet, line};
use super::world::World;
use crate::level_2::launching;
use crate::level_3::submit;
use crate::pools::{config, put};
use crate::support::*;

const TASK_SECONDS: u64 = 3;

/// What a machine does with a task.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Succeeds,
    Fails,
    DoesNotStart,
    Hangs,
}

fn fails_on_first(host: &str, _: u32) -> Fate {
    if host == "tm-0" { Fate::Fails } else { Fate::Succeeds }
}

impl World {
    fn batch(&self, id: &str) -> &BatchJob {
        self.state.jobs().get(&job(id)).unwrap().batch.as_ref().unwrap()
    }

    fn submit_tasks(&mut self, id: &str, queue: &str, tasks: u32, retries: u32) {
        self.declare(id, queue, 0, Vec::new());
        self.follows_avoided = true;
        self.run(submit(id, line(0, tasks, launching("sh", "")), tasks, retries));
    }

    /// Runs a batch to its end, or for `seconds_max`. Failures take no time. Returns the seconds.
    fn play(&mut self, id: &str, seconds_max: u64, fate: impl Fn(&str, u32) -> Fate) -> u64 {
        let is_open =
            |world: &Self| matches!(world.batch(id).phase(), BatchPhase::Waiting | BatchPhase::Running);
        let mut seconds = 0;
        while is_open(self) && seconds < seconds_max {
            self.schedule();
            let mut has_ended = false;
            for slot in self.slots(id) {
                let held = self.state.allocations().get(&slot).unwrap().clone();
                let host = held.task_manager.as_str();
                match fate(host, held.task.as_ref().unwrap().index) {
                    Fate::Succeeds if self.state.now() < held.granted_at.after(TASK_SECONDS * 1000) => {
                        continue;
                    }
                    Fate::Hangs if !self.state.grant(slot).unwrap().is_stopping => continue,
                    Fate::Succeeds => self.exit(slot, 0),
                    Fate::Fails | Fate::Hangs => self.exit(slot, 1),
                    Fate::DoesNotStart => {
                        let epoch = self.state.task_managers().get(&held.task_manager).unwrap().epoch;
                        self.run(fail(host, epoch, &[slot], "no disk"));
                    }
                }
                has_ended = true;
            }
            if !has_ended {
                self.pass(1);
                seconds += 1;
            }
        }
        seconds
    }

    fn starts_on(&self, id: &str, host: &str) -> usize {
        let is_start = |event: &Event| matches!(event, Event::AllocationGranted { job, task_manager, .. } if job.as_str() == id && task_manager.as_str() == host);
        self.history.iter().filter(|(_, event)| is_start(event)).count()
    }

    fn accepts(&self, host: &str) -> bool {
        self.state.task_managers().get(&task_manager(host)).unwrap().is_accepting()
    }

    /// Three jobs of `queue`, each with a task that fails on `tm-0` and succeeds elsewhere.
    fn blame_first(&mut self, queue: &str) {
        for number in 0..3 {
            let id = format!("{queue}-{number}");
            self.submit_tasks(&id, queue, 2, 1);
            self.play(&id, 60, fails_on_first);
            assert_eq!(self.batch(&id).phase(), BatchPhase::Succeeded);
        }
    }
}

#[test]
fn one_bad_machine_in_four_fails_no_task_and_costs_hardly_any_time() {
    let mut sound = fleet(&[2; 3]);
    sound.submit_tasks("sweep", "default", 200, 2);
    let alone = sound.play("sweep", 1_000, |_, _| Fate::Succeeds);
    let mut world = fleet(&[2; 4]);
    world.submit_tasks("sweep", "default", 200, 2);
    let seconds = world.play("sweep", 1_000, fails_on_first);
    assert_eq!((world.batch("sweep").succeeded, world.starts_on("sweep", "tm-0")), (200, 4));
    assert!(seconds * 10 <= alone * 12, "{seconds} s, and {alone} s on the sound machines alone");
}

#[test]
fn without_retries_a_bad_machine_costs_only_its_first_tasks_even_while_the_others_are_busy() {
    let mut world = fleet(&[2, 2]);
    let mut elsewhere = line(2, 2, WorkSpec::default());
    elsewhere.rules.constraints.push(Constraint::TaskManager(task_manager("tm-1")));
    world.start("other", "default", 0, elsewhere);
    world.submit_tasks("sweep", "default", 50, 0);
    world.play("sweep", 300, fails_on_first);
    assert!(world.why("sweep").contains("it avoids `tm-0`"), "{}", world.why("sweep"));
    world.run(Command::DeleteJob { id: job("other") });
    world.play("sweep", 300, fails_on_first);
    assert_eq!((world.batch("sweep").succeeded, world.batch("sweep").failed), (46, 4));
}

#[test]
fn a_retry_waits_for_another_machine_but_not_for_ever() {
    for (is_other_free, host) in [(true, "tm-1"), (false, "tm-0")] {
        let mut world = fleet(&[1, 1]);
        world.submit_tasks("one", "default", 1, 1);
        world.pass(1);
        world.start("other", "default", 0, line(1, 1, WorkSpec::default()));
        world.play("one", 20, fails_on_first);
        assert_eq!(world.held(["one"]), [0]);
        if is_other_free {
            world.run(Command::DeleteJob { id: job("other") });
        }
        world.play("one", 20, |_, _| Fate::Succeeds);
        assert_eq!(world.starts_on("one", host), 2 - usize::from(is_other_free));
        assert_eq!(world.batch("one").phase(), BatchPhase::Succeeded);
    }
}

#[test]
fn a_retry_preempts_nothing_to_get_another_machine() {
    let mut world = fleet(&[1, 1]);
    world.preempt(0);
    world.submit_tasks("typo", "default", 1, 2);
    world.pass(1);
    world.start("low", "default", -1, line(1, 1, WorkSpec::default()));
    world.play("typo", 100, |_, _| Fate::Fails);
    assert_eq!((world.batch("typo").phase(), world.starts_on("typo", "tm-1")), (BatchPhase::Failed, 0));
}

#[test]
fn jobs_that_fail_everywhere_end_at_once_and_take_no_machine() {
    let mut world = fleet(&[2; 4]);
    for id in ["a", "b", "c", "d"] {
        world.submit_tasks(id, "default", 60, 0);
        assert_eq!((world.play(id, 100, |_, _| Fate::Fails), world.batch(id).failed), (0, 60));
    }
    assert!(world.state.task_managers().values().all(|known| known.is_accepting()));
}

#[test]
fn tasks_that_fail_by_themselves_run_once_and_slow_nothing_down() {
    let mut world = fleet(&[2; 3]);
    world.submit_tasks("sweep", "default", 120, 0);
    let seconds =
        world.play("sweep", 300, |_, task| if task % 3 == 0 { Fate::Fails } else { Fate::Succeeds });
    let starts: usize = ["tm-0", "tm-1", "tm-2"].map(|host| world.starts_on("sweep", host)).iter().sum();
    assert_eq!((world.batch("sweep").failed, starts), (40, 120));
    assert!(seconds <= 80 / 6 * TASK_SECONDS + 2 * TASK_SECONDS, "{seconds}");
}

#[test]
fn a_batch_starts_nowhere_only_when_every_machine_has_refused_it() {
    let mut world = fleet(&[1, 1]);
    world.submit_tasks("sweep", "default", 100, 0);
    world.pass(1);
    world.play("sweep", 100, |host, _| if host == "tm-0" { Fate::DoesNotStart } else { Fate::Succeeds });
    assert_eq!(world.batch("sweep").failed, 0);
    let mut world = fleet(&[1]);
    world.submit_tasks("typo", "default", 100, 0);
    world.play("typo", 100, |_, _| Fate::DoesNotStart);
    assert_eq!(world.batch("typo").cause_of(99), Some("not started: no disk"));
}

#[test]
fn a_batch_does_not_wait_for_a_machine_that_lacks_its_launcher() {
    let mut world = fleet(&[1]);
    let offer = Offer::Static { slots: 1, slot_profile: ResourceProfile::default() };
    world.run(register("bare", "session", offer));
    world.submit_tasks("typo", "default", 1, 0);
    world.play("typo", 20, |_, _| Fate::DoesNotStart);
    assert_eq!(world.batch("typo").cause_of(0), Some("not started: no disk"));
}

#[test]
fn a_quarantine_ends_by_itself() {
    let mut world = fleet(&[1, 1]);
    world.blame_first("default");
    assert!(!world.accepts("tm-0"));
    world.change_leader();
    world.pass(3_590);
    assert!(!world.accepts("tm-0"));
    world.pass(10);
    assert!(world.accepts("tm-0"));
}

#[test]
fn one_tenant_quarantines_a_machine_only_for_itself() {
    let mut world = fleet(&[1, 1]);
    ["red", "blue"].into_iter().for_each(|name| world.queue(name, |_| ()));
    world.blame_first("red");
    for (queue, starts) in [("red", 0), ("blue", 1)] {
        world.submit_tasks(queue, queue, 2, 0);
        world.play(queue, 60, |_, _| Fate::Succeeds);
        assert_eq!((world.starts_on(queue, "tm-0"), world.accepts("tm-0")), (starts, true));
    }
    world.submit_tasks("second-tenant", "blue", 2, 1);
    world.play("second-tenant", 60, fails_on_first);
    assert!(!world.accepts("tm-0"));
}

#[test]
fn a_task_that_keeps_crashing_machines_fails_with_that_cause() {
    let mut world = fleet(&[1; 6]);
    world.submit_tasks("poison", "default", 1, 9);
    for _ in 0..5 {
        world.pass(2);
        let host = world.hosts("poison")[0].to_owned();
        world.run(expire(&host, world.state.task_managers().get(&task_manager(&host)).unwrap().epoch));
    }
    world.pass(2);
    assert_eq!(
        world.batch("poison").cause_of(0),
        Some("its machines keep crashing; last: task_manager_lost")
    );
}

#[test]
fn the_task_of_a_lost_worker_runs_again_only_when_its_provider_no_longer_lists_it() {
    let mut world = World::new();
    world.run(put("pool", config(1, 1)));
    let work = crate::level_3::kept(launching("sh", ""), 600_000, false);
    world.submit_batch("job", "default", 0, line(1, 1, work));
    world.pass(5);
    let id = task_manager(world.hosts("job")[0]);
    world.run(Command::Pool(PoolCommand::Delete(crate::pools::pool("pool"))));
    world.run(expire(id.as_str(), world.state.task_managers().get(&id).unwrap().epoch));
    let terminating = [(id.to_string(), Observed::Alive(Some("it is terminating".into())))].into();
    for (action, listed, held) in [
        (Action::Stop(id.to_string()), Default::default(), 1),
        (Action::List, terminating, 1),
        (Action::List, Default::default(), 0),
    ] {
        let call = Call { provider: Name::new("cloud").unwrap(), action };
        for command in Reconciler::commands(&world.state, &call, &Ok(listed)) {
            world.run(Command::Pool(command));
        }
        assert_eq!(world.held(["job"]), [held]);
    }
}

#[test]
fn a_pool_starts_another_worker_for_a_batch_that_keeps_failing_on_its_first() {
    let mut world = World::new();
    world.run(put("pool", config(2, 1)));
    world.follows_avoided = true;
    world.declare("job", "default", 0, Vec::new());
    world.run(submit("job", line(0, 2, launching("sh", "")), 10, 2));
    world.pass(5);
    let first = world.hosts("job")[0].to_owned();
    world.play("job", 600, |host, _| if host == first { Fate::Fails } else { Fate::Succeeds });
    assert_eq!(world.batch("job").phase(), BatchPhase::Succeeded);
}

#[test]
fn tasks_that_resume_after_their_time_limit_quarantine_no_machine() {
    let mut world = fleet(&[1; 4]);
    world.follows_avoided = true;
    let work = WorkSpec { max_duration_ms: Some(5_000), ..launching("sh", "") };
    for id in ["a", "b", "c"] {
        world.declare(id, "default", 0, Vec::new());
        world.run(submit(id, line(0, 1, work.clone()), 1, 1));
        world.schedule();
        assert_eq!(world.hosts(id), ["tm-0"]);
        world.play(id, 60, |host, _| if host == "tm-0" { Fate::Hangs } else { Fate::Succeeds });
        assert_eq!((world.batch(id).phase(), world.starts_on(id, "tm-1")), (BatchPhase::Succeeded, 1));
    }
    assert!(world.accepts("tm-0"));
}

#[test]
fn bad_rows_pause_a_machine_only_until_its_running_task_shows_that_it_is_healthy() {
    let mut world = fleet(&[2, 1]);
    world.submit_tasks("sweep", "default", 30, 0);
    world.pass(1);
    let on_first =
        |slot: &AllocationId| world.state.allocations().get(slot).unwrap().task_manager.as_str() == "tm-0";
    let slots: Vec<_> = world.slots("sweep").into_iter().filter(on_first).collect();
    let epoch = world.state.task_managers().get(&task_manager("tm-0")).unwrap().epoch;
    world.run(confirm("tm-0", epoch, &slots));
    world.exit(slots[0], 1);

    world.play("sweep", 5, |_, task| if (3..6).contains(&task) { Fate::Fails } else { Fate::Hangs });
    assert_eq!((world.batch("sweep").failed, world.slots("sweep").len()), (4, 3));
    world.play("sweep", 5, |_, task| if task >= 3 { Fate::Fails } else { Fate::Hangs });
    assert_eq!(world.batch("sweep").failed, 20, "one broken slot must not fail all tasks");
}

#[test]
fn a_batch_with_a_table_soon_tries_a_paused_machine_again_and_loses_no_task_by_that() {
    let start = || {
        let mut world = fleet(&[1, 1]);
        let mut work = launching("sh", "");
        work.launch.as_mut().unwrap().env.insert(Launch::TABLE.to_owned(), "{}".to_owned());
        world.declare("sweep", "default", 0, Vec::new());
        world.follows_avoided = true;
        world.run(submit("sweep", line(0, 12, work), 12, 0));
        world
    };

    let mut healthy = start();
    healthy.play("sweep", 3, |_, task| if (1..4).contains(&task) { Fate::Fails } else { Fate::Hangs });
    assert_eq!((healthy.batch("sweep").failed, healthy.slots("sweep").len()), (3, 2));

    let mut broken = start();
    broken.play("sweep", 100, fails_on_first);
    assert_eq!((broken.batch("sweep").failed, broken.batch("sweep").succeeded), (3, 9));
}
