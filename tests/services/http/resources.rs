//! The happy path of every endpoint but those of TaskManagers.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use super::cluster::Cluster;

#[tokio::test]
async fn a_profile_of_nothing_asks_for_a_default_slot() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let body = json!({
        "task_manager_id": "tm-1", "session_id": "s1", "address": "tm-1:6122", "slots": 2,
        "total_profile": {"cpu_cores": 3}
    });
    api.post("/v1/task-managers", body).await.expect(201);
    api.job("job").await;
    for nothing in [json!({}), json!({"cpu_cores": 0, "extended_resources": {"gpu": 0}})] {
        let ask = |slots: u32| json!({"slots": slots, "profile": nothing});
        let refused = api.post("/v1/jobs/job/allocations", ask(3)).await.expect(409);
        assert_eq!(refused.code(), "insufficient_resources");
        let granted = api.post("/v1/jobs/job/allocations", ask(1)).await.expect(200).json();
        assert_eq!(granted["allocations"][0]["profile"]["cpu_cores"], 1.5);
    }
    let declared = json!({"version": 1, "requirements": [{"name": "a", "desired": 1, "profile": {}}]});
    api.put("/v1/jobs/job/requirements", declared).await.expect(200);
    let line = api.get("/v1/jobs/job/requirements").await.expect(200).json()["requirements"][0].clone();
    assert_eq!((&line["profile"], &line["pending"]), (&Value::Null, &json!(1)));
}

#[tokio::test]
async fn a_job_that_is_put_again_goes_on_with_its_versions() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.job("job").await;
    let declare = |version: u64| json!({"version": version, "requirements": []});
    api.put("/v1/jobs/job/requirements", declare(7)).await.expect(200);
    api.delete("/v1/jobs/job").await.expect(200);
    let put = api.put("/v1/jobs/job", json!({})).await.expect(201).json();
    assert_eq!(put["requirements_version"], 7);
    let late = api.put("/v1/jobs/job/requirements", declare(6)).await.expect(409);
    assert_eq!(late.code(), "stale_version");
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_job_is_put_seen_kept_alive_and_ended() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let body = json!({"priority": -3, "job_master_id": "jm-1", "lease": "30s"});
    let job = api.put("/v1/jobs/job", body.clone()).await.expect(201).json();
    assert_eq!(
        (&job["queue"], &job["priority"], &job["lease_ms"]),
        (&json!("default"), &json!(-3), &json!(30_000))
    );
    api.put("/v1/jobs/job", body).await.expect(200);
    let beat = api.post("/v1/jobs/job/heartbeat", json!({"job_master_id": "jm-1"})).await.expect(200).json();
    assert_eq!(beat["lease_ms"], 30_000);
    assert_eq!(api.get("/v1/jobs?queue=default&state=running").await.json()["items"][0]["job_id"], "job");
    api.delete("/v1/jobs/job").await.expect(200);
    let ended = api.get("/v1/jobs/job").await.expect(200).json();
    assert_eq!((&ended["state"], &ended["end_reason"]), (&json!("finished"), &json!("deleted")));
    assert!(ended["finished_at"].is_string());
}

#[tokio::test]
async fn a_job_without_a_body_gets_the_defaults() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let job = api.call(Method::PUT, "/v1/jobs/job", &[], "").await.expect(201).json();
    assert_eq!(
        (&job["queue"], &job["priority"], &job["lease_ms"]),
        (&json!("default"), &json!(0), &Value::Null)
    );
}

