//! Checks this server, probes both ports of every other member, and exchanges reports with those members.
//!
//! Each probe opens a new connection, because a firewall often lets the established ones pass.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use openraft::async_runtime::WatchReceiver as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Fitness;
use super::report::{Check, Debouncer, MAJORITY, Port, PortCheck, ProbeError, Report};
use crate::rpc::client::{CallError, Target};
use crate::rpc::messages::{Reply, Request};

/// A probe may take so many leases, of which one is for the connection.
const PROBE_LEASES: u32 = 4;

impl Fitness {
    pub(super) async fn check_self(&self) {
        let mut clock = Debouncer::default();
        let mut link = Debouncer::default();
        loop {
            self.compare_clocks();
            let clock_error_ms = self.clock.error_ms();
            let store = self.probes.store();
            let disk = if self.is_disk_full() { Check::Failing } else { Check::Passing };
            let is_leader = self.is_leader();
            // A successor must be clearly faster than the leader that it replaces.
            let round_trip_max = if is_leader { self.lease() } else { self.lease() / 2 };
            let has_fast_links = self.reaches_majority_within(round_trip_max);
            self.slowness().note_remote_leader(has_fast_links && self.cannot_connect_to_leader());

            {
                let mut own = self.reports().own();
                own.clock = clock.record(clock_error_ms == 0);
                own.clock_error_ms = clock_error_ms;
                own.store = store;
                own.disk = disk;
                own.is_leader = is_leader;
                own.set_link(link.record(has_fast_links));
                own.set_overloaded(self.membership().peers.node_id(), self.is_overloaded());
            }
            sleep(self.lease()).await;
        }
    }

    fn reaches_majority_within(&self, round_trip_max: Duration) -> bool {
        let status = self.consensus.status();
        let is_near = |id: &u64| {
            let answers = self.reports().has(*id) && self.peer_port_error(*id).is_none();
            let is_quick = self.slowness().last_round_trip_to(*id).is_some_and(|took| took < round_trip_max);
            *id == status.node_id || (answers && is_quick)
        };
        status.voters().filter(is_near).count() > status.voters().count() / 2
    }

    /// The kernel accepts connections, so this points at the leader's link, and not at its load.
    fn cannot_connect_to_leader(&self) -> bool {
        let error = self.consensus.status().leader.and_then(|leader| self.peer_port_error(leader.node_id));
        matches!(error, Some(ProbeError::Connect(_)))
    }

    fn peer_port_error(&self, node_id: u64) -> Option<ProbeError> {
        self.reports().own().ports.get(&(node_id, Port::Peer))?.error.clone()
    }

    fn compare_clocks(&self) {
        let status = self.consensus.status();
        let mut origins: Vec<_> = status.voters().filter_map(|id| self.reports().clock_origin(id)).collect();
        if status.voters().any(|id| id == status.node_id) {
            // First, so that a clock which agrees with a majority is never corrected.
            origins.insert(0, self.clock.origin_of(self.clock.machine_ms()));
        }
        self.clock.compare(&origins, status.voters().count());
    }

    /// Keeps one task for each port of each other member, until Raft stops.
    pub(super) async fn probe_members(&self) {
        let raft = &self.membership().raft;
        let mut changes = raft.server_metrics();
        let mut running: BTreeMap<u64, (Target, JoinSet<()>)> = BTreeMap::new();
        loop {
            let config = changes.borrow_watched().membership_config.clone();
            running.retain(|id, (target, _)| config.membership().get_node(id) == Some(&target.address));
            self.reports().own().ports.retain(|(id, _), _| *id == MAJORITY || running.contains_key(id));

            for (id, address) in config.membership().nodes().filter(|(id, _)| *id != raft.node_id()) {
                running.entry(*id).or_insert_with(|| {
                    let target = Target { node_id: *id, address: address.clone() };
                    let tasks = [
                        self.clone().watch(target.clone(), Port::Api).boxed(),
                        self.clone().watch(target.clone(), Port::Peer).boxed(),
                        self.clone().measure_failing_link(target.clone()).boxed(),
                    ];
                    (target, JoinSet::from_iter(tasks))
                });
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn watch(self, target: Target, port: Port) {
        let key = (target.node_id, port);
        self.reports().own().ports.insert(key, PortCheck { check: Check::Unsure, error: None });

        let mut debouncer = Debouncer::default();
        loop {
            let began = Instant::now();
            let error = self.probe(&target, port).await.err();
            // A leader with blocked ports gets reports only by asking for them.
            let is_urgent = error.is_some() || (port == Port::Peer && self.is_leader());

            let check = debouncer.record(error.is_none());
            self.reports().own().ports.insert(key, PortCheck { check, error });
            sleep_until(began + self.lease() * if is_urgent { 1 } else { 2 }).await;
        }
    }

    /// A probe may time out only because the link is slow. A patient exchange then measures the link, which
    /// gives the next probes more time.
    async fn measure_failing_link(self, target: Target) {
        loop {
            sleep(self.lease() * 2).await;
            if self.peer_port_error(target.node_id).is_some() {
                let within = self.membership().timing.answer_timeout();
                let _the_probe_reports_the_error = self.exchange_reports(&target, within).await;
            }
        }
    }

    async fn probe(&self, target: &Target, port: Port) -> Result<(), ProbeError> {
        // The kernel accepts a connection, so only the link's present latency delays it. With the peak, a
        // delay that is over would hide a blocked port for seconds.
        let latency = self.slowness().last_round_trip_to(target.node_id).unwrap_or_default();
        let connect_timeout = self.lease() + latency * 2;

        let probe = match port {
            Port::Api => self.probes.api(&target.address.api_addr, connect_timeout),
            Port::Peer => self.probe_peer_port(target, connect_timeout).boxed(),
        };
        let answered = timeout(self.probe_timeout(target), probe).await;
        answered.unwrap_or_else(|_| Err(ProbeError::timed_out()))
    }

    fn probe_timeout(&self, target: &Target) -> Duration {
        (self.lease() + self.slowness().round_trip_to(target.node_id) * 2) * PROBE_LEASES
    }

    async fn probe_peer_port(&self, target: &Target, connect_timeout: Duration) -> Result<(), ProbeError> {
        drop(self.membership().dialer.probe(&target.address.peer_addr, connect_timeout).await?);

        match self.exchange_reports(target, self.probe_timeout(target)).await {
            Ok(report) => self.reports().receive(target.node_id, report),
            // The port works, and the member may still be starting.
            Err(CallError::Refused(_) | CallError::Failed(_)) => {}
            Err(error) => return Err(ProbeError::Answer(error.to_string())),
        }
        Ok(())
    }

    async fn exchange_reports(&self, target: &Target, within: Duration) -> Result<Report, CallError> {
        let membership = self.membership();
        let request = Request::Fitness(self.reports().to_send().unwrap_or_default());
        match membership.peers.call(target, &request, within).await? {
            Reply::Fitness(report) => Ok(report),
            _ => Err(CallError::Unexpected),
        }
    }
}
