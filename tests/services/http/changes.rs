//! Fenced writes, partial changes of jobs and queues, the queue tree and the list of ended allocations.

use reqwest::Method;
use serde_json::{Value, json};

use super::api::Api;
use super::cluster::Cluster;
use super::resources::text;

async fn started() -> (Cluster, Api) {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.register("tm", 4).await;
    (cluster, api)
}

#[tokio::test]
async fn a_replaced_master_is_refused_on_every_route_that_writes() {
    let (_cluster, api) = started().await;
    api.put("/v1/jobs/job", json!({"job_master_id": "new"})).await.expect(201);
    let held = api.allocate("job", 3).await;
    for (method, path, body) in [
        (
            Method::POST,
            "/release".to_owned(),
            json!({"allocation_ids": [held[0]["allocation_id"]]}).to_string(),
        ),
        (Method::DELETE, format!("/allocations/{}", text(&held[1]["allocation_id"])), String::new()),
        (Method::PATCH, String::new(), json!({"priority": 1}).to_string()),
        (Method::PUT, String::new(), json!({"job_master_id": "new"}).to_string()),
        (Method::DELETE, String::new(), String::new()),
    ] {
        let call = async |query| {
            api.call(method.clone(), &format!("/v1/jobs/job{path}?{query}"), &[], body.clone()).await
        };
        let before = api.get("/v1/jobs/job").await.text;
        assert_eq!(call("job_master_id=old").await.expect(409).code(), "stale_job_master");
        assert_eq!(call("job_master=old").await.expect(400).code(), "invalid_request");
        assert_eq!(api.get("/v1/jobs/job").await.text, before, "{method} {path}");
        call("job_master_id=new").await.expect(200);
        assert_ne!(api.get("/v1/jobs/job").await.text, before, "{method} {path}");
    }
}

#[tokio::test]
async fn a_name_changes_only_when_a_write_names_it() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let named = json!({"name": "<b>Größe</b>, \"=1\""});
    assert_eq!(api.put("/v1/jobs/job", named.clone()).await.expect(201).json()["name"], named["name"]);
    api.put("/v1/jobs/job", json!({"priority": 1})).await.expect(200);
    let listed = api.get("/v1/jobs").await.json()["items"][0].clone();
    assert_eq!(
        (&listed["name"], listed.get("owner")),
        (&named["name"], None),
        "an open cluster has no owners"
    );
    let patch = async |body: Value| api.call(Method::PATCH, "/v1/jobs/job", &[], body.to_string()).await;
    for name in [String::new(), "a\u{1b}[2J".to_owned(), "a\u{202e}b".to_owned(), "x".repeat(257)] {
        assert_eq!(patch(json!({"name": name})).await.expect(400).code(), "invalid_request");
    }
    assert_eq!(patch(json!({"priority": 2})).await.expect(200).json()["name"], named["name"]);
    assert_eq!(patch(json!({"name": null})).await.expect(200).json().get("name"), None);
    api.put("/v1/jobs/job", named).await.expect(200);
    assert_eq!(api.put("/v1/jobs/job", json!({"name": null})).await.expect(200).json().get("name"), None);
}

#[tokio::test]
async fn a_patch_keeps_what_it_omits_and_clears_what_is_null() {
    let (_cluster, api) = started().await;
    let spec = json!({"weight": 3, "maximum": {"slots": 9}, "guaranteed": {"slots": 2}, "pending_max": 5});
    api.put("/v1/queues/q", spec).await.expect(201);
    let queue =
        api.patch("/v1/queues/q", json!({"ordering": "fair", "guaranteed": null, "weight": null})).await;
    let queue = queue.expect(200).json();
    let shown = ["maximum", "pending_max", "ordering", "guaranteed", "weight"].map(|member| &queue[member]);
    assert_eq!(json!(shown), json!([{"slots": 9}, 5, "fair", {}, 1]));
    assert_eq!(api.patch("/v1/queues/none", json!({})).await.expect(404).code(), "unknown_queue");

    api.put("/v1/jobs/job", json!({"queue": "q", "job_master_id": "jm", "lease": "1h"})).await.expect(201);
    let job =
        api.patch("/v1/jobs/job", json!({"priority": 4, "job_master_id": null})).await.expect(200).json();
    assert_eq!(
        json!([job["queue"], job["priority"], job["job_master_id"], job["lease_ms"]]),
        json!(["q", 4, null, 3_600_000])
    );
    assert_eq!(api.patch("/v1/jobs/job", json!({"lease": "1ms"})).await.expect(400).json()["field"], "lease");
}