#[tokio::test]
async fn slots_are_granted_listed_and_released() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.register("tm-1", 2).await;
    api.register("tm-2", 2).await;
    api.job("job").await;
    let request = json!({
        "slots": 2, "profile": {"cpu_cores": 0.5}, "constraints": [
            {"label": "zone", "op": "in", "values": ["a", "b"]}, {"task_manager": "tm-2"}],
        "prefer": {"task_managers": ["tm-2"]}, "strategy": "any_fit"
    });
    let granted = api.post("/v1/jobs/job/allocations", request).await.expect(200);
    let revision = granted.header("slotkeeper-revision").to_owned();
    let granted = granted.json();
    assert_eq!(granted["revision"].to_string(), revision);
    assert_eq!(granted["missing"], 0);
    for allocation in granted["allocations"].as_array().unwrap() {
        assert_eq!(allocation["task_manager_id"], "tm-2");
        assert_eq!((&allocation["job_id"], &allocation["state"]), (&json!("job"), &json!("pending")));
        assert_eq!(
            (&allocation["address"], &allocation["profile"]["cpu_cores"]),
            (&json!("tm-2:6122"), &json!(0.5))
        );
        assert!(allocation["fencing_token"].as_u64().unwrap() > 0);
    }
    let (one, two) = (
        text(&granted["allocations"][0]["allocation_id"]),
        text(&granted["allocations"][1]["allocation_id"]),
    );
    for list in [
        "/v1/jobs/job/allocations",
        "/v1/allocations?task_manager=tm-2",
        "/v1/allocations?queue=default&state=pending",
    ] {
        assert_eq!(api.get(list).await.expect(200).json()["items"].as_array().unwrap().len(), 2, "{list}");
    }
    assert_eq!(api.get("/v1/allocations?state=active").await.json()["items"], json!([]));
    assert_eq!(api.get(&format!("/v1/allocations/{one}")).await.expect(200).json()["allocation_id"], one);

    let path = format!("/v1/jobs/job/allocations/{one}");
    api.delete(&path).await.expect(200);
    api.delete(&path).await.expect(200);
    let stranger = "00000000-0000-0000-0000-000000000000";
    let release = json!({"allocation_ids": [two, stranger]});
    let released = api.post("/v1/jobs/job/release", release).await.expect(200).json();
    assert_eq!((&released["released"], &released["unknown"]), (&json!([two]), &json!([stranger])));
}

