//! The storm's clients and the linearizability check on loopback, while the leader is paused and then killed.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::Signal;
use slotkeeper::client::{ClientDeps, ClientOptions};
use slotkeeper_testkit::counts::by_tier;
use slotkeeper_testkit::tap::Tap;
use slotkeeper_testkit::wait::eventually;

use super::storm::clients::{Client, Shared};
use super::storm::{elections, parts};
use crate::cluster::{Cluster, SETTLE};
use crate::drill::turn;
use crate::history::Recorder;
use crate::http::Caller;
use crate::linear::check::{SEARCH_TIME_MAX, check};
use crate::linear::file::{self, Coverage, HistoryWriter};

/// For each part.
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
    check_across_faults(1, None, wait_for_terms).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pipelined_calls_of_one_client_stay_linearizable() {
    let tap = Arc::new(Tap::default());
    let pipelined = || tap.pipelined.load(Ordering::SeqCst);
    check_across_faults(8, Some(&tap), async |_| {
        // Each wait has a deadline of its own, so that a slow machine passes as long as the calls go on.
        for _ in 0..by_tier(2, 20) {
            let wanted = pipelined() + 50;
            eventually("more calls are pipelined", async || pipelined() >= wanted).await;
        }
    })
    .await;
}

async fn library_behind(tap: Option<&Arc<Tap>>, servers: &[String]) -> Option<slotkeeper::client::Client> {
    let mut addresses = Vec::new();
    for server in servers {
        addresses.push(tap?.before(server.clone()).await);
    }
    let deps = ClientDeps::new(std::time::Instant::now, rand::random);
    Some(slotkeeper::client::Client::new(ClientOptions::new(addresses), deps).unwrap())
}

async fn check_across_faults(parts: u16, tap: Option<&Arc<Tap>>, progress: impl AsyncFn(&[String])) {
    let _turn = turn().await;
    let mut cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_slotkeeper")), 3, &[]).await;
    let (servers, setting) = (cluster.api_addrs(), parts::setting(parts));
    let history = cluster.folder().join("history.jsonl");
    let recorder = Arc::new(Recorder::create(&cluster.folder().join("fleet.jsonl")).unwrap());
    let over = Arc::new(AtomicBool::new(false));
    let fleet = parts::prepare(&servers, &setting, &recorder, &over).await.unwrap();
    let shared = Arc::new(Shared {
        servers: servers.clone(),
        library: library_behind(tap, &servers).await,
        seed: 1,
        history: HistoryWriter::create(&history, &setting, Coverage { completed: 0, in_fault: 0 }).unwrap(),
        pause: Duration::from_millis(5),
        stale_reads: false,
        stop: AtomicBool::new(false),
        in_fault: AtomicBool::new(false),
        known: (0..parts).map(|_| Mutex::default()).collect(),
        violations: Mutex::default(),
        setting,
    });
    let clients: Vec<_> =
        (0..CLIENTS * parts).map(|number| tokio::spawn(Client::new(&shared, number).run())).collect();

    progress(&servers).await;
    let paused = cluster.leader().await;
    cluster.signal(paused, Signal::STOP);
    progress(&servers).await;
    cluster.signal(paused, Signal::CONT);
    progress(&servers).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    progress(&servers).await;

    shared.stop.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.unwrap();
    }
    Client::new(&shared, CLIENTS * parts).read_all().await.unwrap();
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
