//! Differential tests of the fast path against hyper.
//!
//! Two equal clusters get the same requests, one with an extra header that disables the fast path. The
//! responses must match, and a connection must lose nothing when it falls back.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use slotkeeper_http::HttpOptions;
use slotkeeper_testkit::wait::Polling;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::cluster::Cluster;

const EXPRESS: &str = "connection: keep-alive\r\n";
const ORDINARY: &str = "connection: keep-alive\r\nsec-fetch-site: none\r\n";
pub(super) const ALLOCATE: &str = "POST /v1/jobs/job/allocations";

/// A connection that shows answers as they came.
pub(super) struct Raw {
    pub(super) stream: TcpStream,
    unread: Vec<u8>,
}

/// An answer: the first line, the other lines of the head in order, the body.
#[derive(Debug, PartialEq)]
pub(super) struct Answered {
    pub(super) status: String,
    pub(super) headers: Vec<String>,
    pub(super) body: Value,
}

pub(super) fn request(line: &str, headers: &str, body: &str) -> String {
    format!("{line} HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n{headers}\r\n{body}", body.len())
}

impl Raw {
    pub(super) async fn connect(address: SocketAddr) -> Self {
        Self { stream: TcpStream::connect(address).await.unwrap(), unread: Vec::new() }
    }

    pub(super) async fn send(&mut self, text: &str) {
        self.stream.write_all(text.as_bytes()).await.unwrap();
    }

    pub(super) async fn answer(&mut self) -> Answered {
        loop {
            if let Some(answered) = self.whole_answer() {
                return answered;
            }
            let read = tokio::time::timeout(Duration::from_secs(20), self.stream.read_buf(&mut self.unread));
            let read = read.await.expect("the server answers in time").unwrap();
            assert!(read > 0, "closed after {:?}", String::from_utf8_lossy(&self.unread));
        }
    }

    fn whole_answer(&mut self) -> Option<Answered> {
        let text = String::from_utf8(self.unread.clone()).unwrap();
        let (head, rest) = text.split_once("\r\n\r\n")?;
        let mut lines = head.split("\r\n").map(str::to_owned);
        let status = lines.next().unwrap();
        let mut headers: Vec<String> = lines.filter(|line| !line.starts_with("date: ")).collect();
        let length = headers.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let length: usize = length.parse().unwrap();
        let body = rest.get(..length)?;
        headers.sort();
        let body = serde_json::from_str(body).unwrap_or_else(|_| Value::from(body));
        self.unread.drain(..head.len() + 4 + length);
        Some(Answered { status, headers, body })
    }

    pub(super) async fn ask(&mut self, text: &str) -> Answered {
        self.send(text).await;
        self.answer().await
    }
}

/// One of the two equal clusters.
pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) raw: Raw,
    headers: &'static str,
    epoch: u64,
}

impl World {
    pub(super) async fn new(headers: &'static str) -> Self {
        let cluster = Cluster::single().await;
        let epoch = cluster.api(0).register("tm-1", 8).await;
        cluster.api(0).job("job").await;
        let raw = Raw::connect(cluster.address(0)).await;
        Self { cluster, raw, headers, epoch }
    }

    async fn ask(&mut self, line: &str, key: Option<&str>, body: &Value) -> Answered {
        let key = key.map_or(String::new(), |key| format!("idempotency-key: {key}\r\n"));
        let body = match body {
            Value::String(text) => text.clone(),
            Value::Null => String::new(),
            body => body.to_string(),
        };
        self.raw.ask(&request(line, &format!("{key}{}", self.headers), &body)).await
    }

    /// How the requests to the API were counted: by method, route and status.
    async fn counted(&self) -> Vec<String> {
        let metrics = self.cluster.api(0).get("/metrics").await.expect(200).text;
        let is_counted =
            |line: &&str| line.starts_with("slotkeeper_http_requests_total{") && line.contains("\"/v1/");
        let mut counted: Vec<_> = metrics.lines().filter(is_counted).map(str::to_owned).collect();
        counted.sort();
        counted
    }

    async fn express_requests(&self) -> u64 {
        self.metric("slotkeeper_http_express_total ").await
    }

