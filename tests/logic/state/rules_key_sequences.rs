//! Rules of key sequences.

use slotkeeper_state::codec::{at_level, decode, encode};
use slotkeeper_state::{Command, FeatureLevel, Outcome, Rejection, RequestKey, SettingsPatch, State};

use crate::support::*;

fn key(name: &str, number: u64) -> RequestKey {
    request_key(&format!("slotkeeper-seq:{name}:{number}"), 1)
}

fn write(ledger: &mut Ledger, key: RequestKey) -> Outcome {
    ledger.run(Some(key), put_job("job", "default"))
}

fn with_a_small_table() -> Ledger {
    let mut ledger = Ledger::at_level_3();
    ledger.patch(SettingsPatch { idempotency_keys_max: Some(1_000), ..Default::default() });
    ledger
}

#[test]
fn a_sequence_takes_one_entry_for_any_number_of_writes() {
    let mut ledger = with_a_small_table();
    for number in 1..=1_100 {
        let outcome = write(&mut ledger, key("a", number));
        assert!(outcome.result.is_ok() && !outcome.replayed, "{number}: {outcome:?}");
    }
    assert_eq!((ledger.state.idempotency().len(), ledger.state.idempotency().counted()), (1, 1));
}

#[test]
fn a_duplicate_has_no_effect_after_a_snapshot_and_a_leader_change() {
    let mut ledger = Ledger::at_level_3();
    ledger.static_task_manager("tm", 5);
    ledger.job("job");
    let allocate = |ledger: &mut Ledger, key| {
        let command = Command::Allocate(ledger.allocation("job", &["tm"]));
        ledger.run(Some(key), command)
    };
    allocate(&mut ledger, key("a", 1));
    let last = allocate(&mut ledger, key("a", 3));

    let bytes = at_level(FeatureLevel::THREE, || encode(&ledger.state)).unwrap();
    let mut read: State = at_level(FeatureLevel::THREE, || decode(&bytes, bytes.len())).unwrap();
    read.rebuild_indexes();
    assert_eq!((read.hash(), read.idempotency()), (ledger.state.hash(), ledger.state.idempotency()));
    ledger.state = read;
    ledger.begin(2);

    assert_eq!(allocate(&mut ledger, key("a", 3)), Outcome { replayed: true, ..last });
    for number in [1, 2] {
        let late = allocate(&mut ledger, key("a", number));
        assert_eq!(*late.result, Err(Rejection::IdempotencyKeySuperseded(3)));
    }
    let other = allocate(&mut ledger, RequestKey { fingerprint: [9; 16], ..key("a", 3) });
    assert_eq!(*other.result, Err(Rejection::IdempotencyKeyReused));
    assert_eq!(ledger.find("tm").slots.len(), 2);
    assert!(allocate(&mut ledger, key("b", 1)).result.is_ok(), "sequences are independent");
}

#[test]
fn a_sequence_expires_a_retention_after_its_last_write() {
    let mut ledger = Ledger::at_level_3();
    write(&mut ledger, key("a", 1));
    write(&mut ledger, key("b", 1));
    ledger.wait_ms(600_000);
    write(&mut ledger, key("a", 2));
    ledger.wait_ms(900_000);
    assert!(ledger.state.replay(&key("a", 1)).is_some() && ledger.state.replay(&key("b", 1)).is_none());
    ledger.wait_ms(300_000);
    assert!(ledger.state.idempotency().is_empty());
}

#[test]
fn sequences_count_against_the_limit_until_they_expire() {
    let mut ledger = with_a_small_table();
    for name in 0..1_000 {
        write(&mut ledger, key(&name.to_string(), 1));
    }
    assert_eq!(*write(&mut ledger, key("new", 1)).result, Err(Rejection::IdempotencyTableFull));
    assert!(write(&mut ledger, key("0", 1)).replayed);
    let state = &ledger.state;
    let has_room_after = |ms| state.idempotency().may_take_a_key(state.now().after(ms), state.settings());
    assert!(!has_room_after(0) && has_room_after(1_200_000));
}

#[test]
fn keys_from_before_level_3_stay_plain() {
    let mut ledger = Ledger::at_level_2();
    for number in [2, 1] {
        assert!(write(&mut ledger, key("a", number)).result.is_ok());
    }
    let confirmed_in = ledger.state.session();
    let raise = Command::RaiseFeatureLevel { level: FeatureLevel::THREE, confirmed_in };
    assert!(ledger.run(Some(key("a", 3)), raise).result.is_ok());
    assert!((1..=3).all(|number| write(&mut ledger, key("a", number)).replayed));
}

#[test]
fn a_key_that_only_resembles_a_sequence_is_plain() {
    let mut ledger = Ledger::at_level_3();
    write(&mut ledger, key("a", 5));
    let ends = ["a:0", "a:05", "a:+5", "a:5-job", "a:", "a", ":2", ":1", "a:18446744073709551616"];
    for is_retry in [false, true] {
        for end in ends {
            let outcome = write(&mut ledger, request_key(&format!("slotkeeper-seq:{end}"), 1));
            assert!(outcome.result.is_ok() && outcome.replayed == is_retry, "{end}: {outcome:?}");
        }
    }
}
