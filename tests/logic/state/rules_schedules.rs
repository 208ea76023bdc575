//! Schedules under a leader's clock, and the notifications of their runs.

use slotkeeper_leader::schedules::{Calendar, next_action};
use slotkeeper_state::notifications::{NOTIFICATION_AGE_MAX_MS, NotificationCommand, NotificationEvent};
use slotkeeper_state::people::PersonPatch;
use slotkeeper_state::schedules::{DueRun, Recurrence, Schedule, ScheduleAction};
use slotkeeper_state::sso::SsoCommand;
use slotkeeper_state::*;
use slotkeeper_state::{QueueLimits, QueueLimitsPatch};
use slotkeeper_testkit::schedules::*;

use super::follower::Follower;
use crate::level_2::{change, name, slots, spec};
use crate::level_3::batch_action;
use crate::support::*;

pub const MINUTE_MS: u64 = 60_000;
const YEAR_MS: u64 = 365 * 86_400_000;
/// 2027-01-01T00:00:00Z.
pub const NEW_YEAR_MS: u64 = 1_798_761_600_000;

/// One of each further variant of level 6, for the golden file.
pub fn examples() -> Vec<Command> {
    let limits = QueueLimits {
        time_default_ms: Some(1),
        time_max_ms: Some(2),
        memory_per_core_default_bytes: Some(3),
        owner_maximum: slots(4),
        tasks_only: false,
    };
    let no_maximum = QueueLimitsPatch { time_max_ms: Some(None), ..Default::default() };
    let patch = Box::new(QueuePatch { limits: no_maximum, ..QueuePatch::default() });
    let actions = [
        ScheduleAction::Pause("by hand".into()),
        ScheduleAction::Resume { next_ms: 1 },
        ScheduleAction::Delete,
        ScheduleAction::RunNow,
        ScheduleAction::Fire(DueRun { due_ms: 1, following_ms: 2, next_ms: 3, job: job("a-1"), date: None }),
        ScheduleAction::Reschedule { from_ms: 1, next_ms: 2 },
    ];

    let mut all = vec![
        with_limits(change([spec("a")]), &queue("a"), limits),
        Command::PatchQueue { name: queue("a"), patch, force: false },
        put_schedule("a", "alice", Recurrence::Period { ms: 5_000 }, 1),
        put_schedule("a", "alice", cron("0 2 * * *", "UTC"), 1),
        Command::Notification(NotificationCommand::Delivered(1)),
        Command::Notification(NotificationCommand::Obstacle(job("a"), Some("cause".into()))),
        turn_on_sso(ISSUER),
        sign_in("1", "alice", &["a"], 1),
        Command::Sso(SsoCommand::Link(name("alice"), "1".into())),
    ];
    all.extend(actions.map(|action| Command::Schedule(job("a"), action)));
    all
}

fn cron(fields: &str, zone: &str) -> Recurrence {
    Recurrence::Cron { fields: fields.into(), zone: zone.into() }
}

/// A cluster with the schedule `s` of `alice`, which first runs a minute after the new year.
pub fn each_minute() -> Follower {
    each_minute_at(FeatureLevel::NEWEST)
}

pub fn each_minute_at(level: FeatureLevel) -> Follower {
    let follower = Follower::at(level);
    let now = follower.0.read().now();
    let offset_ms = NEW_YEAR_MS.checked_signed_diff(now.0).unwrap();
    follower.apply(Command::CorrectDate { from: now, offset_ms }).unwrap();

    let put = put_schedule("s", "alice", Recurrence::Period { ms: MINUTE_MS }, NEW_YEAR_MS + MINUTE_MS);
    follower.apply(put).unwrap();
    follower
}

impl Follower {
    pub fn schedule(&self) -> Schedule {
        Schedule::clone(self.0.read().schedules().get(&job("s")).unwrap())
    }

    pub fn act(&self, action: ScheduleAction) -> Result<Reply, Rejection> {
        self.apply(Command::Schedule(job("s"), action))
    }

    /// Does all that a leader does at this date, and returns the ids of the new runs.
    pub fn lead_at(&self, date_ms: u64) -> Vec<String> {
        let mut runs = Vec::new();
        for _ in 0..10 {
            let before = self.schedule();
            let Some(mut action) = next_action(&job("s"), &before, date_ms) else { return runs };
            // A leader of level 6 gave a run no date.
            if let ScheduleAction::Fire(run) = &mut action
                && self.0.read().feature_level() < FeatureLevel::SEVEN
            {
                run.date = None;
            }
            self.act(action).unwrap();

            let after = self.schedule();
            runs.extend(
                (after.run_count > before.run_count).then(|| after.runs.back().unwrap().1.to_string()),
            );
        }
        panic!("the leader does not come to rest");
    }

    /// As [`Self::lead_at`], with runs that are cancelled at once.
    pub fn runs_at(&self, date_ms: u64) -> Vec<String> {
        let runs = self.lead_at(date_ms);
        runs.iter().for_each(|run| self.accept(batch_action(run, BatchAction::Cancel)));
        runs
    }

    pub fn notifications(&self) -> Vec<(String, NotificationEvent)> {
        self.0.read().outbox().pending.values().map(|own| (own.job.to_string(), own.event)).collect()
    }
}

#[test]
fn a_repeated_command_submits_no_second_run() {
    let follower = each_minute();
    let fire = next_action(&job("s"), &follower.schedule(), NEW_YEAR_MS + MINUTE_MS).unwrap();
    follower.act(fire.clone()).unwrap();
    follower.accept(Command::DeleteJob { id: job("s-20270101T000100Z") });

    assert!(matches!(follower.act(fire), Err(Rejection::StaleDecision(_))));
    assert_eq!(follower.schedule().run_count, 1);
}

