//! Crash-point test: kills a writer at successive system calls that change files, during opening, votes,
//! appends, truncations, purges and snapshots.
//!
//! `strace` kills at the n-th call of one kind. It counts per thread, so one number covers a few call sites.
//! `SLOTKEEPER_CRASH_POINTS=1500` tries calls 1 to 1,500 instead of `NUMBERS`. The data differs from run to
//! run.

use std::path::Path;
use std::time::Duration;

use slotkeeper_raft_log::SnapshotStore;

use crate::child::{self, Role};
use crate::repeat::Repeat;
use crate::script::requests_in;
use crate::store::{directory, open, quick_directory};

/// The system calls with which the storage module changes files.
const CALLS: [&str; 8] =
    ["pwrite64", "write", "fdatasync", "fsync", "sync_file_range", "rename", "unlink", "openat"];
/// The numbers of the call at which the process is killed: close together where files begin, farther apart
/// later.
const NUMBERS: [u64; 38] = [
    1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 22, 24, 27, 29, 35, 42, 50, 60,
    72, 86, 103, 124, 149, 179, 215, 258, 310, 372,
];
/// How many points there are at least.
const POINTS_MIN: usize = 150;
/// Long enough for a loaded machine.
const AT_MOST: Duration = Duration::from_secs(60);

fn numbers() -> Vec<u64> {
    match std::env::var("SLOTKEEPER_CRASH_POINTS").ok().and_then(|count| count.parse().ok()) {
        Some(count) => (1..=count).collect(),
        None => NUMBERS.to_vec(),
    }
}

/// Kills a writer at call number `number`; gives whether it came that far.
fn is_killed_and_opens_again(call: &str, number: u64, seed: u64) -> bool {
    let room = quick_directory();
    let (home, report) = (room.path().join("data"), room.path().join("report"));
    let inject = format!("inject={call}:signal=SIGKILL:when={number}");
    let trace = format!("trace={call}");
    let tracer = ["strace", "-f", "-qq", "-o", "/dev/null", "-e", &trace, "-e", &inject];
    let mut writer = child::start_under(&tracer, Role::BoundedWriter, (&home, &report), seed);
    let status = child::wait(&mut writer, AT_MOST).expect("the writer ends");
    let (submitted, acknowledged) = child::progress(&report);
    let place = format!("{call} number {number}, {acknowledged} to {submitted} requests");
    let store = open(&home).unwrap_or_else(|error| panic!("{place}: {error}"));
    assert!(
        requests_in(&store, seed, acknowledged, submitted).is_some(),
        "{place}: not the state after them"
    );
    store.shutdown();
    check_snapshots(&home, &report, &place);
    !status.success()
}

fn check_snapshots(home: &Path, report: &Path, place: &str) {
    let saved = child::saved_snapshots(report);
    let snapshots = SnapshotStore::open(&directory(home)).unwrap_or_else(|error| panic!("{place}: {error}"));
    let newest = snapshots.newest(None).unwrap_or_else(|error| panic!("{place}: {error}"));
    let found = newest.map_or(0, |snapshot| snapshot.id.index);
    assert!(found == saved || found == saved + 1, "{place}: snapshot {saved} was saved, {found} is there");
}

#[test]
fn a_process_that_is_killed_at_a_system_call_leaves_what_it_acknowledged() {
    let repeat = Repeat::new();
    let mut points = 0;
    for call in CALLS {
        let is_killed = |number: &u64| is_killed_and_opens_again(call, *number, repeat.seed + number);
        let killed = numbers().into_iter().take_while(is_killed).count();
        assert!(killed > 0, "no {call} was ever made: the list is wrong");
        println!("{call}: killed at {killed} places");
        points += killed;
    }
    assert!(points >= POINTS_MIN, "only {points} points: the writer makes fewer calls than it did");
}
