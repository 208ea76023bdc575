//! Fuzzes `apply` with sequences of records.
//!
//! No record may panic, every invariant must hold after each, and a replica restored midway must reach the
//! same state. The input is a sequence of records, each prefixed with a two-byte length. Undecodable ones are
//! skipped, since a node refuses them.
#![no_main]

use slotkeeper_raft::replica::{Replica, seal};
use slotkeeper_state::codec;
use slotkeeper_state::{Command, FeatureLevel, Record, State};

/// Checking costs time in proportion to the state, after each record.
const RECORDS_MAX: usize = 64;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let (mut state, mut applied) = (State::new(), Vec::new());
    for record in records(input) {
        if !is_allowed(&state, &record) {
            continue;
        }
        let before = state.clone();
        state.apply(&record);
        assert_eq!(state.violations(), [], "after {record:?}");
        assert_eq!(state.violations_since(&before), [], "after {record:?}");
        applied.push(record);
    }
    assert_eq!(restored_in_the_middle(&applied), state.hash(), "a restored replica goes another way");
});

/// Whether a leader would write the record: the cluster's level holds each command, except a raise.
fn is_allowed(state: &State, record: &Record) -> bool {
    record.round().into_iter().flat_map(|round| &round.steps).all(|step| {
        matches!(step.command, Command::RaiseFeatureLevel { .. })
            || codec::at_level(state.feature_level(), || codec::encode(step)).is_ok()
    })
}

fn records(mut input: &[u8]) -> Vec<Record> {
    let mut records = Vec::new();
    while let Some((length, rest)) = input.split_first_chunk::<2>() {
        let (content, rest) = rest.split_at(usize::from(u16::from_le_bytes(*length)).min(rest.len()));
        let decode =
            |level| codec::at_level(FeatureLevel(level), || codec::decode(content, content.len())).ok();
        records.extend((1..=FeatureLevel::NEWEST.0).find_map::<Record, _>(decode));
        input = rest;
        if records.len() == RECORDS_MAX {
            break;
        }
    }
    records
}

fn restored_in_the_middle(records: &[Record]) -> slotkeeper_state::StateHash {
    let (first, second) = records.split_at(records.len() / 2);
    let replica = Replica::new();
    let restored = Replica::new();
    for record in first {
        replica.apply(&seal(record)).expect("a record is one");
    }
    let snapshot = replica.snapshot().encode().expect("a state has an encoded form");
    restored.install(&snapshot).expect("a snapshot of a replica can be installed");
    for record in second {
        restored.apply(&seal(record)).expect("a record is one");
    }
    restored.state_hash().1
}