#[tokio::test]
async fn best_effort_says_how_many_are_missing_and_why() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.register("tm-1", 2).await;
    api.job("job").await;
    let request = json!({"slots": 5, "mode": "best_effort"});
    let granted = api.post("/v1/jobs/job/allocations", request).await.expect(200).json();
    assert_eq!((granted["allocations"].as_array().unwrap().len(), &granted["missing"]), (2, &json!(3)));
    assert_eq!(granted["reasons"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn an_allocation_waits_for_capacity() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.job("job").await;
    let waiting = tokio::spawn({
        let api = api.clone();
        async move { api.post("/v1/jobs/job/allocations", json!({"slots": 1, "wait": "30s"})).await.expect(200) }
    });
    api.register("tm-1", 1).await;
    let granted = tokio::time::timeout(Duration::from_secs(10), waiting).await.unwrap().unwrap();
    assert_eq!(granted.json()["allocations"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn requirements_are_declared_served_and_explained() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.register("tm-1", 2).await;
    api.job("job").await;
    let body = json!({"version": 1, "requirements": [
        {"name": "a", "min": 1, "desired": 1},
        {"name": "b", "desired": 3, "constraints": [{"label": "zone", "op": "=", "values": ["a"]}]}]});
    let put = api.put("/v1/jobs/job/requirements", body).await.expect(200).json();
    assert_eq!((&put["job_id"], &put["version"]), (&json!("job"), &json!(1)));
    let taken = &put["requirements"][1];
    assert_eq!((&taken["granted"], &taken["pending"], &taken["desired"]), (&json!(0), &json!(3), &json!(3)));
    let declared = api.get("/v1/jobs/job/requirements").await.expect(200).json();
    let line = |index: usize| declared["requirements"][index].clone();
    assert_eq!(
        (&line(0)["granted"], &line(0)["pending"], &line(0)["reasons"]),
        (&json!(1), &json!(0), &json!([]))
    );
    assert_eq!((&line(1)["granted"], &line(1)["pending"]), (&json!(1), &json!(2)));
    assert_eq!(line(1)["reasons"][0]["task_managers"], 1);
    assert_eq!(line(1)["constraints"][0]["op"], "=");
    assert_eq!(api.get("/v1/jobs/job").await.json()["slots_pending"], 2);
    let cleared = json!({"version": 2, "requirements": []});
    let cleared = api.put("/v1/jobs/job/requirements", cleared).await.expect(200).json();
    assert_eq!((&cleared["version"], &cleared["requirements"]), (&json!(2), &json!([])));
    assert_eq!(api.get("/v1/overview").await.json()["slots_allocated"], 0);
}

#[tokio::test]
async fn a_plan_shows_the_decision_and_does_nothing() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.register("tm-1", 2).await;
    api.job("job").await;
    let before = api.get("/v1/overview").await.header("slotkeeper-revision").to_owned();
    let planned = api.post("/v1/plan", json!({"job_id": "job", "slots": 2})).await.expect(200).json();
    assert_eq!((&planned["decision"], &planned["missing"]), (&json!("granted"), &json!(0)));
    assert_eq!(planned["placements"][0]["task_manager_id"], "tm-1");
    assert_eq!(planned["placements"][0]["profile"]["cpu_cores"], 1);
    let refused = api.post("/v1/plan", json!({"job_id": "job", "slots": 3})).await.expect(200).json();
    assert_eq!((&refused["decision"], &refused["placements"]), (&json!("refused"), &json!([])));
    assert!(!refused["reasons"].as_array().unwrap().is_empty());
    assert_eq!(api.get("/v1/overview").await.header("slotkeeper-revision"), before);
}

#[tokio::test]
async fn queues_limit_what_their_jobs_hold() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.register("tm-1", 4).await;
    let body = json!({"maximum": {"slots": 1, "cpu_cores": 8}});
    let queue = api.put("/v1/queues/small", body).await.expect(201).json();
    assert_eq!(
        (&queue["maximum"], &queue["state"]),
        (&json!({"slots": 1, "cpu_cores": 8}), &json!("running"))
    );
    api.put("/v1/jobs/job", json!({"queue": "small"})).await.expect(201);
    api.allocate("job", 1).await;
    let refused = api.post("/v1/jobs/job/allocations", json!({"slots": 1})).await.expect(409).json();
    assert_eq!(refused["reasons"][0]["reason"], "queue_maximum");
    let requirements = json!({"version": 1, "requirements": [{"name": "more", "desired": 2}]});
    api.put("/v1/jobs/job/requirements", requirements).await.expect(200);
    let seen = api.get("/v1/queues/small").await.expect(200).json();
    assert_eq!(
        (&seen["used"]["slots"], &seen["used"]["cpu_cores"], &seen["pending"]),
        (&json!(1), &json!(1), &json!(2))
    );
    assert_eq!(api.get("/v1/queues").await.json()["items"].as_array().unwrap().len(), 2);
    api.put("/v1/queues/small", json!({"state": "stopped"})).await.expect(200);
    assert_eq!(api.get("/v1/queues/small").await.json()["maximum"], json!({}), "a put replaces the whole");
    api.delete("/v1/jobs/job").await.expect(200);
    api.delete("/v1/queues/small").await.expect(200);
}

#[tokio::test]
async fn settings_are_read_with_defaults_and_changed() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let before = api.get("/v1/settings").await.expect(200).json();
    assert_eq!((&before["strategy"], &before["heartbeat_timeout"]), (&json!("auto"), &json!("5s")));
    assert_eq!(before["ranges"].as_object().unwrap().len(), before["defaults"].as_object().unwrap().len());
    let patch = json!({"strategy": "any_fit", "heartbeat_timeout": "10s", "confirm_timeout": "30s"});
    let after = api.patch("/v1/settings", patch).await.expect(200);
    let revision = after.header("slotkeeper-revision").to_owned();
    let after = after.json();
    assert_eq!((&after["strategy"], &after["heartbeat_timeout"]), (&json!("any_fit"), &json!("10s")));
    assert_eq!(after["changed_in_revision"].to_string(), revision);
    assert_eq!(after["defaults"], before["defaults"]);
    for nothing in [json!({}), json!({"heartbeat_timeout": "10s"})] {
        let unchanged = api.patch("/v1/settings", nothing).await.expect(200).json();
        assert_eq!(unchanged, after, "what keeps its value is no change");
    }
    let off = api.patch("/v1/settings", json!({"confirm_timeout": null})).await.expect(200).json();
    let changed = |setting: &str| off["changed_in_revisions"][setting].as_u64().unwrap();
    assert_eq!(off["changed_in_revision"], changed("confirm_timeout"));
    assert!(changed("strategy") > 0 && changed("strategy") < changed("confirm_timeout"));
    assert_eq!((changed("strategy"), changed("lease_grace")), (changed("heartbeat_timeout"), 0));
    assert_eq!((&off["confirm_timeout"], &off["heartbeat_timeout"]), (&Value::Null, &json!("10s")));
}

