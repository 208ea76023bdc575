//! Devices, the strategies of queues and the scores of plans over the API.

use serde_json::{Value, json};

use super::api::Api;
use super::cluster::Cluster;

const ALLOCATIONS: &str = "/v1/jobs/job/allocations";

fn registration(id: &str, devices: Value) -> Value {
    json!({"task_manager_id": id, "session_id": "s", "address": "a:1", "slots": 4, "total_profile": {"cpu_cores": 4}, "devices": devices})
}

async fn furnished() -> (Cluster, Api) {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.job("job").await;
    let devices =
        json!([{"kind": "gpu", "id": "7"}, {"kind": "fpga", "id": "a"}, {"kind": "gpu", "id": "3"}]);
    api.post("/v1/task-managers", registration("tm", devices)).await.expect(201);
    (cluster, api)
}

#[tokio::test]
async fn devices_come_beside_the_default_slot_and_count_against_the_queue() {
    let (_cluster, api) = furnished().await;
    let granted = api
        .post(ALLOCATIONS, json!({"slots": 1, "devices": {"gpu": 0.46, "fpga": 1}}))
        .await
        .expect(200)
        .json();
    let slot = &granted["allocations"][0];
    assert_eq!(
        slot["devices"],
        json!([{"kind": "fpga", "id": "a", "share": 1}, {"kind": "gpu", "id": "7", "share": 0.46}])
    );
    assert_eq!(
        (&slot["profile"]["cpu_cores"], &slot["profile"]["extended_resources"]),
        (&json!(1), &json!({}))
    );
    assert_eq!(
        api.get("/v1/task-managers/tm").await.json()["devices"][1],
        json!({"kind": "gpu", "id": "7", "free": 0.54})
    );

    let limit = json!({"maximum": {"extended_resources": {"gpu.millidevices": 1000}}});
    let queue = api.patch("/v1/queues/default", limit).await.expect(200).json();
    assert_eq!(queue["used"]["extended_resources"]["gpu.millidevices"], 460);
    let refused = api.post(ALLOCATIONS, json!({"slots": 1, "devices": {"gpu": 1}})).await.expect(409).json();
    assert_eq!(refused["reasons"][0]["reason"], "queue_maximum");

    let line = json!({"name": "w", "desired": 1, "devices": {"gpu": 0.5}});
    let declared = api.put("/v1/jobs/job/requirements", json!({"version": 1, "requirements": [line]})).await;
    assert_eq!(declared.expect(200).json()["requirements"][0]["devices"], json!({"gpu": 0.5}));
}

#[tokio::test]
async fn bad_devices_are_refused_with_their_field() {
    let (_cluster, api) = furnished().await;
    for amount in [json!(0), json!(1.5), json!(65), json!(0.0001), json!(-1), json!("1"), json!(1e12)] {
        let refused = api.post(ALLOCATIONS, json!({"slots": 1, "devices": {"gpu": amount}})).await;
        assert_eq!(refused.expect(400).json()["field"], "devices.gpu", "{amount}");
    }
    let twice = json!([{"kind": "gpu", "id": "0"}, {"kind": "gpu", "id": "0"}]);
    for devices in [twice, json!([{"kind": "k".repeat(65), "id": "0"}])] {
        assert_eq!(
            api.post("/v1/task-managers", registration("other", devices)).await.expect(400).json()["field"],
            "devices"
        );
    }
}

#[tokio::test]
async fn a_plan_shows_the_scores_of_the_queues_strategy() {
    let (_cluster, api) = furnished().await;
    api.post("/v1/task-managers", registration("without", json!([]))).await.expect(201);
    assert_eq!(
        api.patch("/v1/queues/default", json!({"strategy": "none"})).await.expect(400).json()["field"],
        "strategy"
    );
    let queue = api.patch("/v1/queues/default", json!({"strategy": "best_fit"})).await.expect(200).json();
    assert_eq!(queue["strategy"], "best_fit");
    let plan = api.post("/v1/plan", json!({"job_id": "job", "slots": 1})).await.expect(200).json();
    assert_eq!(
        (&plan["strategy"], &plan["placements"][0]["task_manager_id"]),
        (&json!("best_fit"), &json!("without"))
    );
    let scores = json!([{"task_manager_id": "without", "score": 750_000}, {"task_manager_id": "tm", "score": 2_000_002_750_000_i64}]);
    assert_eq!(plan["scores"], scores);
}
