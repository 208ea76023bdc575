//! How the stages of a pipeline follow each other through failures, cancellations and retries.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use slotkeeper_api::workload::pipelines::Pipeline;
use slotkeeper_state::AwaitedEnd::{Any, AnyFailure, Failure, Success};
use slotkeeper_state::apply::check_conditions;
use slotkeeper_state::notifications::{Notification, NotificationEvent};
use slotkeeper_state::*;
use slotkeeper_testkit::schedules::stage;
use slotkeeper_testkit::start_rules::retry_with;

use crate::level_2::capable;
use crate::level_3::batch_action;
use crate::support::*;

/// The variants and fields of level 8, for the golden file.
pub fn examples() -> Vec<Command> {
    let secrets = [(format!("{}KEY", Launch::SECRET_PREFIX), "{}".to_owned())].into();
    let Command::RetryTasks(retry) = retry_with(&job("a"), &[], TaskOverride::default()) else { panic!() };
    vec![Command::SubmitPipeline(None, night()), Command::RetryTasks(TaskRetry { secrets, ..retry })]
}

fn night() -> Vec<JobSubmission> {
    vec![
        stage("load", &[]),
        stage("merge", &[("load", Success)]),
        stage("tidy", &[("merge", Any)]),
        stage("alert", &[("load", AnyFailure), ("merge", AnyFailure)]),
    ]
}

fn with_tasks(mut stage: JobSubmission, tasks: u32) -> JobSubmission {
    let spec = Arc::make_mut(&mut stage.batch.as_mut().unwrap().0);
    spec.tasks = tasks;
    spec.requirement.desired = tasks;
    stage
}

/// A cluster with one agent and the pipeline `p`.
struct Cluster(Ledger);

impl Cluster {
    fn with(stages: Vec<JobSubmission>) -> Self {
        Self::at(FeatureLevel::NEWEST, stages)
    }

    fn at(level: FeatureLevel, stages: Vec<JobSubmission>) -> Self {
        let mut cluster = Self(Ledger::new());
        cluster.raise(level);

        let offer = Offer::Static { slots: 100, slot_profile: ResourceProfile::default() };
        cluster.0.reply(capable(register("a", "session", offer), &["sh"], None));
        cluster.0.reply(Command::SubmitPipeline(Some(job("p")), stages));
        cluster
    }

    fn raise(&mut self, level: FeatureLevel) {
        let confirmed_in = self.0.state.session();
        self.0.reply(Command::RaiseFeatureLevel { level, confirmed_in });
    }

    fn pipeline(&self) -> Pipeline {
        Pipeline::of(&self.0.state, &self.0.state.pipeline(&job("p")).unwrap())
    }

    /// The status of the pipeline, and then that of each stage.
    fn statuses(&self) -> String {
        let Pipeline { status, stages, .. } = self.pipeline();
        let stages: Vec<_> = stages.into_iter().map(|stage| stage.status.unwrap()).collect();
        format!("{}: {}", status.unwrap(), stages.join(" "))
    }

    /// The event of each notification, and the name, the phase and the succeeded tasks of its subject.
    fn messages(&self) -> Vec<String> {
        let text = |message: &Arc<Notification>| {
            let (subject, counts) = (message.subject.as_ref().unwrap(), message.counts.unwrap());
            let name =
                if subject.is_whole_run { "the run" } else { subject.stage.as_ref().unwrap().as_str() };
            format!("{:?}: {name} {:?} {}", message.event, counts.phase, counts.succeeded)
        };
        self.0.state.outbox().pending.values().map(text).collect()
    }

    fn ready_jobs(&self) -> Vec<JobId> {
        self.0.state.jobs().iter().filter(|(_, job)| job.pending() > 0).map(|(id, _)| id.clone()).collect()
    }

    fn start(&mut self, stage: &str) -> AllocationId {
        self.0.fulfil(&format!("p-{stage}"), "tasks", &["a"])[0]
    }

    fn run_task(&mut self, stage: &str, code: i32) {
        let task = self.start(stage);
        self.0.exit(task, code);
    }

