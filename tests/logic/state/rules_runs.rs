//! Skipped runs, retries of runs, and pipelines.

use slotkeeper_api::workload::pipelines::Pipeline;
use slotkeeper_leader::schedules::{parse_run_date, run_date};
use slotkeeper_state::AwaitedEnd::{Any, Failure, Success};
use slotkeeper_state::notifications::NotificationEvent;
use slotkeeper_state::people::PersonPatch;
use slotkeeper_state::schedules::{DueRun, ScheduleAction};
use slotkeeper_state::*;
use slotkeeper_state::{Gpus, QueueLimitsPatch, TaskOverride};
use slotkeeper_testkit::schedules::*;
use slotkeeper_testkit::start_rules::retry_with;

use super::follower::Follower;
use super::rules_schedules::{MINUTE_MS, NEW_YEAR_MS, each_minute, each_minute_at};
use crate::level_2::name;
use crate::level_3::batch_action;
use crate::support::*;

const FIRST: &str = "s-20270101T000100Z";
const SECOND: &str = "s-20270101T000200Z";

/// The variants and fields of level 7, for the golden file.
pub fn examples() -> Vec<Command> {
    let date = || "1970-01-01T00:00:00+00:00".into();
    let actions = [
        ScheduleAction::RunAt { date_ms: 1, date: date(), job: Some(job("a-1")) },
        ScheduleAction::Change { earlier: [1; 32], spec: each_minute().schedule().spec, next_ms: 2 },
        ScheduleAction::Fire(DueRun {
            due_ms: 1,
            following_ms: 2,
            next_ms: 3,
            job: job("a-1"),
            date: Some(date()),
        }),
    ];
    let gpus = Some(Gpus { device_millis: 1, amount: 2 });

    let mut all = vec![
        Command::SubmitPipeline(Some(job("a")), three_stages()),
        put_pipeline("a", three_stages(), 5_000, 1),
        retry_with(&job("a"), &[], TaskOverride { gpus, ..TaskOverride::default() }),
        set_tasks_only(),
    ];
    all.extend(actions.map(|action| Command::Schedule(job("a"), action)));
    all
}

fn three_stages() -> Vec<JobSubmission> {
    vec![stage("load", &[]), stage("merge", &[("load", Success)]), stage("clean", &[("merge", Any)])]
}

fn set_tasks_only() -> Command {
    let limits = QueueLimitsPatch { tasks_only: Some(true), ..Default::default() };
    let patch = Box::new(QueuePatch { limits, ..QueuePatch::default() });
    Command::PatchQueue { name: queue("default"), patch, force: false }
}

fn minute(number: u64) -> u64 {
    NEW_YEAR_MS + number * MINUTE_MS
}

fn scheduled_pipeline() -> Follower {
    let follower = each_minute();
    follower.apply(put_pipeline("s", three_stages(), MINUTE_MS, minute(1))).unwrap();
    follower
}

impl Follower {
    fn failures(&self) -> Vec<String> {
        let all = self.notifications().into_iter();
        all.filter(|(_, event)| *event == NotificationEvent::Fail).map(|(job, _)| job).collect()
    }

    fn raises_alarm(&self) -> bool {
        self.0.read().schedule_index().missing_runs.contains(&job("s"))
    }

    fn cancel(&self, id: &str) {
        self.accept(batch_action(id, BatchAction::Cancel));
    }

    fn retry(&self, id: &str) -> Result<Reply, Rejection> {
        self.apply(retry_with(&job(id), &[], TaskOverride::default()))
    }

    fn change_alice(&self, patch: PersonPatch) {
        self.apply(Command::Credential(CredentialCommand::ChangePerson(name("alice"), patch))).unwrap();
    }

    fn status_of(&self, pipeline: &str) -> Option<String> {
        let state = self.0.read();
        Pipeline::of(&state, &state.pipeline(&job(pipeline)).unwrap()).status
    }
}

#[test]
fn only_the_first_of_consecutive_skipped_runs_is_reported() {
    let follower = each_minute();
    for number in 1..=4 {
        follower.lead_at(minute(number));
    }
    assert_eq!((follower.failures(), follower.raises_alarm()), (vec![SECOND.to_owned()], true));

    follower.cancel(FIRST);
    assert_eq!((follower.lead_at(minute(5)).len(), follower.raises_alarm()), (1, false));
    follower.lead_at(minute(6));
    assert_eq!(follower.failures(), [SECOND, "s-20270101T000600Z"]);
}

#[test]
fn the_dates_of_an_outage_are_reported_and_hide_no_later_cause() {
    let follower = each_minute();
    follower.lead_at(minute(10) + 1);
    assert_eq!((follower.failures(), follower.raises_alarm()), (vec!["s".to_owned()], true));

    follower.lead_at(minute(11));
    assert_eq!(follower.failures(), ["s", "s-20270101T001100Z"]);
}