    async fn metric(&self, name: &str) -> u64 {
        let metrics = self.cluster.api(0).get("/metrics").await.expect(200).text;
        metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
    }
}

/// Times differ between two clusters.
fn without_times(mut value: Value) -> Value {
    match &mut value {
        Value::Object(members) => {
            members.retain(|name, _| !name.ends_with("_at"));
            members.values_mut().for_each(|member| *member = without_times(member.take()));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| *item = without_times(item.take())),
        _ => {}
    }
    value
}

/// What is asked, in order; `$0`, `$1` stand for the slots that the first answer gives, `$epoch` for the
/// TaskManager's epoch.
fn questions() -> Vec<(&'static str, Option<&'static str>, Value)> {
    let heartbeat = "POST /v1/task-managers/tm-1/heartbeat";
    vec![
        (ALLOCATE, Some("k1"), json!({"slots": 4})),
        (ALLOCATE, Some("k1"), json!({"slots": 4})),
        (ALLOCATE, Some("k1"), json!({"slots": 3})),
        (ALLOCATE, None, json!({"slots": 1, "mode": "best_effort"})),
        (ALLOCATE, Some("k2"), json!({"slots": 100})),
        (ALLOCATE, Some("a b"), json!({"slots": 1})),
        (ALLOCATE, None, json!({"slots": 0})),
        (ALLOCATE, None, json!({"slots": 1, "speed": 1})),
        (ALLOCATE, None, json!({"slots": 1, "strategy": "unheard"})),
        (ALLOCATE, None, json!("{")),
        (ALLOCATE, None, Value::Null),
        ("POST /v1/jobs/nobody/allocations", None, json!({"slots": 1})),
        ("POST /v1/jobs/../allocations", None, json!({"slots": 1})),
        ("DELETE /v1/jobs/job/allocations/$0", Some("k3"), Value::Null),
        ("DELETE /v1/jobs/job/allocations/$0", Some("k3"), Value::Null),
        ("DELETE /v1/jobs/job/allocations/$0", None, Value::Null),
        ("DELETE /v1/jobs/job/allocations/00000000-0000-0000-0000-000000000001", None, Value::Null),
        ("DELETE /v1/jobs/job/allocations/none", None, Value::Null),
        ("POST /v1/jobs/job/release", None, json!({"allocation_ids": ["$1", "$0"]})),
        ("POST /v1/jobs/job/release", None, json!({"allocation_ids": 1})),
        (heartbeat, None, json!({"epoch": "$epoch"})),
        (heartbeat, None, json!({"epoch": "$epoch", "held": []})),
        (heartbeat, None, json!({"epoch": 999})),
        (heartbeat, None, json!({})),
        ("POST /v1/task-managers/nobody/heartbeat", None, json!({"epoch": 1})),
        // A request that may wait moves its connection off the fast path.
        (ALLOCATE, None, json!({"slots": 100, "wait": "30ms"})),
        (ALLOCATE, None, json!({"slots": 1})),
    ]
}

#[tokio::test]
async fn both_ways_give_the_same_answers() {
    let mut worlds = [World::new(EXPRESS).await, World::new(ORDINARY).await];
    let mut slots = [Vec::<String>::new(), Vec::new()];
    let questions = questions();
    for (line, key, body) in &questions {
        let mut answers = Vec::new();
        for (world, slots) in worlds.iter_mut().zip(&mut slots) {
            let fill = |text: &str| {
                let text = text.replace("\"$epoch\"", &world.epoch.to_string());
                let slot = |number: usize| slots.get(number).map_or("", String::as_str);
                text.replace("$0", slot(0)).replace("$1", slot(1))
            };
            let (line, body) = (fill(line), serde_json::from_str(&fill(&body.to_string())).unwrap());
            let answered = world.ask(&line, *key, &body).await;
            if slots.is_empty() {
                let allocations = answered.body["allocations"].as_array().unwrap();
                slots.extend(
                    allocations.iter().map(|slot| slot["allocation_id"].as_str().unwrap().to_owned()),
                );
            }
            answers.push(Answered { body: without_times(answered.body), ..answered });
        }
        assert_eq!(answers[0], answers[1], "{line} {body}");
    }
    assert_eq!(worlds[0].counted().await, worlds[1].counted().await);
    let express = u64::try_from(questions.len() - 2).unwrap();
    assert_eq!([worlds[0].express_requests().await, worlds[1].express_requests().await], [express, 0]);
}

