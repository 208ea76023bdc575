//! The provider `docker` on a real engine.

use axum::http::StatusCode;
use serde_json::json;

use crate::providers::bench::{Bench, assert_mentions};
use crate::{image, output};

fn bench() -> Bench {
    Bench::new("docker", |folder, script| {
        let mount = format!("{0}:{0}", folder.display());
        json!({"image": image(), "command": ["sh", script], "network": "none", "mounts": [mount]})
    })
}

crate::providers::contract::suite!((bench(), ()));

#[tokio::test]
async fn a_worker_has_the_limits_of_its_spec_and_is_killed_above_its_memory() {
    let mut bench = bench();
    bench.keys["env"] = json!({"BEFORE": "exec tail /dev/zero"});
    let mut worker = bench.worker(1);
    (worker.cpu_millis, worker.memory_bytes) = (500, 32 << 20);
    bench.provider().start(&bench.cluster, &worker).await.unwrap();
    let format = "--format={{.HostConfig.NanoCpus}} {{.HostConfig.Memory}} {{.HostConfig.NetworkMode}}";
    assert_eq!(output("docker", &["inspect", format, &worker.worker_id]), "500000000 33554432 none");
    assert_mentions(bench.failure(&worker).await, &["OOMKilled", "exit code 137"]);
    bench.stop_all().await;
}

#[tokio::test]
async fn a_container_that_was_only_created_is_started_and_one_of_another_cluster_is_refused() {
    let bench = bench();
    let (worker, image) = (bench.worker(1), image());
    let (id, mark) = (worker.worker_id.as_str(), format!("--label=slotkeeper.cluster={}", bench.cluster));
    let label = format!("--label=slotkeeper.worker={id}");
    output(
        "docker",
        &["create", "--network=none", "--name", id, &mark, &label, &image, "sh", "-c", "exit 4"],
    );
    let error = bench.provider().start(&bench.other_cluster, &worker).await.unwrap_err();
    assert_mentions(error, &["not of this cluster"]);
    bench.provider().start(&bench.cluster, &worker).await.unwrap();
    assert_eq!(bench.failure(&worker).await, "exit code 4");
    bench.stop_all().await;
}

#[tokio::test]
async fn a_missing_program_image_or_engine_is_reported_in_the_words_of_docker() {
    let mut bench = bench();
    let (first, second) = (bench.worker(1), bench.worker(2));
    bench.keys["command"] = json!(["missing"]);
    assert_mentions(bench.provider().start(&bench.cluster, &first).await.unwrap_err(), &["not found"]);
    assert_mentions(bench.failure(&first).await, &["missing", "not found"]);
    bench.stop_all().await;

    let registry = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    bench.keys["image"] = json!(format!("{}/missing", registry.local_addr().unwrap()));
    let unknown =
        axum::Json(json!({"errors": [{"code": "MANIFEST_UNKNOWN", "message": "manifest unknown"}]}));
    let routes = axum::Router::new()
        .route("/v2/", axum::routing::get("{}"))
        .route("/v2/missing/manifests/latest", axum::routing::get((StatusCode::NOT_FOUND, unknown)));
    tokio::spawn(axum::serve(registry, routes).into_future());
    let error = bench.provider().start(&bench.cluster, &second).await.unwrap_err();
    assert_mentions(error, &["cannot be pulled", "manifest unknown"]);

    bench.keys["host"] = json!(format!("unix://{}", bench.path("no-engine").display()));
    assert_mentions(bench.provider().list(&bench.cluster).await.unwrap_err(), &["no-engine"]);
}
