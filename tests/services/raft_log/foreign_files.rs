//! Tests with a file from another server's directory: no server starts, and the rest stays readable.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use slotkeeper_raft_log::{Damage, DataDir, Identity, RealDisk, Salvage};
use tempfile::TempDir;

use super::store::{CLUSTER, Waiting, directory_options, entry, open, quick_directory};

/// The files that identify the directory's node.
const NAMING_FILES: [&str; 5] = ["identity", "tip", "journal", "journal-end", "log/db"];

/// The closed directory of a node that has acknowledged six entries; nodes of one cluster have the same.
fn closed_directory(node_id: u64) -> TempDir {
    let home = quick_directory();
    let directory = DataDir::open(home.path(), directory_options(Arc::new(RealDisk))).unwrap();
    let (incarnation, details) = (directory.incarnation(), b"details".to_vec());
    directory.save_identity(&Identity { cluster_id: CLUSTER, node_id, incarnation, details }).unwrap();
    drop(directory);
    let store = open(home.path()).unwrap();
    store.append_now((0..6).map(|index| entry(index, 1, 50)).collect()).unwrap();
    store.shutdown();
    home
}

/// The identity and the log entries that can be salvaged from a directory.
fn found_in(path: &Path) -> (Identity, Salvage) {
    let directory = DataDir::open_damaged(path, directory_options(Arc::new(RealDisk))).unwrap();
    (directory.identity().unwrap(), Salvage::read(&directory).unwrap())
}

#[test]
fn a_foreign_identity_is_told_from_the_rest_also_where_the_tip_record_is_lost() {
    let (home, other) = (closed_directory(1), closed_directory(2));
    fs::copy(other.path().join("identity"), home.path().join("identity")).unwrap();
    fs::remove_file(home.path().join("tip")).unwrap();
    assert!(open(home.path()).err().is_some_and(|error| error.damage().is_some()));
    let (identity, remains) = found_in(home.path());
    assert_eq!((identity.node_id, remains.last), (1, Some((5, 1))));
}

#[test]
fn one_file_of_another_server_is_refused_and_named_and_the_rest_can_be_read() {
    for name in NAMING_FILES {
        let (home, other) = (closed_directory(1), closed_directory(2));
        fs::copy(other.path().join(name), home.path().join(name)).unwrap();
        let error = open(home.path()).err().unwrap_or_else(|| panic!("it starts with a foreign {name}"));
        assert_eq!(error.damage(), Some(&Damage::ForeignFile), "{name}: {error}");
        let told = format!("{} names node 2 ", home.path().join(name).display());
        assert!(error.to_string().contains(&told), "{name}: {error}");
        let (identity, remains) = found_in(home.path());
        assert_eq!(identity.node_id, 1, "{name}");
        assert_eq!(remains.last, Some((5, 1)), "{name}");
        assert_eq!(remains.may_lack_its_end, name != "identity", "{name}");
    }
}
