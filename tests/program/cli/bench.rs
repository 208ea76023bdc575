//! Tests of `bench`: a short run against three embedded replicas, and invalid options.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::answers::{cluster, job, overview};
use super::run::{end_of, interrupt, program, run, run_alone};
use crate::scripted_server::{Asked, Reply, ScriptedServer};

const SMALL: [&str; 8] =
    ["--embedded", "--duration", "1s", "--warm-up", "100ms", "--task-managers", "4", "--clients=4"];

async fn bench(args: &[&str]) -> super::run::Run {
    let all: Vec<&str> = ["bench"].iter().chain(args).chain(&SMALL).copied().collect();
    run_alone(&all).await
}

#[tokio::test]
async fn a_run_in_the_closed_loop_says_what_it_measured() {
    let run = bench(&["--output", "json", "--slots", "2", "--releases", "50", "--connections", "2"]).await;
    run.assert_status(0);
    let report = run.json();
    assert_eq!(report["errors"], serde_json::json!({}), "{report:#}");
    assert_eq!(report["interrupted"], false);
    assert!(report["hardware"]["cores"].as_u64().unwrap() > 0);
    assert_eq!(report["configuration"]["clients"], 4);
    assert_eq!(report["configuration"]["connections"], 2);
    let operations = report["operations"].as_array().unwrap();
    let names: Vec<&str> = operations.iter().map(|found| found["operation"].as_str().unwrap()).collect();
    assert_eq!(names, ["allocate", "release"]);
    for operation in operations {
        let number = |value: &serde_json::Value| value.as_f64().unwrap();
        let latency = &operation["latency_ms"];
        let steps: Vec<f64> = ["p50", "p90", "p99", "p999", "max"].map(|name| number(&latency[name])).into();
        // No request to three replicas that sync takes less than ten microseconds.
        assert!(steps[0] > 0.01 && steps.is_sorted(), "{latency}");
        assert!(operation["count"].as_u64().unwrap() > 0);
        let (requests, slots) = (number(&operation["per_second"]), number(&operation["slots_per_second"]));
        assert!((slots - 2.0 * requests).abs() < 0.01, "{slots} slots for {requests} requests");
    }
    let (allocated, released) = (&operations[0]["count"], &operations[1]["count"]);
    assert!(allocated.as_u64() >= released.as_u64().map(|count| count - 4), "{allocated} and {released}");
}

#[tokio::test]
async fn a_run_in_the_open_loop_sends_what_is_due_and_prints_a_table() {
    let run = bench(&["heartbeats", "--rate", "50"]).await;
    run.assert_status(0);
    for part in ["hardware", "4, open, 50 requests/s", "OPERATION", "heartbeat", "not sent"] {
        assert!(run.out.contains(part), "`{part}` is missing: {}", run.out);
    }
    assert!(run.err.contains("bench: removing its TaskManagers and jobs"), "{}", run.err);
}

/// A scripted leader that answers the benchmark's requests and reports this heartbeat timeout.
async fn leading_server(heartbeat_timeout_ms: u64) -> ScriptedServer {
    leading_server_with(heartbeat_timeout_ms, (0, 0), granted()).await
}

fn granted() -> Reply {
    Reply::ok(json!({"allocations": [], "missing": 0, "revision": 1}))
}

/// Like `leading_server`, with existing slots and jobs. It answers allocation requests with `allocated`.
async fn leading_server_with(
    heartbeat_timeout_ms: u64,
    (slots, jobs): (u64, u64),
    allocated: Reply,
) -> ScriptedServer {
    let address = Arc::new(OnceLock::<String>::new());
    let own = Arc::clone(&address);
    let server = ScriptedServer::start(move |asked: &Asked| {
        if asked.path == "/readyz" {
            return Reply::ok(
                json!({"ready": true, "reasons": [], "node_id": 1, "leader_id": 1, "revision": 1}),
            );
        }
        let parts: Vec<&str> = asked.path.split('/').skip(2).collect();
        match (asked.method.as_str(), parts.as_slice()) {
            ("GET", ["cluster"]) => {
                let mut answer = cluster(Some(1));
                answer["members"][0]["api_addr"] = json!(own.get());
                Reply::ok(answer)
            }
            ("GET", ["overview"]) => {
                let mut answer = overview();
                (answer["slots_total"], answer["jobs"]) = (json!(slots), json!(jobs));
                Reply::ok(answer)
            }
            ("POST", ["task-managers"]) => Reply::ok(json!({
                "task_manager_id": asked.body["task_manager_id"], "epoch": 1, "heartbeat_interval_ms": 1000,
                "heartbeat_timeout_ms": heartbeat_timeout_ms, "generation": 1, "allocations": [],
            })),
            ("POST", ["task-managers", _, "heartbeat"]) => Reply::ok(json!({"generation": 1})),
            ("PUT", ["jobs", _]) => Reply::ok(job()),
            ("POST", ["jobs", _, "allocations"]) => allocated.clone(),
            _ => Reply::problem(404, "not_found", false),
        }
    })
    .await;
    address.set(server.address().to_string()).unwrap();
    server
}

