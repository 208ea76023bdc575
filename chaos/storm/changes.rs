//! Operator actions in a nemesis run: leadership transfer and member replacement.
//!
//! `Ok` means that the change was observed, not merely acknowledged. The cluster is healthy at that point, so
//! a refused or unfinished change is a violation.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::faults::{Evidence, Scene};
use super::network::Flow;
use crate::cluster::SETTLE;
use crate::http::{Answer, Caller};

const HAND_OVER: &str = "/v1/cluster/transfer-leadership";

impl Scene {
    pub(super) async fn hand_over(&mut self, leader: usize) -> Evidence {
        let mut caller = Caller::new(&self.cluster.api_addrs(), 0);
        self.must(&mut caller, "POST", HAND_OVER, &json!({})).await?;
        let next = self.leader().await?;
        if next == leader {
            return Err(format!("server {leader} handed over and leads"));
        }
        Ok(format!("{leader} handed over to {next}"))
    }

    /// Transfers leadership to server `next`.
    pub(super) async fn hand_over_to(&mut self, next: usize) -> Result<(), String> {
        let mut caller = Caller::new(&self.cluster.api_addrs(), 0);
        let id = self.member(&mut caller, next, "voter").await?;
        self.must(&mut caller, "POST", HAND_OVER, &json!({"to": id})).await
    }

    pub(super) async fn replace(&mut self, leader: usize, old: usize) -> Evidence {
        self.spares = self.spares.checked_sub(1).ok_or("there is no namespace left for another server")?;
        let join = self.cluster.servers[leader].api_addr.clone();
        let arriving = Flow::To(self.cluster.servers.len());
        self.network.slow_down(arriving).await?;
        let new = super::unfit::add_server(&mut self.cluster, ["--join", &join])?;
        let mut caller = Caller::new(&self.cluster.api_addrs(), 0);
        let new_id = self.member(&mut caller, new, "learner").await?;
        let slowed = self.speed_up_later(arriving).await?;
        let is_snapshot = self.cluster.log(new).contains("receiving a snapshot");
        let got = if is_snapshot { "a snapshot" } else { "the log" };
        self.must(&mut caller, "POST", &format!("/v1/cluster/members/{new_id}/promote"), &Value::Null)
            .await?;
        self.member(&mut caller, new, "voter").await?;
        let old_id = self.member(&mut caller, old, "voter").await?;
        self.remove(&mut caller, old_id).await?;
        self.cluster.kill(old);
        Ok(format!("replaced {old} (node {old_id}) by {new} (node {new_id}), which was sent {got}; {slowed}"))
    }

    async fn remove(&mut self, caller: &mut Caller, node_id: u64) -> Result<(), String> {
        let path = format!("/v1/cluster/members/{node_id}");
        let answer = caller.unkeyed("DELETE", &path, &Value::Null, SETTLE).await;
        // An earlier attempt may have succeeded and lost its answer, for example on the removed server.
        let is_done_before = |answer: &Answer| answer.tries > 1 && answer.code() == "unknown_member";
        self.look_at(answer, is_done_before, &format!("DELETE {path}"))
    }

    async fn must(
        &mut self,
        caller: &mut Caller,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<(), String> {
        let answer = caller.unkeyed(method, path, body, SETTLE).await;
        self.look_at(answer, |_| false, &format!("{method} {path}"))
    }

    /// Records a violation unless the answer is a success or `is_as_good` accepts it.
    fn look_at(
        &mut self,
        answer: Option<Answer>,
        is_as_good: impl Fn(&Answer) -> bool,
        what: &str,
    ) -> Result<(), String> {
        match answer {
            Some(answer) if answer.is_done() || is_as_good(&answer) => Ok(()),
            Some(answer) => Err(self.blame(format!("{what}: {}", answer.body))),
            None => Err(self.blame(format!("no answer to {what} within {SETTLE:?}"))),
        }
    }

    /// The id of server `number` once it has this role.
    async fn member(&mut self, caller: &mut Caller, number: usize, role: &str) -> Result<u64, String> {
        let api_addr = self.cluster.servers[number].api_addr.clone();
        let deadline = Instant::now() + SETTLE;
        while Instant::now() < deadline {
            let answer = caller.read("/v1/cluster", SETTLE).await;
            let id = answer.and_then(|answer| {
                let members = answer.body["members"].as_array()?.clone();
                let member = members
                    .into_iter()
                    .find(|member| member["api_addr"] == api_addr.as_str() && member["role"] == role)?;
                member["node_id"].as_u64()
            });
            if let Some(id) = id {
                return Ok(id);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(self.blame(format!("server {number} does not become a {role} within {SETTLE:?}")))
    }
}
