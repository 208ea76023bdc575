//! Tests that kill a process at random moments, and that open a directory from a second process.
//!
//! A kill preserves the page cache, so this proves nothing about syncs. It proves that the files can always
//! be reopened.

use std::time::{Duration, Instant};

use slotkeeper_server::exit;

use super::child::{self, Role};
use super::script::{Dice, requests_in};
use super::store::{open, quick_directory};
use crate::repeat::Repeat;

#[test]
fn a_writer_killed_at_any_moment_loses_nothing_acknowledged() {
    let repeat = Repeat::new();
    for number in 0..12 {
        let seed = repeat.seed + number;
        let room = quick_directory();
        let (home, report) = (room.path().join("data"), room.path().join("report"));
        let mut writer = child::start(Role::Writer, &home, &report, seed);
        let wanted = Dice::new(seed).below(400) * number / 6;
        let deadline = Instant::now() + Duration::from_secs(60);
        while child::progress(&report).1 < wanted {
            assert!(Instant::now() < deadline, "the writer does not come to {wanted}");
            std::thread::yield_now();
        }
        writer.kill().unwrap();
        writer.wait().unwrap();
        let (submitted, acknowledged) = child::progress(&report);
        let store = open(&home).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let found = requests_in(&store, seed, acknowledged, submitted);
        assert!(found.is_some(), "seed {seed}: not the state after {acknowledged} to {submitted} requests");
    }
}

#[test]
fn kills_while_opening_do_no_harm() {
    let repeat = Repeat::new();
    let seed = repeat.seed;
    let room = quick_directory();
    let (home, report) = (room.path().join("data"), room.path().join("report"));
    let mut writer = child::start(Role::Writer, &home, &report, seed);
    let deadline = Instant::now() + Duration::from_secs(60);
    while child::progress(&report).1 < 1500 {
        assert!(Instant::now() < deadline, "the writer is too slow");
        std::thread::yield_now();
    }
    writer.kill().unwrap();
    writer.wait().unwrap();
    let (submitted, acknowledged) = child::progress(&report);
    let mut dice = Dice::new(seed);
    for _ in 0..40 {
        let mut opener = child::start(Role::Opener, &home, &room.path().join("outcome"), seed);
        std::thread::sleep(Duration::from_millis(dice.below(40)));
        opener.kill().unwrap();
        opener.wait().unwrap();
    }
    let store = open(&home).unwrap();
    assert!(requests_in(&store, seed, acknowledged, submitted).is_some());
}

#[test]
fn what_a_kill_leaves_of_an_engine_snapshot_is_removed() {
    let room = quick_directory();
    open(room.path()).unwrap().shutdown();
    let unfinished = room.path().join("log/snap.00000000000000FF.generating");
    std::fs::write(&unfinished, b"half").unwrap();
    open(room.path()).unwrap().shutdown();
    assert!(!unfinished.exists());
}

#[test]
fn settings_of_the_engine_that_a_kill_or_a_power_cut_left_unfinished_are_written_again() {
    let room = quick_directory();
    open(room.path()).unwrap().shutdown();
    let settings = room.path().join("log/conf");
    let whole = std::fs::read(&settings).unwrap();
    let unfinished = (0..whole.len()).map(|length| whole[..length].to_vec());
    for left in unfinished.chain([vec![0; whole.len()]]) {
        std::fs::write(&settings, &left).unwrap();
        open(room.path()).unwrap_or_else(|error| panic!("{left:?}: {error}")).shutdown();
        assert_eq!(std::fs::read(&settings).unwrap(), whole);
    }
}

#[test]
fn a_second_process_is_refused() {
    let room = quick_directory();
    let home = room.path().join("data");
    let store = open(&home).unwrap();
    let report = room.path().join("report");
    let mut opener = child::start(Role::Opener, &home, &report, 0);
    child::wait(&mut opener, Duration::from_secs(60)).unwrap();
    let outcome = std::fs::read_to_string(&report).unwrap();
    let is_refused = outcome.starts_with(&format!("status {}: ", exit::UNAVAILABLE));
    assert!(is_refused && outcome.contains("in use by another process"), "{outcome}");
    store.shutdown();
}
