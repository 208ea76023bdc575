//! The status, the stable address and the metrics of Flink clusters. The tests write the plug-in's records.

use reqwest::Method;
use serde_json::{Value, json};
use uuid::Uuid;

use super::api::Api;
use super::cluster::Cluster;

const WEB_UI: &str = "http://127.0.0.1:8081";

/// A cluster, its leader and its follower.
async fn start() -> (Cluster, Api, Api) {
    let cluster = Cluster::start(2, Default::default()).await;
    let (leader, follower) = (cluster.api(0), cluster.api(1));
    (cluster, leader, follower)
}

async fn term(api: &Api, election: &str) -> u64 {
    let campaign = json!({"candidate": "a", "lease": "10m"});
    let won = api.post(&format!("/v1/elections/flink.{election}/campaign"), campaign).await;
    won.expect(200).json()["term"].as_u64().unwrap()
}

async fn put(api: &Api, election: &str, key: &str, value: impl ToString) {
    let body = json!({"term": term(api, election).await, "value": value.to_string()});
    api.put(&format!("/v1/elections/flink.{election}/records/{key}"), body).await.expect(200);
}

async fn lead(api: &Api, address: &str) {
    let session = Uuid::from_u64_pair(term(api, "demo").await, 7);
    for key in ["leader.dispatcher", "leader.rest", "leader.resourcemanager"] {
        put(api, "demo", key, format!("{session} {address}")).await;
    }
}

async fn resign(api: &Api) {
    api.post("/v1/elections/flink.demo/resign", json!({"term": term(api, "demo").await})).await.expect(200);
}

/// Reports a job that has run since 1970 without a checkpoint, with `changes`.
async fn report(api: &Api, changes: Value) {
    let mut job = json!({"id": "1", "name": "sum", "state": "running", "restarts": 2, "started_at": 1});
    job["checkpoint_interval_ms"] = json!(10_000);
    job.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    put(api, "demo", "status", json!({"term": term(api, "demo").await, "jobs": [job]})).await;
}

async fn enter(api: &Api, phase: &str) {
    put(api, "demo.controller", "state", json!({"phase": phase, "version": 3})).await;
}

/// Writes the records of the application `demo`, which has a series of every metric.
pub async fn run_application(api: &Api) {
    lead(api, WEB_UI).await;
    report(api, json!({})).await;
    enter(api, "running").await;
}

