//! Tests of salvage: every intact entry can be read without sled, before and after corruption.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use slotkeeper_raft_log::{Damage, DataDir, LogEntry, LogStore, Salvage, StorageError};

use super::child::{self, Role};
use super::script::Dice;
use super::store::{CLUSTER, NODE, Waiting, copy_directory, directory_options, entry, open, quick_directory};
use crate::repeat::Repeat;

fn remains(path: &Path) -> Salvage {
    let options = directory_options(std::sync::Arc::new(slotkeeper_raft_log::RealDisk));
    Salvage::read(&DataDir::open_damaged(path, options).unwrap()).unwrap()
}

/// Runs random appends, term changes, truncations and purges across restarts. Returns the directory as a kill
/// leaves it, with the last entries only in the journal, and the expected entries.
fn killed(seed: u64) -> (tempfile::TempDir, Vec<LogEntry>) {
    let (home, killed) = (quick_directory(), quick_directory());
    let path = home.path();
    let mut dice = Dice::new(seed);
    let (mut term, mut next) = (1, 0);
    let mut log: BTreeMap<u64, LogEntry> = BTreeMap::new();
    for _ in 0..3 {
        let store = open(path).unwrap();
        for _ in 0..60 {
            match dice.below(20) {
                0 if log.len() > 10 => {
                    next -= 1 + dice.below(4);
                    store.truncate_now(Some(next - 1)).unwrap();
                    log.retain(|index, _| *index < next);
                    term += 1;
                }
                1 if log.len() > 40 => {
                    let purged = next - 20;
                    store.purge_now(purged, log[&purged].term).unwrap();
                    log.retain(|index, _| *index > purged);
                }
                2 => term += 1,
                _ => {}
            }
            let bytes = if dice.below(20) == 0 { 120_000 } else { dice.below(3_000) as usize };
            let added = entry(next, term, bytes);
            store.append_now(vec![added.clone()]).unwrap();
            log.insert(next, added);
            next += 1;
        }
        fs::remove_dir_all(killed.path()).unwrap();
        copy_directory(path, killed.path());
        store.shutdown();
    }
    (killed, log.into_values().collect())
}

#[test]
fn everything_that_a_log_holds_is_found_without_its_engine() {
    let repeat = Repeat::new();
    for seed in (repeat.seed..).take(6) {
        let (home, log) = killed(seed);
        let found = remains(home.path());
        let last = log.last().unwrap();
        assert_eq!(found.last, Some((last.index, last.term)), "seed {seed}");
        assert!(!found.may_lack_its_end, "seed {seed}");
        let mut term_before = None;
        for entry in &log {
            let same = found.entries.iter().find(|found| found.entry == *entry);
            let same = same.unwrap_or_else(|| panic!("seed {seed}: entry {} is not found", entry.index));
            let is_right =
                same.term_before.is_none_or(|found| term_before.is_none_or(|before| before == found));
            assert!(is_right, "seed {seed}: entry {} follows another", entry.index);
            let is_new_term = term_before.is_some_and(|before| before != entry.term);
            assert!(
                !is_new_term || same.term_before.is_some(),
                "seed {seed}: what entry {} follows is lost",
                entry.index
            );
            term_before = Some(entry.term);
        }
        let store = open(home.path()).unwrap();
        assert_eq!(store.entries(0, u64::MAX, None).unwrap(), log);
    }
}

/// A closed log of 250 entries, none of them in the journal, and the content of sled's file.
fn closed() -> (tempfile::TempDir, Vec<u8>) {
    let home = quick_directory();
    let store = open(home.path()).unwrap();
    for first in (0..250).step_by(50) {
        store.append_now((first..first + 50).map(|index| entry(index, 1, 400)).collect()).unwrap();
    }
    store.shutdown();
    let path = home.path().join("journal");
    let mut journal = fs::read(&path).unwrap();
    let half = journal.len() / 2;
    journal.chunks_mut(half).for_each(|half| half[4096..].fill(0));
    fs::write(&path, journal).unwrap();
    let content = fs::read(home.path().join("log/db")).unwrap();
    (home, content)
}

#[test]
fn a_flipped_byte_costs_one_entry_and_a_server_that_finds_it_leaves_the_rest_as_it_was() {
    let (home, content) = closed();
    let path = home.path().join("log/db");
    for index in [1, 7, 120, 249] {
        let mut harmed = content.clone();
        let payload = entry(index, 1, 400).payload;
        let places: Vec<usize> = (0..=content.len() - payload.len())
            .filter(|place| content[*place..].starts_with(&payload))
            .collect();
        assert!(!places.is_empty(), "entry {index} is not in the file as it is");
        for place in places {
            harmed[place + 200] ^= 1;
        }
        fs::write(&path, &harmed).unwrap();
        let damage = open(home.path()).err().and_then(|error| error.damage().cloned());
        assert!(damage.is_some(), "entry {index}");
        assert!(fs::read(&path).unwrap() == harmed, "the engine's file has changed: {damage:?}");
        assert!(!home.path().join("log/db.kept").exists());
        let found = remains(home.path());
        let lost: Vec<u64> =
            (0..250).filter(|index| !found.entries.iter().any(|found| found.entry.index == *index)).collect();
        assert_eq!(lost, [index], "{damage:?}");
        assert_eq!(found.last, Some((249, 1)), "the tip record says how far it went");
    }
    fs::write(&path, &content).unwrap();
    assert_eq!(entries(&open(home.path()).unwrap()), 250);
}

