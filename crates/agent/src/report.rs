//! What the agent has to tell the cluster about its work.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_api::capacity::task_managers::{
    ExitedAllocation, FailedAllocation, FailureCause, StatusReport,
};
use slotkeeper_api::ids::{AllocationId, Epoch};
use slotkeeper_api::workload::attempts::ProcessEnd;
use slotkeeper_api::workload::launch::Exit;
use uuid::Uuid;

/// Exits in one report. Each may carry kilobytes of stderr, and a request body has a size limit.
pub(crate) const EXITS_MAX: usize = 32;

/// The result of one try to upload required results. The report of a task's end waits for it.
#[derive(Debug)]
pub(crate) enum UploadOutcome {
    Stored,
    /// With the cause.
    Missing(String),
    /// The store is full or unavailable, and the agent tries again.
    Delayed,
}

/// What the cluster has yet to be told.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// These run.
    pub started: BTreeSet<Uuid>,
    /// These do not, with the reason.
    pub failed: BTreeMap<Uuid, GivenUp>,
    /// The processes of these have ended by themselves.
    pub exited: BTreeMap<Uuid, Exit>,
}

/// Why work that the cluster wants does not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GivenUp {
    /// The kind of failure.
    pub cause: FailureCause,
    /// The failure message.
    pub reason: String,
}

impl GivenUp {
    pub(crate) fn new(cause: FailureCause, reason: impl Into<String>) -> Self {
        Self { cause, reason: reason.into() }
    }
}

impl Report {
    /// Whether there is nothing to tell.
    pub fn is_empty(&self) -> bool {
        self.started.is_empty() && self.failed.is_empty() && self.exited.is_empty()
    }

    /// The request that carries this report.
    pub(crate) fn request(&self, epoch: u64, ends: &[ProcessEnd]) -> StatusReport {
        let failed = self.failed.iter().map(|(id, GivenUp { cause, reason })| FailedAllocation {
            allocation_id: AllocationId(*id),
            reason: reason.clone(),
            cause: *cause,
        });
        let exited = self
            .exited
            .iter()
            .map(|(id, exit)| ExitedAllocation { allocation_id: AllocationId(*id), exit: exit.clone() });

        let mut report = StatusReport::new(Epoch(epoch));
        report.allocation_ids = self.started.iter().copied().map(AllocationId).collect();
        report.failed = failed.collect();
        report.exited = exited.collect();
        report.ends = ends.to_vec();
        report
    }
}
