//! Long polls for a batch and for an allocation.

use reqwest::Method;
use serde_json::{Value, json};

use super::elections::{pending, start};

const BATCH: &str = "/v1/jobs/j/batch";

#[tokio::test]
async fn a_wait_for_a_batch_ends_with_the_batch_also_under_a_new_leader() {
    let (cluster, api) = start().await;
    api.job("j").await;
    api.put(BATCH, json!({"launch": {"launcher": "sh"}})).await.expect(200);
    assert_eq!(api.get(&format!("{BATCH}?wait=61s")).await.expect(400).json()["field"], "wait");
    assert_eq!(api.get(&format!("{BATCH}?wait=1ms")).await.expect(200).json()["status"], "waiting");

    let old_leader = cluster.api(0);
    let waiting = tokio::spawn(async move { old_leader.get(&format!("{BATCH}?wait=60s")).await });
    while !cluster.api(0).get("/metrics").await.text.contains("slotkeeper_http_requests_in_flight 2\n") {
        assert!(!waiting.is_finished(), "it did not wait");
    }

    cluster.elect(Some(1)).await;
    api.delete(BATCH).await.expect(200);
    assert_eq!(waiting.await.unwrap().expect(200).json()["status"], "cancelled");
}

#[tokio::test]
async fn a_wait_for_an_allocation_answers_with_its_end() {
    let (cluster, api) = start().await;
    api.register("tm", 1).await;
    api.job("j").await;
    let granted = api.allocate("j", 1).await;
    let id = granted[0]["allocation_id"].as_str().unwrap();

    let waiting =
        pending(&cluster, 1, Method::GET, format!("/v1/allocations/{id}?wait=60s"), Value::Null).await;
    api.delete(&format!("/v1/jobs/j/allocations/{id}")).await.expect(200);
    assert_eq!(waiting.await.unwrap()["reason"], "released");
}