#[tokio::test]
async fn a_connection_changes_to_the_ordinary_way_with_every_byte_that_it_brought() {
    let mut world = World::new("").await;
    let one = request(ALLOCATE, "", "{\"slots\":1}");
    let overview = request("GET /v1/overview", "", "");
    world.raw.send(&format!("{one}{one}{overview}{one}")).await;
    for _ in 0..2 {
        assert_eq!(world.raw.answer().await.body["allocations"].as_array().unwrap().len(), 1);
    }
    assert_eq!(world.raw.answer().await.body["slots_allocated"], 2);
    assert_eq!(world.raw.answer().await.status, "HTTP/1.1 200 OK");
    assert_eq!(world.express_requests().await, 2);
}

#[tokio::test]
async fn a_request_that_comes_in_pieces_is_answered_whole() {
    let mut world = World::new("").await;
    let text = request(ALLOCATE, "", "{\"slots\":1}");
    // Timing decides whether the fast path handles a split request. The answer must be equal either way.
    for cut in [1, text.len() / 2, text.len() - 1] {
        world.raw.send(&text[..cut]).await;
        tokio::time::sleep(Duration::from_millis(60)).await;
        assert_eq!(world.raw.ask(&text[cut..]).await.status, "HTTP/1.1 200 OK");
    }
}

#[tokio::test]
async fn a_body_that_drips_in_has_the_time_of_a_body_and_not_of_a_head() {
    let options = HttpOptions {
        header_timeout: Duration::from_secs(1),
        body_timeout: Duration::from_secs(60),
        ..HttpOptions::default()
    };
    let cluster = Cluster::start(1, options).await;
    let mut raw = Raw::connect(cluster.address(0)).await;
    let text = request(ALLOCATE, "", &format!("{{\"slots\":1}}{}", " ".repeat(30)));
    let (begun, rest) = text.split_at(text.len() - 30);
    raw.send(begun).await;
    for _ in 0..rest.len() {
        tokio::time::sleep(Duration::from_millis(50)).await;
        raw.send(" ").await;
    }
    assert_eq!(raw.answer().await.status, "HTTP/1.1 404 Not Found", "there is no such job");
}

#[tokio::test]
async fn a_client_that_closes_its_end_is_told_what_is_missing_and_gets_what_it_asked_for_before() {
    let mut world = World::new("").await;
    let one = request(ALLOCATE, "", "{\"slots\":1}");
    let two = request("POST /v1/jobs/job/allocations", "content-type: application/json\r\n", "{\"slots\":2}");
    world.raw.send(&format!("{one}{two}{}", &one[..one.len() - 4])).await;
    world.raw.stream.shutdown().await.unwrap();
    for slots in 1..=2 {
        assert_eq!(world.raw.answer().await.body["allocations"].as_array().unwrap().len(), slots);
    }
    assert_eq!(world.raw.answer().await.body["code"], "invalid_request");
}

/// Two servers, and a connection to the one that leads.
async fn two_servers() -> (Cluster, Raw) {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    cluster.api(0).register("tm-1", 100).await;
    cluster.api(0).job("job").await;
    let raw = Raw::connect(cluster.address(0)).await;
    (cluster, raw)
}

#[tokio::test]
async fn what_is_not_decided_here_any_more_is_answered_by_the_next_leader() {
    let (cluster, mut raw) = two_servers().await;
    let text = request(ALLOCATE, "idempotency-key: k\r\n", "{\"slots\":1}");
    let first = raw.ask(&text).await;
    assert!(first.headers.contains(&"slotkeeper-node: 1".to_owned()), "{first:?}");
    cluster.elect(Some(1)).await;
    let again = raw.ask(&text).await;
    assert!(again.headers.contains(&"slotkeeper-node: 2".to_owned()), "{again:?}");
    assert_eq!((&again.status, &again.body), (&first.status, &first.body));
}

