//! Finds the leader among the client's servers, and leaves a leader that has gone silent.
//!
//! Both use `/livez`, whose headers name the server and its leader. The client probes only its own list, so
//! it stays with a follower, a tunnel or a load balancer if it cannot reach the leader.
//!
//! Behind a tunnel, the address that the leader advertises may belong to another cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use slotkeeper_base::sync::locked;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::attempt::{Transport, read_metadata};
use super::call::Client;
use super::metadata::ResponseMetadata;
use super::request::{Method, Request, Target};

/// The pause between two searches for the same leader.
const SEARCH_PAUSE: Duration = Duration::from_secs(10);
/// How long an answer may be overdue before the client asks whether the leader has changed.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// The first interval of that question, and the longest wait for a server that may be unreachable.
const PROBE_TIME: Duration = Duration::from_millis(250);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// A probe that is given up costs its connection, and the next one costs a slow server a handshake.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

type Probe = Shared<BoxFuture<'static, Option<ResponseMetadata>>>;

/// Shared by all calls of a client, so that only one of them probes at a time.
#[derive(Debug, Default)]
pub(crate) struct LeaderProbes {
    /// The leader that the last search was for, and when it began. Locked during a search.
    search: Arc<Mutex<Option<(u64, Instant)>>>,
    /// Locked by the call that checks a silent server.
    check: Mutex<()>,
    /// The address of the last server that was silent while another one led.
    abandoned: watch::Sender<String>,
    findings: std::sync::Mutex<Findings>,
}

#[derive(Debug, Default)]
struct Findings {
    /// The last probe of each server, which may still be under way.
    probes: BTreeMap<String, Probe>,
    detour: Option<Detour>,
}

/// A server that has answered a probe while another one was silent.
#[derive(Debug, Clone)]
struct Detour {
    silent: String,
    responsive: String,
}

impl LeaderProbes {
    fn findings(&self) -> MutexGuard<'_, Findings> {
        locked(&self.findings)
    }
}

impl Client {
    /// Starts a search in the background, so that no call waits for a server that is out of reach.
    pub(crate) fn search_leader(&self, leader: u64) {
        let Ok(mut last) = Arc::clone(&self.leader_probes().search).try_lock_owned() else { return };
        if last.is_some_and(|(searched, at)| searched == leader && at.elapsed() < SEARCH_PAUSE) {
            return;
        }
        *last = Some((leader, Instant::now()));

        let client = self.clone();
        let search = async move {
            client.move_to_leader().await;
            drop(last);
        };
        tokio::spawn(search.boxed());
    }

    async fn move_to_leader(&self) {
        let mut probes = FuturesUnordered::new();
        for address in self.servers_other_than(&self.preferred_address()) {
            probes.push(async move { (self.probe(&address).await, address) });
        }

        while let Some((answer, address)) = probes.next().await {
            if let Some(ResponseMetadata { node: Some(node), leader, .. }) = answer
                && leader == Some(node)
            {
                return self.servers().prefer(&address, Some(node));
            }
        }
    }

    /// Waits briefly for a running search.
    pub(crate) async fn finish_search(&self) {
        let _ = timeout(PROBE_TIME, self.leader_probes().search.lock()).await;
    }

    /// Returns once the server at `address` is silent and another one leads. A connection to a blocked or
    /// frozen server does not break, so the attempt would otherwise use up its whole timeout.
    pub(crate) async fn until_abandoned(&self, address: &str, wait: Duration) {
        let mut abandoned = self.leader_probes().abandoned.subscribe();
        let check = async {
            sleep(wait + SILENCE_MAX).await;
            // Boxed, so that calls which are answered in time need no memory for this future.
            self.check_silent_server(address).boxed().await;
            std::future::pending().await
        };
        let announced =
            async { while abandoned.changed().await.is_ok() && *abandoned.borrow() != address {} };

        tokio::select! {
            () = announced => {}
            () = check => {}
        }
    }

    async fn check_silent_server(&self, address: &str) {
        let _checking = self.leader_probes().check.lock().await;
        self.leader_probes().findings().detour = None;

        let others = self.servers_other_than(address);
        let mut checks: FuturesUnordered<_> =
            others.iter().map(|other| self.until_replaced(address, other)).collect();
        if checks.next().await.is_some() {
            self.leader_probes().abandoned.send_replace(address.to_owned());
        }
    }

    /// Returns once `other` names another leader than the server at `address`, and that server is silent.
    async fn until_replaced(&self, address: &str, other: &str) {
        let node = self.servers().node_at(address);
        let silent_since = Instant::now();
        loop {
            let began = Instant::now();
            let answer = self.probe(other).await;
            if answer.is_some() {
                let detour = Detour { silent: address.to_owned(), responsive: other.to_owned() };
                self.leader_probes().findings().detour = Some(detour);
            }

            // The client forgets the id of a failed server. Then only the leader's own answer counts.
            let has_other_leader = match (node, answer.and_then(|answer| answer.leader)) {
                (_, None) => false,
                (Some(node), Some(leader)) => leader != node,
                (None, leader) => leader == answer.and_then(|answer| answer.node),
            };

            // A server that still answers finishes the call itself. It gets more time on a slow link.
            let limit = PROBE_TIME + (began.elapsed() * 4).min(PROBE_INTERVAL_MAX * 2);
            if has_other_leader && identify(self.transport(), address, limit).await.is_none() {
                return;
            }
            sleep_until(began + (silent_since.elapsed() / 8).clamp(PROBE_TIME, PROBE_INTERVAL_MAX)).await;
        }
    }

    /// The server that has answered a probe while the preferred one was silent.
    pub(crate) fn responsive_server(&self) -> Option<String> {
        let detour = self.leader_probes().findings().detour.clone()?;
        (detour.silent == self.preferred_address()).then_some(detour.responsive)
    }

    /// Moves all calls from the last silent server to the one that answered meanwhile.
    #[doc(hidden)] // Internal.
    pub fn abandon_silent_server(&self) {
        let Some(Detour { silent, responsive }) = self.leader_probes().findings().detour.take() else {
            return;
        };
        let mut servers = self.servers();
        if let Some(server) = servers.position(&silent) {
            servers.failed(server);
        }
        servers.prefer(&responsive, None);
        self.leader_probes().abandoned.send_replace(silent);
    }

    /// Joins the probe of `address` that is under way, or starts one. It goes on without its caller, so that
    /// its connection is kept.
    fn probe(&self, address: &str) -> Probe {
        let probes = &mut self.leader_probes().findings().probes;
        probes.retain(|_, probe| probe.peek().is_none());
        let start = || {
            let transport = self.transport().clone();
            let address = address.to_owned();
            let probe = async move { identify(&transport, &address, PROBE_TIMEOUT).await }.boxed().shared();
            tokio::spawn(probe.clone());
            probe
        };
        probes.entry(address.to_owned()).or_insert_with(start).clone()
    }

    pub(crate) fn servers_other_than(&self, address: &str) -> Vec<String> {
        self.servers().addresses().iter().filter(|other| *other != address).cloned().collect()
    }
}

async fn identify(transport: &Transport, address: &str, limit: Duration) -> Option<ResponseMetadata> {
    let request = Request::new(Method::Get, Target::new(&["livez"]).ok()?);
    let response = transport.exchange(address, &request, None, limit).await.ok()?;
    Some(read_metadata(&response.headers))
}
