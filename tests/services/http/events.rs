//! Tests of `/v1/events` and of the client's stream.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use slotkeeper::api::ProblemCode;
use slotkeeper::client::{Client, ClientDeps, ClientOptions, EventFilter};
use slotkeeper_http::HttpOptions;

use super::api::Api;
use super::cluster::Cluster;

/// The data of the events in a response, after checking their `id` and `event` lines.
fn parse(text: &str) -> Vec<Value> {
    let frames = text.split_terminator("\n\n").filter(|frame| !frame.starts_with(':'));
    let event = |frame: &str| {
        let (head, data) = frame.split_once("\ndata: ").unwrap();
        let data: Value = serde_json::from_str(data).unwrap();
        assert_eq!(head, format!("id: {}\nevent: {}", text_of(&data, "id"), text_of(&data, "kind")));
        assert!(data["revision"].is_u64() && data["time"].is_string(), "{data}");
        data
    };
    frames.map(event).collect()
}

fn text_of<'a>(event: &'a Value, member: &str) -> &'a str {
    event[member].as_str().unwrap()
}

/// The events up to the current revision.
pub(super) async fn history(cluster: &Cluster, index: usize, query: &str) -> Vec<Value> {
    let path = format!("/v1/events?until={}&{query}", cluster.replica(index).revision().0);
    let answer = cluster.api(index).get(&path).await.expect(200);
    assert_eq!(answer.header("content-type"), "text/event-stream");
    parse(&answer.text)
}

/// Two jobs; one gets two slots, which are confirmed and end with it.
async fn story(api: &Api) {
    let epoch = api.register("tm-1", 4).await;
    api.job("a").await;
    api.job("b").await;
    let ids: Vec<Value> =
        api.allocate("a", 2).await.iter().map(|slot| slot["allocation_id"].clone()).collect();
    api.post("/v1/task-managers/tm-1/confirm", json!({"epoch": epoch, "allocation_ids": ids}))
        .await
        .expect(200);
    api.delete("/v1/jobs/a").await.expect(200);
}

async fn open(cluster: &Cluster, index: usize, query: &str) -> reqwest::Response {
    let response = slotkeeper_testkit::http_client()
        .build()
        .unwrap()
        .get(format!("http://{}/v1/events?{query}", cluster.address(index)))
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), 200);
    response
}

fn client(cluster: &Cluster, indexes: &[usize]) -> Client {
    let options = ClientOptions::new(indexes.iter().map(|index| cluster.address(*index).to_string()));
    Client::new(options, ClientDeps::new(std::time::Instant::now, || 0)).unwrap()
}

/// Empties the history of one replica, as a snapshot from the leader does.
fn install_snapshot(cluster: &Cluster, index: usize) {
    let replica = cluster.replica(index);
    replica.install(&replica.snapshot().encode().unwrap()).unwrap();
}

#[tokio::test]
async fn a_stream_resumes_after_any_event_on_any_replica() {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    story(&cluster.api(0)).await;
    cluster.elect(Some(1)).await;
    cluster.api(1).job("c").await;
    let all = history(&cluster, 0, "after=0").await;
    assert_eq!(all.iter().filter(|event| event["kind"] == "leader_elected").count(), 2);
    assert_eq!(history(&cluster, 1, "after=earliest").await, all);
    let path = format!("/v1/events?after=0&until={}", cluster.replica(0).revision().0);
    for (index, event) in all.iter().enumerate() {
        let (id, rest) = (text_of(event, "id"), &all[index + 1..]);
        assert_eq!(history(&cluster, index % 2, &format!("after={id}")).await, rest);
        let resumed = cluster.api(1).call(Method::GET, &path, &[("last-event-id", id)], "").await;
        assert_eq!(parse(&resumed.text), rest, "the header overrides `after`");
        let later: Vec<_> =
            rest.iter().filter(|later| later["revision"] != event["revision"]).cloned().collect();
        assert_eq!(history(&cluster, 0, &format!("after={}", event["revision"])).await, later);
    }
}

#[tokio::test]
async fn filters_select_by_job_and_by_kind() {
    let cluster = Cluster::single().await;
    story(&cluster.api(0)).await;
    let of_job = history(&cluster, 0, "after=0&job=a").await;
    let count = |kind: &str| of_job.iter().filter(|event| event["kind"] == kind).count();
    let kinds = ["job_put", "allocation_granted", "allocation_active", "allocation_ended", "job_finished"];
    assert_eq!((kinds.map(count), of_job.len()), ([1, 2, 2, 2, 1], 8));
    for event in of_job.iter().filter(|event| text_of(event, "kind").starts_with("allocation_")) {
        assert_eq!((text_of(event, "job_id"), text_of(event, "task_manager_id")), ("a", "tm-1"));
        assert!(event["allocation_id"].is_string());
    }
    assert_eq!(history(&cluster, 0, "after=0&job=a,b&kind=job_put,job_finished").await.len(), 3);
    assert_eq!(history(&cluster, 0, "after=0&kind=allocation_ended").await[0]["reason"], "job_finished");
}

