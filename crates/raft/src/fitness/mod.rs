//! Finds a leader that is alive but cannot serve, and moves leadership to a fitter voter.
//!
//! Each member checks itself and the ports of the others (`probing`), and sends them its `report`. From the
//! `reports`, `verdict` derives each member's faults. Only the leader acts on them (`handover`), through an
//! ordinary leadership transfer. So a wrong verdict costs an election, and never safety.

mod handover;
mod probing;
pub(crate) mod report;
pub(crate) mod reports;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use slotkeeper_base::clock::ClusterClock;

use self::report::{Check, Port, PortCheck, ProbeError};
use self::reports::Reports;
use self::verdict::Fault;
use crate::Consensus;
use crate::membership::Membership;
use crate::slowness::{Slowness, SlownessReport};

/// The checks that need the layers above consensus.
#[async_trait]
pub trait FitnessProbes: Send + Sync {
    /// Gets an answer from the API at `address`, on a new connection.
    async fn api(&self, address: &str, connect_timeout: Duration) -> Result<(), ProbeError>;

    /// Whether this server can use the store. It fails on a server without one.
    fn store(&self) -> Check;

    fn is_disk_full(&self) -> bool;
}

/// The fitness monitor of one server. Clones share it.
#[derive(Clone)]
pub struct Fitness {
    consensus: Consensus,
    probes: Arc<dyn FitnessProbes>,
    clock: Arc<ClusterClock>,
}

impl Fitness {
    pub fn new(consensus: Consensus, probes: Arc<dyn FitnessProbes>, clock: Arc<ClusterClock>) -> Self {
        Self { consensus, probes, clock }
    }

    /// Runs until it is dropped or Raft stops. Call it once.
    pub fn run(self) -> BoxFuture<'static, ()> {
        async move {
            self.reports().own().store = self.probes.store();
            self.reports().start(Arc::clone(&self.clock), self.lease());
            tokio::select! {
                biased;
                () = self.probe_members() => {}
                () = self.check_self() => {}
                () = self.hand_over_when_needed() => {}
            }
        }
        .boxed()
    }

    /// Measures the processor on the runtime that polls the future, which should be that of the API.
    pub fn watch_processor(self) -> BoxFuture<'static, ()> {
        async move { self.slowness().watch_processor().await }.boxed()
    }

    pub fn slowness_report(&self) -> SlownessReport {
        self.slowness().report()
    }

    /// Whether this server waits long for a processor.
    pub fn is_overloaded(&self) -> bool {
        self.slowness().is_overloaded()
    }

    /// Whether that member accepts connections and answers late, or says that it is overloaded.
    pub fn seems_overloaded(&self, node_id: u64) -> bool {
        self.reports().assess(&self.membership().metrics()).seems_overloaded(node_id)
    }

    /// One sentence for each fault of each running member. A full disk and a slow link have own alarms.
    pub fn faults(&self) -> Vec<String> {
        let status = self.consensus.status();
        let assessment = self.reports().assess(&self.membership().metrics());

        let mut sentences = Vec::new();
        for (member, _) in &status.members {
            let id = member.node_id;
            if id == status.node_id || self.reports().is_settled(id) {
                let faults = assessment.certain_faults(id).into_iter();
                for fault in faults.filter(|fault| !matches!(fault, Fault::Disk | Fault::Link)) {
                    sentences.push(format!("{member} is unfit to lead: {}", assessment.describe(id, fault)));
                }
            }
        }
        sentences
    }

    /// Why the last probe of that member's API has failed, if it has.
    pub fn last_api_error(&self, node_id: u64) -> Option<ProbeError> {
        self.api_check(node_id)?.error
    }

    /// As [`Self::last_api_error`], after several failures in a row.
    pub fn lasting_api_error(&self, node_id: u64) -> Option<ProbeError> {
        self.api_check(node_id).filter(|seen| seen.check == Check::Failing)?.error
    }

    pub fn is_disk_full(&self) -> bool {
        self.probes.is_disk_full()
    }

    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    fn api_check(&self, node_id: u64) -> Option<PortCheck> {
        self.reports().own().ports.get(&(node_id, Port::Api)).cloned()
    }

    fn is_leader(&self) -> bool {
        self.consensus.shared.status.borrow().is_leader()
    }

    fn membership(&self) -> &Membership {
        &self.consensus.shared.membership
    }

    fn slowness(&self) -> &Slowness {
        self.membership().peers.slowness()
    }

    fn reports(&self) -> &Reports {
        &self.membership().fitness
    }

    /// The unit of all times here, so that they follow the timing profile.
    fn lease(&self) -> Duration {
        self.membership().timing.lease()
    }
}
