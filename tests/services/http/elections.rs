//! Elections and their records over HTTP, asked through a follower.

use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value, json};
use slotkeeper::api::ProblemCode;
use slotkeeper::api::elections::{Campaign, PutRecord};
use slotkeeper::client::{Client, ClientDeps, ClientOptions};
use slotkeeper_http::HttpOptions;
use tokio::task::JoinHandle;

use super::api::{Answered, Api};
use super::cluster::Cluster;

const CAMPAIGN: &str = "/v1/elections/e/campaign";
const RECORDS: &str = "/v1/elections/e/records";

pub(super) async fn start() -> (Cluster, Api) {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    let api = cluster.api(1);
    (cluster, api)
}

async fn campaign(api: &Api, candidate: &str) -> Value {
    api.post(CAMPAIGN, json!({"candidate": candidate, "lease": "10m"})).await.expect(200).json()
}

async fn put(api: &Api, key: &str, body: Value) -> Answered {
    api.put(&format!("{RECORDS}/{key}"), body).await
}

/// Sends a request, and returns when the leader has it as its `count`th open one.
pub(super) async fn pending(
    cluster: &Cluster,
    count: usize,
    method: Method,
    path: String,
    body: Value,
) -> JoinHandle<Value> {
    let api = cluster.api(1);
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let call = tokio::spawn(async move { api.call(method, &path, &[], body).await.expect(200).json() });
    let in_flight = format!("slotkeeper_http_requests_in_flight {}\n", count + 1);
    while !cluster.api(0).get("/metrics").await.text.contains(&in_flight) {
        assert!(!call.is_finished(), "it did not wait");
        tokio::task::yield_now().await;
    }
    call
}

#[tokio::test]
async fn the_holder_writes_records_and_its_successor_fences_it() {
    let (_cluster, api) = start().await;
    let won = campaign(&api, "a").await;
    let term = won["term"].as_u64().unwrap();
    assert_eq!(
        won,
        json!({"name": "e", "leader": "a", "term": term, "lease_ms": 600_000, "revision": won["revision"]})
    );
    assert_eq!(campaign(&api, "b").await, won);
    assert_eq!(api.get("/v1/elections").await.json()["items"], json!([won]));

    let create = json!({"term": term, "value": "one\n\"ä\"", "if_version": 0});
    let written = put(&api, "k", create.clone()).await.expect(200).json();
    let read = api.get(&format!("{RECORDS}/k")).await.expect(200).json();
    assert_eq!(
        read,
        json!({"key": "k", "value": "one\n\"ä\"", "version": 1, "revision": written["revision"]})
    );
    assert_eq!(put(&api, "k", create).await.expect(409).code(), "version_mismatch");

    let resigned = api.post("/v1/elections/e/resign", json!({"term": term})).await.expect(200).json();
    assert_eq!(resigned["leader"], Value::Null);
    let next = campaign(&api, "b").await["term"].as_u64().unwrap();
    assert_eq!(put(&api, "k", json!({"term": term, "value": "late"})).await.expect(409).code(), "stale_term");
    let delete = async |query: String| api.delete(&format!("{RECORDS}/k?{query}")).await;
    assert_eq!(delete(format!("term={term}")).await.expect(409).code(), "stale_term");
    assert_eq!(delete(format!("term={next}&if_version=7")).await.expect(409).code(), "version_mismatch");
    delete(format!("term={next}&if_version=1")).await.expect(200);
    assert_eq!(api.get(&format!("{RECORDS}/k")).await.expect(404).code(), "unknown_record");
}

#[tokio::test]
async fn a_key_repeats_a_write_and_never_a_campaign() {
    let (_cluster, api) = start().await;
    let body = json!({"candidate": "a", "lease": "10m"}).to_string();
    let keyed =
        async || api.call(Method::POST, CAMPAIGN, &[("idempotency-key", "c")], body.clone()).await.json();
    let term = keyed().await["term"].clone();
    let create = json!({"term": term, "value": "v", "if_version": 0}).to_string();
    for _ in 0..2 {
        let put =
            api.call(Method::PUT, &format!("{RECORDS}/k"), &[("idempotency-key", "p")], create.clone()).await;
        assert_eq!(put.expect(200).json()["version"], 1);
    }
    api.post("/v1/elections/e/resign", json!({"term": term})).await.expect(200);
    campaign(&api, "b").await;
    assert_eq!(keyed().await["leader"], "b");
}

