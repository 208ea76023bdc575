//! A TaskManager's health over the API, with the real leader: suspicion, stuck slots, drains, twins and
//! launches.

use serde_json::{Value, json};
use slotkeeper_testkit::wait::until_some;

use super::api::Api;
use super::cluster::Cluster;
use super::resources::text;

const TM: &str = "/v1/task-managers/tm";

async fn started() -> (Cluster, Api) {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.job("job").await;
    (cluster, api)
}

/// Sends a heartbeat that has seen everything and lists `held`.
async fn beat(api: &Api, held: Value) {
    let seen = api.get(&format!("{TM}/allocations")).await.expect(200).json();
    let body = json!({"epoch": seen["epoch"], "generation": seen["generation"], "held": held});
    api.post(&format!("{TM}/heartbeat"), body).await.expect(200);
}

/// Waits until a member of the TaskManager has a value.
async fn until(api: &Api, member: &str, value: &str) -> Value {
    until_some(&format!("{member} is {value}"), async || {
        let shown = api.get(TM).await.expect(200).json();
        (shown[member] == value).then_some(shown)
    })
    .await
}

/// The only reason for which a request is refused.
async fn refusal(api: &Api, job: &str, request: Value) -> Value {
    let problem = api.post(&format!("/v1/jobs/{job}/allocations"), request).await.expect(409).json();
    assert_eq!(problem["reasons"].as_array().map(Vec::len), Some(1), "{problem}");
    problem["reasons"][0]["reason"].clone()
}

#[tokio::test]
async fn a_silent_task_manager_gets_no_slots_until_its_next_heartbeat() {
    let (_cluster, api) = started().await;
    let timing = json!({"heartbeat_interval": "100ms", "heartbeat_timeout": "1s", "lease_grace": "10m"});
    api.patch("/v1/settings", timing).await.expect(200);
    api.register("tm", 2).await;
    assert_eq!(until(&api, "health", "suspect").await["state"], "active");
    api.patch("/v1/settings", json!({"heartbeat_timeout": "10m"})).await.expect(200);
    assert_eq!(refusal(&api, "job", json!({"slots": 1})).await, "unhealthy");
    let waiting = api.post("/v1/jobs/job/allocations", json!({"slots": 1, "wait": "30s"}));
    tokio::join!(waiting, beat(&api, json!([]))).0.expect(200);
    assert_eq!(api.get(TM).await.json()["health"], "healthy");
}

#[tokio::test]
async fn an_allocation_shows_the_drain_of_its_task_manager() {
    let (_cluster, api) = started().await;
    api.register("tm", 1).await;
    api.allocate("job", 1).await;
    let shown = async || api.get("/v1/jobs/job/allocations").await.json()["items"][0].clone();
    assert!(shown().await["draining"].is_null());
    api.post(&format!("{TM}/drain"), json!({"deadline": "1h"})).await.expect(200);
    let draining = shown().await;
    assert_eq!(draining["draining"], true);
    assert_eq!(draining["drain_deadline"].as_str().unwrap(), api.get(TM).await.json()["drain_deadline"]);
}

#[tokio::test]
async fn a_drain_lasts_while_released_work_is_still_stopping() {
    let (cluster, api) = started().await;
    api.register("tm", 1).await;
    let id = api.allocate("job", 1).await[0]["allocation_id"].clone();
    beat(&api, json!([id])).await;
    let is_noted =
        || cluster.replica(0).read().task_managers().values().all(|known| known.status.reports_held);
    while !is_noted() {
        tokio::task::yield_now().await;
    }
    api.post(&format!("{TM}/drain"), json!({})).await.expect(200);
    api.delete("/v1/jobs/job").await.expect(200);
    beat(&api, json!([id])).await;
    let shown = api.get(TM).await.json();
    assert_eq!((&shown["state"], &shown["slots_stopping"]), (&json!("draining"), &json!(1)));
    beat(&api, json!([])).await;
    assert_eq!(until(&api, "state", "drained").await["slots_stopping"], 0);
}

