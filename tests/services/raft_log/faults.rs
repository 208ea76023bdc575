//! Corruption tests: one fault in the files of a closed or killed store.
//!
//! A fault is a flipped bit, zeroed pages, a truncation, a misplaced page or a stale page, in sled's files,
//! the checkpoint, a snapshot or the identity. A child process then opens the directory. It must find
//! everything or report the loss, never panic, and map the error to the exit status in
//! `docs/operating/troubleshooting.md`.
//!
//! `SLOTKEEPER_STORAGE_FAULTS` sets the number of faults. The test prints a table of outcomes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use slotkeeper_raft_log::{Identity, LogStore, SnapshotId, SnapshotStore};
use slotkeeper_server::exit;
use slotkeeper_testkit::counts::count_from;
use tempfile::TempDir;

use super::child::{self, Role};
use super::opener::{REQUESTS, snapshot_body};
use super::script::{Dice, Request, Script};
use super::store::{answer, copy_directory, directory, log_options, quick_directory};
use crate::repeat::Repeat;

const EARLY_REQUESTS: u64 = 700;
const PAGE: usize = 4096;
/// The limit on attempts to find a page that the fault changes.
const TRIES_MAX: usize = 1_000;

fn later_identity(home: &Path) -> Identity {
    Identity { details: b"later details".to_vec(), ..directory(home).identity().unwrap() }
}

/// Three copies of one store: at an earlier time, after a clean shutdown, and after a kill.
struct Subjects {
    /// The script's seed.
    seed: u64,
    early: TempDir,
    closed: TempDir,
    killed: TempDir,
}

/// The seed of a script that purges before and after the early copy: `drawn`, or the next one. All but one in
/// a hundred do.
fn purging_seed(drawn: u64) -> u64 {
    let purges = |script: &mut Script, requests: u64| {
        (0..requests).filter(|_| matches!(script.next_request(), Request::Purge { .. })).count()
    };
    let is_purging = |seed: &u64| {
        let mut script = Script::new(*seed);
        [EARLY_REQUESTS, REQUESTS - EARLY_REQUESTS].into_iter().all(|part| purges(&mut script, part) > 0)
    };
    (drawn..).find(is_purging).expect("nearly every script purges")
}

fn prepare(drawn: u64) -> Subjects {
    let subjects = Subjects {
        seed: purging_seed(drawn),
        early: quick_directory(),
        closed: quick_directory(),
        killed: quick_directory(),
    };
    let home = subjects.closed.path();
    let mut script = Script::new(subjects.seed);
    write(home, &mut script, EARLY_REQUESTS, subjects.early.path());
    let later = later_identity(home);
    directory(home).save_identity(&later).unwrap();
    write(home, &mut script, REQUESTS - EARLY_REQUESTS, subjects.killed.path());
    subjects
}

/// Writes some requests and a snapshot that the log reaches, copies the directory while it is open, and
/// closes it.
fn write(home: &Path, script: &mut Script, requests: u64, copy: &Path) {
    let directory = directory(home);
    let store = LogStore::open(&directory, log_options()).unwrap();
    for _ in 0..requests {
        let (done, durable) = answer();
        script.next_request().submit(&store, done);
        durable.recv().unwrap().unwrap();
    }
    let snapshots = SnapshotStore::open(&directory).unwrap();
    let bounds = store.bounds();
    let purged = bounds.purged.expect("the script purges");
    for (index, term) in [(purged.0, purged.1), (purged.0 + 10, bounds.last.unwrap().1)] {
        snapshots
            .save(SnapshotId { index, term }, b"meta", &|writer| writer.write_all(&snapshot_body(index)[..]))
            .unwrap();
    }
    copy_directory(home, copy);
    store.shutdown();
}

/// Where a fault hits.
const PLACES: [&str; 8] = [
    "engine file",
    "engine rest",
    "tip",
    "newest snapshot",
    "older snapshot",
    "identity",
    "journal",
    "journal-end",
];