#[tokio::test]
async fn a_tree_is_changed_whole_and_its_limits_bind() {
    let (_cluster, api) = started().await;
    let put = json!({"a": {"parent": "org"}, "org": {"maximum": {"slots": 3}, "pending_max": 1}});
    api.patch("/v1/queues", json!({"put": put, "dry_run": true})).await.expect(200);
    for dry_run in [true, false] {
        let broken = json!({"put": {"a": {}, "b": {"parent": "none"}}, "dry_run": dry_run});
        assert_eq!(api.patch("/v1/queues", broken).await.expect(400).json()["field"], "parent");
    }
    api.get("/v1/queues/a").await.expect(404);
    api.patch("/v1/queues", json!({"put": put})).await.expect(200);
    assert_eq!(api.delete("/v1/queues/org").await.expect(409).code(), "queue_in_use");

    api.put("/v1/jobs/job", json!({"queue": "a"})).await.expect(201);
    api.allocate("job", 3).await;
    let refused = api.post("/v1/jobs/job/allocations", json!({"slots": 1})).await.expect(409);
    assert_eq!(refused.json()["reasons"][0]["reason"], "queue_maximum");
    let wish = |desired: u32| json!({"version": 1, "requirements": [{"name": "w", "desired": desired}]});
    assert_eq!(api.put("/v1/jobs/job/requirements", wish(2)).await.code(), "limit_reached");
    api.put("/v1/jobs/job/requirements", wish(1)).await.expect(200);

    let lower = json!({"maximum": {"slots": 1}});
    assert_eq!(api.patch("/v1/queues/org", lower.clone()).await.expect(409).code(), "queue_above_maximum");
    api.patch("/v1/queues/org?force=yes", lower.clone()).await.expect(400);
    let forced = api.put("/v1/queues/org?force=true", lower).await.expect(200).json();
    assert_eq!((&forced["used"]["slots"], &forced["pending"]), (&json!(3), &json!(1)));
}

/// The allocations of all pages of a list, two at a time.
async fn listed(api: &Api, path: &str) -> Vec<Value> {
    let (mut ids, mut cursor) = (Vec::new(), String::new());
    for _ in 0..10 {
        let page = api.get(&format!("{path}&limit=2{cursor}")).await.expect(200).json();
        ids.extend(page["items"].as_array().unwrap().iter().map(|item| item["allocation_id"].clone()));
        let Some(next) = page["next_cursor"].as_str() else { return ids };
        cursor = format!("&cursor={next}");
    }
    panic!("{path} has no last page");
}

#[tokio::test]
async fn ended_allocations_are_listed_by_their_end_newest_first() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let epoch = api.register("tm", 5).await;
    api.job("a").await;
    api.job("b").await;
    let granted = [api.allocate("a", 4).await, api.allocate("b", 1).await].concat();
    let ids = |order: &[usize]| {
        order.iter().map(|index| granted[*index]["allocation_id"].clone()).collect::<Vec<_>>()
    };
    api.post("/v1/jobs/a/release", json!({"allocation_ids": ids(&[2, 0])})).await.expect(200);
    api.delete("/v1/jobs/b").await.expect(200);
    let failed = json!({"epoch": epoch, "failed": [{"allocation_id": ids(&[1])[0], "reason": "no disk"}]});
    api.post("/v1/task-managers/tm/confirm", failed).await.expect(200);

    assert_eq!(listed(&api, "/v1/allocations?state=ended").await, ids(&[1, 4, 0, 2]));
    assert_eq!(listed(&api, "/v1/jobs/a/allocations?state=ended&queue=default").await, ids(&[1, 0, 2]));
    assert_eq!(listed(&api, "/v1/allocations?state=ended&task_manager=other").await, ids(&[]));
    assert_eq!(listed(&api, "/v1/allocations?state=pending").await, ids(&[3]));
    let newest = api.get("/v1/allocations?state=ended").await.json()["items"][0].clone();
    assert_eq!((&newest["reason"], &newest["reason_detail"]), (&json!("start_failed"), &json!("no disk")));
}
