//! The changes of a worker's list, and the submission that also takes slots.

use serde_json::{Value, json};
use slotkeeper_http::HttpOptions;

use super::api::Api;
use super::cluster::Cluster;

async fn with_worker() -> (Cluster, Api) {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    let api = cluster.api(1);
    offer(&api, "first").await;
    (cluster, api)
}

async fn offer(api: &Api, launcher: &str) {
    let worker = json!({
        "task_manager_id": "tm", "session_id": "s", "address": "a", "slots": 4,
        "launchers": [launcher], "launcher_rules": {launcher: {"any_command": true}},
    });
    let answer = api.post("/v1/task-managers", worker).await;
    assert!(answer.status < 300, "{}", answer.text);
}

fn submission(slots: u32, command: &str) -> Value {
    let launch = json!({"launcher": "any", "args": [command]});
    json!({"allocation": {"slots": slots, "launch": launch}, "choose_launcher": true, "queue_variable": "Q"})
}

async fn changes(api: &Api, last: &Value) -> Value {
    let since = last["version"].as_str().map(|version| format!("?since={version}")).unwrap_or_default();
    api.get(&format!("/v1/task-managers/tm/assignments{since}")).await.expect(200).json()
}

fn counts(changes: &Value) -> [usize; 3] {
    let length = |name| changes[name].as_array().unwrap().len();
    [length("changed"), length("removed"), changes["launches"].as_object().unwrap().len()]
}

#[tokio::test]
async fn a_launch_is_sent_once_and_a_gap_brings_the_full_list() {
    let (cluster, api) = with_worker().await;
    api.post("/v1/jobs", submission(3, "true")).await.expect(201);
    let first = changes(&api, &Value::Null).await;
    api.delete("/v1/jobs/1").await.expect(200);
    let empty = changes(&api, &first).await;
    api.post("/v1/jobs", submission(2, "true")).await.expect(201);
    let again = changes(&api, &empty).await;
    let same = changes(&api, &again).await;
    assert_eq!([&first, &empty, &again, &same].map(counts), [[3, 0, 1], [0, 3, 0], [2, 0, 0], [0, 0, 0]]);

    let after_loss = changes(&api, &again).await;
    cluster.elect(Some(1)).await;
    for full in [&after_loss, &changes(&api, &after_loss).await] {
        assert_eq!((counts(full), &full["since"]), ([2, 0, 1], &Value::Null));
    }

    let heartbeat = json!({"epoch": first["epoch"], "generation": 0});
    let answer = api.post("/v1/task-managers/tm/heartbeat?omit_allocations=true", heartbeat).await;
    assert_eq!(answer.expect(200).json()["allocations"], Value::Null);
}

#[tokio::test]
async fn a_worker_forgets_the_oldest_unused_launches() {
    let (_cluster, api) = with_worker().await;
    api.post("/v1/jobs", submission(1, "stays")).await.expect(201);
    let mut last = changes(&api, &Value::Null).await;

    let mut sent = Vec::new();
    for job in 2..=35 {
        // On a slow machine, the loop outlasts the worker's lease.
        let heartbeat = json!({"epoch": last["epoch"], "generation": 0});
        api.post("/v1/task-managers/tm/heartbeat?omit_allocations=true", heartbeat).await.expect(200);
        api.post("/v1/jobs", submission(1, &job.to_string())).await.expect(201);
        last = changes(&api, &last).await;
        sent.push(last["changed"][0]["launch_id"].clone());
        api.delete(&format!("/v1/jobs/{job}")).await.expect(200);
    }
    assert_eq!(last["removed_launches"], json!([sent[0]]));
}

#[tokio::test]
async fn the_server_chooses_the_present_launcher_and_a_retry_takes_no_second_slot() {
    let (_cluster, api) = with_worker().await;
    let body = submission(1, "true").to_string();
    let submit = async || {
        let answer =
            api.call(reqwest::Method::POST, "/v1/jobs", &[("idempotency-key", "k")], body.clone()).await;
        answer.expect(201).json()["allocations"].take()
    };
    let granted = submit().await;
    assert_eq!(granted[0]["launch"], json!({"launcher": "first", "args": ["true"], "env": {"Q": "default"}}));
    assert_eq!(submit().await, granted);

    offer(&api, "second").await;
    let too_many = api.post("/v1/jobs", submission(4, "true")).await.expect(201).json();
    assert_eq!((&too_many["launcher"], &too_many["allocations"]), (&json!("second"), &Value::Null));

    api.delete("/v1/task-managers/tm").await.expect(200);
    let refusal = api.post("/v1/jobs", submission(1, "true")).await.expect(400);
    assert!(refusal.text.contains("no agent allows arbitrary commands"));
}
