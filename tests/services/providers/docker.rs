//! What the provider `docker` sends for GPUs and private images, which `real/docker.rs` cannot have.

use std::sync::{Arc, Mutex};

use axum::http::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};

use super::bench::Bench;

#[tokio::test]
async fn the_gpus_are_requested_and_renumbered_and_the_pull_has_the_credentials() {
    let bench = Bench::new("docker", |folder, _| {
        let (host, file) = (format!("unix://{}/engine", folder.display()), folder.join("password"));
        json!({"image": "private", "host": host, "registry_user": "me", "registry_password_file": file,
            "unlimited_memlock": true})
    });
    std::fs::write(bench.path("password"), "secret\r\n").unwrap();
    let seen = Arc::new(Mutex::new(json!({})));
    let noted = seen.clone();
    let lacks_all = async move |uri: Uri, headers: HeaderMap, body: String| {
        if uri.path().ends_with("/containers/create") {
            noted.lock().unwrap()["container"] = serde_json::from_str(&body).unwrap();
        } else if let Some(auth) = headers.get("x-registry-auth") {
            noted.lock().unwrap()["auth"] = json!(auth.to_str().unwrap());
        }
        (StatusCode::NOT_FOUND, r#"{"message": "not found"}"#)
    };
    let listener = tokio::net::UnixListener::bind(bench.path("engine")).unwrap();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(lacks_all)).into_future());
    let mut worker = bench.worker(1);
    worker.devices.insert("gpu".to_owned(), vec!["2".to_owned(), "3".to_owned()]);
    worker.memory_bytes = 32 << 30;
    bench.provider().start(&bench.cluster, &worker).await.unwrap_err();

    let seen = seen.lock().unwrap();
    let requests = json!([{"DeviceIDs": ["2", "3"], "Capabilities": [["gpu"]]}]);
    assert_eq!(seen["container"]["HostConfig"]["DeviceRequests"], requests);
    assert_eq!(seen["container"]["HostConfig"]["ShmSize"], 16_u64 << 30);
    let memlock = json!([{"Name": "memlock", "Soft": -1, "Hard": -1}]);
    assert_eq!(seen["container"]["HostConfig"]["Ulimits"], memlock);
    assert!(
        seen["container"]["Env"].as_array().unwrap().contains(&json!("SLOTKEEPER_OFFERED_DEVICES=gpu=0,1"))
    );
    let decoded: k8s_openapi::ByteString = serde_json::from_value(seen["auth"].clone()).unwrap();
    let auth: Value = serde_json::from_slice(&decoded.0).unwrap();
    assert_eq!((&auth["username"], &auth["password"]), (&json!("me"), &json!("secret")));
}
