//! Tests that writes to sled, including deletions, happen in small steps that are synced one by one.
//!
//! sled relocates older data until a step is synced, so a power cut in a large step could lose durable data.

use slotkeeper_raft_log::{LogStore, StorageError};

use super::store::{Waiting, directory_on, entry, log_options, quick_directory};
use super::watched_disk::{Event, WatchedDisk, engine_sync, tip_sync, tip_write};

/// Too large for the journal, so that each entry goes directly to sled.
const ENTRY_BYTES: usize = 200_000;

#[test]
fn however_much_waits_the_engine_gets_about_a_mebibyte_between_two_syncs() {
    let (home, disk) = (quick_directory(), WatchedDisk::default());
    let store = LogStore::open(&directory_on(home.path(), disk.shared()).unwrap(), log_options()).unwrap();
    disk.take_events();
    disk.hold(engine_sync());
    store.append(vec![entry(0, 1, ENTRY_BYTES)], Box::new(|result| result.unwrap()));
    disk.wait_for(&engine_sync());
    for index in 1..=40 {
        let disk = disk.clone();
        let done = Box::new(move |result: Result<(), StorageError>| {
            result.unwrap();
            disk.note("answered");
        });
        store.append(vec![entry(index, 1, ENTRY_BYTES)], done);
    }
    disk.release();
    store.shutdown();
    let events = disk.take_events();
    let answered = |step: &[Event]| step.iter().filter(|event| matches!(event, Event::Note(_))).count();
    let steps: Vec<usize> = events.split(|event| *event == engine_sync()).map(answered).collect();
    assert_eq!(steps.iter().sum::<usize>(), 40);
    assert!(steps.iter().all(|entries| entries * ENTRY_BYTES < 3 << 19), "entries of each step: {steps:?}");
}

#[test]
fn what_a_purge_leaves_is_not_removed_without_a_sync() {
    let (home, disk) = (quick_directory(), WatchedDisk::default());
    let store = LogStore::open(&directory_on(home.path(), disk.shared()).unwrap(), log_options()).unwrap();
    store.append_now(vec![entry(1, 1, ENTRY_BYTES)]).unwrap();
    disk.take_events();
    store.purge_now(1, 1).unwrap();
    store.shutdown();
    let (purge, removal) = ([engine_sync(), tip_write(), tip_sync()], [engine_sync()]);
    assert_eq!(disk.take_events(), [purge.as_slice(), &removal].concat());
}
