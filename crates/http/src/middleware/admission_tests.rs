//! Tests of `admission.rs`. They are separate because `tests/concurrency` includes that file with other
//! locks.

use std::sync::Arc;
use std::time::Duration;

use slotkeeper_base::clock::ManualClock;

use super::admission::*;

const TARGET: Duration = Duration::from_millis(20);

fn admission() -> (Arc<ManualClock>, Admission) {
    let clock = Arc::new(ManualClock::new(0));
    (Arc::clone(&clock), Admission::new(clock, TARGET))
}

/// Admits writes up to the limit.
fn fill(admission: &Admission) -> Vec<InProgress<'_>> {
    std::iter::from_fn(|| admission.admit().ok()).take(1 << 20).collect()
}

#[test]
fn nobody_is_turned_away_for_as_long_as_what_comes_ends_in_time() {
    let (clock, admission) = admission();
    for _ in 0..100 {
        let room: Vec<_> = (0..LIMIT_AT_FIRST).map(|_| admission.admit()).collect();
        assert!(room.iter().all(Result::is_ok));
        clock.advance(Duration::from_millis(50));
    }
}

#[test]
fn what_is_let_in_is_what_ends_in_time_on_a_slow_machine_and_on_a_fast_one() {
    for in_time in [800, 20_000] {
        let (clock, admission) = admission();
        let mut in_progress = fill(&admission);
        for _ in 0..400 {
            clock.advance(TARGET / 4);
            in_progress.drain(..(in_time / 4).min(in_progress.len()));
            in_progress.extend(fill(&admission));
        }
        assert_eq!(in_progress.len(), in_time);
    }
}

#[test]
fn a_long_way_to_the_other_servers_does_not_make_it_less_and_less() {
    let (clock, admission) = admission();
    let mut in_progress = fill(&admission);
    for _ in 0..100 {
        clock.advance(10 * TARGET);
        in_progress.clear();
        in_progress.extend(fill(&admission));
    }
    assert_eq!(
        in_progress.len() as u64,
        completions_in(ENDED_PER_SECOND_MIN, TARGET, Duration::from_secs(1))
    );
}

#[test]
fn a_machine_that_stood_still_lets_in_as_before_when_nobody_is_turned_away_any_more() {
    let (clock, admission) = admission();
    let standing = fill(&admission);
    assert!(admission.admit().is_err());
    drop(admission.enter());
    clock.advance(Duration::from_secs(2));
    assert!(admission.admit().is_err());
    drop(standing);
    for _ in 0..60 {
        clock.advance(WINDOW);
        drop(admission.admit());
    }
    assert_eq!(fill(&admission).len() as u64, LIMIT_AT_FIRST);
}

#[test]
fn an_overload_before_a_silence_takes_no_room_from_the_next_crowd() {
    let (clock, admission) = admission();
    let standing = fill(&admission);
    clock.advance(Duration::from_secs(2));
    assert!(admission.admit().is_err());
    drop(standing);
    assert!(fill(&admission).len() < 200, "hardly anything has ended in time");
    clock.advance(Duration::from_secs(10));
    assert_eq!(fill(&admission).len() as u64, LIMIT_AT_FIRST);
}

#[test]
fn a_crowd_that_was_too_large_once_does_not_make_the_limit_less_for_those_that_are_not() {
    let (clock, admission) = admission();
    let served = [1_100, 1_000, 1_000, 1_000].map(|asked| {
        let crowd: Vec<_> = (0..asked).filter_map(|_| admission.admit().ok()).collect();
        clock.advance(TARGET);
        let served = crowd.len();
        drop(crowd);
        clock.advance(9 * WINDOW);
        served
    });
    assert_eq!(served, [1_024, 1_000, 1_000, 1_000]);
}

#[tokio::test(start_paused = true)]
async fn who_waits_for_capacity_takes_nobodys_place() {
    let (_, admission) = admission();
    let waiting = admission.count(admission.enter(), std::future::pending::<()>());
    let counted = || admission.in_progress();
    let later = async {
        assert_eq!(counted(), 1);
        tokio::time::sleep(WAITS_AFTER_TARGETS * TARGET + TARGET).await;
        counted()
    };
    tokio::select! {
        biased;
        () = waiting => unreachable!("it waits for ever"),
        counted = later => assert_eq!(counted, 0),
    }
    assert_eq!(admission.count(admission.enter(), async { 7 }).await, 7);
    assert_eq!(counted(), 0);
}

#[test]
fn those_who_are_turned_away_come_again_one_after_the_other_and_not_too_late() {
    let (_, admission) = admission();
    let _full = fill(&admission);
    let after: Vec<_> = (0..200_000).map(|_| admission.admit().unwrap_err()).collect();
    let spacing = Duration::from_millis(1);
    assert_eq!(after[..2], [RETRY_AFTER_MIN + spacing, RETRY_AFTER_MIN + 2 * spacing], "one came before");
    assert!(after.is_sorted());
    assert_eq!(after.last(), Some(&RETRY_AFTER_MAX));
}