fn file_in(home: &Path, place: &str, dice: &mut Dice) -> PathBuf {
    let of_engine = |name: &str| home.join("log").join(name);
    match place {
        "engine file" => of_engine("db"),
        "engine rest" => {
            let mut files: Vec<_> = fs::read_dir(home.join("log"))
                .unwrap()
                .map(|file| file.unwrap().path())
                .filter(|path| path.is_file() && !path.ends_with("db"))
                .collect();
            files.sort();
            files[dice.below(files.len() as u64) as usize].clone()
        }
        "tip" | "identity" | "journal" | "journal-end" => home.join(place),
        _ => {
            let mut files: Vec<_> =
                fs::read_dir(home.join("snapshots")).unwrap().map(|file| file.unwrap().path()).collect();
            files.sort_by_key(|path| {
                let name = path.file_name().unwrap().to_string_lossy().into_owned();
                name.split('-').nth(2).and_then(|index| index.parse::<u64>().ok())
            });
            if place == "newest snapshot" { files.pop().unwrap() } else { files.remove(0) }
        }
    }
}

const FAULTS: [&str; 6] =
    ["bit flip", "zeroed page", "zeroed stretch", "truncation", "misplaced page", "stale page"];

/// Damages the content in one place; gives false if the fault would change nothing. `foreign` is what another
/// file holds.
fn damage(content: &mut Vec<u8>, (earlier, foreign): (&[u8], &[u8]), fault: &str, dice: &mut Dice) -> bool {
    let before = content.clone();
    let place = dice.below(content.len() as u64) as usize;
    let page = place / PAGE * PAGE;
    let page_end = (page + PAGE).min(content.len());
    match fault {
        "bit flip" => content[place] ^= 1 << dice.below(8),
        "zeroed page" => content[page..page_end].fill(0),
        "zeroed stretch" => {
            let length = 1 + dice.below((content.len() - page) as u64) as usize;
            content[page..page + length].fill(0);
        }
        "truncation" => content.truncate(place),
        "misplaced page" => {
            let source = if content.len() > PAGE { &before } else { foreign };
            let other = dice.below(source.len() as u64) as usize / PAGE * PAGE;
            let length = (page_end - page).min(source.len() - other);
            content[page..page + length].copy_from_slice(&source[other..other + length]);
        }
        _ => make_stale(content, earlier, dice),
    }
    *content != before
}

/// Takes one of the pages that have changed back to what it was. In a file that has only grown, that is the
/// first one that was written since.
fn make_stale(content: &mut [u8], earlier: &[u8], dice: &mut Dice) {
    let (whole_pages, mut earlier) = (earlier.len() / PAGE, earlier.to_vec());
    earlier.resize(content.len(), 0);
    let pages = content.chunks_mut(PAGE).zip(earlier.chunks(PAGE)).enumerate();
    let mut changed: Vec<_> = pages.filter(|(_, (page, was))| page != was).collect();
    changed.truncate(changed.partition_point(|(number, _)| *number < whole_pages) + 1);
    if !changed.is_empty() {
        let (_, (page, was)) = changed.swap_remove(dice.below(changed.len() as u64) as usize);
        page.copy_from_slice(was);
    }
}

/// The cases that every run starts with. sled's small files are left to the random cases, because they may
/// have no stale page.
fn each_fault_in_each_place() -> impl Iterator<Item = (&'static str, &'static str)> {
    let places = PLACES.into_iter().filter(|place| *place != "engine rest");
    places.flat_map(|place| FAULTS.map(|fault| (fault, place)))
}

/// Prints how often each fault came to each outcome, and fails if one was never made.
fn tell(table: &BTreeMap<(String, String), u64>) {
    for ((fault, outcome), count) in table {
        println!("{count:4}  {fault:32} {outcome}");
    }
    for (fault, place) in each_fault_in_each_place() {
        let wanted = format!("{fault} in {place}");
        assert!(table.keys().any(|(made, _)| *made == wanted), "no {wanted} was made");
    }
}

