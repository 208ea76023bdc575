//! `optimal`, `defrag`, reports of use and CPU overcommit through the command line, on a real cluster.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};
use slotkeeper_testkit::dev::{ask, end, servers, start};
use slotkeeper_testkit::wait::until;

use super::dev_failover::expect;
use crate::launch_site::{Site, outcome};

/// The status and the body of one POST.
fn post(servers: &str, path: &str, key: &str, body: &Value) -> (u16, Value) {
    let (body, mut stream) =
        (body.to_string(), TcpStream::connect(servers.split(',').next().unwrap()).unwrap());
    let key = if key.is_empty() { String::new() } else { format!("idempotency-key: {key}\r\n") };
    let head = format!(
        "host: localhost\r\ncontent-type: application/json\r\nconnection: close\r\n{key}content-length: {}",
        body.len()
    );
    write!(stream, "POST {path} HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let body = &answer[answer.find("\r\n\r\n").unwrap()..];
    (
        answer[9..12].parse().unwrap(),
        serde_json::from_str(&body[body.find('{').unwrap()..=body.rfind('}').unwrap()]).unwrap(),
    )
}

/// As `post`, repeated while the cluster has no leader.
fn post_served(servers: &str, path: &str, key: &str, body: &Value) -> (u16, Value) {
    let answer = std::cell::RefCell::new((0, Value::Null));
    until("the cluster answers", || {
        answer.replace(post(servers, path, key, body));
        answer.borrow().0 < 500
    });
    answer.into_inner()
}

fn declare(servers: &str, job: &str, options: &str) {
    ask(servers, &["jobs", "put", job]);
    expect(servers, &format!("requirements put {job} --name w {options}"), 0, "");
}

fn places(servers: &str, job: &str) -> Vec<String> {
    let shown = ask(servers, &["jobs", "get", job]);
    let mut ids: Vec<_> = shown["allocations"]
        .as_array()
        .unwrap()
        .iter()
        .map(|slot| slot["task_manager_id"].to_string())
        .collect();
    ids.sort();
    ids
}

#[test]
fn defrag_moves_nothing_until_it_is_told_to_and_a_repeated_plan_is_made_once() {
    let (dev, ready) = start(&["--task-managers", "3"]);
    let servers = servers(&ready);
    declare(&servers, "job", "--min 3 --desired 3");
    until("the job is spread", || places(&servers, "job").len() == 3);
    let before = places(&servers, "job");
    expect(&servers, "defrag", 0, "nothing was moved");
    expect(&servers, "defrag --apply", 2, "Stop the work of 2 slots");
    expect(&servers, "defrag --time-limit 6s", 1, "at most 5s");
    expect(&servers, "defrag --job job", 1, "lacks no slot");
    assert_eq!(places(&servers, "job"), before);

    let planned = &ask(&servers, &["defrag", "--free", "1"])["moves"][0];
    let moves = json!({"moves": [{"allocation_id": planned["allocation_id"], "to": planned["to"]}]});
    let first = post_served(&servers, "/v1/defrag/moves", "move-1", &moves);
    assert_eq!((first.0, &post_served(&servers, "/v1/defrag/moves", "move-1", &moves)), (200, &first));
    assert_eq!(post_served(&servers, "/v1/defrag/moves", "move-2", &moves).0, 400);
    expect(&servers, &format!("allocations get {}", planned["allocation_id"].as_str().unwrap()), 0, "moved");

    declare(&servers, "alone", "--min 5 --desired 5 --exclusive");
    expect(&servers, "defrag --apply --yes", 0, "moved 1 and granted 0 slots");
    until("the exclusive job has the empty TaskManagers", || places(&servers, "alone").len() == 5);
    declare(&servers, "huge", "--min 50 --desired 50");
    expect(&servers, "defrag --job huge", 1, "no moves were found");
    end(dev);
}

#[test]
fn optimal_grants_waiting_jobs_when_room_appears() {
    let (dev, ready) = start(&["--task-managers", "1"]);
    let servers = servers(&ready);
    ask(&servers, &["settings", "set", "strategy=optimal"]);
    ask(&servers, &["alloc", "first", "--create-job", "--slots", "4"]);
    for job in ["a", "b", "c"] {
        declare(&servers, job, "--min 2 --desired 2");
    }
    ask(&servers, &["jobs", "delete", "first", "--yes"]);
    until("two jobs run", || ["a", "b", "c"].map(|job| places(&servers, job).len()) == [2, 2, 0]);
    end(dev);
}

#[test]
fn reported_use_gives_a_hint_at_a_better_size() {
    let (dev, ready) = start(&["--task-managers", "1"]);
    let servers = servers(&ready);
    let slot =
        ask(&servers, &["alloc", "job", "--create-job", "--profile", "cpu=1,heap=1GiB"])["allocations"][0]
            .clone();
    let id = slot["task_manager_id"].as_str().unwrap();
    let used = |allocation: &Value| json!({"allocation_id": allocation, "measured_ms": 100_000, "cpu_ms": 20_000, "memory_bytes": 100 << 20, "memory_peak_bytes": 128 << 20});
    let slots = [used(&slot["allocation_id"]), used(&json!(uuid::Uuid::nil()))];
    let report = |epoch: &Value| {
        post_served(
            &servers,
            &format!("/v1/task-managers/{id}/usage"),
            "",
            &json!({"epoch": epoch, "slots": slots}),
        )
    };
    assert_eq!(report(&json!(9_999)).1["code"], "stale_epoch");
    let epoch = ask(&servers, &["task-managers", "get", id])["epoch"].clone();
    // A new leader has forgotten the report.
    until("the hint shows", || {
        assert_eq!(report(&epoch), (200, json!({"taken": 1})));
        super::dev_failover::status_of(&servers, "jobs get job")
            .1
            .contains("cpu=0.2 mem=128MiB  cpu=0.3 mem=160MiB")
    });
    end(dev);
}

#[test]
fn an_agent_overcommits_cpu_and_not_memory() {
    let site =
        Site::new("slots = 2\ntotal_profile = 'cpu=2,heap=1GiB'\ncpu_overcommit = 1.5\nisolation = 'off'");
    let _agent = site.agent(&[]);
    let shown = site.ask(&["task-managers", "get", "w"]);
    let size =
        |profile: &str| (shown[profile]["cpu_cores"].as_f64(), shown[profile]["task_heap_memory"].as_u64());
    assert_eq!(
        [size("total_profile"), size("slot_profile")],
        [(Some(3.0), Some(1 << 30)), (Some(1.0), Some(1 << 29))]
    );
    let (status, said) =
        outcome(site.cli(&["agent", "--id", "other", "--slots", "2", "--cpu-overcommit", "2"]));
    assert!(status == Some(2) && said.contains("needs a `--total-profile` with `cpu`"), "{said}");
}
