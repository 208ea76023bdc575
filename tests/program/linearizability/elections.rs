//! Small histories of an election with records, legal and illegal.

use crate::linear::check::{SEARCH_TIME_MAX, check};
use crate::linear::election::{Call, Record, Told};
use crate::linear::operation::{Action, Operation, Outcome, Setting};

const MS: u64 = 1_000_000;
const LEASE_MS: u64 = 100;

fn operation(client: u16, (began_ms, ended_ms): (u64, u64), call: Call, told: Option<Told>) -> Operation {
    let ended_ns = told.is_some().then_some(ended_ms * MS);
    Operation {
        part: 0,
        client,
        began_ns: began_ms * MS,
        ended_ns,
        tries: 1,
        revision: ended_ns,
        in_fault: false,
        action: Action::Election { call },
        outcome: told.map_or(Outcome::Unknown, |told| Outcome::Election { told }),
    }
}

fn campaign(client: u16, at_ms: u64, term: u64, holder: u16) -> Operation {
    let told = Told::Standing { term, holder: Some(holder) };
    operation(client, (at_ms, at_ms + 1), Call::Campaign { lease_ms: LEASE_MS }, Some(told))
}

fn resign(at_ms: u64, term: u64) -> Operation {
    let told = Told::Standing { term: term + 1, holder: None };
    operation(1, (at_ms, at_ms + 1), Call::Resign { term }, Some(told))
}

fn put(at: (u64, u64), term: u64, if_version: Option<u64>, told: Option<Told>) -> Operation {
    operation(1, at, Call::Write { term, key: 0, value: Some(7), if_version }, told)
}

fn written(version: u64) -> Option<Told> {
    Some(Told::Written { version })
}

fn read_records(at_ms: u64, version: Option<u64>) -> Operation {
    let records = version.map(|version| Record { key: 0, value: 7, version });
    operation(3, (at_ms, at_ms + 1), Call::ReadRecords, Some(Told::Records(records.into_iter().collect())))
}

/// The violations of a history that begins with client 1 winning term 1.
fn violations(rest: impl IntoIterator<Item = Operation>) -> String {
    let operations = [campaign(1, 0, 1, 1)].into_iter().chain(rest).collect();
    let report = check(&Setting { parts: 1, jobs: 1, slots: 1, maximum: 1 }, operations, SEARCH_TIME_MAX);
    assert!(report.undecided.is_empty());
    report.violations.join("\n")
}

#[test]
fn an_election_changes_hands_after_its_lease_or_a_resignation() {
    assert_eq!(violations([campaign(2, 50, 1, 1), campaign(2, 100, 3, 2)]), "");
    assert_eq!(violations([resign(10, 1), campaign(2, 20, 3, 2)]), "");
}

#[test]
fn a_server_whose_clock_is_a_tenth_fast_may_end_a_lease_that_much_earlier() {
    assert_eq!(violations([campaign(2, 90, 3, 2)]), "");
}

#[test]
fn a_term_that_ends_within_its_lease_is_found() {
    for rest in [
        vec![campaign(2, 88, 3, 2)],
        vec![campaign(1, 80, 1, 1), campaign(2, 150, 3, 2)],
        vec![campaign(2, 20, 3, 2), resign(30, 3)],
        vec![put((10, 11), 1, None, Some(Told::StaleTerm))],
    ] {
        assert!(violations(rest.clone()).contains("term 1 was over"), "{rest:?}");
    }
}

#[test]
fn a_term_with_two_holders_or_one_that_comes_back_is_found() {
    for rest in [
        vec![campaign(2, 200, 1, 2)],
        vec![campaign(2, 200, 3, 2), campaign(3, 400, 1, 1)],
        vec![put((200, 201), 1, None, Some(Told::StaleTerm)), campaign(3, 300, 1, 1)],
    ] {
        assert!(violations(rest.clone()).contains("not linearizable"), "{rest:?}");
    }
}

#[test]
fn a_write_counts_only_if_it_can_have_come_before_the_next_term() {
    assert_eq!(violations([put((90, 300), 1, None, written(1)), campaign(2, 200, 3, 2)]), "");
    let late = violations([campaign(2, 200, 3, 2), put((210, 211), 1, None, written(1))]);
    assert!(late.contains("not linearizable"), "{late}");
}

#[test]
fn a_write_without_an_answer_may_take_effect_only_in_its_term() {
    for version in [None, Some(1)] {
        assert_eq!(violations([put((10, 0), 1, None, None), read_records(20, version)]), "");
    }
    let rest = [
        put((10, 0), 1, None, None),
        campaign(2, 200, 3, 2),
        read_records(210, None),
        read_records(220, Some(1)),
    ];
    assert!(violations(rest).contains("not linearizable"));
}

#[test]
fn a_lost_record_and_an_ignored_version_are_found() {
    let first = || put((10, 11), 1, Some(0), written(1));
    assert_eq!(
        violations([
            first(),
            put((20, 21), 1, Some(0), Some(Told::VersionMismatch)),
            read_records(30, Some(1))
        ]),
        ""
    );
    for wrong in [read_records(20, None), put((20, 21), 1, Some(0), written(2))] {
        assert!(violations([first(), wrong]).contains("not linearizable"));
    }
}
