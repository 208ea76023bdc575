//! A disk that is really full: writing stops with an error, and with space again nothing is missing.

use std::fs;

use slotkeeper_raft_log::{LogStore, StorageError};
use tempfile::TempDir;

use crate::loop_device::{self, Mounted};
use crate::script::{Script, requests_in};
use crate::store::{answer, open, quick_directory};

/// Mounts a disk of 96 MiB. The returned directory holds its image, and must outlive the mount.
fn small_disk() -> (TempDir, Mounted) {
    let room = quick_directory();
    let image = room.path().join("disk.img");
    loop_device::make_image(&image, 96 << 20).unwrap();
    let mounted = Mounted::new(&image, room.path().join("mounted")).unwrap();
    (room, mounted)
}

/// Fills the disk completely.
fn fill_up(mounted: &Mounted) {
    let mut ballast = fs::File::create(mounted.point.join("ballast")).unwrap();
    while std::io::Write::write_all(&mut ballast, &[0; 4096]).is_ok() {}
}

/// Writes until the first error; gives how many requests were acknowledged, and the error.
fn fill(store: &LogStore, seed: u64) -> (u64, StorageError) {
    let mut script = Script::new(seed);
    for acknowledged in 0.. {
        let (done, durable) = answer();
        script.next_request().submit(store, done);
        if let Err(error) = durable.recv().expect("every request is answered") {
            return (acknowledged, error);
        }
    }
    unreachable!("the disk is never full");
}

#[test]
fn a_full_disk_stops_the_store_and_with_space_again_nothing_is_missing() {
    let (_room, mounted) = small_disk();
    let home = mounted.point.join("data");
    let ballast = mounted.point.join("ballast");
    fs::write(&ballast, vec![0; 60 << 20]).unwrap();
    let store = open(&home).unwrap();
    let mut fatal = store.fatal();
    let (acknowledged, error) = fill(&store, 3);
    assert!(acknowledged > 100, "{acknowledged} requests before {error}");
    assert_eq!(fatal.borrow_and_update().clone(), Some(error.clone()));
    drop(store);
    fs::remove_file(&ballast).unwrap();
    // The failed store keeps sled's file locked in this process, so a copy is opened.
    let copy = quick_directory();
    crate::store::copy_directory(&home, copy.path());
    let store = open(copy.path()).unwrap();
    assert!(requests_in(&store, 3, acknowledged, acknowledged + 1).is_some(), "{acknowledged} after {error}");
    store.shutdown();
    let full = open_on_full_disk(&mounted, copy.path());
    assert!(full.damage().is_none(), "a full disk is not damage: {full}");
}

/// Puts the files on the disk, fills it to the last byte and opens.
fn open_on_full_disk(mounted: &Mounted, from: &std::path::Path) -> StorageError {
    let home = mounted.point.join("again");
    fs::remove_dir_all(mounted.point.join("data")).unwrap();
    crate::store::copy_directory(from, &home);
    fill_up(mounted);
    let options = slotkeeper_raft_log::DataDirOptions {
        free_space_floor_bytes: None,
        ..crate::store::directory_options(std::sync::Arc::new(slotkeeper_raft_log::RealDisk))
    };
    match slotkeeper_raft_log::DataDir::open(&home, options) {
        Err(error @ StorageError::NoSpace { .. }) => error,
        other => panic!("a full disk is refused at the door, not with {:?}", other.err()),
    }
}

#[test]
fn a_damaged_log_without_room_for_a_copy_is_left_as_it_is() {
    let (_room, mounted) = small_disk();
    let home = mounted.point.join("data");
    let store = open(&home).unwrap();
    let mut script = Script::new(7);
    for _ in 0..400 {
        let (done, durable) = answer();
        script.next_request().submit(&store, done);
        durable.recv().expect("every request is answered").unwrap();
    }
    store.shutdown();
    let path = home.join("log/db");
    let mut content = fs::read(&path).unwrap();
    let middle = content.iter().rposition(|byte| *byte != 0).unwrap() / 2;
    content[middle] ^= 1;
    fs::write(&path, &content).unwrap();
    fill_up(&mounted);
    let error = open(&home).err().expect("there is no room for a copy");
    let is_of_the_copy = matches!(error, StorageError::Io { operation: "copy", .. });
    assert!(is_of_the_copy, "another error came first: {error}");
    assert!(fs::read(&path).unwrap() == content, "the engine's file has changed");
}