async fn gauges<const COUNT: usize>(api: &Api, names: [&str; COUNT]) -> [Option<f64>; COUNT] {
    let text = api.get("/metrics").await.expect(200).text;
    names.map(|name| {
        let series = format!("slotkeeper_flink_{name}{{flink_cluster=\"demo\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&series)).map(|value| value.parse().unwrap())
    })
}

#[tokio::test]
async fn the_list_has_each_cluster_once_whichever_parts_it_has() {
    let (_cluster, _, api) = start().await;
    run_application(&api).await;
    for job in ["etl", "flink.demo.jobmanagers", "flink.demo-2.jobmanagers", "flink.no.name.jobmanagers"] {
        api.job(job).await;
    }
    put(&api, "idle.controller", "state", json!({"phase": "suspended"})).await;
    put(&api, "unread.inbox", "request", "{}").await;
    put(&api, "malformed", "status", "[").await;
    let first = api.get("/v1/flink?limit=1").await.expect(200).json();
    let demo = api.get("/v1/flink/demo").await.expect(200).json();
    assert_eq!(first, json!({"items": [demo], "next_cursor": "demo"}));
    assert_eq!(demo["application"]["version"], 3);
    assert_eq!(demo["jobs"][0]["restarts"], 2);
    let rest = api.get("/v1/flink?cursor=demo").await.expect(200).json();
    let names: Value = rest["items"].as_array().unwrap().iter().map(|item| item["name"].clone()).collect();
    assert_eq!(names, json!(["demo-2", "idle", "malformed"]));
    for root in ["/v1/flink", "/flink"] {
        assert_eq!(api.get(&format!("{root}/unread")).await.expect(404).code(), "unknown_job");
        assert_eq!(api.get(&format!("{root}/demo.controller")).await.expect(400).code(), "invalid_request");
    }
}

#[tokio::test]
async fn the_stable_address_follows_the_leading_jobmanager() {
    let (_cluster, leader, api) = start().await;
    lead(&api, WEB_UI).await;
    let read = "/jobs/a%2Fb/metrics?get=a,b&agg=max";
    for (asked, target) in [("", "/"), ("/", "/"), ("?a=1", "/?a=1"), ("/%0d%0a", "/%0d%0a"), (read, read)] {
        for server in [&leader, &api] {
            let answer = server.get(&format!("/flink/demo{asked}")).await.expect(307);
            assert_eq!(answer.header("location"), format!("{WEB_UI}{target}"));
        }
    }
    resign(&api).await;
    assert_eq!(api.get("/flink/demo/").await.expect(503).code(), "no_leader");
    let page = api.call(Method::GET, &format!("/flink/demo{read}"), &[("accept", "text/html")], "").await;
    assert_eq!(
        page.expect(303).header("location"),
        "/ui/#/flink/demo?open=/jobs/a%252Fb/metrics?get=a,b%26agg=max"
    );
    lead(&api, "https://[::1]:8082").await;
    assert_eq!(api.get("/flink/demo").await.expect(307).header("location"), "https://[::1]:8082/");
}

#[tokio::test]
async fn only_an_http_address_is_a_web_ui() {
    let (_cluster, _, api) = start().await;
    for address in
        ["javascript:alert(1)", "//localhost", "http://", "http://a@localhost", "http://localhost\r\na: b"]
    {
        lead(&api, address).await;
        api.get("/flink/demo/").await.expect(503);
        assert_eq!(api.get("/v1/flink/demo").await.expect(200).json()["web_ui"], Value::Null);
    }
}

#[tokio::test]
async fn an_application_is_down_only_while_it_should_run() {
    let (_cluster, api, follower) = start().await;
    run_application(&api).await;
    assert_eq!(gauges(&api, ["jobs_running", "job_restarts"]).await, [Some(1.0), Some(2.0)]);
    assert_eq!(gauges(&follower, ["jobs_running"]).await, [None]);
    for (phase, job, expected) in [
        ("running", "running", [0.0, 0.0, 0.0]),
        ("running", "restarting", [1.0, 0.0, 1.0]),
        ("switching", "failed", [1.0, 0.0, 0.0]),
        ("failed", "failed", [0.0, 1.0, 0.0]),
        ("suspended", "finished", [0.0, 0.0, 0.0]),
    ] {
        enter(&api, phase).await;
        report(&api, json!({"state": job})).await;
        assert_eq!(
            gauges(&api, ["down", "failed", "jobs_restarting"]).await,
            expected.map(Some),
            "{phase} {job}"
        );
    }
    run_application(&api).await;
    resign(&api).await;
    assert_eq!(gauges(&api, ["down", "job_restarts"]).await, [Some(1.0), None]);
    put(&api, "demo.controller", "state", json!({"phase": "failed", "restart_at": 1})).await;
    assert_eq!(gauges(&api, ["down", "failed"]).await, [Some(1.0), Some(1.0)]);
}

#[tokio::test]
async fn a_cluster_without_a_controller_has_metrics_until_it_is_deleted() {
    let (_cluster, api, _) = start().await;
    lead(&api, WEB_UI).await;
    for (mode, reports, down) in
        [("session", true, 0.0), ("application", false, 0.0), ("application", true, 1.0)]
    {
        let description = json!({"id": "1", "mode": mode, "version": "2.3.0", "reports_status": reports});
        put(&api, "demo", "cluster", description).await;
        assert_eq!(gauges(&api, ["down", "failed"]).await, [Some(down), Some(0.0)], "{mode} {reports}");
    }
    put(&api, "demo", "result", json!({"status": "FAILED"})).await;
    assert_eq!(gauges(&api, ["down", "failed"]).await, [Some(0.0), Some(1.0)]);
    api.delete("/v1/elections/flink.demo").await.expect(200);
    assert_eq!(gauges(&api, ["down", "failed"]).await, [None, None]);
}

#[tokio::test]
async fn only_a_streaming_job_that_should_checkpoint_is_overdue() {
    let (_cluster, api, _) = start().await;
    run_application(&api).await;
    let [age, overdue] = gauges(&api, ["checkpoint_age_seconds", "checkpoint_overdue_seconds"]).await;
    assert!((age.unwrap() - overdue.unwrap() - 30.0).abs() < 0.01, "{age:?} {overdue:?}");
    for (phase, job, expected) in [
        ("running", json!({"checkpoint_at": u64::MAX}), Some(0.0)),
        ("running", json!({"checkpoint_interval_ms": u64::MAX}), Some(0.0)),
        ("running", json!({"checkpoint_interval_ms": null}), None),
        ("running", json!({"batch": true}), None),
        ("running", json!({"state": "finished"}), None),
        ("starting", json!({}), None),
        ("suspended", json!({}), None),
    ] {
        enter(&api, phase).await;
        report(&api, job.clone()).await;
        assert_eq!(gauges(&api, ["checkpoint_overdue_seconds"]).await, [expected], "{phase} {job}");
    }
}

#[tokio::test]
async fn a_failed_periodic_savepoint_counts_until_a_savepoint_succeeds() {
    let (_cluster, api, _) = start().await;
    run_application(&api).await;
    for (key, savepoint, expected) in [
        ("d", json!({"version": 3, "at": 1, "kind": "manual", "error": "full"}), 0.0),
        ("c", json!({"version": 3, "at": 2, "kind": "periodic", "error": "full"}), 1.0),
        ("b", json!({"version": 3, "at": 3, "kind": "periodic"}), 1.0),
        ("a", json!({"version": 3, "at": 4, "kind": "manual", "path": "/saved"}), 0.0),
    ] {
        put(&api, "demo.controller", &format!("savepoint.{key}"), savepoint).await;
        assert_eq!(gauges(&api, ["savepoint_failing"]).await, [Some(expected)], "{key}");
    }
}

#[tokio::test]
async fn a_failed_commit_counts_for_a_day() {
    let (_cluster, api, _) = start().await;
    let names = ["commit_lost", "commit_unconfirmed", "controller_failing"];
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let [new, old] = [now_ms, now_ms - 86_500_000].map(|at| json!({"at": at, "sink": "out"}));

    put(&api, "demo.controller", "state", json!({"lost_commit": new, "unconfirmed_commit": old})).await;
    assert_eq!(gauges(&api, names).await, [Some(1.0), Some(0.0), Some(0.0)]);

    put(&api, "demo.controller", "state", json!({"unconfirmed_commit": new, "problem": "no access"})).await;
    assert_eq!(gauges(&api, names).await, [Some(0.0), Some(1.0), Some(1.0)]);
}
