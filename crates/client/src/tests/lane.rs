//! Tests of the pipelined connection: responses arrive in order and nothing is retried.

use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use crate::{Failure, PipelinedAnswer, PipelinedConnection, PipelinedRequest};
use slotkeeper_testkit::scripted_server::{Reply, ScriptedServer};

const LIMIT: Duration = Duration::from_secs(5);

fn post(body: &[u8]) -> PipelinedRequest<'_> {
    PipelinedRequest { method: "POST", target: "/v1/jobs/j", key: Some("k1"), body }
}

#[tokio::test]
async fn everybody_gets_the_answer_to_what_they_asked_as_it_is() {
    let server = ScriptedServer::start(|asked| match asked.body["slots"].as_u64() {
        Some(0) => Reply::Text(503, "no"),
        Some(slots) => Reply::ok(json!({"a": slots})),
        None => Reply::Text(400, ""),
    })
    .await;
    let lane = PipelinedConnection::open(&server.url(), LIMIT).await.unwrap();
    let asking = (0..100).map(async |slots| {
        let answer = lane.exchange(post(format!("{{\"slots\":{slots}}}").as_bytes()), LIMIT).await.unwrap();
        let expected = match slots {
            0 => PipelinedAnswer { status: 503, body: b"no".to_vec() },
            _ => PipelinedAnswer { status: 200, body: format!("{{\"a\":{slots}}}").into_bytes() },
        };
        assert_eq!(answer, expected);
    });
    join_all(asking).await;
    let answer = lane.exchange(post(b""), LIMIT).await.unwrap();
    assert_eq!(answer, PipelinedAnswer { status: 400, body: Vec::new() });
    let asked = server.asked();
    assert_eq!(asked.len(), 101);
    assert!(
        asked.iter().all(|asked| asked.line() == "POST /v1/jobs/j" && asked.key.as_deref() == Some("k1"))
    );
}

#[tokio::test]
async fn a_lane_that_breaks_says_so_to_everybody_and_repeats_nothing() {
    let server = ScriptedServer::start(|_| Reply::Disconnect).await;
    let lane = PipelinedConnection::open(&server.url(), LIMIT).await.unwrap();
    for ended in join_all([lane.exchange(post(b""), LIMIT), lane.exchange(post(b""), LIMIT)]).await {
        assert!(matches!(ended, Err(Failure::Broken { .. })));
    }
    assert!(lane.has_ended());
    assert!(matches!(lane.exchange(post(b""), LIMIT).await, Err(Failure::Broken { .. })));
    assert_eq!(server.asked().len(), 1);

    let silent = ScriptedServer::start(|_| Reply::Hang).await;
    let lane = PipelinedConnection::open(&silent.url(), LIMIT).await.unwrap();
    let asked = lane.exchange(post(b""), Duration::from_millis(20)).await;
    assert!(matches!(asked, Err(Failure::Timeout { .. })));
}

#[tokio::test]
async fn nobody_there_is_a_failure_to_connect() {
    for address in ["127.0.0.1:1", "ftp://a"] {
        assert!(
            matches!(PipelinedConnection::open(address, LIMIT).await, Err(Failure::Connect { .. })),
            "{address}"
        );
    }
}

#[tokio::test]
async fn a_lane_that_nobody_uses_any_more_is_closed_also_where_the_server_takes_nothing() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let lane = PipelinedConnection::open(&format!("http://{}", listener.local_addr().unwrap()), LIMIT)
        .await
        .unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    // More than the buffers between the two can hold.
    let asked = lane.exchange(post(&vec![b' '; 32 << 20]), Duration::from_millis(100)).await;
    assert!(matches!(asked, Err(Failure::Timeout { .. })));
    drop(lane);
    // A partial response, which a client that is still reading cannot act on.
    let until_closed = async {
        while server.write_all(b"H").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LIMIT, until_closed).await.expect("the connection is closed");
}
