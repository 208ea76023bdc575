//! The storm's clients and the linearizability check on loopback, while the leader is paused and then killed.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::Signal;
use slotkeeper_testkit::counts::by_tier;

use super::storm::clients::{Client, Shared};
use super::storm::{elections, parts};
use crate::cluster::{Cluster, SETTLE};
use crate::drill::turn;
use crate::history::Recorder;
use crate::http::Caller;
use crate::linear::check::{SEARCH_TIME_MAX, check};
use crate::linear::file::{self, Coverage, HistoryWriter};

const CLIENTS: u16 = 4;

/// Lets the election change hands between two faults.
async fn wait_for_terms(servers: &[String]) {
    let mut caller = Caller::new(servers, 0);
    let mut term_after = async |seen: u64| {
        let path = format!("{}?term={seen}&wait=1s", elections::path(0));
        caller.read(&path, SETTLE).await.unwrap().body["term"].as_u64().unwrap()
    };
    let waiting = async {
        let first = term_after(0).await;
        let mut term = first;
        while term < first + by_tier(1, 4) {
            term = term_after(term).await;
        }
    };
    tokio::time::timeout(SETTLE * 2, waiting).await.expect("the election changes hands");
}

#[tokio::test(flavor = "multi_thread")]
async fn elections_and_slots_stay_linearizable_when_the_leader_pauses_and_dies() {
    let _turn = turn().await;
    let mut cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_slotkeeper")), 3, &[]).await;
    let (servers, setting) = (cluster.api_addrs(), parts::setting(1));
    let history = cluster.folder().join("history.jsonl");
    let recorder = Arc::new(Recorder::create(&cluster.folder().join("fleet.jsonl")).unwrap());
    let over = Arc::new(AtomicBool::new(false));
    let fleet = parts::prepare(&servers, &setting, &recorder, &over).await.unwrap();
    let shared = Arc::new(Shared {
        servers: servers.clone(),
        seed: 1,
        history: HistoryWriter::create(&history, &setting, Coverage { completed: 0, in_fault: 0 }).unwrap(),
        pause: Duration::from_millis(5),
        stale_reads: false,
        stop: AtomicBool::new(false),
        in_fault: AtomicBool::new(false),
        known: vec![Mutex::default()],
        violations: Mutex::default(),
        setting,
    });
    let clients: Vec<_> =
        (0..CLIENTS).map(|number| tokio::spawn(Client::new(&shared, number).run())).collect();

    wait_for_terms(&servers).await;
    let paused = cluster.leader().await;
    cluster.signal(paused, Signal::STOP);
    wait_for_terms(&servers).await;
    cluster.signal(paused, Signal::CONT);
    wait_for_terms(&servers).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    wait_for_terms(&servers).await;

    shared.stop.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.unwrap();
    }
    Client::new(&shared, CLIENTS).read_all().await.unwrap();
    over.store(true, Ordering::SeqCst);
    assert_eq!(fleet.finish().await, 0);
    assert_eq!(*shared.violations.lock().unwrap(), [""; 0]);
    shared.history.finish(Vec::new()).unwrap();
    let history = file::load(&history).unwrap();
    let report = check(&history.setting, history.operations, SEARCH_TIME_MAX);
    println!("{}", report.counts);
    assert!(report.violations.is_empty() && report.undecided.is_empty(), "{report:?}");
    assert!(report.counts.of_elections > 0);
}
