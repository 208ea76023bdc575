//! Key sequences on the fast path and in the client.

use std::time::{Duration, Instant};

use serde_json::json;
use slotkeeper::api::jobs::PutJob;
use slotkeeper::client::{Client, ClientDeps, ClientError, ClientOptions};
use slotkeeper_http::HttpOptions;

use super::cluster::Cluster;
use super::express::{ALLOCATE, Raw, request, slots_of};
use crate::scripted_server::{Asked, Reply, ScriptedServer};

fn client(server: impl ToString) -> Client {
    Client::new(ClientOptions::new([server.to_string()]), ClientDeps::new(Instant::now, rand::random))
        .unwrap()
}

#[tokio::test]
async fn the_client_takes_one_entry_for_each_concurrent_write() {
    let cluster = Cluster::single().await;
    let (client, put) = (client(cluster.address(0)), PutJob::default());
    for _ in 0..20 {
        tokio::try_join!(client.put_job("a", &put), client.put_job("b", &put)).unwrap();
    }
    assert_eq!(cluster.replica(0).read().idempotency().len(), 2);
    for key in ["given-1", "given-2"] {
        client.with_idempotency_key(key).put_job("a", &put).await.unwrap();
    }
    assert_eq!(cluster.replica(0).read().idempotency().len(), 4);
}

#[tokio::test]
async fn the_client_ends_a_sequence_after_an_unknown_outcome_or_a_foreign_write() {
    let server = ScriptedServer::start(|asked: &Asked| match asked.line().as_str() {
        "PUT /v1/jobs/unknown" => Reply::Hang,
        "PUT /v1/jobs/superseded" => Reply::problem(422, "idempotency_key_superseded", false),
        _ => Reply::problem(404, "unknown_queue", false),
    })
    .await;
    let (client, put) = (client(server.url()), PutJob::default());
    let unknown = client.with_deadline(Duration::from_millis(200)).put_job("unknown", &put).await;
    assert!(matches!(unknown, Err(ClientError::OutcomeUnknown { .. })), "{unknown:?}");
    for (job, number) in [("refused", ":1"), ("superseded", ":2"), ("next", ":1")] {
        client.put_job(job, &put).await.unwrap_err();
        let key = server.asked().into_iter().find(|asked| asked.line().ends_with(job)).unwrap().key.unwrap();
        assert!(key.ends_with(number), "{job}: {key}");
    }
}

fn allocation(number: u32, body: &str) -> String {
    request(ALLOCATE, &format!("idempotency-key: slotkeeper-seq:a:{number}\r\n"), body)
}

#[tokio::test]
async fn the_fast_path_serves_a_sequence_and_the_next_leader_knows_it() {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    cluster.api(0).register("tm", 8).await;
    cluster.api(0).job("job").await;
    let (mut raw, body) = (Raw::connect(cluster.address(0)).await, json!({"slots": 1}).to_string());
    for (number, slots) in [(1, Some(1)), (2, Some(1)), (1, None)] {
        assert_eq!(slots_of(&raw.ask(&allocation(number, &body)).await), slots);
    }
    assert!(cluster.api(0).get("/metrics").await.text.contains("slotkeeper_http_express_total 3\n"));
    cluster.replica(1).install(&cluster.replica(1).snapshot().encode().unwrap()).unwrap();
    cluster.elect(Some(1)).await;
    for (number, slots) in [(2, Some(1)), (1, None)] {
        assert_eq!(slots_of(&raw.ask(&allocation(number, &body)).await), slots);
    }
    assert_eq!(cluster.replica(1).read().allocations().len(), 2);
}