    fn retry(&mut self, stage: &str) -> Result<Reply, Rejection> {
        let retry = retry_with(&job(&format!("p-{stage}")), &[], TaskOverride::default());
        (*self.0.run(None, retry).result).clone()
    }

    fn cancel(&mut self, stage: &str) {
        self.0.reply(batch_action(&format!("p-{stage}"), BatchAction::Cancel));
    }
}

#[test]
fn a_failure_skips_the_next_stage_and_starts_the_tidy_up_and_the_alert() {
    let mut cluster = Cluster::with(night());
    cluster.run_task("load", 1);
    assert_eq!(cluster.statuses(), "waiting: failed skipped waiting waiting");

    cluster.run_task("tidy", 0);
    cluster.run_task("alert", 0);
    assert_eq!(cluster.statuses(), "failed: failed skipped succeeded succeeded");
    assert!(cluster.retry("merge").unwrap_err().to_string().contains("retry that job, or the pipeline"));

    cluster.retry("load").unwrap();
    assert_eq!(cluster.ready_jobs(), [job("p-load")]);
    for stage in ["load", "merge", "tidy"] {
        cluster.run_task(stage, 0);
    }
    assert_eq!(cluster.statuses(), "succeeded: succeeded succeeded succeeded skipped");
}

#[test]
fn a_tidy_up_waits_for_the_stages_before_a_cancelled_one() {
    let mut cluster = Cluster::with(night());
    let load = cluster.start("load");
    cluster.cancel("merge");
    assert_eq!(cluster.ready_jobs(), []);

    cluster.0.exit(load, 0);
    assert_eq!(cluster.ready_jobs(), [job("p-tidy")]);
}

#[test]
fn a_retry_stops_a_later_stage_and_repeats_all_its_tasks() {
    let sum = with_tasks(stage("sum", &[("rows", Any)]), 2);
    let mut cluster = Cluster::with(vec![stage("rows", &[]), sum]);
    cluster.run_task("rows", 1);
    cluster.run_task("sum", 0);
    let outdated = cluster.start("sum");

    cluster.retry("rows").unwrap();
    assert_eq!(cluster.statuses(), "waiting: waiting waiting");
    cluster.run_task("rows", 0);
    // The process ends well just as it is told to stop.
    cluster.0.exit(outdated, 0);
    assert_eq!(cluster.statuses(), "waiting: succeeded waiting");
    assert_eq!(cluster.0.find_job("p-sum").pending(), 2);
}

#[test]
fn a_stage_that_its_owner_has_cancelled_stays_so_after_a_retry() {
    let mut cluster = Cluster::with(night());
    cluster.cancel("merge");
    cluster.run_task("load", 1);

    cluster.retry("load").unwrap();
    cluster.run_task("load", 0);
    cluster.run_task("tidy", 0);
    assert_eq!(cluster.statuses(), "cancelled: succeeded cancelled succeeded skipped");
}

#[test]
fn a_run_of_level_7_follows_the_rules_from_its_first_retry_at_level_8() {
    let stages = vec![stage("rows", &[]), stage("sum", &[("rows", Any)])];
    let mut cluster = Cluster::at(FeatureLevel::SEVEN, stages);
    cluster.run_task("rows", 1);
    cluster.run_task("sum", 0);

    cluster.raise(FeatureLevel::EIGHT);
    cluster.retry("rows").unwrap();
    cluster.run_task("rows", 0);
    assert_eq!(cluster.statuses(), "waiting: succeeded waiting");
}

#[test]
fn a_deleted_job_does_not_hide_a_later_pipeline_with_its_id() {
    let Cluster(mut ledger) = Cluster::with(night());
    ledger.job("q");
    ledger.reply(Command::DeleteJob { id: job("q") });

    ledger.reply(Command::SubmitPipeline(Some(job("q")), night()));
    assert!(!ledger.state.jobs().contains_key(&job("q")));
}

