//! Tests of each kind of loss and corruption that opening must report, and of the crash states it must
//! accept.
//!
//! The cases modify a closed store through sled, so only our own checks can notice. `faults.rs` corrupts the
//! files directly.

use std::fs;
use std::path::Path;

use slotkeeper_raft_log::{Damage, DataDir, Identity, LogStore, SnapshotId, SnapshotStore, StorageError};
use slotkeeper_state::codec::ENVELOPE_BYTES;
use tempfile::TempDir;

use super::store::{
    Waiting, copy_directory, directory, directory_options, entry, log_options, open, quick_directory,
};

/// A closed store with a past: the directory as it was at two earlier times, and as it is.
struct Scene {
    early: TempDir,
    middle: TempDir,
    home: TempDir,
}

impl Scene {
    /// Early: vote 1, entries 0 to 5, purged through 1. Middle: entries to 8, vote 2, purged through 3. Now:
    /// entries to 12 and a hint. Each entry is a record of its own.
    fn new() -> Scene {
        let scene = Scene { early: quick_directory(), middle: quick_directory(), home: quick_directory() };
        scene.live(|store| store.vote_now(b"vote 1").unwrap());
        scene.append_each(0..6);
        scene.live(|store| store.purge_now(1, 1).unwrap());
        copy_directory(scene.home.path(), scene.early.path());
        scene.append_each(6..9);
        scene.live(|store| {
            store.vote_now(b"vote 2").unwrap();
            store.purge_now(3, 1).unwrap();
        });
        copy_directory(scene.home.path(), scene.middle.path());
        scene.append_each(9..13);
        scene
    }

    /// Reopens the store for each entry. Otherwise several entries would share one sled record.
    fn append_each(&self, indexes: std::ops::Range<u64>) {
        for index in indexes {
            self.live(|store| store.append_now(vec![entry(index, 1, 50)]).unwrap());
        }
    }

    fn live(&self, life: impl FnOnce(&LogStore)) {
        let store = open(self.home.path()).unwrap();
        life(&store);
        store.shutdown();
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.home.path().join(name)
    }

    /// Restores a file or directory from an earlier copy.
    fn take_back(&self, then: &TempDir, name: &str) {
        let (from, to) = (then.path().join(name), self.path(name));
        if from.is_dir() {
            fs::remove_dir_all(&to).unwrap();
            copy_directory(&from, &to);
        } else {
            fs::copy(&from, &to).unwrap();
        }
    }

    fn edit(&self, change: impl FnOnce(&sled::Db)) {
        edit_engine(self.home.path(), change);
    }
}

/// Opens the sled database of a closed store directly, without the store's checks.
pub fn edit_engine<T>(home: &Path, change: impl FnOnce(&sled::Db) -> T) -> T {
    let config = sled::Config::new().path(home.join("log")).segment_size(8 << 20).flush_every_ms(None);
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(5);
    let database = loop {
        match config.open() {
            Ok(database) => break database,
            Err(error) => assert!(std::time::Instant::now() < deadline, "{error}"),
        }
    };
    let outcome = change(&database);
    database.flush().unwrap();
    outcome
}

pub fn record_key(index: u64) -> Vec<u8> {
    [&[2], &index.to_be_bytes()[..]].concat()
}

fn value_in(home: &Path, key: &[u8]) -> Vec<u8> {
    edit_engine(home, |engine| engine.get(key).unwrap().unwrap().to_vec())
}

fn flip(engine: &sled::Db, key: &[u8], place_from_end: usize) {
    let mut value = engine.get(key).unwrap().unwrap().to_vec();
    let place = value.len() - 1 - place_from_end;
    value[place] ^= 4;
    engine.insert(key, value).unwrap();
}

const VOTE: [u8; 2] = [1, 1];
const PURGE_MARK: [u8; 2] = [1, 2];