#[test]
fn starts_on_a_damaged_log_that_are_killed_at_any_moment_take_nothing_else_from_it() {
    let (home, mut content) = closed();
    let payload = entry(7, 1, 400).payload;
    let place = (0..content.len()).find(|place| content[*place..].starts_with(&payload)).unwrap();
    content[place + 200] ^= 1;
    fs::write(home.path().join("log/db"), &content).unwrap();
    let reports = tempfile::tempdir().unwrap();
    let report = reports.path().join("report");
    // Counts the kills that came while sled had the file open.
    let mut caught = 0;
    for after_ms in (0..80).cycle().take(800) {
        let mut opener = child::start(Role::Opener, home.path(), &report, 1);
        // Varies the moment of the kill.
        std::thread::sleep(Duration::from_millis(after_ms));
        let _ended_already = opener.kill();
        opener.wait().unwrap();
        caught += usize::from(home.path().join("log/db.kept").exists());
        assert_eq!(remains(home.path()).entries.len(), 249, "killed after {after_ms} ms");
        if caught == 5 {
            break;
        }
    }
    assert_eq!(caught, 5);
    assert!(open(home.path()).is_err());
    assert!(fs::read(home.path().join("log/db")).unwrap() == content, "the engine's file has changed");
}

fn entries(store: &LogStore) -> usize {
    store.entries(0, u64::MAX, None).unwrap().len()
}

#[test]
fn whose_directory_it_is_and_what_it_lacks_is_told_by_what_is_left() {
    let (home, _) = closed();
    fs::remove_file(home.path().join("identity")).unwrap();
    let options = || directory_options(std::sync::Arc::new(slotkeeper_raft_log::RealDisk));
    let whose = || {
        let identity = DataDir::open_damaged(home.path(), options())?.identity().unwrap();
        Ok::<_, StorageError>((identity.cluster_id, identity.node_id))
    };
    assert_eq!(whose(), Ok((CLUSTER, NODE)));
    assert!(!remains(home.path()).may_lack_its_end);
    fs::remove_file(home.path().join("tip")).unwrap();
    assert_eq!(whose(), Ok((CLUSTER, NODE)));
    let found = remains(home.path());
    assert_eq!((found.entries.len(), found.last, found.may_lack_its_end), (250, Some((249, 1)), true));
    fs::remove_file(home.path().join("journal")).unwrap();
    assert_eq!(whose(), Ok((CLUSTER, NODE)));
    fs::remove_file(home.path().join("journal-end")).unwrap();
    assert_eq!(whose().unwrap_err().damage(), Some(&Damage::IdentityMissing));
}

#[test]
fn a_journal_that_lost_its_end_may_have_had_more() {
    let home = quick_directory();
    let store = open(home.path()).unwrap();
    for index in 0..5 {
        store.append_now(vec![entry(index, 1, 100)]).unwrap();
    }
    // A copy of an open directory is what a kill leaves.
    let killed = quick_directory();
    copy_directory(home.path(), killed.path());
    let found = remains(killed.path());
    assert_eq!((found.entries.len(), found.last, found.may_lack_its_end), (5, Some((4, 1)), false));
    let path = killed.path().join("journal");
    let mut journal = fs::read(&path).unwrap();
    let half = journal.len() / 2;
    for lost in [half + 5 * 4096..half + 6 * 4096, 5 * 4096..6 * 4096] {
        journal[lost].fill(0);
    }
    fs::write(&path, journal).unwrap();
    let found = remains(killed.path());
    assert_eq!((found.entries.len(), found.last, found.may_lack_its_end), (4, Some((3, 1)), true));
}

#[test]
fn without_a_tip_record_old_frames_of_the_journal_are_not_the_end() {
    let home = quick_directory();
    let store = open(home.path()).unwrap();
    for index in 0..5 {
        store.append_now(vec![entry(index, 1, 100)]).unwrap();
    }
    // Too large for the journal, whose frames stay as they are.
    for index in 5..8 {
        store.append_now(vec![entry(index, 1, 100_000)]).unwrap();
    }
    store.shutdown();
    fs::remove_file(home.path().join("tip")).unwrap();
    assert_eq!(remains(home.path()).last, Some((7, 1)));
}