/// Waits until `count` requests are in flight, besides the request for the metrics.
pub(super) async fn until_in_flight(cluster: &Cluster, count: u32) {
    let wanted = format!("slotkeeper_http_requests_in_flight {}\n", count + 1);
    let mut polling = Polling::begin();
    while !cluster.api(0).get("/metrics").await.text.contains(&wanted) {
        polling.pause(|| format!("never `{wanted}`")).await;
    }
}

#[tokio::test]
async fn a_client_that_goes_away_is_not_served_on() {
    let world = World::new("").await;
    world.cluster.shared.hold(true);
    let World { cluster, mut raw, .. } = world;
    raw.send(&request(ALLOCATE, "", "{\"slots\":1}")).await;
    until_in_flight(&cluster, 1).await;
    drop(raw);
    until_in_flight(&cluster, 0).await;
}

#[tokio::test]
async fn a_client_that_reads_no_answers_keeps_no_place_from_others() {
    let options = HttpOptions { write_timeout: Duration::from_secs(600), ..HttpOptions::default() };
    let cluster = Cluster::start(1, options).await;
    let mut raw = Raw::connect(cluster.address(0)).await;
    let many = request(ALLOCATE, "", "{\"slots\":1}").repeat(100);
    // Sends until unread answers fill the socket buffers and the server stops reading.
    while tokio::time::timeout(Duration::from_secs(2), raw.stream.write_all(many.as_bytes())).await.is_ok() {}
    until_in_flight(&cluster, 0).await;
}

#[tokio::test]
async fn who_finds_no_room_is_turned_away_both_ways_and_told_when_to_come_again() {
    let mut refusals = Vec::new();
    for headers in [EXPRESS, ORDINARY] {
        let mut world = World::new(headers).await;
        world.cluster.shared.hold(true);
        let sixty_four = request(ALLOCATE, "", "{\"slots\":1}").repeat(64);
        let mut others = Vec::new();
        for _ in 0..16 {
            let mut other = Raw::connect(world.cluster.address(0)).await;
            other.send(&sixty_four).await;
            others.push(other);
        }
        until_in_flight(&world.cluster, 1_024).await;
        let mut refusal = world.ask(ALLOCATE, Some("k"), &json!({"slots": 1})).await;
        assert_eq!(
            (&*refusal.status, &refusal.body["code"]),
            ("HTTP/1.1 429 Too Many Requests", &json!("overloaded"))
        );
        assert!(refusal.headers.contains(&"retry-after: 1".to_owned()), "{refusal:?}");
        assert_eq!(world.metric("slotkeeper_http_turned_away_total ").await, 1);
        world.raw.send(&request(ALLOCATE, headers, "{\"slots\":1}").repeat(3)).await;
        for _ in 0..3 {
            assert_eq!(world.raw.answer().await.status, refusal.status);
        }
        // The revision depends on how the leader happened to batch the held requests.
        let revision = refusal.headers.iter_mut().find(|line| line.starts_with("slotkeeper-revision:"));
        revision.unwrap().truncate("slotkeeper-revision".len());
        refusals.push((refusal, world.counted().await));
    }
    assert_eq!(refusals[0], refusals[1]);
}

/// Requests for one slot, two, three and so on, with keys.
fn growing_requests(count: u32) -> Vec<String> {
    let one = |slots| {
        request(ALLOCATE, &format!("idempotency-key: k{slots}\r\n"), &json!({"slots": slots}).to_string())
    };
    (1..=count).map(one).collect()
}

pub(super) fn slots_of(answered: &Answered) -> Option<usize> {
    Some(answered.body["allocations"].as_array()?.len())
}

#[tokio::test]
async fn requests_that_do_not_wait_for_each_other_are_under_way_at_once_and_answered_in_order() {
    let mut world = World::new("").await;
    world.cluster.api(0).register("tm-2", 1_000).await;
    world.cluster.shared.hold(true);
    let requests = growing_requests(30);
    let (first, others) = requests.split_at(1);
    world.raw.send(&first[0]).await;
    until_in_flight(&world.cluster, 1).await;
    world.raw.send(&others.concat()).await;
    until_in_flight(&world.cluster, 30).await;
    world.cluster.shared.hold(false);
    for slots in 1..=30 {
        assert_eq!(slots_of(&world.raw.answer().await), Some(slots));
    }
    assert_eq!(world.express_requests().await, 30);
}

