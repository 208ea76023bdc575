//! The provider `yarn` against the double. `tests/run system/yarn services` runs it on a real YARN.

use std::time::Duration;

use axum::http::StatusCode;
use serde_json::json;
use slotkeeper::provider::InstanceState;

use super::bench::{Bench, assert_mentions};
use super::yarn_double::{self, Shared};

/// Every call meets both kinds of lone standby, and then one that redirects.
async fn bench() -> (Bench, Shared) {
    let (active, cluster) = yarn_double::active().await;
    let urls = [
        yarn_double::lone_standby(StatusCode::TEMPORARY_REDIRECT).await,
        yarn_double::lone_standby(StatusCode::OK).await,
        yarn_double::standby_of(active).await,
    ];
    let mut bench = Bench::new(
        "yarn",
        |_, script| json!({"urls": urls, "user": "flink", "command": format!("sh {}", script.display())}),
    );
    bench.failure_words = &["FAILED", "yarn logs -applicationId application_1_0001"];
    (bench, cluster)
}

super::contract::suite!(bench().await);

#[tokio::test]
async fn the_service_has_the_queue_the_artifact_and_the_resources_rounded_up() {
    let (mut bench, cluster) = bench().await;
    bench.keys["queue"] = json!("streams");
    bench.keys["artifact"] = json!({"id": "/apps/slotkeeper.tar.gz", "type": "TARBALL"});
    let mut worker = bench.worker(1);
    (worker.cpu_millis, worker.memory_bytes) = (1500, (2 << 30) + 1);
    worker.extended_resources.insert("licence".to_owned(), 2);
    worker.devices.insert("gpu".to_owned(), vec!["0".to_owned()]);
    bench.keys["env"] = json!({"BEFORE": "TEXT=\\$SLOTKEEPER_ADDRESS"});
    assert_eq!(bench.run(&worker).await, "started with node1");

    let service = cluster.lock().unwrap().services.values().next().unwrap().clone();
    let additional = json!({"licence": {"value": 2}, "yarn.io/gpu": {"value": 1}});
    let resource = json!({"cpus": 2, "memory": "2049", "additional": additional});
    assert_eq!(service["queue"], "streams");
    assert_eq!(service["components"][0]["resource"], resource);
    assert_eq!(service["components"][0]["artifact"], bench.keys["artifact"]);
    bench.stop_all().await;
}

#[tokio::test]
async fn refusals_and_waits_are_reported_in_the_words_of_yarn() {
    let (mut bench, cluster) = bench().await;
    let (provider, mut worker) = (bench.provider(), bench.worker(1));
    worker.memory_bytes = 16 << 30;
    assert_mentions(
        provider.start(&bench.cluster, &worker).await.unwrap_err(),
        &["500", "max container memory size"],
    );

    worker.memory_bytes = 0;
    cluster.lock().unwrap().queue_is_full = true;
    provider.start(&bench.cluster, &worker).await.unwrap();
    let blocked = InstanceState::Blocked("Queue's AM resource limit exceeded.".to_owned());
    assert_eq!(bench.list().await[&worker.worker_id], blocked);

    cluster.lock().unwrap().stops_fail = true;
    assert_mentions(provider.stop(&bench.cluster, &worker.worker_id).await.unwrap_err(), &["still running"]);

    bench.keys["user"] = json!("dr.who");
    assert_mentions(bench.provider().list(&bench.cluster).await.unwrap_err(), &["403", "static user"]);
}

#[tokio::test]
async fn without_an_active_resource_manager_no_call_succeeds() {
    let (mut bench, _cluster) = bench().await;
    bench.keys["urls"].as_array_mut().unwrap().pop();
    let (provider, worker) = (bench.provider(), bench.worker(1));
    for error in [
        provider.start(&bench.cluster, &worker).await.unwrap_err(),
        provider.stop(&bench.cluster, &worker.worker_id).await.unwrap_err(),
        provider.list(&bench.cluster).await.unwrap_err(),
    ] {
        assert_mentions(error, &["no ResourceManager of YARN is active", "307", "200 OK"]);
    }
}

#[tokio::test]
async fn a_label_that_the_shell_would_expand_is_refused() {
    let (bench, cluster) = bench().await;
    let mut worker = bench.worker(1);
    for value in ["a=$HOME", "a=`"] {
        worker.env.insert("SLOTKEEPER_LABELS".to_owned(), value.to_owned());
        let error = bench.provider().start(&bench.cluster, &worker).await.unwrap_err();
        assert_mentions(error, &["SLOTKEEPER_LABELS", "would expand"]);
    }
    assert!(cluster.lock().unwrap().services.is_empty());
}

#[tokio::test]
async fn a_stop_ends_with_the_service_although_yarn_still_waits_for_zookeeper() {
    let (bench, cluster) = bench().await;
    bench.run(&bench.worker(1)).await;
    cluster.lock().unwrap().zookeeper_is_down = true;

    tokio::time::timeout(Duration::from_secs(60), bench.stop_all()).await.unwrap();
    assert!(cluster.lock().unwrap().services.is_empty());
}

#[tokio::test]
async fn a_deleted_service_is_looked_up_once() {
    let (bench, cluster) = bench().await;
    bench.run(&bench.worker(1)).await;
    bench.stop_all().await;
    cluster.lock().unwrap().service_reads = 0;
    let provider = bench.provider();
    for _ in 0..3 {
        assert!(provider.list(&bench.cluster).await.unwrap().is_empty());
    }
    assert_eq!(cluster.lock().unwrap().service_reads, 1);
}
