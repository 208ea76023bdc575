//! Schedules under leader changes, outages of all servers and wrong clocks.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_base::clock::Clock;
use slotkeeper_state::notifications::NotificationCommand;
use slotkeeper_state::schedules::{Recurrence, ScheduleAction};
use slotkeeper_state::{
    AwaitedEnd, BatchAction, BatchCommand, Command, FeatureLevel, JobId, LogicalTime, Outcome, State,
};
use slotkeeper_testkit::schedules::{ISSUER, put_pipeline, put_schedule, sign_in, stage, turn_on_sso};

use crate::calls::Request;
use crate::domain::{Domain, PLACES};
use crate::machine::START_WALL_MS;
use crate::tally::{self, Effect};
use crate::world::World;

const PERIOD_MS: u64 = 5_000;
const TROUBLE_MS: u64 = 80_000;
/// The second is a pipeline.
const SCHEDULES: [&str; 2] = ["even", "odd"];
/// A command that a pause has delayed, the run that is made up after it, and the next regular one.
const RUNS_IN_A_PERIOD_MAX: usize = 3;

/// The minimum count of each effect in 100 seeds.
pub const EFFECTS: [(Effect, u64); 5] = [
    (Effect::ScheduledRun, 500),
    (Effect::MadeUpRun, 200),
    (Effect::Rescheduled, 200),
    (Effect::LeaderChange, 500),
    (Effect::ClockJump, 500),
];

/// Judges the runs from the log alone.
#[derive(Default)]
pub struct ScheduleRules {
    served: BTreeSet<(JobId, u64)>,
    /// When each schedule has run, since the last change of the leader or of a clock.
    recent: BTreeMap<JobId, Vec<LogicalTime>>,
    session: u64,
    /// The number of each run's notification.
    notified: BTreeMap<JobId, u64>,
}

impl ScheduleRules {
    pub fn note_clock_jump(&mut self) {
        self.recent.clear();
    }

    /// `after` is the state at the end of the step's round.
    pub fn check(&mut self, operation: &Command, outcome: &Outcome, after: &State) {
        // Each outage is reported under the schedule's name, and each failed update under the service's.
        let is_run =
            |job: &JobId| !SCHEDULES.contains(&job.as_str()) && job.as_str() != crate::upkeep::SERVICE;
        let of_runs = after.outbox().pending.iter().filter(|(_, own)| is_run(&own.job));
        for (number, notification) in of_runs {
            let first = self.notified.entry(notification.job.clone()).or_insert(*number);
            assert_eq!(first, number, "{} is reported twice", notification.job);
        }
        if std::mem::replace(&mut self.session, after.session().0) != after.session().0 {
            self.recent.clear();
        }

        let Command::Schedule(name, action) = operation else { return };
        match action {
            _ if outcome.result.is_err() => {}
            ScheduleAction::Reschedule { .. } => tally::saw(Effect::Rescheduled),
            ScheduleAction::Fire(run) => {
                assert!(self.served.insert((name.clone(), run.due_ms)), "{} runs twice", run.job);
                let recent = self.recent.entry(name.clone()).or_default();
                recent.retain(|at| at.after(PERIOD_MS) > after.now());
                recent.push(after.now());
                assert!(recent.len() <= RUNS_IN_A_PERIOD_MAX, "{name} runs in a burst: {recent:?}");

                let stages = after.pipeline(&run.job).map(|run| run.jobs()).unwrap_or_default();
                assert!(stages.iter().all(|id| after.batch_phase(id).is_some()), "{} is incomplete", run.job);
                (after.jobs().contains_key(&run.job) || !stages.is_empty())
                    .then(|| tally::saw(Effect::ScheduledRun));
                (run.following_ms < run.next_ms).then(|| tally::saw(Effect::MadeUpRun));
            }
            _ => {}
        }
    }
}

pub fn run(seed: u64) -> String {
    let mut world = World::new(seed, PLACES);
    world.keep_quiet();
    let mut domain = Domain::new(world);

    let outage_at_ms = domain.world.draw.within(10_000..=50_000);
    while domain.world.now_ms < TROUBLE_MS {
        if domain.world.now_ms == outage_at_ms {
            domain.outage(5 * PERIOD_MS);
        }
        domain.trouble();
        step(&mut domain);
    }

    domain.calm_down();
    for server in domain.world.servers.iter().flatten() {
        server.machine.set_wall_offset_ms(0);
    }
    domain.world.oracle.schedules.note_clock_jump();
    expect_recovery(&mut domain);
    format!("{} ms, {} dates served", domain.world.now_ms, domain.world.oracle.schedules.served.len())
}