#[tokio::test]
async fn the_overview_counts() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    api.register("tm-1", 2).await;
    api.register("tm-2", 3).await;
    api.post("/v1/task-managers/tm-2/cordon", json!({})).await.expect(200);
    api.job("job").await;
    api.allocate("job", 1).await;
    let answer = api.get("/v1/overview").await.expect(200);
    let revision = answer.header("slotkeeper-revision").to_owned();
    let overview = answer.json();
    assert_eq!(overview["revision"].to_string(), revision);
    let task_managers =
        json!({"total": 2, "active": 1, "cordoned": 1, "draining": 0, "drained": 0, "lost": 0});
    assert_eq!(overview["task_managers"], task_managers);
    for (member, count) in [
        ("slots_total", 5),
        ("slots_free", 1),
        ("slots_unavailable", 3),
        ("slots_allocated", 1),
        ("jobs", 1),
        ("queues", 1),
    ] {
        assert_eq!(overview[member], count, "{member}");
    }
}

#[tokio::test]
async fn the_cluster_is_shown_and_changed() {
    let cluster = Cluster::start(3, Default::default()).await;
    let api = cluster.api(0);
    let seen = api.get("/v1/cluster").await.expect(200).json();
    assert_eq!((&seen["leader_id"], seen["members"].as_array().unwrap().len()), (&json!(1), 3));
    let states: Vec<_> = seen["members"].as_array().unwrap().iter().map(|member| &member["state"]).collect();
    assert_eq!(states, ["leader", "follower", "follower"]);
    assert_eq!((&seen["members"][2]["role"], &seen["members"][2]["lag"]), (&json!("voter"), &json!(0)));
    assert_eq!(seen["members"][0]["state_hash"], seen["members"][1]["state_hash"]);
    let member = json!({"api_addr": "127.0.0.1:7400", "peer_addr": "127.0.0.1:7401"});
    let added = api.post("/v1/cluster/members", member).await.expect(200).json();
    assert_eq!((&added["node_id"], &added["role"]), (&json!(9), &json!("learner")));
    assert_eq!(
        api.post("/v1/cluster/members/2/promote", json!({})).await.expect(409).code(),
        "membership_conflict"
    );
    assert_eq!(api.delete("/v1/cluster/members/3").await.expect(200).json()["role"], Value::Null);
    let moved = api.post("/v1/cluster/transfer-leadership", json!({"to": 2})).await.expect(200).json();
    assert_eq!(moved["leader_id"], 2);
    assert_eq!(api.get("/v1/overview").await.expect(200).header("slotkeeper-node"), "2");
}

#[tokio::test]
async fn the_node_tells_about_itself() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    assert_eq!(api.get("/livez").await.expect(200).text, "ok\n");
    assert_eq!(api.get("/readyz").await.expect(200).json()["ready"], true);
    api.register("tm-1", 2).await;
    let metrics = api.get("/metrics").await.expect(200);
    assert!(metrics.header("content-type").starts_with("text/plain; version=0.0.4"));
    let line = "slotkeeper_http_requests_total{method=\"POST\",route=\"/v1/task-managers\",status=\"201\"} 1";
    for line in [line, "slotkeeper_task_managers{state=\"active\"} 1", "slotkeeper_slots 2"] {
        assert!(metrics.text.contains(line), "{line} is not in {}", metrics.text);
    }
    assert_eq!(api.get("/openapi.json").await.expect(200).json()["info"]["title"], "Slotkeeper");
    assert_eq!(api.get("/").await.expect(200).json()["name"], "slotkeeper");
    assert!(api.get("/errors/no_leader").await.expect(200).text.starts_with("# no_leader\n"));
}