#[test]
fn one_notification_names_the_stage_and_the_task_that_failed() {
    let mut stages = vec![with_tasks(stage("load", &[]), 2), stage("merge", &[("load", Success)])];
    Arc::make_mut(&mut stages[0].batch.as_mut().unwrap().1).notify = Default::default();
    let mut cluster = Cluster::with(stages);
    cluster.run_task("load", 0);
    cluster.run_task("load", 3);

    let pending: Vec<_> = cluster.0.state.outbox().pending.values().cloned().collect();
    let [message] = &pending[..] else { panic!("{pending:?}") };
    let subject = message.subject.clone().unwrap();
    assert_eq!(
        (message.event, message.detail.as_deref()),
        (NotificationEvent::Fail, Some("task 1: exit status 3"))
    );
    assert_eq!(
        (subject.run, subject.stage, subject.failed_task),
        (Some(job("p")), Some(job("load")), Some(1))
    );
}

#[test]
fn the_last_stage_reports_the_whole_run_also_if_it_depends_on_no_stage() {
    let mut stages = vec![stage("a", &[]), stage("b", &[]), stage("last", &[])];
    for stage in &mut stages[..2] {
        Arc::make_mut(&mut stage.batch.as_mut().unwrap().1).notify = Default::default();
    }
    let mut cluster = Cluster::with(stages);
    cluster.0.patch(SettingsPatch { history_memory_bytes: Some(0), ..SettingsPatch::default() });

    for (stage, code) in [("last", 0), ("a", 1), ("b", 0)] {
        assert_eq!(cluster.messages(), [""; 0]);
        cluster.run_task(stage, code);
        cluster.0.expire_after_ms(60_000);
    }
    cluster.retry("a").unwrap();
    cluster.run_task("a", 0);
    assert_eq!(cluster.messages(), ["Fail: a Failed 0", "End: the run Succeeded 3"]);
}

#[test]
fn a_skipped_stage_reports_no_end_and_a_failure_is_reported_once() {
    let mut cluster = Cluster::with(night());
    for (stage, code) in [("load", 1), ("tidy", 0), ("alert", 0)] {
        cluster.run_task(stage, code);
    }
    assert_eq!(cluster.messages(), ["Fail: load Failed 0", "End: tidy Succeeded 1"]);
}

#[test]
fn a_stage_that_needs_a_success_and_a_failure_of_one_stage_is_refused() {
    let with_last = |after: &[(&str, AwaitedEnd)]| {
        let stages = [stage("a", &[]), stage("b", &[("a", Success)]), stage("last", after)];
        check_conditions(&stages).map_err(|rejection| rejection.to_string())
    };

    let refusal = with_last(&[("a", Failure), ("b", Failure)]).unwrap_err();
    assert!(refusal.contains("`last` can never run") && refusal.contains("after_any_failure"), "{refusal}");
    assert!(with_last(&[("b", Success), ("a", AnyFailure)]).is_err());
    assert_eq!(with_last(&[("a", AnyFailure), ("b", AnyFailure)]), Ok(()));
    assert_eq!(with_last(&[("a", Success), ("b", Failure)]), Ok(()));
}

/// A random pipeline, and when its tasks ran, counted in steps.
struct Trial {
    cluster: Cluster,
    random: StdRng,
    stages: Vec<JobSubmission>,
    step: u32,
    running: BTreeMap<AllocationId, (JobId, u32)>,
    latest_starts: BTreeMap<(JobId, u32), u32>,
    latest_ends: BTreeMap<JobId, u32>,
}

impl Trial {
    fn new(seed: u64, level: FeatureLevel) -> Self {
        let conditions = [Success, Success, Success, Any, Any, Failure, AnyFailure];
        let conditions = &conditions[..if level < FeatureLevel::EIGHT { 6 } else { 7 }];

        let mut random = StdRng::seed_from_u64(seed);
        let names = ["a", "b", "c", "d", "e"];
        let mut stages = Vec::new();
        for (position, name) in names.iter().enumerate() {
            let mut after = Vec::new();
            for earlier in &names[..position] {
                let awaits = conditions.choose(&mut random);
                after.extend(random.random_bool(0.45).then_some((*earlier, *awaits.unwrap())));
            }
            stages.push(with_tasks(stage(name, &after), random.random_range(1..=2)));
        }

        let mut cluster = Cluster::at(level, stages.clone());
        // Every other trial packs each job at its end.
        let history_memory_bytes = seed.is_multiple_of(2).then_some(0);
        cluster.0.patch(SettingsPatch { history_memory_bytes, ..SettingsPatch::default() });
        let (running, latest_starts, latest_ends) = Default::default();
        Self { cluster, random, stages, step: 0, running, latest_starts, latest_ends }
    }

