//! This member's own report, and the latest report of each other member.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use slotkeeper_base::clock::ClusterClock;
use slotkeeper_base::sync::locked;
use tokio::time::Instant;

use super::report::Report;
use super::verdict::Assessment;
use crate::types::Metrics;

/// A report counts for so many leases.
const VALID_LEASES: u32 = 6;

#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// The clock and the lease, once the monitor has started.
    monitor: OnceLock<(Arc<ClusterClock>, Duration)>,
    own: Mutex<Report>,
    others: Mutex<BTreeMap<u64, Received>>,
}

#[derive(Debug)]
struct Received {
    report: Report,
    clock_origin: Option<i64>,
    expires_at: Instant,
    /// By then the probes have noticed that the member is back after a restart or a partition.
    settles_at: Instant,
}

impl Reports {
    pub(super) fn start(&self, clock: Arc<ClusterClock>, lease: Duration) {
        assert!(self.monitor.set((clock, lease)).is_ok(), "a node has one monitor");
    }

    pub(super) fn own(&self) -> MutexGuard<'_, Report> {
        locked(&self.own)
    }

    /// `None` until the monitor has started.
    pub(crate) fn to_send(&self) -> Option<Report> {
        let (clock, _) = self.monitor.get()?;
        Some(Report { wall_ms: Some(clock.machine_ms()), ..self.own().clone() })
    }

    pub(crate) fn receive(&self, node_id: u64, report: Report) {
        let Some((clock, lease)) = self.monitor.get() else { return };
        let clock_origin = report.wall_ms.map(|wall_ms| clock.origin_of(wall_ms));
        let expires_at = Instant::now() + *lease * VALID_LEASES;

        let mut others = self.others();
        let settles_at = others.get(&node_id).map_or(expires_at, |earlier| earlier.settles_at);
        others.insert(node_id, Received { report, clock_origin, expires_at, settles_at });
    }

    pub(super) fn clock_origin(&self, node_id: u64) -> Option<i64> {
        self.others().get(&node_id)?.clock_origin
    }

    pub(super) fn has(&self, node_id: u64) -> bool {
        self.others().contains_key(&node_id)
    }

    /// Whether that member has reported without a gap for a while.
    pub(super) fn is_settled(&self, node_id: u64) -> bool {
        self.others().get(&node_id).is_some_and(|received| received.settles_at <= Instant::now())
    }

    pub(crate) fn has_other_leader(&self) -> bool {
        self.others().values().any(|received| received.report.is_leader)
    }

    pub(crate) fn assess(&self, metrics: &Metrics) -> Assessment {
        let mut reports = BTreeMap::from([(metrics.id, self.own().clone())]);
        reports.extend(self.others().iter().map(|(id, received)| (*id, received.report.clone())));
        Assessment { voters: metrics.membership_config.voter_ids().collect(), reports }
    }

    /// Only the reports that still count.
    fn others(&self) -> MutexGuard<'_, BTreeMap<u64, Received>> {
        let mut others = locked(&self.others);
        others.retain(|_, received| Instant::now() < received.expires_at);
        others
    }
}
