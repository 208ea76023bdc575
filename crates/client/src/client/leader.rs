//! Finds the leader among the client's servers, and leaves a leader that has gone silent.
//!
//! Both use `/livez`, whose headers name the server and its leader. The client probes only its own list, so
//! it stays with a follower, a tunnel or a load balancer if it cannot reach the leader.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::attempt::{ResponseMetadata, read_metadata};
use super::call::Client;
use super::request::{Method, Request, Target};

/// The pause between two searches for the same leader.
const SEARCH_PAUSE: Duration = Duration::from_secs(10);
/// How long an answer may be overdue before the client asks whether the leader has changed.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// The interval of that question, and the longest wait for a server that may be unreachable.
const PROBE_TIME: Duration = Duration::from_millis(250);

/// Shared by all calls of a client, so that only one of them probes at a time.
#[derive(Debug, Default)]
pub(super) struct LeaderProbes {
    /// The leader that the last search was for, and when it began. Locked during a search.
    search: Arc<Mutex<Option<(u64, Instant)>>>,
    /// Locked by the call that checks a silent server.
    check: Mutex<()>,
    /// The address of the last server that was silent while another one led.
    abandoned: watch::Sender<String>,
}

impl Client {
    /// Starts a search in the background, so that no call waits for a server that is out of reach.
    pub(super) fn search_leader(&self, leader: u64) {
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
            probes.push(async move { (self.identify(&address, self.options().try_timeout).await, address) });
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
    pub(super) async fn finish_search(&self) {
        let _ = timeout(PROBE_TIME, self.leader_probes().search.lock()).await;
    }

    /// Returns once the server at `address` is silent and another one leads. A connection to a blocked or
    /// frozen server does not break, so the attempt would otherwise use up its whole timeout.
    pub(super) async fn until_abandoned(&self, address: &str, wait: Duration) {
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
        let Some(node) = self.servers().node_at(address) else { return };
        let _checking = self.leader_probes().check.lock().await;

        for other in self.servers_other_than(address).iter().cycle() {
            let began = Instant::now();
            let answer = self.identify(other, self.options().connect_timeout).await;
            let has_other_leader =
                answer.and_then(|answer| answer.leader).is_some_and(|leader| leader != node);

            // A server that still answers finishes the call itself. It gets more time on a slow link.
            let limit = PROBE_TIME + began.elapsed() * 4;
            if has_other_leader && self.identify(address, limit).await.is_none() {
                self.leader_probes().abandoned.send_replace(address.to_owned());
                return;
            }
            sleep_until(began + PROBE_TIME).await;
        }
    }

    fn servers_other_than(&self, address: &str) -> Vec<String> {
        self.servers().addresses().iter().filter(|other| *other != address).cloned().collect()
    }

    async fn identify(&self, address: &str, limit: Duration) -> Option<ResponseMetadata> {
        let request = Request::new(Method::Get, Target::new(&["livez"]).ok()?);
        let response = self.transport().exchange(address, &request, None, limit).await.ok()?;
        Some(read_metadata(&response.headers))
    }
}