/// A name, a function that causes the damage, and a check of the reported damage.
type Case = (&'static str, fn(&Scene), fn(&Damage) -> bool);

const CASES: [Case; 25] = [
    (
        "the tip is ahead of the log",
        |scene| scene.take_back(&scene.middle, "log"),
        |damage| matches!(damage, Damage::EntriesLost { first: 9, last: 12 }),
    ),
    (
        "the engine was emptied",
        |scene| fs::remove_dir_all(scene.path("log")).unwrap(),
        |damage| *damage == Damage::LogMissing,
    ),
    (
        "the engine's file was emptied",
        |scene| fs::File::create(scene.path("log/db")).unwrap().set_len(0).unwrap(),
        |damage| *damage == Damage::LogMissing,
    ),
    (
        "the engine holds nothing",
        |scene| scene.edit(|engine| engine.clear().unwrap()),
        |damage| *damage == Damage::LogStale,
    ),
    (
        "the vote is older",
        |scene| {
            let old = value_in(scene.early.path(), &VOTE);
            scene.edit(|engine| drop(engine.insert(VOTE, old).unwrap()));
        },
        |damage| *damage == Damage::VoteLost,
    ),
    (
        "the vote is gone",
        |scene| scene.edit(|engine| drop(engine.remove(VOTE).unwrap())),
        |damage| *damage == Damage::VoteLost,
    ),
    (
        "the vote is damaged",
        |scene| scene.edit(|engine| flip(engine, &VOTE, 0)),
        |damage| *damage == Damage::MarkDamaged,
    ),
    (
        "the purge mark is older",
        |scene| {
            let old = value_in(scene.early.path(), &PURGE_MARK);
            scene.edit(|engine| {
                engine.insert(PURGE_MARK, old).unwrap();
            });
        },
        |damage| matches!(damage, Damage::PurgeMarkLost | Damage::EntriesMissing { first: 2, last: 3 }),
    ),
    (
        "the purge mark is gone",
        |scene| scene.edit(|engine| drop(engine.remove(PURGE_MARK).unwrap())),
        |damage| matches!(damage, Damage::PurgeMarkLost | Damage::ChainBroken { index: 4 }),
    ),
    (
        "an entry is flipped",
        |scene| scene.edit(|engine| flip(engine, &record_key(7), 10)),
        |damage| *damage == Damage::EntryDamaged { index: 7 },
    ),
    (
        "a middle record is missing",
        |scene| scene.edit(|engine| drop(engine.remove(record_key(7)).unwrap())),
        |damage| *damage == Damage::EntriesMissing { first: 7, last: 7 },
    ),
    (
        "the first record is missing",
        |scene| scene.edit(|engine| drop(engine.remove(record_key(4)).unwrap())),
        |damage| *damage == Damage::EntriesMissing { first: 4, last: 4 },
    ),
    (
        "the last record is missing",
        |scene| scene.edit(|engine| drop(engine.remove(record_key(12)).unwrap())),
        |damage| *damage == Damage::EntriesLost { first: 12, last: 12 },
    ),
    (
        "a record lies under another key",
        |scene| {
            scene.edit(|engine| {
                let value = engine.get(record_key(8)).unwrap().unwrap();
                engine.insert(record_key(7), value).unwrap();
            });
        },
        |damage| *damage == Damage::EntryDamaged { index: 7 },
    ),
    (
        "a record of another history took the place of one",
        |scene| {
            let other = quick_directory();
            for indexes in [0..7, 7..8] {
                let store = open(other.path()).unwrap();
                store.append_now(indexes.map(|index| entry(index, 2, 50)).collect()).unwrap();
                store.shutdown();
            }
            let foreign = value_in(other.path(), &record_key(7));
            scene.edit(|engine| drop(engine.insert(record_key(7), foreign).unwrap()));
        },
        |damage| *damage == Damage::ChainBroken { index: 7 },
    ),
    (
        "an unknown key appeared",
        |scene| scene.edit(|engine| drop(engine.insert([9, 9], b"what").unwrap())),
        |damage| *damage == Damage::MarkDamaged,
    ),
    (
        "the engine made a blob file",
        |scene| fs::write(scene.path("log/blobs/12345"), b"blob").unwrap(),
        |damage| *damage == Damage::EngineBlobs,
    ),
    (
        "the tip is older than the log",
        |scene| scene.take_back(&scene.early, "tip"),
        |damage| *damage == Damage::TipStale,
    ),
    (
        "the tip is missing",
        |scene| fs::remove_file(scene.path("tip")).unwrap(),
        |damage| *damage == Damage::TipMissing,
    ),
    (
        "the tip is damaged",
        |scene| fs::write(scene.path("tip"), [0xaa; 8192]).unwrap(),
        |damage| *damage == Damage::TipDamaged,
    ),
    (
        "the journal is missing",
        |scene| fs::remove_file(scene.path("journal")).unwrap(),
        |damage| *damage == Damage::JournalMissing,
    ),
    (
        "the journal is damaged",
        |scene| fs::write(scene.path("journal"), [0xaa; 8192]).unwrap(),
        |damage| *damage == Damage::JournalDamaged,
    ),
    (
        "the identity is missing",
        |scene| fs::remove_file(scene.path("identity")).unwrap(),
        |damage| *damage == Damage::IdentityMissing,
    ),
    (
        "the identity is damaged",
        |scene| {
            let mut content = fs::read(scene.path("identity")).unwrap();
            content[ENVELOPE_BYTES + 3] ^= 1;
            fs::write(scene.path("identity"), content).unwrap();
        },
        |damage| *damage == Damage::IdentityDamaged,
    ),
    (
        "the identity is an old one",
        |scene| {
            let old = fs::read(scene.path("identity")).unwrap();
            let home = directory(scene.home.path());
            let newer = Identity { details: b"newer".to_vec(), ..home.identity().unwrap() };
            home.save_identity(&newer).unwrap();
            drop(home);
            scene.live(|store| store.vote_now(b"vote 3").unwrap());
            fs::write(scene.path("identity"), old).unwrap();
        },
        |damage| *damage == Damage::IdentityStale,
    ),
];

#[test]
fn each_kind_of_loss_and_damage_is_named() {
    let pristine = Scene::new();
    for (name, harm, is_expected) in CASES {
        let scene = Scene { early: quick_directory(), middle: quick_directory(), home: quick_directory() };
        copy_directory(pristine.early.path(), scene.early.path());
        copy_directory(pristine.middle.path(), scene.middle.path());
        copy_directory(pristine.home.path(), scene.home.path());
        harm(&scene);
        for attempt in ["first", "second"] {
            let error = open_strictly(scene.home.path()).err().unwrap_or_else(|| panic!("{name}: it opened"));
            let damage = error.damage().unwrap_or_else(|| panic!("{name}: {error}"));
            assert!(is_expected(damage), "{name}, {attempt} attempt: {error}");
            let text = error.to_string();
            assert!(text.contains("quarantine") && text.contains(';'), "{name} says what to do: {text}");
        }
    }
    open_strictly(pristine.home.path()).expect("an unharmed store opens").shutdown();
}

/// Unlike the other tests, does not give a directory a new identity.
fn open_strictly(home: &Path) -> Result<LogStore, StorageError> {
    let directory =
        DataDir::open(home, directory_options(std::sync::Arc::new(slotkeeper_raft_log::RealDisk)))?;
    LogStore::open(&directory, log_options())
}

#[test]
fn a_directory_that_is_in_use_is_refused_and_free_again_afterwards() {
    let home = quick_directory();
    let store = open(home.path()).unwrap();
    assert!(matches!(open(home.path()), Err(StorageError::Locked { .. })));
    store.shutdown();
    let directory = directory(home.path());
    let snapshots = SnapshotStore::open(&directory).unwrap();
    drop(directory);
    assert!(matches!(open(home.path()), Err(StorageError::Locked { .. })), "snapshots hold the lock too");
    drop(snapshots);
    open(home.path()).unwrap().shutdown();
}

#[test]
fn a_snapshot_that_does_not_reach_the_log_is_a_quarantine() {
    let home = quick_directory();
    let directory = directory(home.path());
    let snapshots = SnapshotStore::open(&directory).unwrap();
    assert_eq!(snapshots.newest(None).unwrap(), None);
    assert_eq!(snapshots.newest(Some(5)).unwrap_err().damage(), Some(&Damage::SnapshotLost));
    snapshots
        .save(SnapshotId { index: 4, term: 1 }, b"meta", &|writer| writer.write_all(&b"body"[..]))
        .unwrap();
    assert_eq!(snapshots.newest(Some(5)).unwrap_err().damage(), Some(&Damage::SnapshotLost));
    assert_eq!(snapshots.newest(Some(4)).unwrap().unwrap().body, "body");
}

/// Entries that have chunks: one that goes through the journal, and one that is too large for it.
const CHUNKED_BYTES: usize = 60_000;
const LARGE_BYTES: usize = 100_000;

fn chunk_key(index: u64, number: u32) -> Vec<u8> {
    [&record_key(index)[..], &number.to_be_bytes()].concat()
}

/// A store that crashed while writing entry 13 to sled: its first chunk exists, but its record does not. An
/// entry that fits in the journal was acknowledged before the crash.
fn half_written(payload_bytes: usize) -> TempDir {
    let (scene, crashed) = (Scene::new(), quick_directory());
    let store = open(scene.home.path()).unwrap();
    if payload_bytes == LARGE_BYTES {
        copy_directory(scene.home.path(), crashed.path());
    }
    store.append_now(vec![entry(13, 1, payload_bytes)]).unwrap();
    if payload_bytes == CHUNKED_BYTES {
        copy_directory(scene.home.path(), crashed.path());
    }
    store.shutdown();
    let chunk = value_in(scene.home.path(), &chunk_key(13, 0));
    edit_engine(crashed.path(), |engine| engine.insert(chunk_key(13, 0), chunk).unwrap());
    crashed
}

#[test]
fn an_entry_whose_chunks_a_crash_has_left_without_a_record_is_whole_after_every_start() {
    let crashed = half_written(CHUNKED_BYTES);
    for start in 0..10_u8 {
        let store = open(crashed.path()).unwrap_or_else(|error| panic!("start {start}: {error}"));
        assert_eq!(store.entries(13, 14, None).unwrap(), [entry(13, 1, CHUNKED_BYTES)]);
        // Lets the writer rest between its steps, which is when it removes what is not needed.
        (0..5).for_each(|vote| store.vote_now(&[start, vote]).unwrap());
        store.shutdown();
    }
}

#[test]
fn chunks_that_were_never_acknowledged_are_gone_after_the_next_start() {
    let crashed = half_written(LARGE_BYTES);
    for _ in 0..2 {
        let store = open(crashed.path()).unwrap();
        assert_eq!(store.bounds().last, Some((12, 1)));
        store.shutdown();
    }
    assert!(edit_engine(crashed.path(), |engine| engine.get(chunk_key(13, 0)).unwrap().is_none()));
}
