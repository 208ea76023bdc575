//! The matrix of route and role, on the leader and through a follower, and what a tenant and a worker can see
//! and touch.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use slotkeeper_testkit::wait::eventually;

use super::secured::{ADMIN, Secured};

/// Each route with the letters of its callers.
fn matrix() -> Vec<(&'static str, &'static str)> {
    let table = include_str!("roles.txt");
    let rows = table.lines().filter(|row| !row.starts_with('#')).filter_map(|row| row.trim().split_once(' '));
    rows.flat_map(|(roles, routes)| routes.split(';').map(move |route| (route.trim(), roles))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_admits_exactly_its_roles_on_the_leader_and_through_a_follower() {
    let document: Value = serde_json::from_str(slotkeeper_http::openapi_json()).unwrap();
    let mut routed = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        routed.extend(
            item.as_object().unwrap().keys().map(|method| format!("{} {path}", method.to_uppercase())),
        );
    }
    let listed: BTreeSet<_> = matrix().into_iter().map(|(route, _)| route.to_owned()).collect();
    assert_eq!(
        Vec::from_iter(routed.symmetric_difference(&listed)),
        [""; 0],
        "the matrix and the router differ"
    );

    let secured = Secured::start().await;
    let roles = ["viewer", "tenant --queue x", "worker --task-manager x", "operator", "admin"];
    let tokens =
        roles.map(|role| (role.chars().next().unwrap(), secured.token(&format!("test --role {role}"))));
    let leader = secured.cluster.leader().await;
    for (route, roles) in matrix() {
        let segments = route.split('/').map(|segment| if segment.starts_with('{') { "x" } else { segment });
        let line = segments.collect::<Vec<_>>().join("/");
        // No handler takes this body, so nothing changes.
        let body = if line.starts_with("GET") { Value::Null } else { json!({"unknown": 1}) };
        for server in [leader, (leader + 1) % 3] {
            for token in ["", "sk_this-token-was-never-created-0123456789"] {
                let status = secured.status(server, token, &line, &body).await;
                assert_eq!(status == 401, roles != "*", "{route} without a valid token: {status}");
            }
            for (role, token) in &tokens {
                let status = secured.status(server, token, &line, &body).await;
                let is_allowed = *role == 'a' || roles == "*" || roles.contains(*role);
                assert!(
                    status != 401 && (status != 403) == is_allowed,
                    "{route} as {role} at {server}: {status}"
                );
            }
        }
    }
    assert_eq!(secured.status(0, "", "GET /ui/", &Value::Null).await, 200);
    assert_eq!(secured.status(0, "", "GET /nowhere", &Value::Null).await, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_reaches_only_its_queues_and_a_worker_only_itself() {
    let secured = Secured::start().await;
    for line in [
        "settings set heartbeat_timeout=10m",
        "queues put red",
        "queues put red-1 --parent red",
        "queues put blue",
    ] {
        secured.run(ADMIN, line);
    }
    let [red, blue, worker] = ["tenant --queue red", "tenant --queue blue", "worker --task-manager tm"]
        .map(|role| secured.token(&format!("test --role {role}")));
    let registration = |id| json!({"task_manager_id": id, "session_id": "s", "address": "a", "slots": 4});
    assert_eq!(secured.json(&worker, "POST /v1/task-managers", &registration("tm")).await["epoch"], 1);
    assert_eq!(
        secured.json(&worker, "POST /v1/task-managers", &registration("other")).await["code"],
        "forbidden"
    );
    let (slots, campaign, none) =
        (json!({"slots": 1}), json!({"candidate": "a", "lease": "60s"}), Value::Null);
    secured.run(&red, "jobs put own --queue red-1");
    secured.run(&red, "alloc own");
    secured.run(&blue, "jobs put blue-job");
    let granted = secured.json(&blue, "POST /v1/jobs/blue-job/allocations", &slots).await;
    let allocation = granted["allocations"][0]["allocation_id"].as_str().unwrap();
    assert_eq!(secured.json(&blue, "POST /v1/elections/blue-vote/campaign", &campaign).await["leader"], "a");
    for server in 0..3 {
        for (line, body, status) in [
            ("GET /v1/jobs/blue-job", &none, 404),
            ("DELETE /v1/jobs/blue%2Djob", &none, 404),
            ("POST /v1/jobs/blue-job/allocations", &slots, 404),
            ("POST /v1/jobs/blue-job/exec", &json!({"command": ["true"]}), 404),
            (&format!("DELETE /v1/jobs/blue-job/allocations/{allocation}"), &none, 404),
            (&format!("DELETE /v1/jobs/own/allocations/{allocation}"), &none, 404),
            (&format!("GET /v1/allocations/{allocation}"), &none, 404),
            ("GET /v1/queues/blue?consistency=stale", &none, 404),
            ("POST /v1/plan", &json!({"job_id": "blue-job", "slots": 1}), 404),
            ("PUT /v1/jobs/blue-job", &json!({"queue": "red-1"}), 403),
            ("PUT /v1/jobs/new", &json!({"queue": "default"}), 403),
            ("PATCH /v1/jobs/own", &json!({"queue": "blue"}), 403),
            ("POST /v1/elections/blue-vote/campaign", &campaign, 403),
            ("GET /v1/elections/blue-vote/records", &none, 403),
            ("DELETE /v1/elections/blue-vote", &none, 403),
        ] {
            assert_eq!(secured.status(server, &red, line, body).await, status, "{line}");
        }
        let heartbeat = "POST /v1/task-managers/other/heartbeat";
        assert_eq!(secured.status(server, &worker, heartbeat, &json!({"epoch": 1})).await, 403);
    }
    for list in ["jobs ls", "allocations ls", "queues ls", "elections ls", "events"] {
        let (own, other) = (secured.run(&blue, list), secured.run(&red, list));
        assert!(
            own.contains("blue") && !other.contains("blue") && !other.contains("token_created"),
            "{list}:\n{own}\n{other}"
        );
    }
    secured.run(&blue, "jobs delete blue-job --yes");
    secured.run(ADMIN, "settings set tombstone_retention=100ms");
    eventually("the id is free", async || {
        secured.status(0, &red, "PUT /v1/jobs/blue-job", &json!({"queue": "red-1"})).await == 201
    })
    .await;
    assert_eq!(secured.status(0, &red, &format!("GET /v1/allocations/{allocation}"), &none).await, 404);
    assert!(
        !(secured.run(&red, "events") + &secured.run(&red, "allocations ls --ended")).contains(allocation)
    );
    secured.run(&blue, "elections delete blue-vote --yes");
    assert_eq!(secured.status(0, &red, "POST /v1/elections/blue-vote/campaign", &campaign).await, 200);
    assert_eq!(secured.status(0, &blue, "GET /v1/elections/blue-vote", &none).await, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flink_cluster_is_hidden_from_other_tenants_and_takes_none_of_their_records() {
    let secured = Secured::start().await;
    secured.run(ADMIN, "queues put red");
    secured.run(ADMIN, "queues put blue");
    let [red, blue, viewer] = ["tenant --queue red", "tenant --queue blue", "viewer"]
        .map(|role| secured.token(&format!("test --role {role}")));
    for (token, election, key, value) in [
        (&blue, "own", "failure", "blue"),
        (&blue, "own.controller", "state", r#"{"version": 1}"#),
        (&blue, "shared", "failure", "blue"),
        (&red, "shared.controller", "state", r#"{"version": 2}"#),
    ] {
        let (path, campaign) =
            (format!("/v1/elections/flink.{election}"), json!({"candidate": "a", "lease": "60s"}));
        let won = secured.json(token, &format!("POST {path}/campaign"), &campaign).await;
        let record = json!({"term": won["term"], "value": value});
        assert_eq!(secured.status(0, token, &format!("PUT {path}/records/{key}"), &record).await, 200);
    }
    let of_blue = json!([["own", "blue", 1], ["shared", "blue", null]]);
    for (token, expected) in [(&blue, &of_blue), (&viewer, &of_blue), (&red, &json!([["shared", null, 2]]))] {
        let page = secured.json(token, "GET /v1/flink", &Value::Null).await;
        let summary = |item: &Value| json!([item["name"], item["error"], item["application"]["version"]]);
        assert_eq!(&page["items"].as_array().unwrap().iter().map(summary).collect::<Value>(), expected);
    }
    for line in ["GET /v1/flink/own", "GET /flink/own", "GET /flink/own/", "GET /flink/own/jobs/overview"] {
        assert_eq!(secured.status(0, &red, line, &Value::Null).await, 404, "{line}");
        assert_eq!(secured.status(0, "", line, &Value::Null).await, 401, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_gives_only_a_new_election_to_the_queue_that_it_names() {
    let secured = Secured::start().await;
    secured.run(ADMIN, "queues put red");
    let [red, operator] =
        ["tenant --queue red", "operator"].map(|role| secured.token(&format!("test --role {role}")));
    for (name, queue, status) in [("given", Some("red"), 200), ("own", None, 403), ("own", Some("red"), 403)]
    {
        let campaign = json!({"candidate": "a", "lease": "60s", "queue": queue});
        secured.json(&operator, &format!("POST /v1/elections/{name}/campaign"), &campaign).await;
        assert_eq!(secured.status(0, &red, &format!("GET /v1/elections/{name}"), &Value::Null).await, status);
    }
}
