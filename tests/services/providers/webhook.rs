//! The provider `webhook` against fixed answers. `real/webhook.rs` runs the contract against the example
//! receiver.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::http::StatusCode;
use serde_json::json;
use slotkeeper::provider::{InstanceState, ProviderError};
use tokio::net::TcpListener;

use super::bench::{Bench, assert_mentions};
use super::yarn_double::serve;

async fn list(status: u16, body: String) -> Result<BTreeMap<String, InstanceState>, ProviderError> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/hidden-path", listener.local_addr().unwrap());
    let answer = (StatusCode::from_u16(status).unwrap(), [("location", "/elsewhere")], body);
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(async move || answer)).into_future());
    let bench = Bench::new("webhook", |_, script| json!({"url": url, "secret_file": script}));
    bench.provider().list(&bench.cluster).await
}

#[tokio::test]
async fn the_three_states_are_read_and_further_fields_are_ignored() {
    let workers = json!({"workers": {
        "a": {"state": "alive", "zone": "b"},
        "b": {"state": "blocked", "cause": "no\ncapacity"},
        "c": {"state": "failed"},
    }});
    let blocked = InstanceState::Blocked("no capacity".to_owned());
    let failed = InstanceState::Failed("the webhook gave no cause".to_owned());
    let states = Vec::from_iter(list(200, workers.to_string()).await.unwrap().into_values());
    assert_eq!(states, [InstanceState::Alive, blocked, failed]);
}

#[tokio::test]
async fn a_bad_answer_is_a_short_error_and_never_an_empty_list() {
    for (status, body, cause) in [
        (200, "{}".to_owned(), "missing field `workers`"),
        (200, r#"{"workers": {"a": {"state": "odd"}}}"#.to_owned(), "unknown variant `odd`"),
        (200, " ".repeat(17 << 20), "16 MiB"),
        (307, String::new(), "307"),
        (503, "quota exceeded ".repeat(1000), "503 Service Unavailable: quota exceeded"),
    ] {
        let error = list(status, body).await.unwrap_err().0;
        assert_mentions(&error, &[cause]);
        assert!(error.len() < 1000 && !error.contains("hidden-path"), "{error}");
    }
}

#[tokio::test]
async fn a_throttled_start_is_repeated_unless_the_pause_is_too_long() {
    let answers = Arc::new(Mutex::new([(429, "soon"), (503, "0"), (200, ""), (429, "3600")].into_iter()));
    let answer = async move || {
        let (status, pause) = answers.lock().unwrap().next().unwrap();
        (StatusCode::from_u16(status).unwrap(), [("retry-after", pause)])
    };
    let url = serve(axum::Router::new().fallback(answer)).await;
    let bench = Bench::new("webhook", |_, script| json!({"url": url, "secret_file": script}));
    bench.provider().start(&bench.cluster, &bench.worker(1)).await.unwrap();
    assert_mentions(bench.provider().start(&bench.cluster, &bench.worker(2)).await.unwrap_err(), &["429"]);
}

#[tokio::test]
async fn a_firewall_that_wants_a_user_agent_lets_the_requests_pass() {
    let answer = async |headers: axum::http::HeaderMap| {
        if headers.contains_key("user-agent") { StatusCode::OK } else { StatusCode::FORBIDDEN }
    };
    let url = serve(axum::Router::new().fallback(answer)).await;
    let bench = Bench::new("webhook", |_, script| json!({"url": url, "secret_file": script}));
    bench.provider().start(&bench.cluster, &bench.worker(1)).await.unwrap();
}
