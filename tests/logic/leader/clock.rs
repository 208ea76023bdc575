//! The state's clock under leaders whose wall clocks are right, wrong, or set while they lead.

use std::time::Duration;

use slotkeeper_leader::Intent;
use slotkeeper_state::{Command, LogicalTime};

use super::rig::{Rig, eventually, keyed, put_job};

/// The wall clock when a manual rig begins.
const START_MS: u64 = 1_700_000_000_000;
const HOUR_MS: u64 = 3_600_000;
/// Longer than the interval at which an idle leader records the time.
const QUIET: Duration = Duration::from_secs(120);

fn now_ms(rig: &Rig) -> u64 {
    rig.replica.read().now().0 - START_MS
}

#[tokio::test]
async fn the_first_record_takes_the_wall_clock_as_it_is_and_later_beginnings_do_not() {
    let rig = Rig::manual().await;
    assert_eq!(now_ms(&rig), 0);
    rig.clock.set_wall_ms(START_MS + HOUR_MS);
    rig.log.follow(None);
    eventually("the session is over", || !rig.leader.is_serving()).await;
    rig.serve(2).await;
    assert_eq!(now_ms(&rig), 0);
}

#[tokio::test]
async fn a_change_of_leader_loses_no_time_and_still_distrusts_the_wall_clock() {
    for wall_ahead_ms in [0, HOUR_MS] {
        let rig = Rig::manual().await;
        rig.log.follow(None);
        eventually("the session is over", || !rig.leader.is_serving()).await;
        rig.clock.set_wall_ms(START_MS + wall_ahead_ms);
        rig.clock.advance(Duration::from_secs(16));
        rig.serve(2).await;
        rig.job("first", 0).await;
        assert_eq!(now_ms(&rig), 16_000);
    }
}

#[tokio::test]
async fn a_wall_clock_that_is_set_forward_makes_nobody_forget_a_key() {
    let rig = Rig::manual().await;
    let request = || keyed("key", 1, Intent::Command(put_job("job", 0, None)));
    assert!(!rig.leader.submit(request()).await.unwrap().replayed);
    rig.clock.set_wall_ms(START_MS + HOUR_MS);
    for number in 0..40 {
        rig.submit(put_job(&format!("job-{number}"), 0, None)).await;
    }
    assert!(rig.leader.submit(request()).await.unwrap().replayed);
    assert_eq!(now_ms(&rig), 0, "no time has passed");
    assert!((rig.metrics.rounds.clock_offset_seconds.get() - 3_600.0).abs() < 1e-9);
}

/// tokio's paused clock jumps to the next timer, while the real wall clock hardly moves.
#[tokio::test(start_paused = true)]
async fn the_time_is_recorded_also_while_nothing_is_decided() {
    let rig = Rig::new().await;
    let before = rig.replica.read().now();
    let (began, mut revisions) = (tokio::time::Instant::now(), rig.replica.watch());
    while rig.replica.read().now() < LogicalTime(before.0 + 60_000) {
        revisions.mark_unchanged();
        tokio::time::timeout(QUIET, revisions.changed()).await.expect("the time is recorded").unwrap();
    }
    assert!(rig.leader.is_serving());
    // The wall clock falls behind here, so the leader also corrects the date.
    let is_correction = |round: &&Vec<Command>| matches!(round[..], [Command::CorrectDate { .. }]);
    let (passed, rounds) =
        (began.elapsed(), rig.rounds().iter().filter(|round| !is_correction(round)).count());
    assert!(passed <= QUIET, "60 s of the state's clock took {passed:?}");
    assert!(rounds <= 4, "{rounds} rounds only to record the time");
}

#[tokio::test(start_paused = true)]
async fn a_wall_clock_that_is_set_changes_dates_and_no_duration() {
    for wall_ms in [START_MS + 10_000 * HOUR_MS, START_MS - HOUR_MS] {
        let rig = Rig::manual().await;
        rig.clock.advance(Duration::from_secs(1));
        rig.clock.set_wall_ms(wall_ms);

        rig.until("the date is corrected", |state| state.dates().of(state.now()) == wall_ms).await;
        assert_eq!(now_ms(&rig), 1_000);
        assert_eq!(rig.replica.read().dates().of(LogicalTime(START_MS)), START_MS);
    }
}

#[tokio::test]
async fn a_new_leader_corrects_the_date_before_it_serves() {
    let rig = Rig::manual().await;
    rig.log.follow(None);
    eventually("the session is over", || !rig.leader.is_serving()).await;
    rig.clock.advance(Duration::from_millis(1));
    rig.clock.set_wall_ms(START_MS + HOUR_MS);

    rig.log.hold();
    rig.log.lead(2);
    rig.until_held(1).await;
    rig.log.apply(1);
    rig.until_held(1).await;
    assert!(matches!(rig.rounds().last().unwrap()[..], [Command::CorrectDate { .. }]));
    assert!(!rig.leader.is_serving());

    rig.log.release();
    eventually("the session is open", || rig.leader.is_serving()).await;
    let state = rig.replica.read();
    assert_eq!(state.dates().of(state.now()), START_MS + HOUR_MS, "the date of the election");
    assert_eq!(state.dates().of(LogicalTime(START_MS)), START_MS, "the date of the record before it");
}
