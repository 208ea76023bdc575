//! An agent's heartbeats, and the list of members that their answers carry.

use std::time::Duration;

use slotkeeper_api::capacity::task_managers::{Heartbeat, HeartbeatAnswer};
use tokio::sync::watch;

use crate::error::ClientError;
use crate::options::normalized_address;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

/// The leases for which a try waits. A later answer grants no time, but its connection is worth keeping.
const PATIENCE_LEASES: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeartbeatKind {
    Plain,
    /// Its answer has no list of allocations.
    WithoutList,
    /// It is sent beside a late one, if possible to another server.
    Backup,
}

impl Client {
    /// As [`Self::heartbeat`], with the time limits that suit `lease`.
    #[doc(hidden)] // Internal.
    pub async fn renew_lease(
        &self,
        id: &str,
        heartbeat: &Heartbeat,
        kind: HeartbeatKind,
        lease: Duration,
    ) -> Result<HeartbeatAnswer, ClientError> {
        let omits_list = (kind == HeartbeatKind::WithoutList).then_some("true");
        let target =
            Target::new(&["v1", "task-managers", id, "heartbeat"])?.query_if("omit_allocations", omits_list);
        let request = Request {
            is_heartbeat: true,
            patience: lease * PATIENCE_LEASES,
            first_server: if kind == HeartbeatKind::Backup { self.responsive_server() } else { None },
            ..Request::new(Method::Post, target).with_body(heartbeat)?.unkeyed()
        };

        // The lease counts from the first try, so later retries would gain little.
        let deadline = (lease / 2).clamp(Duration::from_millis(400), Duration::from_secs(10));
        let answer: HeartbeatAnswer = self.with_limits(deadline, deadline).call(request).await?;
        self.note_members(answer.servers.as_deref());
        Ok(answer)
    }

    pub(crate) fn note_members(&self, list: Option<&str>) {
        let list = list.filter(|list| !list.is_empty());
        let members = list.map(|list| list.split(',').map(str::to_owned).collect());
        self.members().send_if_modified(|known| {
            let has_changed = *known != members;
            *known = members;
            has_changed
        });
    }

    /// The members that the leader names to an agent. `None` while it names none, or refuses the token.
    #[doc(hidden)] // Internal.
    pub fn watch_members(&self) -> watch::Receiver<Option<Vec<String>>> {
        self.members().subscribe()
    }

    /// Adds the members that join later to the given servers. If those include no member, they are a tunnel
    /// or a load balancer, and stay as they are.
    #[doc(hidden)] // Internal.
    pub async fn add_new_members(self) {
        let given = self.servers().addresses().to_vec();
        // The token must not leave TLS.
        let scheme =
            if given.iter().any(|address| address.starts_with("https://")) { "https" } else { "http" };
        let mut named = self.watch_members();
        let mut first_members = None;

        while named.changed().await.is_ok() {
            let Some(members) = named.borrow_and_update().clone() else { continue };
            let members =
                members.iter().flat_map(|member| normalized_address(&format!("{scheme}://{member}")));
            let mut members: Vec<String> = members.filter(|member| self.may_learn(member)).collect();
            let first_members = first_members.get_or_insert_with(|| members.clone());
            if !first_members.iter().any(|member| given.contains(member)) {
                return;
            }

            members.retain(|member| !first_members.contains(member) && !given.contains(member));
            self.servers().replace([given.clone(), members].concat());
        }
    }
}