/// Every schedule runs again at the right time, and every run that has ended was reported.
fn expect_recovery(domain: &mut Domain) {
    let calm_since_ms = domain.world.now_ms;
    let has_recovered = |world: &World, name: &str| {
        // A clock that runs fast is ahead again soon after it was set.
        let machines = world.servers.iter().flatten().map(|server| &server.machine);
        let latest_clock_ms = machines.map(|machine| machine.within(|| machine.clock().wall_ms())).max();
        let present = START_WALL_MS + calm_since_ms..=latest_clock_ms.unwrap();

        let schedule = world.oracle.state().schedules().get(&JobId::new(name).unwrap());
        schedule
            .and_then(|schedule| schedule.runs.back())
            .is_some_and(|(date_ms, _)| present.contains(date_ms))
    };
    while !SCHEDULES.iter().all(|name| has_recovered(&domain.world, name)) {
        // A clock that was ahead can have served the dates of the near future.
        assert!(domain.world.now_ms < calm_since_ms + TROUBLE_MS, "a schedule has stopped");
        step(domain);
    }

    let oracle = &domain.world.oracle;
    for (id, job) in oracle.state().jobs() {
        let has_ended = job.batch.as_ref().is_some_and(|batch| batch.ended_at.is_some());
        let run = oracle.state().run_of_job(id).filter(|run| !run.stages.is_empty());

        // A stage reports its end only after the stages before it, and the alert not if it was skipped.
        let may_be_silent =
            run.is_some_and(|run| oracle.state().is_run_active(&run) || id.as_str().ends_with("-alert"));
        let is_reported = oracle.schedules.notified.contains_key(id);
        assert!(is_reported == has_ended || (has_ended && may_be_silent), "the notification of {id}");
    }
}

fn step(domain: &mut Domain) {
    let world = &mut domain.world;
    if world.now_ms.is_multiple_of(200) {
        let place = world.draw.index(PLACES);
        for request in requests_of_users(world) {
            world.calls.send(world.now_ms, place, request);
        }
    }
    domain.step();
}

/// Users create the schedules, sign in and cancel each run. A receiver takes the oldest notification.
fn requests_of_users(world: &mut World) -> Vec<Request> {
    let state = world.oracle.state();
    if state.feature_level() < FeatureLevel::NEWEST {
        let level = FeatureLevel::NEWEST;
        return vec![released(Command::RaiseFeatureLevel { level, confirmed_in: state.session() })];
    }

    let mut commands = Vec::new();
    for (phase_ms, name) in [0, PERIOD_MS / 2].into_iter().zip(SCHEDULES) {
        if !state.schedules().contains_key(&JobId::new(name).unwrap()) {
            let first_ms = START_WALL_MS + PERIOD_MS + phase_ms;
            commands.push(if name == SCHEDULES[0] {
                put_schedule(name, "alice", Recurrence::Period { ms: PERIOD_MS }, first_ms)
            } else {
                let stages = vec![
                    stage("first", &[]),
                    stage("second", &[("first", AwaitedEnd::Success)]),
                    stage("alert", &[("first", AwaitedEnd::AnyFailure), ("second", AwaitedEnd::AnyFailure)]),
                    stage("tidy", &[("second", AwaitedEnd::Any)]),
                ];
                put_pipeline(name, stages, PERIOD_MS, first_ms)
            });
        }
    }

    if state.sso().settings.is_none() {
        commands.push(turn_on_sso(ISSUER));
    } else if world.draw.percent(10) {
        let (subject, user) = (*world.draw.one_of(&["1", "2", "3"]), *world.draw.one_of(&["bob", "carol"]));
        let queues: &[&str] = if world.draw.percent(20) { &[] } else { &["default"] };
        commands.push(sign_in(subject, user, queues, world.draw.byte()));
    }
    let oldest = state.outbox().pending.keys().next();
    commands.extend(oldest.map(|number| Command::Notification(NotificationCommand::Delivered(*number))));

    let active =
        state.jobs().iter().filter(|(_, job)| job.batch.as_ref().is_some_and(|own| own.ended_at.is_none()));
    let cancellations = active.map(|(id, _)| {
        released(Command::Batch(BatchCommand { job: id.clone(), action: BatchAction::Cancel }))
    });
    commands.into_iter().map(|command| Request::submit(None, command)).chain(cancellations).collect()
}

fn released(command: Command) -> Request {
    let intent = slotkeeper_leader::Intent::Command(command);
    Request::Submit(Box::new(slotkeeper_leader::Submission { key: None, intent }))
}
