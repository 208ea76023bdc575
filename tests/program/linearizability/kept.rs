//! Tests of `slotkeeper-chaos linearizability FILE`, which rechecks a saved history.
//!
//! An incomplete or too small history must not pass, and any input must give a documented exit status.

use super::generator;
use crate::linear::check::SEARCH_TIME_MAX;
use crate::linear::file::{Coverage, HistoryWriter};
use crate::linear::operation::{Action, Operation, Outcome, Setting};
use crate::linear::recheck::{check_history, exit_status};

const PASS: u8 = 0;
const VIOLATION: u8 = 1;
const INVALID: u8 = 2;

/// The text of a history file with this required coverage and these shortfalls.
fn kept(operations: &[Operation], (completed, in_fault): (usize, usize), shortfalls: &[&str]) -> String {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("history.jsonl");
    let asks_for = Coverage { completed, in_fault };
    let history = HistoryWriter::create(&path, &generator::setting(), asks_for).unwrap();
    operations.iter().for_each(|operation| history.record(operation));
    history.finish(shortfalls.iter().map(|what| (*what).to_owned()).collect()).unwrap();
    std::fs::read_to_string(path).unwrap()
}

/// Checks a file with these bytes: it has to end with this status and say this.
fn assert_ends(bytes: impl AsRef<[u8]>, status: u8, with: &str) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("history.jsonl");
    std::fs::write(&path, bytes).unwrap();
    let mut said = String::new();
    let result = check_history(&path, SEARCH_TIME_MAX, |line| said.extend([line, "\n"]));
    said.extend(result.clone().err());
    let found = exit_status(&result);
    assert!(found == status && said.contains(with), "{found} and not {status} with `{with}`:\n{said}");
}

fn sound() -> Vec<Operation> {
    generator::legal(1, 3, 60, 0)
}

/// Removes the answers of the operations that match `is_lost`.
fn unanswered(mut operations: Vec<Operation>, is_lost: impl Fn(&Operation) -> bool) -> Vec<Operation> {
    for operation in operations.iter_mut().filter(|operation| is_lost(operation)) {
        (operation.ended_ns, operation.revision, operation.outcome) = (None, None, Outcome::Unknown);
    }
    operations
}

#[test]
fn a_history_in_which_nothing_was_read_at_the_end_is_invalid_and_no_pass() {
    assert_ends(kept(&sound(), (0, 0), &[]), PASS, "63 completed");
    assert_ends(kept(&[], (0, 0), &[]), INVALID, "was not read after the last write");
    let without_answers = unanswered(sound(), |_| true);
    assert_ends(kept(&without_answers, (0, 0), &[]), INVALID, "was not read after the last write");
    let without_reads = unanswered(sound(), |operation| !operation.is_write());
    assert_ends(kept(&without_reads, (0, 0), &[]), INVALID, "was not read after the last write");
}

#[test]
fn a_history_that_lacks_what_its_run_asked_for_is_invalid_unless_it_shows_a_violation() {
    assert_ends(kept(&sound(), (63, 0), &[]), PASS, "");
    assert_ends(kept(&sound(), (64, 0), &[]), INVALID, "63 operations were completed, fewer than 64");
    assert_ends(kept(&sound(), (0, 1), &[]), INVALID, "0 operations came during faults, fewer than 1");
    assert_ends(kept(&sound(), (0, 0), &["no leader was killed"]), INVALID, "no leader was killed");
    let mut broken = sound();
    broken.last_mut().unwrap().outcome = Outcome::Queue { maximum: 1, used: 2 };
    assert_ends(kept(&broken, (64, 0), &[]), VIOLATION, "held 2 of 1");
}

#[test]
fn a_history_that_is_cut_is_invalid_wherever_it_is_cut() {
    let whole = kept(&sound(), (0, 0), &[]);
    let lines: Vec<&str> = whole.lines().collect();
    assert_ends("", INVALID, "the history is empty");
    for count in [1, 2, 40, lines.len() - 1] {
        assert_ends(lines[..count].join("\n"), INVALID, "the history is cut");
    }
    let torn = lines[..40].join("\n");
    assert_ends(&torn[..torn.len() - 1], INVALID, "line 40: ");
    let with_a_hole = [&lines[..20], &lines[21..]].concat().join("\n");
    assert_ends(with_a_hole, INVALID, "the history has 62 operations, and not the 63 that it says");
    assert_ends(whole.clone() + lines[1], INVALID, "comes after the end");
}

#[test]
fn an_answer_without_a_revision_and_an_operation_that_is_there_twice_are_invalid() {
    let mut operations = sound();
    operations[20].revision = None;
    assert_ends(kept(&operations, (0, 0), &[]), INVALID, "line 22: it was answered, and names no revision");
    let mut operations = sound();
    operations[20] = operations[19].clone();
    let twice = "line 22: its client began another operation at that moment";
    assert_ends(kept(&operations, (0, 0), &[]), INVALID, twice);
}

#[test]
fn an_older_history_passes_with_a_word_about_what_can_not_be_told_and_is_invalid_if_its_end_is_missing() {
    let whole = kept(&sound(), (0, 0), &[]);
    let first = serde_json::to_string(&generator::setting()).unwrap();
    let operations = whole.lines().skip(1).take(sound().len());
    let lines: Vec<&str> = [first.as_str()].into_iter().chain(operations).collect();
    assert_ends(lines.join("\n"), PASS, "whether some are missing can not be told");
    assert_ends(lines[..40].join("\n"), INVALID, "was not read after the last write");
}

#[test]
fn whatever_a_file_says_the_check_names_the_line_that_is_wrong() {
    let file = |first: &Setting, operation: &Operation| {
        let lines = [serde_json::to_string(first).unwrap(), serde_json::to_string(operation).unwrap()];
        lines.join("\n")
    };
    let (setting, read) = (generator::setting(), sound().pop().unwrap());
    let of_another_part = Operation { part: 1, ..read.clone() };
    assert_ends(file(&setting, &of_another_part), INVALID, "line 2: its part or job is none of the 1 parts");
    let of_another_job = Operation { action: Action::ReadJob { job: 2 }, ..read.clone() };
    assert_ends(file(&setting, &of_another_job), INVALID, "line 2: its part or job is none of the 1 parts");
    assert_ends(file(&Setting { parts: 0, ..setting.clone() }, &read), INVALID, "line 2: its part or job");
    let backwards = Operation { began_ns: 9, ended_ns: Some(8), ..read };
    assert_ends(file(&setting, &backwards), INVALID, "line 2: it ended before it began");

    let first = serde_json::to_string(&setting).unwrap();
    for wrong in ["", "{}", "[]", "null", "7", "\"", "{\"parts\": 1}", "\0"] {
        assert_ends([wrong, "\n"].concat(), INVALID, "line 1: ");
        assert_ends([first.as_str(), "\n", wrong, "\n"].concat(), INVALID, "line 2: ");
    }
    assert_ends([0xff, 0xfe, b'\n'], INVALID, "line 1: ");
}
