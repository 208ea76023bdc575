//! The parameters of `GET /v1/batches` that leave out jobs and members.

use serde_json::{Value, json};
use slotkeeper_testkit::wait::eventually;

use super::api::Api;
use super::cluster::Cluster;

const ALL_FIELDS: &str = "name owner priority parallel gang array dependencies args cpu_millis memory_bytes \
    max_duration submitted_at ended_at tasks";

/// The array `mixed` has the only slot. `ended` is cancelled, and `slurm` waits in another queue.
async fn start() -> (Cluster, Api) {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let worker =
        json!({"task_manager_id": "tm", "session_id": "s", "address": "a", "slots": 1, "launchers": ["sh"]});
    api.post("/v1/task-managers", worker).await.expect(201);
    api.put("/v1/queues/other", json!({})).await.expect(201);
    api.job("mixed").await;
    api.job("ended").await;
    api.put("/v1/jobs/slurm", json!({"queue": "other", "name": "wrap", "priority": 3})).await.expect(201);

    let description = json!({"user": "ann", "is_array": true, "nodes": 1}).to_string();
    let launch =
        json!({"launcher": "sh", "args": ["/bin/sh", "-c", "exec", "sk", "slurm", "node", description]});
    let batches = [
        ("mixed", json!({"launch": {"launcher": "sh"}, "array": "3,5"})),
        ("ended", json!({"launch": {"launcher": "sh"}, "tasks": 2, "gang": true, "hold": true})),
        ("slurm", json!({"launch": launch, "after": ["mixed"], "cpus": 2, "mem": "1G", "time": "1h"})),
    ];
    for (job, batch) in batches {
        api.put(&format!("/v1/jobs/{job}/batch"), batch).await.expect(200);
    }
    api.delete("/v1/jobs/ended/batch").await.expect(200);
    eventually("a task runs", async || api.get("/v1/jobs/mixed/batch").await.json()["running"] == 1).await;
    (cluster, api)
}

async fn items(api: &Api, query: &str) -> Vec<Value> {
    let page = api.get(&format!("/v1/batches?since=1h&{query}")).await.expect(200).json();
    page["items"].as_array().unwrap().clone()
}

#[tokio::test]
async fn a_list_selects_by_queue_and_by_the_status_of_any_task() {
    let (_cluster, api) = start().await;
    for (query, wanted) in [
        ("queue=other", &["slurm"][..]),
        ("queue=absent", &[]),
        ("task_status=running", &["mixed"]),
        ("task_status=waiting", &["mixed", "slurm"]),
        ("task_status=running&task_status=cancelled", &["ended", "mixed"]),
        ("task_status=failed", &[]),
    ] {
        let ids: Vec<_> = items(&api, query).await.iter().map(|item| item["job_id"].clone()).collect();
        assert_eq!(ids, wanted, "{query}");
    }

    for name in ["queue", "task_status", "fields"] {
        assert_eq!(api.get(&format!("/v1/batches?{name}=")).await.expect(400).json()["field"], name);
    }
}

#[tokio::test]
async fn each_field_selects_its_member_unless_that_is_empty() {
    let (_cluster, api) = start().await;
    let whole = items(&api, "limit=10").await;
    let empty = [json!(null), json!([]), json!(false), json!(0)];

    for field in ALL_FIELDS.split(' ') {
        let select = |item: &Value| {
            let mut members = item.as_object().unwrap().clone();
            assert!(members.contains_key(field) && !members.contains_key("slurm"), "{item}");
            members.retain(|name, value| {
                ["job_id", "queue", "progress"].contains(&name.as_str())
                    || (name == field && !empty.contains(value))
            });
            Value::Object(members)
        };
        let wanted: Vec<_> = whole.iter().map(select).collect();
        assert_eq!(items(&api, &format!("fields={field}")).await, wanted, "{field}");
    }

    let selected = items(&api, "fields=slurm").await;
    let submissions: Vec<_> = selected.iter().map(|item| item["slurm"].clone()).collect();
    assert_eq!(submissions, [json!(null), json!(null), json!({"user": "ann", "is_array": true})]);
}
