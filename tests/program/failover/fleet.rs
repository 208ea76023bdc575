//! Failover with a large fleet: no punctual TaskManager is declared lost, and the new leader is not flooded.
//!
//! The TaskManagers only register and send heartbeats. `SLOTKEEPER_LEADER_KILLS` sets the number of
//! failovers.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use slotkeeper_testkit::counts::by_tier;
use slotkeeper_testkit::wait::Polling;
use tokio::task::JoinSet;

use crate::cluster::{Cluster, SETTLE};
use crate::drill::{lost_task_managers, turn};
use crate::http::Caller;
use crate::processes;
use crate::repeat::Repeat;

/// TaskManagers that share connections.
const LANES: usize = 20;
/// The time between two heartbeats. Unoptimised servers on a busy machine keep up with this rate.
const INTERVAL: Duration = Duration::from_secs(6);

/// What the whole fleet shares.
#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    registered: AtomicUsize,
    heartbeats: AtomicUsize,
    /// Heartbeats that were refused.
    disowned: AtomicUsize,
}

/// Registers and reports until the end.
async fn live(number: usize, mut caller: Caller, shared: Arc<Shared>) {
    let id = format!("tm-{number}");
    let body = json!({"task_manager_id": id, "session_id": "only", "address": "127.0.0.1:1", "slots": 1});
    let registered = caller.write(("POST", "/v1/task-managers"), &id, &body, SETTLE).await;
    let registered = registered.expect("a registration is answered");
    assert!(registered.is_done(), "{}", registered.body);
    shared.registered.fetch_add(1, Ordering::SeqCst);
    let pause = Duration::from_millis(registered.body["heartbeat_interval_ms"].as_u64().unwrap());
    let heartbeat = json!({"epoch": registered.body["epoch"], "generation": registered.body["generation"]});
    let path = format!("/v1/task-managers/{id}/heartbeat");
    while !shared.is_over.load(Ordering::SeqCst) {
        if let Some(answer) = caller.unkeyed("POST", &path, &heartbeat, SETTLE).await {
            let counter = if answer.is_done() { &shared.heartbeats } else { &shared.disowned };
            counter.fetch_add(1, Ordering::SeqCst);
        }
        // The pace that the cluster asked for.
        tokio::time::sleep(pause).await;
    }
}

/// Waits until so many more heartbeats were answered.
async fn wait_for_heartbeats(shared: &Shared, more: usize, cluster: &Cluster) {
    wait_for_count(&shared.heartbeats, shared.heartbeats.load(Ordering::SeqCst) + more, cluster).await;
}

async fn wait_for_count(counter: &AtomicUsize, least: usize, cluster: &Cluster) {
    let mut polling = Polling::begin();
    while counter.load(Ordering::SeqCst) < least {
        polling.pause(|| format!("the fleet gets no answers\n{}", cluster.all_logs())).await;
    }
}

/// How many heartbeats servers had answered at some moment between two.
struct Look {
    from: Instant,
    until: Instant,
    answered: usize,
}

/// Polls the sum of these servers' counters, because any of them may lead.
async fn look(api_addrs: &[String], looks: &mut Vec<Look>) -> Infallible {
    loop {
        let (from, mut answered) = (Instant::now(), 0);
        for api_addr in api_addrs {
            let figures = slotkeeper_testkit::http_client()
                .build()
                .unwrap()
                .get(format!("http://{api_addr}/metrics"))
                .send()
                .await
                .unwrap();
            let figures = figures.text().await.unwrap();
            let count = figures.lines().find_map(|line| line.strip_prefix("slotkeeper_heartbeats_total "));
            answered += count.expect("a server counts heartbeats").parse::<usize>().unwrap();
        }
        looks.push(Look { from, until: Instant::now(), answered });
        tokio::time::sleep(Duration::from_millis(by_tier(1_000, 50))).await;
    }
}

/// The most heartbeats that came in any stretch which was for certain no longer than `length`.
fn most_within(length: Duration, looks: &[Look]) -> usize {
    let pairs = looks.iter().flat_map(|first| looks.iter().map(move |last| (first, last)));
    let short = pairs.filter(|(first, last)| last.until.saturating_duration_since(first.from) <= length);
    short.map(|(first, last)| last.answered.saturating_sub(first.answered)).max().unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn of_many_task_managers_none_is_lost_while_leaders_die() {
    let size: usize = by_tier(60, 1_000);
    let (_turn, _repeat) = (turn().await, Repeat::new());
    let mut cluster = Cluster::start(env!("CARGO_BIN_EXE_slotkeeper").as_ref(), 3, &[]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    // A false verdict would still come while the test runs.
    let interval = format!("{}s", INTERVAL.as_secs());
    let settings = json!({"heartbeat_interval": interval, "heartbeat_timeout": "24s", "lease_grace": "1s"});
    crate::drill::must(&mut caller, ("PATCH", "/v1/settings"), "settings", &settings).await;
    let shared = Arc::new(Shared::default());
    let lanes: Vec<Caller> = (0..LANES).map(|lane| Caller::new(&cluster.api_addrs(), lane)).collect();
    let mut fleet = JoinSet::new();
    for number in 0..size {
        // A thousand registrations at once would make the first heartbeats late.
        wait_for_count(&shared.registered, number.saturating_sub(LANES), &cluster).await;
        fleet.spawn(live(number, lanes[number % LANES].clone(), shared.clone()));
    }
    wait_for_heartbeats(&shared, size, &cluster).await;
    let kills =
        std::env::var("SLOTKEEPER_LEADER_KILLS").ok().and_then(|kills| kills.parse().ok()).unwrap_or(1);
    for _ in 0..kills {
        let leader = cluster.leader().await;
        cluster.kill(leader);
        // Longer than the next leader waits before it declares a TaskManager lost.
        let (others, mut looks) = (cluster.api_addrs(), Vec::new());
        tokio::select! {
            () = wait_for_heartbeats(&shared, 6 * size, &cluster) => {}
            never = look(&others, &mut looks) => match never {},
        }
        let (second, interval) = (most_within(Duration::from_secs(1), &looks), most_within(INTERVAL, &looks));
        println!(
            "after a fail-over at most {second} heartbeats came in a second, {interval} in {INTERVAL:?}"
        );
        // Heartbeats that were due during the election come together, so only a whole interval is judged.
        // A fail-over may add a tenth.
        assert!(interval <= size + size / 10, "{interval} heartbeats came in {INTERVAL:?}");
        cluster.start_server(leader);
        cluster.wait_until_ready(SETTLE).await;
    }
    assert_eq!(lost_task_managers(&cluster).await, 0, "{}", cluster.all_logs());
    shared.is_over.store(true, Ordering::SeqCst);
    while let Some(ended) = fleet.join_next().await {
        ended.unwrap();
    }
    assert_eq!(shared.disowned.load(Ordering::SeqCst), 0, "a TaskManager was told that it is not known");
    assert_eq!(processes::violations(&mut cluster), Vec::<String>::new());
}