/// Favours sled's main file, which is the largest and has the fewest checks.
fn drawn_place(dice: &mut Dice) -> &'static str {
    PLACES[match dice.below(26) {
        0..11 => 0,
        11 => 1,
        12..16 => 2,
        16 | 17 => 3,
        18 => 4,
        19 => 5,
        20..24 => 6,
        _ => 7,
    }]
}

fn outcome_of(home: &Path, report: &Path, seed: u64) -> String {
    let _ = fs::remove_file(report);
    let mut opener = child::start(Role::Opener, home, report, seed);
    match child::wait(&mut opener, Duration::from_secs(150)) {
        None => "HANG".to_owned(),
        Some(status) => fs::read_to_string(report).unwrap_or_else(|_| format!("PANIC or abort: {status}")),
    }
}

/// Whether the data is intact or the exit status is right. Damage must cause a quarantine, but damage in
/// sled's files may also appear as a storage error.
fn is_right(outcome: &str, place: &str) -> bool {
    let is_status = |status: u8| outcome.starts_with(&format!("status {status}: "));
    outcome.starts_with("intact")
        || is_status(exit::QUARANTINE)
        || (place.starts_with("engine") && is_status(exit::STORAGE))
}

/// One fault on a copy of a subject; gives the outcome, and that of a second opening if the first refused.
fn try_fault(subjects: &Subjects, fault: &str, place: &str, dice: &mut Dice) -> Option<(String, String)> {
    let room = quick_directory();
    let home = room.path().join("data");
    let subject = if dice.below(2) == 0 { &subjects.closed } else { &subjects.killed };
    copy_directory(subject.path(), &home);
    let file = file_in(&home, place, dice);
    let mut content = fs::read(&file).unwrap();
    let earlier = fs::read(file_in(subjects.early.path(), place, &mut dice.clone())).unwrap_or_default();
    let foreign = fs::read(home.join(["tip", "journal"][dice.below(2) as usize])).unwrap();
    if content.is_empty() || !(0..TRIES_MAX).any(|_| damage(&mut content, (&earlier, &foreign), fault, dice))
    {
        return None;
    }
    fs::write(&file, content).unwrap();
    let report = room.path().join("report");
    let first = outcome_of(&home, &report, subjects.seed);
    let second = if first == "intact" { first.clone() } else { outcome_of(&home, &report, subjects.seed) };
    Some((first, second))
}

#[test]
fn a_single_fault_is_never_silent_and_never_a_panic() {
    let faults = count_from("SLOTKEEPER_STORAGE_FAULTS", 42, 50);
    let repeat = Repeat::new();
    let subjects = prepare(repeat.seed);
    let unharmed = outcome_of(subjects.killed.path(), &subjects.early.path().join("report"), subjects.seed);
    assert_eq!(unharmed, "intact");
    let table = std::sync::Mutex::new(BTreeMap::<(String, String), u64>::new());
    let bad = std::sync::Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for lane in 0..2_u64 {
            let (seed, subjects, table, bad) = (repeat.seed + lane, &subjects, &table, &bad);
            scope.spawn(move || {
                let mut dice = Dice::new(seed);
                let mut done = lane;
                let mut each = each_fault_in_each_place().skip(lane as usize).step_by(2);
                while done < faults {
                    let (fault, place) = each
                        .next()
                        .unwrap_or_else(|| (FAULTS[dice.below(6) as usize], drawn_place(&mut dice)));
                    let Some((first, second)) = try_fault(subjects, fault, place, &mut dice) else {
                        continue;
                    };
                    done += 2;
                    for outcome in [&first, &second] {
                        if !is_right(outcome, place) {
                            bad.lock().unwrap().push(format!("{fault} in {place}: {first}, then {second}"));
                        }
                    }
                    let row = (format!("{fault} in {place}"), first);
                    *table.lock().unwrap().entry(row).or_default() += 1;
                }
            });
        }
    });
    tell(&table.into_inner().unwrap());
    let bad = bad.into_inner().unwrap();
    assert!(bad.is_empty(), "{bad:#?}");
}