#[tokio::test]
async fn a_bad_request_is_refused_with_its_cause() {
    let options = HttpOptions { revision_wait: Duration::from_millis(20), ..HttpOptions::default() };
    let cluster = Cluster::start(1, options).await;
    let (api, many) = (cluster.api(0), format!("job={}", ["a"; 101].join(",")));
    for query in
        ["after=x", "after=1&after=2", "until=-1", "kind=ended", "kind=", "job=a,,b", "jobs=a", &many]
    {
        let refused = api.get(&format!("/v1/events?{query}")).await.expect(400);
        assert_eq!(refused.json()["field"], query.split('=').next().unwrap());
    }
    api.call(Method::GET, "/v1/events", &[("last-event-id", "x")], "").await.expect(400);
    assert_eq!(api.get("/v1/events?after=1000").await.expect(504).code(), "revision_timeout");
}

#[tokio::test]
async fn the_client_asks_every_server_before_it_reports_compaction() {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    cluster.api(0).job("a").await;
    install_snapshot(&cluster, 0);
    assert_eq!(cluster.api(0).get("/v1/events?after=1").await.expect(410).code(), "revision_compacted");
    let first = async || client(&cluster, &[0, 1]).events(EventFilter::after_revision(1)).next().await;
    assert_eq!(first().await.unwrap().unwrap().kind, "job_put");
    install_snapshot(&cluster, 1);
    assert_eq!(first().await.unwrap_err().code(), Some(ProblemCode::RevisionCompacted));
}

#[tokio::test]
async fn a_replica_without_a_quorum_ends_its_streams_and_the_client_resumes() {
    let cluster =
        Cluster::start(2, HttpOptions { leader_wait: Duration::ZERO, ..HttpOptions::default() }).await;
    let mut filter = EventFilter::after_revision(0);
    filter.kinds.push("job_put".to_owned());
    let mut stream = client(&cluster, &[0, 1]).events(filter);
    let mut next_job = async || stream.next().await.unwrap().unwrap().job_id.unwrap().to_string();
    cluster.api(0).job("a").await;
    assert_eq!(next_job().await, "a");
    let raw = open(&cluster, 0, "").await;
    cluster.shared.cut_off_leader();
    assert!(parse(&raw.text().await.unwrap()).is_empty(), "the default start is now");
    assert_eq!(cluster.api(0).get("/v1/events").await.expect(503).code(), "no_leader");
    cluster.elect(Some(1)).await;
    cluster.api(1).job("b").await;
    assert_eq!(next_job().await, "b");
}

#[tokio::test]
async fn a_stream_that_the_history_overtakes_ends_without_a_gap() {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    let stream = open(&cluster, 1, "after=0").await;
    // The test and the server share a thread, so the stream can not read between these two steps.
    let ahead = slotkeeper_raft::replica::Replica::new();
    ahead.install(&cluster.replica(1).snapshot().encode().unwrap()).unwrap();
    let (session, at) = (ahead.read().session(), ahead.read().now());
    let round = slotkeeper_state::Record::Round(slotkeeper_state::Round { session, at, steps: Vec::new() });
    ahead.apply(&slotkeeper_raft::replica::seal(&round)).unwrap();
    cluster.replica(1).install(&ahead.snapshot().encode().unwrap()).unwrap();
    let text = stream.text().await.unwrap();
    assert!(!text.contains(&format!(": after {}\n", ahead.revision().0)), "{text}");
}

#[tokio::test]
async fn a_client_that_reads_nothing_is_dropped_while_writes_go_on() {
    use tokio::io::AsyncWriteExt as _;
    let options = HttpOptions { write_timeout: Duration::from_millis(100), ..HttpOptions::default() };
    let cluster = Cluster::start(1, options).await;
    let (api, job) = (cluster.api(0), "j".repeat(128));
    api.register(&"t".repeat(120), 1_000).await;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(1_024).unwrap();
    let mut stalled = socket.connect(cluster.address(0)).await.unwrap();
    stalled.write_all(b"GET /v1/events HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
    let streams = async || {
        let metrics = api.get("/metrics").await.text;
        metrics.lines().find_map(|line| line.strip_prefix("slotkeeper_event_streams ")).unwrap().to_owned()
    };
    stalled.readable().await.unwrap();
    assert_eq!(streams().await, "1");
    for _ in 0..500 {
        api.job(&job).await;
        api.allocate(&job, 1_000).await;
        api.delete(&format!("/v1/jobs/{job}")).await.expect(200);
        if streams().await == "0" {
            return;
        }
    }
    panic!("the stream is still open");
}

#[tokio::test]
async fn a_server_that_stops_ends_its_streams() {
    let cluster = Cluster::single().await;
    let stream = open(&cluster, 0, "after=1").await;
    cluster.stop();
    assert_eq!(stream.text().await.unwrap(), ": after 1\nid: 1\n\n");
}

#[tokio::test]
async fn an_event_source_is_told_to_retry_where_other_clients_get_503() {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    cluster.shared.cut_off_leader();
    let (api, headers) = (cluster.api(0), [("accept", "text/event-stream"), ("cache-control", "no-cache")]);
    api.call(Method::GET, "/v1/events", &headers[..1], "").await.expect(503);
    let answer = api.call(Method::GET, "/v1/events", &headers, "").await.expect(200);
    assert_eq!(answer.header("content-type"), "text/event-stream");
    assert_eq!(answer.text, ": 503 Service Unavailable\nretry: 1000\n");
}
