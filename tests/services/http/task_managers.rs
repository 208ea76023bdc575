//! The life of a TaskManager over the API, from its registration until it leaves.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::resources::text;

#[tokio::test]
async fn a_task_manager_registers_lives_confirms_and_leaves() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let body = json!({
        "task_manager_id": "tm-1", "session_id": "s1", "address": "tm-1:6122", "slots": 2,
        "total_profile": {"cpu_cores": 2.5, "task_heap_memory": "1GiB", "extended_resources": {"gpu": 2}},
        "labels": {"zone": "a"}
    });
    let first = api.post("/v1/task-managers", body.clone()).await.expect(201).json();
    assert_eq!(first["heartbeat_interval_ms"], 1000);
    assert_eq!(first["allocations"], json!([]));
    let again = api.post("/v1/task-managers", body).await.expect(200).json();
    assert_eq!(again["epoch"], first["epoch"], "the same session again is no new registration");

    api.job("job").await;
    let allocations = api.allocate("job", 1).await;
    let id = allocations[0]["allocation_id"].clone();
    let beat = json!({"epoch": first["epoch"], "generation": first["generation"], "held": []});
    let beat = api.post("/v1/task-managers/tm-1/heartbeat", beat).await.expect(200).json();
    assert_eq!(beat["allocations"][0]["allocation_id"], id);
    assert!(beat["deadline_ms"].as_u64().unwrap() > 0);
    assert_eq!(beat["interval_ms"], 1500, "it holds nothing yet");
    let same = json!({"epoch": first["epoch"], "generation": beat["generation"]});
    let same = api.post("/v1/task-managers/tm-1/heartbeat", same).await.expect(200).json();
    assert_eq!(same.get("allocations"), None, "a generation that was seen is not told again");
    assert_eq!(same["interval_ms"], 1000);

    let confirm = json!({"epoch": first["epoch"], "allocation_ids": [id]});
    let confirmed = api.post("/v1/task-managers/tm-1/confirm", confirm).await.expect(200).json();
    assert_eq!((&confirmed["active"], &confirmed["failed"]), (&json!(1), &json!(0)));

    let seen = api.get("/v1/task-managers/tm-1").await.expect(200).json();
    assert_eq!((&seen["slots_total"], &seen["slots_free"]), (&json!(2), &json!(1)));
    assert_eq!(seen["total_profile"]["cpu_cores"], 2.5);
    assert_eq!(seen["free_profile"]["task_heap_memory"], 1 << 29);
    assert_eq!(seen["free_profile"]["extended_resources"], json!({"gpu": 1}));
    assert_eq!(seen["allocations"][0]["state"], "active");
    assert_eq!(seen["state"], "active");
    assert!(seen["last_heartbeat_ago_ms"].is_u64());
    assert!(seen["registered_at"].as_str().unwrap().ends_with('Z'));

    let stale = first["epoch"].as_u64().unwrap() - 1;
    let refused = api.delete(&format!("/v1/task-managers/tm-1?epoch={stale}")).await.expect(409);
    assert_eq!(refused.code(), "stale_epoch");
    api.delete("/v1/task-managers/tm-1?epoch=first").await.expect(400);
    api.delete("/v1/task-managers/tm-1?epoc=1").await.expect(400);
    let current = first["epoch"].as_u64().unwrap();
    api.delete(&format!("/v1/task-managers/tm-1?epoch={current}")).await.expect(200);
    let ended = api.get(&format!("/v1/allocations/{}", text(&id))).await.expect(200).json();
    assert_eq!((&ended["state"], &ended["reason"]), (&json!("ended"), &json!("task_manager_left")));
}

#[tokio::test]
async fn what_does_not_run_is_released_with_its_cause() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let body = json!({"task_manager_id": "tm-1", "session_id": "s1", "address": "tm-1:6122", "slots": 3});
    let epoch = api.post("/v1/task-managers", body).await.expect(201).json()["epoch"].clone();
    api.job("job").await;
    let ids = api.allocate("job", 3).await;
    let failed = [None, Some("lease_expired"), Some("leaving")].into_iter().zip(&ids).map(|(cause, id)| {
        let mut failed = json!({"allocation_id": id["allocation_id"], "reason": "in its own words"});
        if let Some(cause) = cause {
            failed["cause"] = json!(cause);
        }
        failed
    });
    let confirm = json!({"epoch": epoch, "failed": failed.collect::<Vec<_>>()});
    let confirmed = api.post("/v1/task-managers/tm-1/confirm", confirm).await.expect(200).json();
    assert_eq!(confirmed["failed"], 3);
    let expected = [
        ("start_failed", json!("in its own words")),
        ("task_manager_fenced", Value::Null),
        ("task_manager_left", Value::Null),
    ];
    for (id, (reason, detail)) in ids.iter().zip(expected) {
        let path = format!("/v1/allocations/{}", text(&id["allocation_id"]));
        let ended = api.get(&path).await.expect(200).json();
        assert_eq!((&ended["reason"], &ended["reason_detail"]), (&json!(reason), &detail));
    }
}