#[tokio::test]
async fn a_cluster_is_filled_with_keys_or_without_any() {
    for (without_keys, keyed) in [(false, 3), (true, 0)] {
        let server = leading_server(60_000).await;
        let mut args = vec!["bench", "heartbeats", "--fill", "2500", "--keep", "--task-managers", "4"];
        args.extend(["--clients", "1", "--duration", "100ms", "--warm-up", "0s"]);
        args.extend(without_keys.then_some("--without-keys"));
        run(&server, &args).await.assert_status(0);
        let asked = server.asked();
        let filling: Vec<&Asked> =
            asked.iter().filter(|asked| asked.path.ends_with("-fill/allocations")).collect();
        let mut slots: Vec<_> = filling.iter().map(|asked| asked.body["slots"].as_u64().unwrap()).collect();
        slots.sort_unstable();
        assert_eq!(slots, [500, 1_000, 1_000]);
        assert_eq!(filling.iter().filter(|asked| asked.key.is_some()).count(), keyed);
    }
}

#[tokio::test]
async fn the_slots_of_a_filled_cluster_are_shared_by_as_many_jobs_as_are_asked_for() {
    let server = leading_server(60_000).await;
    let mut args = vec!["bench", "heartbeats", "--fill", "42", "--fill-jobs", "4", "--keep"];
    args.extend(["--task-managers", "1", "--clients", "1", "--duration", "100ms", "--warm-up", "0s"]);
    run(&server, &args).await.assert_status(0);
    let mut held = BTreeMap::<String, u64>::new();
    for asked in server.asked().iter().filter(|asked| asked.path.ends_with("-fill/allocations")) {
        *held.entry(asked.path.clone()).or_default() += asked.body["slots"].as_u64().unwrap();
    }
    assert_eq!(held.into_values().collect::<Vec<_>>(), [12, 10, 10, 10]);
    assert_eq!(server.asked().iter().filter(|asked| asked.method == "PUT").count(), 4);
}

/// Each `GET /v1/cluster` makes all servers hash their states.
#[tokio::test]
async fn a_run_does_not_look_at_the_whole_cluster_again_and_again_while_its_leader_stays() {
    let server = leading_server(60_000).await;
    let mut args = vec!["bench", "heartbeats", "--rate", "10", "--keep", "--task-managers", "1"];
    args.extend(["--clients", "1", "--duration", "7s", "--warm-up", "0s"]);
    run(&server, &args).await.assert_status(0);
    let (whole, brief) = (server.count("GET /v1/cluster"), server.count("GET /readyz"));
    assert!(whole <= brief, "{whole} looks at the cluster, {brief} at one server");
}

#[tokio::test]
async fn a_fleet_is_registered_although_its_heartbeats_take_longer_than_it_can_wait() {
    let server = leading_server(3).await;
    let mut args = vec!["bench", "allocate", "--keep", "--task-managers", "40", "--clients", "1"];
    args.extend(["--duration", "100ms", "--warm-up", "0s"]);
    run(&server, &args).await.assert_status(0);
    assert_eq!(server.count("POST /v1/task-managers"), 40);
}

const BRIEF: [&str; 5] = ["bench", "--task-managers=1", "--clients=1", "--duration=100ms", "--warm-up=0s"];