#[tokio::test]
async fn watchers_can_start_first_and_hear_of_terms_records_and_the_deletion() {
    let (cluster, api) = start().await;
    let absent = api.get("/v1/elections/e").await.expect(200).json();
    assert_eq!((&absent["leader"], &absent["term"]), (&Value::Null, &json!(0)));
    #[expect(clippy::async_yields_async, reason = "the answer is awaited after the change")]
    let watch = async |count, seen: &Value| {
        let path = format!("{RECORDS}?after={}&wait=60s", seen["revision"]);
        pending(&cluster, count, Method::GET, path, Value::Null).await
    };
    let election =
        pending(&cluster, 1, Method::GET, "/v1/elections/e?term=0&wait=60s".to_owned(), Value::Null).await;
    let records = watch(2, &absent).await;
    let won = campaign(&api, "a").await;
    assert_eq!(election.await.unwrap(), won);
    let seen = records.await.unwrap();
    assert_eq!(seen, json!({"items": [], "revision": won["revision"]}));

    let records = watch(1, &seen).await;
    api.job("unrelated").await;
    put(&api, "k", json!({"term": won["term"], "value": "v"})).await.expect(200);
    let seen = records.await.unwrap();
    assert_eq!(seen["items"], json!([{"key": "k", "value": "v", "version": 1}]));

    let records = watch(1, &seen).await;
    api.delete("/v1/elections/e").await.expect(200);
    assert_eq!(records.await.unwrap()["items"], json!([]));
    assert_eq!(api.get("/v1/elections").await.json()["items"], json!([]));
}

#[tokio::test]
async fn a_released_holder_is_fenced_and_its_successor_waits_until_it_resigns() {
    let (cluster, api) = start().await;
    api.register("tm", 2).await;
    api.job("job").await;
    let ids: Vec<Value> =
        api.allocate("job", 2).await.iter().map(|granted| granted["allocation_id"].clone()).collect();
    let bound = |id: &Value| json!({"candidate": "a", "lease": "10m", "allocation_id": id});
    let won = api.post(CAMPAIGN, bound(&ids[0])).await.expect(200).json();
    assert_eq!(won["allocation_id"], ids[0]);
    assert_eq!(api.post(CAMPAIGN, bound(&ids[1])).await.expect(400).json()["field"], "candidate");

    api.post("/v1/jobs/job/release", json!({"allocation_ids": [ids[0]]})).await.expect(200);
    assert_eq!(api.post(CAMPAIGN, bound(&ids[0])).await.expect(409).code(), "allocation_ended");
    assert_eq!(put(&api, "k", json!({"term": won["term"], "value": "v"})).await.code(), "stale_term");
    assert_eq!(campaign(&api, "b").await["leader"], Value::Null);
    let wait = json!({"candidate": "b", "lease": "10m", "wait": "60s"});
    let successor = pending(&cluster, 1, Method::POST, CAMPAIGN.to_owned(), wait).await;
    api.post("/v1/elections/e/resign", json!({"term": won["term"]})).await.expect(200);
    assert_eq!(successor.await.unwrap()["leader"], "b");
}

#[tokio::test]
async fn a_waiting_candidate_wins_when_the_agent_reports_that_the_holder_exited() {
    let (cluster, api) = start().await;
    let epoch = api.register("tm", 1).await;
    api.job("job").await;
    let id = api.allocate("job", 1).await[0]["allocation_id"].clone();
    api.post(CAMPAIGN, json!({"candidate": "a", "lease": "10m", "allocation_id": id})).await.expect(200);
    let wait = json!({"candidate": "b", "lease": "10m", "wait": "60s"});
    let successor = pending(&cluster, 1, Method::POST, CAMPAIGN.to_owned(), wait).await;
    let report = json!({"epoch": epoch, "exited": [{"allocation_id": id, "exit": {"signal": 9}}]});
    api.post("/v1/task-managers/tm/confirm", report).await.expect(200);
    assert_eq!(successor.await.unwrap()["leader"], "b");
}

