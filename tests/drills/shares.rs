//! One tenant uses up its share of a limit, and the other tenant and the operator go on.
//!
//! `benches/tenants` does the same for the limits that take minutes to reach.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};
use slotkeeper_testkit::wait::eventually;

use super::secured::{ADMIN, Secured};
use super::teams::{replace_leader, teams};

async fn assert_refused(secured: &Secured, response: reqwest::Response, what: &str) {
    assert_eq!(response.status(), 429);
    for text in [
        response.text().await.unwrap(),
        secured.json(ADMIN, "GET /v1/overview", &Value::Null).await["alarms"].to_string(),
    ] {
        assert!(text.contains("`red` has used up its share") && text.contains(what), "{text}");
    }
}

async fn keyed(secured: &Secured, token: &str, key: &str, path: &str, body: &Value) -> reqwest::Response {
    let (address, _) = secured.cluster.addresses(secured.cluster.leader().await);
    let request = secured.http.post(format!("https://{address}/v1/jobs/{path}")).bearer_auth(token);
    request.header("idempotency-key", key).json(body).send().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_gets_most_of_the_keys_and_never_all_also_under_a_new_leader() {
    let mut secured = Secured::start_with(&["--profile", "wan"]).await;
    let [red, blue] = teams(&secured);
    secured.run(ADMIN, "settings set idempotency_keys_max=1000");
    secured.run(&red, "jobs put red");
    // Each answer counts as 25 keys.
    let stale = json!({"allocation_ids": (1..=192).map(uuid::Uuid::from_u128).collect::<Vec<_>>()});
    let slot = json!({"slots": 1, "mode": "best_effort"});
    for number in 0..24 {
        for key in [format!("plain-{number}"), format!("slotkeeper-seq:{number}:1")] {
            assert_eq!(keyed(&secured, &red, &key, "red/release", &stale).await.status(), 200);
        }
        if number == 16 {
            assert_eq!(keyed(&secured, &red, "at-850", "red/allocations", &slot).await.status(), 200);
        }
    }
    replace_leader(&mut secured).await;
    assert_refused(
        &secured,
        keyed(&secured, &red, "new", "red/allocations", &slot).await,
        "idempotency keys",
    )
    .await;
    assert_eq!(keyed(&secured, &red, "at-850", "red/allocations", &slot).await.status(), 200);
    assert_eq!(keyed(&secured, ADMIN, "admin", "red/allocations", &slot).await.status(), 200);
    secured.run(&blue, "alloc blue --create-job --mode best-effort");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_gets_most_of_the_streams_and_waits_and_never_all() {
    let secured = Secured::start_with(&["--profile", "wan", "--waiting-length", "64"]).await;
    let ([red, blue], leader) = (teams(&secured), secured.cluster.leader().await);
    let mut streams = Vec::new();
    let refused = loop {
        let response = secured.send(leader, &red, "GET /v1/events", &Value::Null).await;
        if response.status() != 200 || streams.len() == 1_024 {
            break response;
        }
        streams.push(response);
    };
    assert_eq!(streams.len(), 896);
    assert_refused(&secured, refused, "event streams").await;
    for token in [blue.as_str(), ADMIN] {
        assert_eq!(secured.status(leader, token, "GET /v1/events", &Value::Null).await, 200);
    }
    drop(streams);
    eventually("the share is free", async || {
        secured.status(leader, &red, "GET /v1/events", &Value::Null).await == 200
    })
    .await;

    secured.run(&red, "jobs put red");
    secured.run(&blue, "jobs put blue");
    let [long, short] = ["60s", "100ms"].map(|wait| json!({"slots": 1, "wait": wait}));
    let mut waits: FuturesUnordered<_> =
        (0..70).map(|_| secured.send(leader, &red, "POST /v1/jobs/red/allocations", &long)).collect();
    for _ in 0..10 {
        assert_refused(&secured, waits.next().await.unwrap(), "waiting requests").await;
    }
    for token in [blue.as_str(), ADMIN] {
        assert_eq!(
            secured.json(token, "POST /v1/jobs/blue/allocations", &short).await["code"],
            "insufficient_resources"
        );
    }
}
