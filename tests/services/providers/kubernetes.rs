//! The provider `kubernetes` against an API server that only takes pods. `real/kubernetes.rs` has a real one.

use std::sync::{Arc, Mutex};

use axum::Json;
use axum::http::{HeaderMap, StatusCode};
use serde_json::{Value, json};

use super::bench::{Bench, assert_mentions};
use super::yarn_double::serve;

/// Gives the last pod too. The API server takes only the token `valid`.
async fn bench() -> (Bench, Arc<Mutex<Value>>) {
    let last = Arc::new(Mutex::new(Value::Null));
    let noted = last.clone();
    let answer = async move |headers: HeaderMap, body: String| {
        if headers["authorization"] != "Bearer valid" {
            return (StatusCode::UNAUTHORIZED, Json(json!({"reason": "Unauthorized", "code": 401})));
        }
        *noted.lock().unwrap() = serde_json::from_str(&body).unwrap();
        (StatusCode::CREATED, Json(json!({})))
    };
    let url = serve(axum::Router::new().fallback(answer)).await;
    let bench =
        Bench::new("kubernetes", |folder, _| json!({"image": "a", "kubeconfig": folder.join("config")}));
    let config = json!({
        "current-context": "x",
        "contexts": [{"name": "x", "context": {"cluster": "x", "user": "x"}}],
        "clusters": [{"name": "x", "cluster": {"server": url}}],
        "users": [{"name": "x", "user": {"token": "valid"}}],
    });
    std::fs::write(bench.path("config"), config.to_string()).unwrap();
    (bench, last)
}

fn edit_config(bench: &Bench, from: &str, to: &str) {
    let text = std::fs::read_to_string(bench.path("config")).unwrap();
    std::fs::write(bench.path("config"), text.replace(from, to)).unwrap();
}

#[tokio::test]
async fn refused_credentials_are_loaded_again_within_the_call() {
    let (bench, _) = bench().await;
    edit_config(&bench, "valid", "expired");
    let (provider, worker) = (bench.provider(), bench.worker(1));
    assert_mentions(provider.start(&bench.cluster, &worker).await.unwrap_err(), &["Unauthorized"]);
    edit_config(&bench, "expired", "valid");
    provider.start(&bench.cluster, &worker).await.unwrap();
}

#[tokio::test]
async fn a_proxy_is_used_and_no_error_has_its_password() {
    let refusing = serve(axum::Router::new().fallback(async || StatusCode::BAD_GATEWAY)).await;
    for (scheme, cause) in [("http", "tunnel"), ("socks5", "must start with"), ("ftp", "must start with")] {
        let (bench, _) = bench().await;
        let proxy = refusing.replace("http://", &format!("{scheme}://me:canary@"));
        edit_config(&bench, r#""server""#, &format!(r#""proxy-url":"{proxy}","server""#));
        let error = bench.provider().start(&bench.cluster, &bench.worker(1)).await.unwrap_err().0;
        assert!(error.contains(cause) && !error.contains("canary"), "{error}");
    }
}

#[tokio::test]
async fn a_pod_has_octal_modes_built_in_resources_and_one_request_for_its_gpus() {
    let (mut bench, pod) = bench().await;
    bench.keys["pod_template"] = json!(bench.path("pod.yaml"));
    let mut worker = bench.worker(1);
    worker.extended_resources = [("ephemeral-storage".to_owned(), 9), ("licence".to_owned(), 1)].into();
    worker.devices.insert("gpu".to_owned(), vec!["0".to_owned(), "1".to_owned()]);
    for (limits, gpu) in [("{}", "nvidia.com/gpu"), ("{amd.com/gpu: '2'}", "amd.com/gpu")] {
        let template = "spec:\n  volumes: [{secret: {defaultMode: 0400}}]\n  containers: [{name: worker, resources: {limits: L}}]";
        std::fs::write(bench.path("pod.yaml"), template.replace('L', limits)).unwrap();
        bench.provider().start(&bench.cluster, &worker).await.unwrap();
        let spec = pod.lock().unwrap()["spec"].take();
        assert_eq!(spec["volumes"][0]["secret"]["defaultMode"], 256);
        assert_eq!(spec["containers"][0]["resources"]["limits"], json!({"ephemeral-storage": "9", gpu: "2"}));
    }
}