#[tokio::test]
async fn the_client_watches_and_reads_all_pages() {
    let (cluster, _) = start().await;
    let options = ClientOptions::new([cluster.address(1).to_string()]);
    let client = Client::new(options, ClientDeps::new(Instant::now, rand::random)).unwrap();
    let minute = Duration::from_secs(60);
    let campaign = Campaign::new("a", 10 * minute);
    let (seen, won) = tokio::join!(client.watch_election("e", 0, minute), client.campaign("e", &campaign));
    let won = won.unwrap();
    assert_eq!(seen.unwrap(), won);

    let create = PutRecord::new(won.term, "v").if_version(0);
    let (seen, _) = tokio::join!(
        client.watch_records("e", "", won.revision, minute),
        client.put_record("e", "k", &create)
    );
    assert_eq!(seen.unwrap().items, [client.record("e", "k").await.unwrap().record]);
    let refused = client.put_record("e", "k", &create).await.unwrap_err();
    assert_eq!(refused.code(), Some(ProblemCode::VersionMismatch));

    // One more than a page holds.
    for number in 0..101 {
        let name = format!("n{number}");
        client.put_record("e", &name, &create).await.unwrap();
        client.campaign(&name, &campaign).await.unwrap();
    }
    assert_eq!(client.records("e", "n").await.unwrap().items.len(), 101);
    assert_eq!(client.all_elections().await.unwrap().len(), 102);
}

#[tokio::test]
async fn records_are_listed_by_prefix_in_pages() {
    let (_cluster, api) = start().await;
    let term = campaign(&api, "a").await["term"].clone();
    let longest = format!("b.{}", "x".repeat(254));
    for key in ["a", "b.1", "b.2", &longest, "c"] {
        put(&api, key, json!({"term": term, "value": "v".repeat(64 << 10)})).await.expect(200);
    }
    let keys = |page: &Value| {
        page["items"].as_array().unwrap().iter().map(|item| item["key"].clone()).collect::<Value>()
    };
    let first = api.get(&format!("{RECORDS}?prefix=b.&limit=2")).await.json();
    assert_eq!((keys(&first), &first["next_cursor"]), (json!(["b.1", "b.2"]), &json!("b.2")));
    let second = api.get(&format!("{RECORDS}?prefix=b.&limit=2&cursor=b.2")).await.json();
    assert_eq!((keys(&second), &second["next_cursor"]), (json!([longest]), &Value::Null));
}

#[tokio::test]
async fn bad_input_names_its_field() {
    let (_cluster, api) = start().await;
    let field = |answer: Answered| answer.expect(400).json()["field"].clone();
    for (name, value) in [
        ("candidate", json!("")),
        ("candidate", json!("a\nb")),
        ("candidate", json!("x".repeat(513))),
        ("lease", json!("99ms")),
        ("lease", json!("61m")),
        ("wait", json!("61s")),
        ("allocation_id", json!("x")),
        ("term", json!(1)),
    ] {
        let mut body = json!({"candidate": "a", "lease": "1s"});
        body[name] = value;
        assert_eq!(field(api.post(CAMPAIGN, body).await), name);
    }
    assert_eq!(field(api.get(&format!("/v1/elections/{}", "x".repeat(257))).await), "name");
    assert_eq!(field(put(&api, "a%20b", json!({"term": 1, "value": ""})).await), "key");
    assert_eq!(field(put(&api, "k", json!({"term": 1, "value": "v".repeat(65_537)})).await), "value");
    assert_eq!(field(api.delete(&format!("{RECORDS}/k")).await), "term");
    assert_eq!(field(api.get(&format!("{RECORDS}?after=1&wait=61s")).await), "wait");
    assert_eq!(field(api.get(&format!("{RECORDS}?prefix={}", "x".repeat(257))).await), "prefix");
    assert_eq!(api.get("/v1/elections").await.json()["items"], json!([]));
}