#[tokio::test]
async fn a_cluster_that_others_use_is_measured_only_with_consent() {
    for (slots, jobs) in [(16, 0), (0, 1)] {
        let server = leading_server_with(60_000, (slots, jobs), granted()).await;
        let refused = run(&server, &BRIEF).await;
        refused.assert_status(2).assert_out(&[]);
        for part in [&format!("slots: {slots}, jobs: {jobs}"), "--yes"] {
            assert!(refused.err.contains(part), "`{part}` is missing: {}", refused.err);
        }
        assert!(server.asked().iter().all(|asked| asked.method == "GET"));
        run(&server, &[&BRIEF[..], &["--keep", "--yes"]].concat()).await.assert_status(0);
    }
}

#[tokio::test]
async fn what_was_measured_is_printed_although_the_fleet_can_not_be_removed() {
    let server = leading_server(60_000).await;
    let run = run(&server, &BRIEF).await;
    run.assert_status(1);
    assert!(run.out.contains("OPERATION"), "{}", run.out);
    assert!(run.err.contains("may be left"), "{}", run.err);
}

#[tokio::test]
async fn a_run_that_has_used_up_its_slots_says_that_its_rate_is_no_capacity() {
    let run = bench(&["--task-manager-slots", "1", "--fill", "4"]).await;
    run.assert_status(0);
    assert!(run.out.contains("insufficient_resources"), "{}", run.out);
    assert!(run.err.contains("all slots were taken before the end"), "{}", run.err);
}

#[tokio::test]
async fn refusals_of_the_warm_up_are_in_the_report_if_they_keep_clients_away_beyond_it() {
    let Reply::Json(status, mut problem) = Reply::problem(429, "idempotency_table_full", true) else {
        unreachable!()
    };
    problem["retry_after_ms"] = json!(600_000);
    let server = leading_server_with(60_000, (0, 0), Reply::Json(status, problem)).await;
    let mut args = vec!["bench", "--task-managers=1", "--clients=3", "--keep", "--output=json"];
    args.extend(["--warm-up=2s", "--duration=100ms"]);
    let run = run(&server, &args).await;
    assert_eq!(run.assert_status(0).json()["errors"], json!({"idempotency_table_full": 3}));
    assert!(run.err.contains("all idempotency keys were taken before the end"), "{}", run.err);
}

#[tokio::test]
async fn ctrl_c_prints_what_was_measured_until_then_and_tidies_up() {
    let mut args = vec!["bench", "heartbeats", "--embedded", "--task-managers=2", "--output=json"];
    args.extend(["--clients=2", "--rate=10", "--warm-up=0s", "--duration=10m"]);
    let mut child = program(&args).spawn().unwrap();
    let mut said = BufReader::new(child.stderr.take().unwrap()).lines();
    let tells_of_successes = |line: &str| line.contains("requests/s") && !line.contains(" 0 requests/s");
    while !tells_of_successes(&said.next_line().await.unwrap().unwrap()) {}
    interrupt(&child);
    let report = end_of(child).await.assert_status(3).json();
    assert_eq!(report["interrupted"], true);
    assert!(report["operations"][0]["count"].as_u64().unwrap() > 0, "{report:#}");
    let (seconds, not_sent) = (report["seconds"].as_f64().unwrap(), report["not_sent"].as_f64().unwrap());
    assert!(seconds < 600.0 && not_sent <= seconds * 10.0, "it speaks of time that never came: {report:#}");
    // The second message appears only after a successful removal.
    for part in ["removing its TaskManagers", "asked to stop before the end"] {
        while !said.next_line().await.unwrap().expect(part).contains(part) {}
    }
}

#[tokio::test]
async fn what_contradicts_itself_is_a_usage_error() {
    for (args, part) in [
        (vec!["bench", "no-such-load"], "possible values"),
        (vec!["bench", "--clients", "0"], "0 is not in 1..="),
        (vec!["bench", "--duration", "0s"], "`--duration` must be longer"),
        (vec!["bench", "heartbeats", "--releases", "10"], "`--releases` goes with"),
        (vec!["bench", "--clients", "1", "--threads", "2"], "`--threads` must not be more"),
        (vec!["bench", "--clients", "2", "--connections", "3"], "`--connections` must not be more"),
        (vec!["bench", "--fill", "200000"], "`--fill` is more than the 102400 slots"),
    ] {
        let run = run_alone(&args).await;
        run.assert_status(2).assert_out(&[]);
        assert!(run.err.contains(part), "{args:?} does not say `{part}`: {}", run.err);
    }
}
