//! A waiting read ends when its token stops working, whatever the cause, and other reads go on waiting.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use slotkeeper_api::access::tokens::Secret;
use slotkeeper_base::clock::{Clock as _, ManualClock, SystemClock};
use slotkeeper_http::{AuthMode, Security};
use slotkeeper_testkit::wait::eventually;
use tokio::task::JoinHandle;

use super::api::{Answered, Api};
use super::cluster::Cluster;

/// Far less than the reads wait by themselves.
const PATIENCE: Duration = Duration::from_secs(20);
const HOUR_MS: u64 = 3_600_000;

/// The text of the token with this name.
fn secret(name: &str) -> Secret {
    format!("{name:-<32}").parse().unwrap()
}

async fn call(api: &Api, token: &str, method: Method, path: &str, body: Value) -> Answered {
    let bearer = format!("Bearer {token:-<32}");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    api.call(method, path, &[("authorization", bearer.as_str())], body).await
}

struct Site {
    cluster: Cluster,
    security: Arc<Security>,
    clock: Arc<ManualClock>,
}

impl Site {
    /// The batch `held` never ends, so reads can wait for it.
    async fn start() -> Self {
        let security = Arc::new(Security::new(AuthMode::Required, None));
        security.set_admin_token(&secret("admin"));
        let clock = Arc::new(ManualClock::new(SystemClock.wall_ms()));
        let cluster = Cluster::secured(security.clone(), clock.clone()).await;
        let site = Self { cluster, security, clock };

        site.as_admin(Method::PUT, "/v1/queues/other", json!({})).await;
        site.as_admin(Method::PUT, "/v1/jobs/held", json!({})).await;
        let batch = json!({"launch": {"launcher": "sh"}, "hold": true});
        site.as_admin(Method::PUT, "/v1/jobs/held/batch", batch).await;
        site
    }

    async fn must(&self, token: &str, method: Method, path: &str, body: Value) -> Value {
        let answer = call(&self.cluster.api(0), token, method, path, body).await;
        assert!(answer.status < 300, "{path}: {}", answer.text);
        answer.json()
    }

    async fn as_admin(&self, method: Method, path: &str, body: Value) -> Value {
        self.must("admin", method, path, body).await
    }

    async fn create_token(&self, name: &str, mut request: Value) {
        request["name"] = json!(name);
        request["token"] = json!(format!("{name:-<32}"));
        self.as_admin(Method::POST, "/v1/tokens", request).await;
    }

    async fn revoke(&self, name: &str) {
        self.as_admin(Method::DELETE, &format!("/v1/tokens/{}", secret(name).token_id()), Value::Null).await;
    }

    /// Launches work in a new job of `owner`, with the token `name`. Returns the path of its allocation.
    async fn launch(&self, name: &str, owner: &str) -> String {
        self.must(owner, Method::PUT, &format!("/v1/jobs/{name}"), json!({})).await;
        let path = format!("/v1/jobs/{name}/allocations");
        let request = json!({"slots": 1, "launch": {"launcher": "sh"}});
        let granted = self.must(owner, Method::POST, &path, request).await;
        let id = granted["allocations"][0]["allocation_id"].as_str().unwrap();

        let token = json!({"session_id": "s", "allocation_id": id, "token": format!("{name:-<32}")});
        self.as_admin(Method::POST, "/v1/task-managers/tm/allocation-tokens", token).await;
        format!("{path}/{id}")
    }

    /// Returns once a read waits with each of the tokens.
    async fn wait_with(&self, tokens: &[&'static str]) -> WaitingReads {
        let mut reads = Vec::new();
        for &token in tokens {
            let api = self.cluster.api(0);
            let path = "/v1/jobs/held/batch?wait=60s";
            let read = async move { call(&api, token, Method::GET, path, Value::Null).await.status };
            reads.push((token, tokio::spawn(read)));
        }

        let wanted = format!("slotkeeper_http_requests_in_flight {}\n", tokens.len() + 1);
        eventually("all reads wait", async || {
            let api = self.cluster.api(0);
            call(&api, "admin", Method::GET, "/metrics", Value::Null).await.text.contains(&wanted)
        })
        .await;
        WaitingReads(reads)
    }
}

/// Each read with the name of its token.
struct WaitingReads(Vec<(&'static str, JoinHandle<u16>)>);

impl WaitingReads {
    async fn assert_only_one_ends(&mut self, token: &str, status: u16) {
        let position = self.0.iter().position(|(own, _)| *own == token).unwrap();
        let ended = tokio::time::timeout(PATIENCE, self.0.remove(position).1).await;
        assert_eq!(ended.unwrap_or_else(|_| panic!("`{token}` still waits")).unwrap(), status, "{token}");

        for (other, read) in &self.0 {
            assert!(!read.is_finished(), "`{other}` has ended with `{token}`");
        }
    }
}

#[tokio::test]
async fn a_read_ends_when_its_token_is_revoked_narrowed_replaced_or_expired() {
    let site = Site::start().await;
    site.create_token("bystander", json!({"role": "operator"})).await;
    site.create_token("revoked", json!({"role": "viewer"})).await;
    site.create_token("expiring", json!({"role": "viewer", "ttl": "1h"})).await;
    for user in ["narrowed", "disabled"] {
        site.create_token(user, json!({"role": "tenant", "queues": ["default", "other"], "user": user}))
            .await;
    }
    let mut reads =
        site.wait_with(&["bystander", "revoked", "expiring", "narrowed", "disabled", "admin"]).await;

    site.revoke("revoked").await;
    reads.assert_only_one_ends("revoked", 401).await;
    site.as_admin(Method::PATCH, "/v1/users/narrowed", json!({"queues": ["default"]})).await;
    reads.assert_only_one_ends("narrowed", 401).await;
    site.as_admin(Method::PATCH, "/v1/users/disabled", json!({"disabled": true})).await;
    reads.assert_only_one_ends("disabled", 401).await;

    // Neither of these changes the state.
    site.clock.set_wall_ms(site.clock.wall_ms() + HOUR_MS);
    reads.assert_only_one_ends("expiring", 401).await;
    site.security.set_admin_token(&secret("next-admin"));
    reads.assert_only_one_ends("admin", 401).await;

    site.must("bystander", Method::DELETE, "/v1/jobs/held/batch", Value::Null).await;
    reads.assert_only_one_ends("bystander", 200).await;
}

#[tokio::test]
async fn a_read_of_launched_work_ends_with_its_allocation_or_with_its_owners_access() {
    let site = Site::start().await;
    let worker =
        json!({"task_manager_id": "tm", "session_id": "s", "address": "a", "slots": 4, "launchers": ["sh"]});
    site.as_admin(Method::POST, "/v1/task-managers", worker).await;
    site.create_token("ci", json!({"role": "tenant", "queues": ["default"]})).await;
    site.create_token("alice", json!({"role": "tenant", "queues": ["default"], "user": "alice"})).await;
    let allocation = site.launch("released", "ci").await;
    site.launch("of-ci", "ci").await;
    site.launch("of-alice", "alice").await;
    let mut reads = site.wait_with(&["released", "of-ci", "of-alice"]).await;

    site.as_admin(Method::DELETE, &allocation, Value::Null).await;
    reads.assert_only_one_ends("released", 401).await;
    site.revoke("ci").await;
    reads.assert_only_one_ends("of-ci", 401).await;
    site.as_admin(Method::PATCH, "/v1/users/alice", json!({"queues": ["other"]})).await;
    reads.assert_only_one_ends("of-alice", 401).await;
}