#[tokio::test]
async fn a_stuck_slot_is_shown_and_withheld() {
    let (_cluster, api) = started().await;
    let epoch = api.register("tm", 2).await;
    let id = api.allocate("job", 1).await[0]["allocation_id"].clone();
    api.delete(&format!("/v1/jobs/job/allocations/{}", text(&id))).await.expect(200);
    let slot = json!({"allocation_id": id, "slot_index": 0, "profile": {"cpu_cores": 1}, "detail": "busy"});
    let path = format!("{TM}/stuck-slots");
    let twice = api.put(&path, json!({"epoch": epoch, "slots": [slot, slot]})).await.expect(400);
    assert_eq!(twice.json()["field"], "slots.slot_index");
    api.put(&path, json!({"epoch": epoch, "slots": [slot]})).await.expect(200);
    let shown = api.get(TM).await.json();
    assert_eq!((&shown["slots_free"], &shown["stuck_slots"][0]["detail"]), (&json!(1), &json!("busy")));
    assert_eq!(api.allocate("job", 1).await[0]["slot_index"], 1);
    assert_eq!(refusal(&api, "job", json!({"slots": 1})).await, "no_free_slot");
}

#[tokio::test]
async fn n_offered_slots_are_n_slots() {
    let (_cluster, api) = started().await;
    let offer = json!({
        "task_manager_id": "tm", "session_id": "s", "address": "tm:1", "slots": 4,
        "total_profile": {"extended_resources": {"gpu": 7}}
    });
    api.post("/v1/task-managers", offer).await.expect(201);
    assert_eq!(api.get(TM).await.json()["slots_total"], 4);
    let all = api.post("/v1/jobs/job/allocations", json!({"slots": 9, "mode": "best_effort"})).await;
    assert_eq!(all.expect(200).json()["missing"], 5);
}

#[tokio::test]
async fn a_launch_reaches_its_agent_and_the_exit_is_shown() {
    let (_cluster, api) = started().await;
    let offer = json!({"task_manager_id": "tm", "session_id": "s", "address": "tm:1", "slots": 2, "launchers": ["sleep"]});
    let epoch = api.post("/v1/task-managers", offer).await.expect(201).json()["epoch"].clone();
    assert_eq!(
        refusal(&api, "job", json!({"slots": 1, "launch": {"launcher": "other"}})).await,
        "no_launcher"
    );
    for (launch, field) in [
        (json!({"launcher": "sleep", "args": ["a\u{0}"]}), "launch"),
        (json!({"launcher": "sleep", "env": {"A=B": "c"}}), "launch.env"),
    ] {
        let refused = api.post("/v1/jobs/job/allocations", json!({"slots": 1, "launch": launch})).await;
        assert_eq!(refused.expect(400).json()["field"], field);
    }
    let launch = json!({"launcher": "sleep", "args": ["60"], "env": {"APP_MODE": "fast"}});
    let request = json!({"slots": 1, "launch": launch, "exclusive": true, "max_duration": "1h"});
    api.post("/v1/jobs/job/allocations", request).await.expect(200);
    let assigned = api.get(&format!("{TM}/allocations")).await.json()["allocations"][0].clone();
    assert_eq!((&assigned["launch"], assigned["revoke_at"].is_string()), (&launch, true));
    api.job("other").await;
    assert_eq!(refusal(&api, "other", json!({"slots": 1})).await, "exclusive");
    assert_eq!(api.get(TM).await.json()["exclusive_to"], "job");

    let (id, exit) = (
        &assigned["allocation_id"],
        json!({"code": null, "signal": 9, "out_of_memory": true, "stderr_tail": "x"}),
    );
    let report = json!({"epoch": epoch, "exited": [{"allocation_id": id, "exit": exit}]});
    api.post(&format!("{TM}/confirm"), report).await.expect(200);
    let ended = api.get(&format!("/v1/allocations/{}", text(id))).await.json();
    assert_eq!((&ended["cause"], &ended["exit"]), (&json!("exited"), &exit));
    assert_eq!(ended["reason_detail"], "the process ran out of memory");
}

#[tokio::test]
async fn the_leader_ends_an_allocation_at_its_max_duration() {
    let (cluster, api) = started().await;
    api.patch("/v1/settings", json!({"heartbeat_timeout": "10m"})).await.expect(200);
    api.register("tm", 1).await;
    api.post("/v1/jobs/job/allocations", json!({"slots": 1, "max_duration": "1s"})).await.expect(200);
    api.post("/v1/jobs/job/allocations", json!({"slots": 1, "wait": "30s"})).await.expect(200);
    let ended = &api.get("/v1/allocations?state=ended").await.json()["items"][0];
    assert_eq!((&ended["reason"], &ended["cause"]), (&json!("max_duration"), &json!("max_duration")));

    let events = super::events::history(&cluster, 0, "after=0&kind=allocation_ended").await;
    assert_eq!((&events[0]["reason"], &events[0]["cause"]), (&ended["reason"], &ended["cause"]));
}