#[tokio::test]
async fn a_long_answer_is_made_when_those_before_it_are_taken() {
    let mut world = World::new("").await;
    let epoch = world.cluster.api(0).register("tm-2", 1_000).await;
    world.cluster.shared.hold(true);
    let asked = [101, 100, 101, 100];
    let requests = asked.map(|slots| request(ALLOCATE, "", &json!({"slots": slots}).to_string()));
    world.raw.send(&requests.concat()).await;
    // The first, and the short one behind it.
    until_in_flight(&world.cluster, 2).await;
    world.cluster.shared.hold(false);
    for slots in asked {
        assert_eq!(slots_of(&world.raw.answer().await), Some(slots));
    }
    let heartbeat = json!({"epoch": epoch, "generation": 0}).to_string();
    world.raw.send(&request("POST /v1/task-managers/tm-2/heartbeat", "", &heartbeat).repeat(3)).await;
    for _ in 0..3 {
        assert!(
            slots_of(&world.raw.answer().await) > Some(100),
            "a TaskManager is told all that it should hold"
        );
    }
}

#[tokio::test]
async fn requests_on_one_connection_take_effect_in_their_order() {
    let mut world = World::new("").await;
    let mut full = world.raw.ask(&request(ALLOCATE, "", "{\"slots\":8}")).await;
    for _ in 0..20 {
        let ids: Vec<_> =
            full.body["allocations"].as_array().unwrap().iter().map(|slot| &slot["allocation_id"]).collect();
        let release = request("POST /v1/jobs/job/release", "", &json!({"allocation_ids": ids}).to_string());
        world.raw.send(&format!("{release}{}", request(ALLOCATE, "", "{\"slots\":8}"))).await;
        assert_eq!(world.raw.answer().await.status, "HTTP/1.1 200 OK");
        full = world.raw.answer().await;
        assert_eq!(slots_of(&full), Some(8), "{full:?}");
    }
}

#[tokio::test]
async fn refusals_on_one_connection_are_held_together_and_not_one_after_the_other() {
    let mut world = World::new("").await;
    for _ in 0..50 {
        let before = world.metric("slotkeeper_http_refusals_held_total ").await;
        world.raw.send(&request(ALLOCATE, "", "{\"slots\":9}").repeat(60)).await;
        for _ in 0..60 {
            assert_eq!(world.raw.answer().await.body["code"], "insufficient_resources");
        }
        // If they were handled one at a time, each window would hold only one refusal.
        if world.metric("slotkeeper_http_refusals_held_total ").await - before >= 30 {
            return;
        }
    }
    panic!("sixty refusals at once were never held together");
}

#[tokio::test]
async fn who_has_sent_several_requests_and_closes_its_end_gets_every_answer() {
    for _ in 0..20 {
        let mut world = World::new("").await;
        world.cluster.shared.hold(true);
        let refused_at_once = request(ALLOCATE, "", "{\"slots\":0}");
        world.raw.send(&format!("{refused_at_once}{}", request(ALLOCATE, "", "{\"slots\":1}"))).await;
        world.raw.stream.shutdown().await.unwrap();
        assert_eq!(world.raw.answer().await.body["code"], "invalid_request");
        world.cluster.shared.hold(false);
        assert_eq!(slots_of(&world.raw.answer().await), Some(1));
    }
}

#[tokio::test]
async fn a_change_of_the_leader_among_requests_under_way_leaves_each_with_an_answer_and_none_done_twice() {
    let (cluster, mut raw) = two_servers().await;
    cluster.shared.hold(true);
    let requests = growing_requests(6).concat();
    raw.send(&requests).await;
    until_in_flight(&cluster, 6).await;
    cluster.shared.elect(Some(1));
    cluster.shared.hold(false);
    for slots in 1..=6 {
        let answered = raw.answer().await;
        let is_done = slots_of(&answered) == Some(slots);
        assert!(is_done || answered.body["retryable"] == true, "{answered:?}");
    }
    cluster.elect(Some(1)).await;
    raw.send(&requests).await;
    for slots in 1..=6 {
        assert_eq!(slots_of(&raw.answer().await), Some(slots));
    }
    assert_eq!(cluster.api(1).get("/v1/overview").await.expect(200).json()["slots_allocated"], 21);
}
