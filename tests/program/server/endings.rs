//! How `slotkeeper server` ends, and what it says.

use std::net::TcpListener;
use std::path::Path;

use rustix::process::Signal;
use slotkeeper_raft::replica::RECORD_FORMAT;
use slotkeeper_raft_log::{DataDir, DataDirOptions, LogEntry, LogOptions, LogStore};
use slotkeeper_state::codec::{self, Format};
use slotkeeper_testkit::process::{Running, run};
use slotkeeper_testkit::wait::until;

use super::waiting::{free_addresses, get};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn failure(arguments: &[&str]) -> (i32, String) {
    let output = run(arguments);
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// A server that founds a cluster of its own on free ports.
fn alone(data_dir: &Path, peer_addr: &str) -> Running {
    let arguments =
        ["server", "--data-dir", text(data_dir), "--api-addr", "127.0.0.1:0", "--peer-addr", peer_addr];
    let founding = ["--initial-cluster", peer_addr, "--free-space-floor", "1MiB"];
    Running::start(&[arguments.as_slice(), founding.as_slice()].concat())
}

fn free_address() -> String {
    let [address] = free_addresses();
    address
}

#[test]
fn a_configuration_that_can_not_be_used_ends_with_2_and_names_the_option() {
    let (status, errors) = failure(&["server"]);
    assert_eq!(status, 2);
    assert!(errors.contains("--data-dir: is missing"), "{errors}");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("slotkeeper.toml");
    std::fs::write(&file, "data_dir = 'x'\nqueue_size = 1\n").unwrap();
    let (status, errors) = failure(&["server", "--config", text(&file)]);
    assert_eq!(status, 2);
    assert!(errors.contains("line 2") && errors.contains("queue_size"), "{errors}");
}

#[test]
fn an_empty_data_directory_without_a_cluster_ends_with_2() {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("data");
    let addresses = ["--api-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0", "--free-space-floor", "1MiB"];
    let (status, errors) =
        failure(&[["server", "--data-dir", text(&data_dir)].as_slice(), &addresses].concat());
    assert_eq!(status, 2);
    assert!(errors.contains("--initial-cluster") && errors.contains("--join"), "{errors}");
}

#[test]
fn a_port_that_is_taken_ends_with_3_and_names_the_address() {
    let folder = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let (status, errors) = failure(&[
        "server",
        "--data-dir",
        text(folder.path()),
        "--api-addr",
        &address,
        "--peer-addr",
        "127.0.0.1:0",
    ]);
    assert_eq!(status, 3);
    assert!(errors.contains(&address), "{errors}");
}

#[test]
fn a_data_directory_in_use_ends_with_3_and_a_signal_ends_the_first_server_with_0() {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("data");
    let mut first = alone(&data_dir, &free_address());
    // The lock file exists before it is locked. The identity is written only under the lock.
    let identity = data_dir.join("identity");
    until("the first server has locked its directory", || identity.exists());
    let mut second = alone(&data_dir, &free_address());
    assert_eq!(second.status(), Some(3));
    first.signal(Signal::TERM);
    assert_eq!(first.status(), Some(0));
}

#[test]
fn a_directory_that_is_started_somewhere_else_ends_with_2_and_says_where_its_node_is() {
    let folder = tempfile::tempdir().unwrap();
    let (data_dir, moved, own) = (folder.path().join("data"), folder.path().join("moved"), free_address());
    let mut server = alone(&data_dir, &own);
    until("the server has an identity", || data_dir.join("identity").exists());
    server.signal(Signal::KILL);
    assert_eq!(server.status(), None);
    std::fs::rename(&data_dir, &moved).unwrap();
    let other = free_address();
    let arguments =
        ["server", "--data-dir", text(&moved), "--api-addr", "127.0.0.1:0", "--peer-addr", &other];
    let (status, errors) = failure(&[arguments.as_slice(), &["--free-space-floor", "1MiB"]].concat());
    assert_eq!(status, 2, "{errors}");
    assert!(errors.contains("--peer-addr") && errors.contains(&format!("knows at {own}")), "{errors}");
}

/// Adds a record to the log of a server that has ended, as a later release would have written it. Gives its
/// index.
fn append_of_later_release(data_dir: &Path) -> u64 {
    let mut options = DataDirOptions::new(uuid::Uuid::new_v4);
    options.free_space_floor_bytes = Some(0);
    let directory = DataDir::open(data_dir, options).unwrap();
    let log = LogStore::open(&directory, LogOptions::default()).unwrap();
    let (last, term) = log.bounds().last.expect("the server has founded its cluster");
    let later = Format { version: RECORD_FORMAT.version + 1, ..RECORD_FORMAT };
    let record = codec::seal_bytes(later, b"what only that release knows");
    // The kind of an entry comes first; this one is a record.
    let payload = [&[1_u8][..], &record[..]].concat().into();
    log.append(vec![LogEntry { index: last + 1, term, payload }], Box::new(|written| written.unwrap()));
    log.shutdown();
    last + 1
}

#[test]
fn a_log_that_a_later_release_has_written_ends_with_77_and_names_the_entry() {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("data");
    let [api, peer] = free_addresses();
    let own = ["server", "--data-dir", text(&data_dir), "--api-addr", &api, "--peer-addr", &peer];
    let own = [own.as_slice(), &["--free-space-floor", "1MiB"]].concat();
    let mut server = Running::start(&[own.as_slice(), &["--initial-cluster", &peer]].concat());
    until("the server is ready", || {
        get(&api, "/readyz").is_some_and(|answer| answer.starts_with("HTTP/1.1 200"))
    });
    server.signal(Signal::TERM);
    assert_eq!(server.status(), Some(0));
    let index = append_of_later_release(&data_dir);
    let (status, errors) = failure(&own);
    assert_eq!(status, 77, "{errors}");
    assert!(errors.contains(&format!("entry {index}")) && errors.contains("use a newer release"), "{errors}");
}