#[test]
fn level_6_reports_no_run_that_is_skipped_for_an_active_one() {
    let follower = each_minute_at(FeatureLevel::SIX);
    follower.lead_at(minute(1));
    follower.lead_at(minute(2));
    assert_eq!((follower.schedule().skip_count, follower.failures().len()), (1, 0));
}

#[test]
fn a_schedule_recovers_when_its_owner_has_access_again() {
    let disable = |is_disabled| PersonPatch { is_disabled: Some(is_disabled), ..PersonPatch::default() };
    let in_queue = |name| PersonPatch { queues: Some(vec![queue(name)]), ..PersonPatch::default() };
    type Loss<'a> = &'a dyn Fn(&Follower);
    let losses: [(&str, Loss<'_>); 3] = [
        ("is disabled", &|follower| follower.change_alice(disable(true))),
        ("may not use queue `default`", &|follower| follower.change_alice(in_queue("other"))),
        ("in no group", &|follower| drop(follower.apply(sign_in("1", "alice", &[], 2)).unwrap())),
    ];

    for (cause, lose_access) in losses {
        let follower = each_minute();
        follower.accept(Command::ChangeQueues(crate::level_2::change([crate::level_2::spec("other")])));
        follower.apply(turn_on_sso(ISSUER)).unwrap();
        follower.apply(sign_in("1", "alice", &["default"], 1)).unwrap();

        lose_access(&follower);
        assert_eq!(follower.lead_at(minute(1)).len() + follower.lead_at(minute(2)).len(), 0, "{cause}");
        assert_eq!(follower.failures(), [FIRST]);
        assert!(follower.schedule().skips[0].1.contains(cause), "{:?}", follower.schedule().skips);
        assert!(follower.act(ScheduleAction::RunNow).is_err());

        follower.change_alice(disable(false));
        follower.apply(sign_in("1", "alice", &["default"], 3)).unwrap();
        assert_eq!((follower.lead_at(minute(3)).len(), follower.raises_alarm()), (1, false), "{cause}");
    }
}

#[test]
fn a_retry_of_any_earlier_run_overlaps_no_other_run() {
    let follower = each_minute();
    for number in 1..=12 {
        follower.runs_at(minute(number));
    }
    let active = follower.lead_at(minute(13)).remove(0);
    assert!(follower.retry(FIRST).unwrap_err().to_string().contains(&format!("run `{active}`")));

    follower.cancel(&active);
    follower.retry(FIRST).unwrap();
    assert_eq!(follower.lead_at(minute(14)).len(), 0);
    assert!(follower.retry(SECOND).is_err());
}

#[test]
fn a_run_of_level_6_is_not_retried_beside_one_of_level_7() {
    let follower = each_minute_at(FeatureLevel::SIX);
    follower.runs_at(minute(1));
    let confirmed_in = follower.0.read().session();
    follower.accept(Command::RaiseFeatureLevel { level: FeatureLevel::SEVEN, confirmed_in });

    follower.lead_at(minute(2));
    assert!(follower.retry(FIRST).is_err());
    follower.cancel(SECOND);
    follower.retry(FIRST).unwrap();
    assert_eq!(follower.lead_at(minute(3)).len(), 0);
}

#[test]
fn a_refused_stage_leaves_no_job_of_its_pipeline() {
    let follower = each_minute();
    let unknown_queue = JobSubmission { queue: queue("none"), ..stage("last", &[("load", Success)]) };
    for last in [
        unknown_queue,
        stage("last", &[("absent", Success)]),
        stage("load", &[]),
        stage("last", &[("last", Any)]),
    ] {
        let before = follower.0.read().clone();
        let stages = [three_stages(), vec![last]].concat();
        assert!(follower.apply(Command::SubmitPipeline(Some(job("p")), stages)).is_err());

        let after = follower.0.read();
        assert_eq!(
            (after.jobs(), after.queues(), after.outbox()),
            (before.jobs(), before.queues(), before.outbox())
        );
    }
}

#[test]
fn a_run_is_active_until_each_stage_has_ended() {
    let follower = scheduled_pipeline();
    assert_eq!(follower.lead_at(minute(1)), [FIRST]);

    // Only `clean` is left.
    follower.cancel(&format!("{FIRST}-load"));
    assert_eq!(
        (follower.status_of(FIRST).as_deref(), follower.lead_at(minute(2)).len()),
        (Some("waiting"), 0)
    );

    follower.cancel(&format!("{FIRST}-clean"));
    assert_eq!(
        (follower.status_of(FIRST).as_deref(), follower.lead_at(minute(3)).len()),
        (Some("cancelled"), 1)
    );
    assert!(follower.retry(&format!("{FIRST}-load")).is_err());
}

#[test]
fn a_stage_of_level_7_that_becomes_ready_late_overlaps_no_other_run() {
    for has_other_run in [true, false] {
        let follower = each_minute_at(FeatureLevel::SEVEN);
        follower.apply(put_pipeline("s", three_stages(), MINUTE_MS, minute(1))).unwrap();
        follower.lead_at(minute(1));
        follower.cancel(&format!("{FIRST}-load"));
        follower.lead_at(minute(2));
        if !has_other_run {
            follower.cancel(&format!("{SECOND}-load"));
        }

        follower.cancel(&format!("{FIRST}-merge"));
        let phase = follower.0.read().batch_phase(&job(&format!("{FIRST}-clean")));
        assert_eq!(phase, Some(if has_other_run { BatchPhase::Cancelled } else { BatchPhase::Waiting }));
        assert_eq!(follower.lead_at(minute(3)).len(), 0);
    }
}

#[test]
fn a_stage_behind_a_failure_that_did_not_come_reports_no_failure() {
    for (awaited, reported) in [(Failure, 0), (Any, 1)] {
        let follower = each_minute();
        let stages = vec![stage("a", &[]), stage("b", &[("a", awaited)]), stage("c", &[("b", Success)])];
        follower.apply(Command::SubmitPipeline(Some(job("p")), stages)).unwrap();

        follower.accept(Command::DeleteJob { id: job("p-b") });
        follower.cancel("p-a");
        assert_eq!(follower.failures().len(), reported);
    }
}

#[test]
fn a_pipeline_with_a_deleted_stage_has_not_succeeded() {
    let follower = each_minute();
    let stages = vec![stage("load", &[]), stage("alert", &[("load", Failure)])];
    follower.apply(Command::SubmitPipeline(Some(job("p")), stages.clone())).unwrap();
    assert!(follower.apply(Command::SubmitPipeline(Some(job("p")), vec![stage("other", &[])])).is_err());

    follower.accept(Command::DeleteJob { id: job("p-load") });
    assert_eq!(follower.status_of("p").as_deref(), Some("cancelled"));
}

#[test]
fn a_change_of_an_outdated_version_is_refused() {
    let follower = each_minute();
    let spec = follower.schedule().spec;
    let change = ScheduleAction::Change { earlier: spec.digest(), spec, next_ms: minute(1) };
    follower.act(change.clone()).unwrap();

    follower.apply(put_pipeline("s", three_stages(), MINUTE_MS, minute(1))).unwrap();
    assert!(follower.act(change).is_err());
}

#[test]
fn the_date_of_a_run_is_read_and_written_in_the_zone_of_its_schedule() {
    let schedule = scheduled_pipeline().schedule();
    for (text, meant) in [
        ("2027-01-31", Some("2027-01-31T00:00:00+01:00")),
        (" 2027-07-31T02:00 ", Some("2027-07-31T02:00:00+02:00")),
        ("2027-01-31T02:00:00Z", Some("2027-01-31T03:00:00+01:00")),
        ("20270131T020000Z", Some("2027-01-31T03:00:00+01:00")),
        ("2027-10-31 02:30:00 CEST", Some("2027-10-31T02:30:00+02:00")),
        ("2027-10-31 02:30:00 CET", Some("2027-10-31T02:30:00+01:00")),
        ("2027-01-31 02:00:00 PST", None),
        ("2027-02-30", None),
        ("1960-01-01", None),
        ("yesterday", None),
    ] {
        let date = parse_run_date(&schedule, text).and_then(|date_ms| run_date(&schedule.spec, date_ms));
        assert_eq!(date.ok().as_deref(), meant, "{text}");
    }
}

#[test]
fn a_queue_for_tasks_only_lets_a_service_shrink_but_not_grow() {
    let follower = each_minute();
    let declare = |version, desired| {
        let requirements = vec![requirement("web", 0, desired)];
        let put = PutRequirements {
            job: job("web"),
            job_master_id: None,
            version: RequirementVersion(version),
            requirements,
            release: Vec::new(),
        };
        follower.apply_after(Command::PutRequirements(put), 0)
    };
    follower.accept(put_job("web", "default"));
    declare(1, 2).unwrap();
    follower.apply(set_tasks_only()).unwrap();

    assert!(declare(2, 3).unwrap_err().to_string().contains("tasks_only"));
    declare(2, 1).unwrap();
    assert_eq!(follower.lead_at(minute(1)), [FIRST]);
}
