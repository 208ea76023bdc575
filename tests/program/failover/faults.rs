//! Tests of process faults: kills, pauses and restarts.
//!
//! `SLOTKEEPER_LEADER_RESTARTS` sets how many leaders restart faster than an election.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use slotkeeper_testkit::counts::{by_tier, count_from};
use slotkeeper_testkit::wait::{Polling, eventually};

use crate::cluster::{Cluster, SETTLE};
use crate::drill::{Drill, cluster_document, lost_task_managers, turn};
use crate::history::{self, Happening, Line};
use crate::http::{Call, Caller};

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_when_the_leader_is_killed() {
    let mut drill = Drill::begin(&[]).await;
    for _ in 0..by_tier(1, 2) {
        let leader = drill.cluster.leader().await;
        drill.cluster.kill(leader);
        drill.wait_for_progress().await;
        drill.cluster.start_server(leader);
        drill.cluster.wait_until_ready(SETTLE).await;
    }
    drill.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminated_leader_hands_over_and_ends_cleanly() {
    let mut drill = Drill::begin(&[]).await;
    let leader = drill.cluster.leader().await;
    let status = drill.cluster.terminate(leader);
    assert_eq!(status, Some(0), "{}", drill.cluster.log_tail(leader));
    drill.wait_for_progress().await;
    drill.cluster.start_server(leader);
    drill.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_when_all_are_killed_and_restart_in_another_order() {
    let mut drill = Drill::begin(&[]).await;
    for [first, second, last] in [[2, 0, 1], [1, 2, 0]].into_iter().take(by_tier(1, 2)) {
        for number in 0..3 {
            drill.cluster.kill(number);
        }
        drill.cluster.start_server(first);
        drill.cluster.start_server(second);
        // How soon two of them serve is measured by `slotkeeper-chaos failover-time --signal kill-all`.
        drill.wait_for_progress().await;
        drill.cluster.start_server(last);
        drill.cluster.wait_until_ready(SETTLE).await;
        drill.wait_for_progress().await;
    }
    drill.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_started_alone_is_not_ready_whoever_led_in_its_former_life() {
    let _turn = turn().await;
    let mut cluster = Cluster::start(env!("CARGO_BIN_EXE_slotkeeper").as_ref(), 3, &[]).await;
    cluster.wait_until_ready(SETTLE).await;
    (0..3).for_each(|number| cluster.kill(number));
    for number in 0..3 {
        cluster.start_server(number);
        let (caller, api_addr) = (Caller::new(&[], 0), cluster.addresses(number).0);
        let (deadline, mut answers) = (Instant::now() + SETTLE, 0);
        while answers < 30 {
            assert!(Instant::now() < deadline, "no answers\n{}", cluster.log_tail(number));
            let ready = Call { method: "GET", path: "/readyz", key: None, body: None };
            if let Some(answer) = caller.once(&api_addr, &ready).await {
                answers += 1;
                assert_eq!(answer.status, 503, "answer {answers} of server {number}: {}", answer.body);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        cluster.kill(number);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_restarts_faster_than_an_election_gives_nothing_twice() {
    let mut drill = Drill::begin(&[]).await;
    for _ in 0..count_from("SLOTKEEPER_LEADER_RESTARTS", 1, 3) {
        let leader = drill.cluster.leader().await;
        drill.cluster.kill(leader);
        drill.cluster.start_server(leader);
        drill.wait_for_acknowledgements(40).await;
    }
    drill.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_sleeps_past_its_successors_election_decides_nothing_when_it_wakes() {
    let drill = Drill::begin(&[]).await;
    let leader = drill.cluster.leader().await;
    drill.cluster.signal(leader, Signal::STOP);
    wait_for_another_leader(&drill, leader).await;
    drill.wait_for_progress().await;
    drill.cluster.signal(leader, Signal::CONT);
    drill.wait_for_progress().await;
    drill.end().await;
}

/// Pauses of the leader: shorter than an election, about as long, longer, and longer than a TaskManager's
/// lease.
const STOPS: [Duration; 4] =
    [Duration::from_millis(100), Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(20)];

async fn wait_until_stopped(pid: u32) {
    let mut polling = Polling::begin();
    let status = || std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    while !status().contains("T (stopped)") {
        polling.pause(|| format!("it was not stopped: {}", status())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stands_still_for_any_time_loses_no_task_manager() {
    let drill = Drill::begin(&[]).await;
    for stop in STOPS {
        let leader = drill.cluster.leader().await;
        drill.cluster.signal(leader, Signal::STOP);
        wait_until_stopped(drill.cluster.pid(leader)).await;
        // The duration of the pause.
        drill.at_low_load(tokio::time::sleep(stop)).await;
        drill.cluster.signal(leader, Signal::CONT);
        drill.wait_for_acknowledgements(by_tier(20, 60)).await;
    }
    assert_eq!(lost_task_managers(&drill.cluster).await, 0, "{}", drill.cluster.all_logs());
    drill.end().await;
}

/// Waits until a server other than the sleeping one names another leader.
async fn wait_for_another_leader(drill: &Drill, sleeping: usize) {
    let mut polling = Polling::begin();
    let asleep = &drill.cluster.servers[sleeping].api_addr;
    let awake: Vec<String> = drill.cluster.api_addrs().into_iter().filter(|addr| addr != asleep).collect();
    let mut caller = Caller::new(&awake, 0);
    loop {
        let document = cluster_document(&mut caller).await;
        let leader = document["leader_id"].as_u64();
        let of_sleeper =
            document["members"].as_array().into_iter().flatten().find(|m| m["api_addr"] == asleep.as_str());
        if leader.is_some() && of_sleeper.is_some_and(|member| member["node_id"].as_u64() != leader) {
            return;
        }
        polling.pause(|| format!("no other leader: {document}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_was_away_for_longer_than_the_log_is_kept_comes_back_by_snapshot() {
    // Small enough that a follower is soon further behind than the log reaches.
    let interval = by_tier(100, 200);
    let mut drill = Drill::begin(&["--snapshot-interval", &interval.to_string()]).await;
    let follower = (drill.cluster.leader().await + 1) % 3;
    drill.cluster.kill(follower);
    drill.wait_for_acknowledgements(5 * interval).await;
    drill.cluster.start_server(follower);
    let cluster = drill.end().await;
    let log = std::fs::read_to_string(cluster.folder().join(format!("server-{follower}.log"))).unwrap();
    assert!(log.contains("installed a snapshot"), "the follower caught up without a snapshot:\n{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_manager_lost_during_a_leader_change_loses_its_slots_once() {
    let mut drill = Drill::begin_with(&[], Some(Duration::from_secs(1))).await;
    wait_for_silence(&drill).await;
    let leader = drill.cluster.leader().await;
    drill.cluster.kill(leader);
    drill.wait_for_acknowledgements(50).await;
    drill.cluster.start_server(leader);
    drill.at_low_load(wait_for_lost_task_manager(&drill)).await;
    drill.end().await;
}

/// Waits until the workload has let its TaskManager go silent.
async fn wait_for_silence(drill: &Drill) {
    let mut polling = Polling::begin();
    let is_silent = |line: &Line| matches!(line.what, Happening::TaskManagerStopped { .. });
    while !history::load(&drill.report).is_ok_and(|lines| lines.iter().any(is_silent)) {
        polling.pause(|| "no TaskManager went silent".to_owned()).await;
    }
}

/// Waits until exactly one TaskManager is lost; more would be a false verdict.
async fn wait_for_lost_task_manager(drill: &Drill) {
    eventually("the silent TaskManager is declared lost", async || {
        let lost = lost_task_managers(&drill.cluster).await;
        assert!(lost <= 1, "one TaskManager went silent, {lost} are lost");
        lost == 1
    })
    .await;
}