    /// Starts or ends one task. Returns whether there was one.
    fn advance(&mut self, failure_chance: f64) -> bool {
        self.step += 1;
        let ready = self.cluster.ready_jobs().into_iter().choose(&mut self.random);
        let running = self.running.keys().copied().choose(&mut self.random);

        match (ready, running) {
            (Some(id), _) if running.is_none() || self.random.random_bool(0.5) => {
                let task = self.cluster.0.fulfil(id.as_str(), "tasks", &["a"])[0];
                let key = (id, self.cluster.0.attempt_of(task).0);
                self.latest_starts.insert(key.clone(), self.step);
                self.running.insert(task, key);
            }
            (_, Some(task)) => {
                self.cluster.0.exit(task, self.random.random_bool(failure_chance).into());
                self.latest_ends.insert(self.running.remove(&task).unwrap().0, self.step);
            }
            _ => return false,
        }
        true
    }

    fn finish(&mut self, failure_chance: f64) {
        assert!((0..200).any(|_| !self.advance(failure_chance)), "it never ends");
        let statuses = self.cluster.statuses();
        assert!(!statuses.contains("waiting") && !statuses.contains("running"), "{statuses}");
        self.check_successes();
    }

    fn retry_all(&mut self) {
        // A skipped stage refuses its retry.
        for name in ["a", "b", "c", "d", "e"] {
            drop(self.cluster.retry(name));
        }
        self.finish(0.0);
        assert!(!self.cluster.statuses().contains("failed"), "{}", self.cluster.statuses());
    }

    /// Each task of a succeeded stage has started after the last task of the stages that it needs.
    fn check_successes(&self) {
        for (stage, shown) in self.stages.iter().zip(self.cluster.pipeline().stages) {
            let needed = stage.dependencies().iter().filter(|dependency| dependency.awaits != AnyFailure);
            let ends = needed.filter_map(|own| self.latest_ends.get(&job(&format!("p-{}", own.job))));
            let starts = self.latest_starts.iter().filter(|((id, _), _)| *id == shown.job_id);

            if shown.status.as_deref() == Some("succeeded") {
                let first_start = starts.map(|(_, step)| step).min();
                assert!(first_start > ends.max(), "{} has an outdated result", shown.stage);
            }
        }
    }
}

#[test]
fn random_pipelines_always_end_and_succeed_only_on_their_final_inputs() {
    for seed in 0..50 {
        println!("seed {seed}");
        let mut trial = Trial::new(seed, FeatureLevel::NEWEST);
        for _ in 0..40 {
            let stage = trial.stages.choose(&mut trial.random).unwrap().id.clone().unwrap();
            match trial.random.random_range(0..20) {
                0 => trial.cluster.cancel(stage.as_str()),
                1..=4 => drop(trial.cluster.retry(stage.as_str())),
                5 => trial.cluster.0.expire_after_ms(60_000),
                _ => drop(trial.advance(0.3)),
            }
            trial.check_successes();
        }
        trial.finish(0.3);
        trial.retry_all();
    }
}

#[test]
fn random_pipelines_of_level_7_are_stored_in_its_format_and_mended_at_level_8() {
    for seed in 0..30 {
        println!("seed {seed}");
        let mut trial = Trial::new(seed, FeatureLevel::SEVEN);
        for _ in 0..trial.random.random_range(1..20) {
            trial.advance(0.4);
            let state = &trial.cluster.0.state;
            codec::at_level(FeatureLevel::SEVEN, || {
                state.jobs().values().try_for_each(|job| codec::encode(job).map(drop))
            })
            .unwrap();
        }

        trial.cluster.raise(FeatureLevel::EIGHT);
        assert!((0..200).any(|_| !trial.advance(0.4)));
        trial.retry_all();
    }
}
