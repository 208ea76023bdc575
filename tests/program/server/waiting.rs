//! Tests of a server that waits for its cluster and reports why.

use slotkeeper_testkit::process::{Running, run};
use slotkeeper_testkit::wait::{DEADLINE, until};

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

/// Distinct unused addresses. They are on 127.0.0.2, so clients' source ports on 127.0.0.1 cannot take them.
pub fn free_addresses<const COUNT: usize>() -> [String; COUNT] {
    let listeners = [(); COUNT].map(|()| TcpListener::bind("127.0.0.2:0").unwrap());
    listeners.map(|listener| listener.local_addr().unwrap().to_string())
}

/// The answer, if the server is there already.
pub fn get(address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(DEADLINE)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

fn start(api_addr: &str, peer_addr: &str, start: &[&str]) -> (Running, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("data");
    let own = ["server", "--api-addr", api_addr, "--peer-addr", peer_addr, "--free-space-floor", "1MiB"];
    let data_dir = ["--data-dir", data_dir.to_str().unwrap()];
    (Running::start(&[own.as_slice(), &data_dir, start].concat()), folder)
}

#[test]
fn a_server_that_waits_for_the_others_to_found_a_cluster_says_so() {
    let [api, first, second, third] = free_addresses();
    let all = [first.as_str(), &second, &third].join(",");
    let (_running, _folder) = start(&api, &first, &["--initial-cluster", &all]);
    until("the server answers", || get(&api, "/livez").is_some());
    assert!(get(&api, "/livez").unwrap().starts_with("HTTP/1.1 200"));
    let ready = get(&api, "/readyz").unwrap();
    assert!(
        ready.starts_with("HTTP/1.1 503") && ready.contains(&second) && ready.contains(&third),
        "{ready}"
    );
    let figures = get(&api, "/metrics").unwrap();
    assert!(figures.starts_with("HTTP/1.1 200") && figures.contains("slotkeeper_"), "{figures}");
    // More idle connections than the server's limit.
    let _idle: Vec<TcpStream> = (0..400).map(|_| TcpStream::connect(&api).unwrap()).collect();
    assert!(get(&api, "/livez").unwrap().starts_with("HTTP/1.1 200"), "idle connections keep a probe out");
    let refused = get(&api, "/v1/task-managers").unwrap();
    assert!(refused.starts_with("HTTP/1.1 503") && refused.contains("no_leader"), "{refused}");
    let status = run(&["status", "--local", "--servers", &api]);
    assert_eq!(status.status.code(), Some(3));
    assert!(String::from_utf8(status.stdout).unwrap().contains("waits for the others"));
}

#[test]
fn whoever_says_nothing_on_the_peer_port_keeps_nobody_out() {
    let [api, first, second] = free_addresses();
    let (_running, _folder) =
        start(&api, &first, &["--initial-cluster", &[first.as_str(), &second].join(",")]);
    until("the server answers", || get(&api, "/livez").is_some());
    // One more than the connection limit.
    let mut silent: Vec<TcpStream> = (0..=512).map(|_| TcpStream::connect(&first).unwrap()).collect();
    // Shorter than the server's timeout for silent connections.
    silent[0].set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    assert_eq!(silent[0].read(&mut [0]).unwrap(), 0, "the oldest one is not closed");
    let newest = silent.last_mut().unwrap();
    newest.set_nonblocking(true).unwrap();
    let heard = newest.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(heard, Err(ErrorKind::WouldBlock), "the newest one is turned away");
}

#[test]
fn a_server_that_waits_to_be_taken_in_names_the_cluster_that_it_asked() {
    let [api, peer, cluster] = free_addresses();
    let (running, _folder) = start(&api, &peer, &["--join", &cluster]);
    until("the server answers", || get(&api, "/readyz").is_some_and(|answer| answer.contains(&cluster)));
    // The log must say so early, without waiting for the first join request to time out.
    let sentence = format!("waits to be taken in by the cluster of {cluster}, which has to be");
    until("the log says so too", || running.said().contains(&sentence));
}

#[test]
fn a_server_that_is_not_taken_in_says_what_it_was_told() {
    let [waiting_api, waiting_peer, second, third, api, peer] = free_addresses();
    let all = [waiting_peer.as_str(), &second, &third].join(",");
    let (_waiting, _waiting_folder) = start(&waiting_api, &waiting_peer, &["--initial-cluster", &all]);
    let (_running, _folder) = start(&api, &peer, &["--join", &waiting_api]);
    until("the server passes on what it was told", || {
        get(&api, "/readyz")
            .is_some_and(|answer| answer.contains("goes on asking") && answer.contains("no_leader"))
    });
}

#[test]
fn a_limit_of_open_files_is_told_once_and_only_where_it_matters() {
    let [api, peer] = free_addresses();
    let times_told = |wanted: &[&str]| {
        let folder = tempfile::tempdir().unwrap();
        let own = ["server", "--api-addr", &api, "--peer-addr", &peer, "--free-space-floor", "1MiB"];
        let cluster = ["--initial-cluster", &peer, "--data-dir", folder.path().to_str().unwrap()];
        let server = Running::start_with_files(2_000, &[own.as_slice(), &cluster, wanted].concat());
        until("it serves", || server.said().contains("this node serves"));
        server.said().matches("the limit of open files").count()
    };
    assert_eq!(times_told(&["--connections-max", "2000"]), 1);
    assert_eq!(times_told(&[]), 0);
}