#[tokio::test]
async fn what_a_task_manager_says_it_holds_is_compared_with_what_it_should() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let body = json!({"task_manager_id": "tm-1", "session_id": "s1", "address": "tm-1:6122", "slots": 2});
    let epoch = api.post("/v1/task-managers", body).await.expect(201).json()["epoch"].clone();
    api.job("job").await;
    let id = api.allocate("job", 1).await[0]["allocation_id"].clone();
    let confirm = json!({"epoch": epoch, "allocation_ids": [id]});
    api.post("/v1/task-managers/tm-1/confirm", confirm).await.expect(200);
    let generation = api.get("/v1/task-managers/tm-1").await.expect(200).json()["generation"].clone();
    let beat = async |held: &[&Value]| {
        let beat = json!({"epoch": epoch, "generation": generation, "held": held});
        api.post("/v1/task-managers/tm-1/heartbeat", beat).await.expect(200).json()
    };
    let stranger = json!("6f1c2d52-7d64-4f0e-0000-000000000001");
    assert_eq!(beat(&[&id]).await.get("allocations"), None);
    assert_eq!(beat(&[&id, &stranger]).await["allocations"][0]["allocation_id"], id);
    beat(&[]).await;
    beat(&[]).await;
    let path = format!("/v1/allocations/{}", text(&id));
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while api.get(&path).await.expect(200).json()["reason"] != "not_held" {
        assert!(tokio::time::Instant::now() < deadline, "it never ends");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_failed_start_is_explained_while_the_job_stays_away() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let body = json!({"task_manager_id": "tm-1", "session_id": "s1", "address": "tm-1:6122", "slots": 3});
    let epoch = api.post("/v1/task-managers", body).await.expect(201).json()["epoch"].clone();
    api.job("job").await;
    // Each failure doubles the time on the blocklist, until the test can observe it.
    for _ in 0..6 {
        let wait = json!({"slots": 1, "wait": "60s"});
        let granted = api.post("/v1/jobs/job/allocations", wait).await.expect(200).json();
        let failed =
            json!({"allocation_id": granted["allocations"][0]["allocation_id"], "reason": "no disk"});
        let confirm = json!({"epoch": epoch, "failed": [failed]});
        api.post("/v1/task-managers/tm-1/confirm", confirm).await.expect(200);
        let plan = api.post("/v1/plan", json!({"job_id": "job", "slots": 1})).await.expect(200).json();
        if plan["reasons"] == json!([{"reason": "recent_start_failures", "task_managers": 1}]) {
            return;
        }
    }
    panic!("the failure is never given as a reason");
}

#[tokio::test]
async fn a_restart_gets_a_higher_epoch_and_holds_nothing() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let epoch = api.register("tm-1", 1).await;
    api.job("job").await;
    api.allocate("job", 1).await;
    let body = json!({"task_manager_id": "tm-1", "session_id": "s2", "address": "a:1", "slots": 1});
    let restarted = api.post("/v1/task-managers", body).await.expect(201).json();
    assert!(restarted["epoch"].as_u64().unwrap() > epoch);
    assert_eq!(restarted["allocations"], json!([]));
}

#[tokio::test]
async fn cordon_drain_and_uncordon_change_who_takes_slots() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.register("tm-1", 2).await;
    api.job("job").await;
    api.allocate("job", 1).await;
    api.post("/v1/task-managers/tm-1/cordon", json!({})).await.expect(200);
    assert_eq!(
        api.get("/v1/task-managers?state=cordoned").await.json()["items"][0]["task_manager_id"],
        "tm-1"
    );
    let refused = api.post("/v1/jobs/job/allocations", json!({"slots": 1})).await.expect(409).json();
    assert_eq!(refused["reasons"], json!([{"reason": "not_accepting", "task_managers": 1}]));
    api.call(Method::POST, "/v1/task-managers/tm-1/uncordon", &[], "").await.expect(200);
    api.post("/v1/task-managers/tm-1/drain", json!({"deadline": "10m"})).await.expect(200);
    let draining = api.get("/v1/task-managers/tm-1").await.json();
    assert_eq!(draining["state"], "draining");
    assert!(draining["drain_deadline"].is_string());
    api.delete("/v1/jobs/job").await.expect(200);
    assert_eq!(api.get("/v1/task-managers/tm-1").await.json()["state"], "drained");
}

#[tokio::test]
async fn a_long_poll_answers_when_the_generation_changes() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.register("tm-1", 1).await;
    api.job("job").await;
    let seen = api.get("/v1/task-managers/tm-1/allocations").await.expect(200).json()["generation"].clone();
    let polled = tokio::spawn({
        let (api, path) =
            (api.clone(), format!("/v1/task-managers/tm-1/allocations?generation={seen}&wait=30s"));
        async move { api.get(&path).await.expect(200).json() }
    });
    api.allocate("job", 1).await;
    let polled = tokio::time::timeout(Duration::from_secs(10), polled).await.unwrap().unwrap();
    assert_ne!(polled["generation"], seen);
    assert_eq!(polled["allocations"][0]["job_id"], "job");
    let path = format!("/v1/task-managers/tm-1/allocations?generation={}&wait=50ms", polled["generation"]);
    let quiet = api.get(&path).await.expect(200).json();
    assert_eq!(quiet["generation"], polled["generation"], "the wait was over and nothing had changed");
}