#[test]
fn an_outage_is_made_up_by_one_run_and_shown_as_skipped() {
    let follower = each_minute();
    assert_eq!(follower.runs_at(NEW_YEAR_MS + 600 * MINUTE_MS + 1), ["s-20270101T000100Z"]);
    assert_eq!(follower.runs_at(NEW_YEAR_MS + 601 * MINUTE_MS), ["s-20270101T100100Z"]);
    assert!(follower.schedule().skips[0].1.contains("unavailable"));
}

#[test]
fn a_run_is_skipped_while_the_last_one_is_active() {
    let follower = each_minute();
    assert_eq!(follower.lead_at(NEW_YEAR_MS + MINUTE_MS).len(), 1);
    assert_eq!(follower.lead_at(NEW_YEAR_MS + 2 * MINUTE_MS).len(), 0);

    assert!(follower.schedule().skips[0].1.contains("`s-20270101T000100Z` was still active"));
    assert!(follower.act(ScheduleAction::RunNow).is_err());
}

#[test]
fn a_clock_that_was_a_year_ahead_does_not_stop_the_schedule() {
    let follower = each_minute();
    assert_eq!(follower.runs_at(NEW_YEAR_MS + YEAR_MS).len(), 1);
    assert_eq!(follower.runs_at(NEW_YEAR_MS + 5 * MINUTE_MS + 1).len(), 0);
    assert_eq!(follower.runs_at(NEW_YEAR_MS + 6 * MINUTE_MS), ["s-20270101T000600Z"]);
}

#[test]
fn a_clock_that_goes_back_repeats_no_run() {
    let follower = each_minute();
    let runs_in_minutes = |minutes: std::ops::RangeInclusive<u64>| -> usize {
        minutes.map(|minute| follower.runs_at(NEW_YEAR_MS + minute * MINUTE_MS).len()).sum()
    };
    assert_eq!(runs_in_minutes(1..=5), 5);
    assert_eq!(runs_in_minutes(2..=5), 0);

    assert_eq!(follower.runs_at(NEW_YEAR_MS - YEAR_MS).len(), 0);
    assert_eq!(runs_in_minutes(5..=7), 2);
}

#[test]
fn level_6_pauses_a_schedule_when_its_owner_is_disabled() {
    let follower = each_minute_at(FeatureLevel::SIX);
    follower.apply(turn_on_sso(ISSUER)).unwrap();
    follower.apply(sign_in("1", "alice", &["default"], 1)).unwrap();
    let disable = PersonPatch { is_disabled: Some(true), ..PersonPatch::default() };
    follower.apply(Command::Credential(CredentialCommand::ChangePerson(name("alice"), disable))).unwrap();

    assert_eq!(follower.lead_at(NEW_YEAR_MS + MINUTE_MS).len(), 0);
    assert!(follower.act(ScheduleAction::Resume { next_ms: NEW_YEAR_MS + 2 * MINUTE_MS }).is_err());
    assert!(follower.act(ScheduleAction::RunNow).is_err());
}

#[test]
fn a_run_that_the_queue_refuses_is_reported_and_the_schedule_goes_on() {
    let follower = each_minute();
    follower.accept(put_job("s-20270101T000100Z", "default"));

    assert_eq!(follower.lead_at(NEW_YEAR_MS + MINUTE_MS).len(), 0);
    assert_eq!(follower.notifications(), [("s-20270101T000100Z".to_owned(), NotificationEvent::Fail)]);
    assert_eq!(follower.lead_at(NEW_YEAR_MS + 2 * MINUTE_MS).len(), 1);
}

#[test]
fn a_notification_outlives_its_job_and_is_dropped_after_three_days() {
    let follower = each_minute();
    let run = follower.runs_at(NEW_YEAR_MS + MINUTE_MS).remove(0);
    follower.accept(Command::DeleteJob { id: job(&run) });
    assert_eq!(follower.notifications(), [(run, NotificationEvent::End)]);

    for _ in 0..NOTIFICATION_AGE_MAX_MS / MINUTE_MS {
        assert_eq!(follower.notifications().len(), 1);
        follower.apply_after(Command::ExpireDue, MINUTE_MS).unwrap();
    }
    assert_eq!((follower.notifications().len(), follower.0.read().outbox().dropped), (0, 1));
}

/// The minutes between the first runs after `after_ms`.
fn minutes_between_runs(fields: &str, after_ms: u64) -> Vec<u64> {
    let calendar = Calendar::of(&cron(fields, "Europe/Berlin")).unwrap();
    let next = |date_ms: &u64| calendar.date_after(*date_ms, 0).ok();
    let dates: Vec<_> = std::iter::successors(next(&after_ms), next).take(4).collect();
    dates.windows(2).map(|pair| (pair[1] - pair[0]) / MINUTE_MS).collect()
}

#[test]
fn a_fixed_time_runs_once_on_both_days_of_a_clock_change() {
    // The clocks change on 28 March and 31 October, at 01:00 UTC.
    let spring_ms = NEW_YEAR_MS + (86 * 24 + 1) * 60 * MINUTE_MS;
    let autumn_ms = NEW_YEAR_MS + (303 * 24 + 1) * 60 * MINUTE_MS;
    let day_before = |change_ms| change_ms - 30 * 60 * MINUTE_MS;

    assert_eq!(minutes_between_runs("30 2 * * *", day_before(spring_ms)), [1410, 1410, 1440]);
    assert_eq!(minutes_between_runs("30 2 * * *", day_before(autumn_ms)), [1440, 1500, 1440]);
    for change_ms in [spring_ms, autumn_ms] {
        assert_eq!(minutes_between_runs("*/30 * * * *", change_ms - 45 * MINUTE_MS), [30, 30, 30]);
    }
}
