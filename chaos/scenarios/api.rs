//! What a scenario reads from the servers: who answers, who leads, and which alarms there are.
//!
//! Each request has a connection of its own, so an answer also shows that the server accepts connections.

use std::time::Duration;

use reqwest::Response;
use serde_json::Value;

use super::target::{SERVERS, Server};
use super::waiting::all;

pub const TIMEOUT: Duration = Duration::from_secs(4);
const STALE_CLUSTER: &str = "/v1/cluster?consistency=stale";

pub struct Api {
    /// Where clients reach each server.
    pub urls: [String; 3],
    /// The API address that each server advertises.
    pub addresses: [String; 3],
    client: reqwest::Client,
}

impl Api {
    pub fn new(urls: [String; 3], addresses: [String; 3]) -> Self {
        let client = slotkeeper_testkit::http_client().pool_max_idle_per_host(0).build();
        Self { urls, addresses, client: client.expect("the client needs nothing from the system") }
    }

    /// A successful response that came in time.
    pub async fn response(&self, server: Server, path: &str, timeout: Duration) -> Option<Response> {
        let request = self.client.get(format!("{}{path}", self.urls[server.0])).timeout(timeout);
        request.send().await.ok()?.error_for_status().ok()
    }

    pub async fn get(&self, server: Server, path: &str) -> Option<Value> {
        self.response(server, path, TIMEOUT).await?.json().await.ok()
    }

    pub async fn answers(&self, server: Server) -> bool {
        self.answers_within(server, TIMEOUT).await
    }

    pub async fn answers_within(&self, server: Server, timeout: Duration) -> bool {
        self.response(server, "/livez", timeout).await.is_some()
    }

    /// The server that advertises this API address.
    pub fn server_at(&self, address: &Value) -> Option<Server> {
        SERVERS.into_iter().find(|server| *address == self.addresses[server.0])
    }

    /// The newest term that `server` knows.
    pub async fn term(&self, server: Server) -> Option<u64> {
        self.get(server, STALE_CLUSTER).await?["term"].as_u64()
    }

    /// The leader that `server` knows without asking another server.
    pub async fn leader_known_to(&self, server: Server) -> Option<Server> {
        self.leader_in(&self.get(server, STALE_CLUSTER).await?)
    }

    /// The leader on which two of `servers` agree. So a server that is cut off cannot name itself.
    pub async fn leader_among(&self, servers: &[Server]) -> Option<Server> {
        let mut named = Vec::new();
        for server in servers {
            let cluster = self.get(*server, "/v1/cluster").await;
            let Some(leader) = cluster.and_then(|cluster| self.leader_in(&cluster)) else { continue };
            if named.contains(&leader) {
                return Some(leader);
            }
            named.push(leader);
        }
        None
    }

    fn leader_in(&self, cluster: &Value) -> Option<Server> {
        let id = cluster["leader_id"].as_u64()?;
        let member = cluster["members"].as_array()?.iter().find(|member| member["node_id"] == id)?;
        self.server_at(&member["api_addr"])
    }

    /// The new leader, if both other servers agree on it and are ready.
    pub async fn successor(&self, lost: Server) -> Option<Server> {
        let leader = self.leader_among(&lost.others()).await?;
        (leader != lost && self.are_ready(&lost.others()).await).then_some(leader)
    }

    /// Whether there is a leader, and all servers are ready.
    pub async fn is_whole(&self) -> bool {
        self.leader_among(&SERVERS).await.is_some() && self.are_ready(&SERVERS).await
    }

    async fn are_ready(&self, servers: &[Server]) -> bool {
        all(servers, async |server| self.response(*server, "/readyz", TIMEOUT).await.is_some()).await
    }

    /// The details of the server's alarms with one of these codes. `None` if it does not answer.
    pub async fn alarms(&self, server: Server, codes: &[&str]) -> Option<Vec<String>> {
        let overview = self.get(server, "/v1/overview?consistency=stale").await?;
        let alarms = overview["alarms"].as_array().into_iter().flatten();
        let wanted = alarms.filter(|alarm| codes.iter().any(|code| alarm["code"] == *code));
        Some(wanted.map(|alarm| alarm["detail"].as_str().unwrap_or_default().to_owned()).collect())
    }
}
