//! The connection of an agent's heartbeats stays on the fast path.

use serde_json::json;
use slotkeeper_http::HttpOptions;

use super::cluster::Cluster;
use super::express::{Raw, request, until_in_flight};

/// Two servers, of which the first leads, and a heartbeat of a registered worker.
async fn start() -> (Cluster, String) {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    let epoch = cluster.api(0).register("tm", 1).await;
    let line = "POST /v1/task-managers/tm/heartbeat?omit_allocations=true";
    (cluster, request(line, "", &json!({"epoch": epoch, "generation": 0, "held": []}).to_string()))
}

async fn assert_on_fast_path(cluster: &Cluster, raw: &mut Raw, heartbeat: &str) {
    for _ in 0..3 {
        let answered = raw.ask(heartbeat).await;
        assert_eq!(answered.status, "HTTP/1.1 200 OK");
        assert!(answered.body["allocations"].is_null(), "{answered:?}");
    }
    let metrics = cluster.api(0).get("/metrics").await.text;
    assert!(metrics.contains("slotkeeper_http_express_total 3\n"), "{metrics}");
}

#[tokio::test]
async fn heartbeats_without_the_list_take_the_fast_path() {
    let (cluster, heartbeat) = start().await;
    assert_on_fast_path(&cluster, &mut Raw::connect(cluster.address(0)).await, &heartbeat).await;
}

#[tokio::test]
async fn a_connection_to_a_follower_takes_the_fast_path_once_that_server_leads() {
    let (cluster, heartbeat) = start().await;
    cluster.elect(Some(1)).await;
    let mut raw = Raw::connect(cluster.address(0)).await;
    for _ in 0..2 {
        let forwarded = raw.ask(&heartbeat).await;
        assert_eq!(forwarded.status, "HTTP/1.1 200 OK");
        assert!(forwarded.headers.contains(&"slotkeeper-node: 2".to_owned()), "{forwarded:?}");
        assert!(!forwarded.headers.iter().any(|line| line.starts_with("connection")), "{forwarded:?}");
    }

    cluster.elect(Some(0)).await;
    assert_on_fast_path(&cluster, &mut raw, &heartbeat).await;
}

#[tokio::test]
async fn a_heartbeat_that_waits_for_a_leader_leaves_its_connection_on_the_fast_path() {
    // In the second case the server believes that it leads, and the fast path's try remains undecided.
    for is_cut_off in [false, true] {
        let (cluster, heartbeat) = start().await;
        if is_cut_off {
            cluster.shared.cut_off_leader();
        } else {
            cluster.elect(None).await;
        }
        let mut raw = Raw::connect(cluster.address(0)).await;
        raw.send(&heartbeat).await;
        until_in_flight(&cluster, 1).await;

        cluster.elect(Some(0)).await;
        assert_eq!(raw.answer().await.status, "HTTP/1.1 200 OK");
        assert_on_fast_path(&cluster, &mut raw, &heartbeat).await;
    }
}
