//! How long a report waits for more news. Each report costs a synced write on every server.

use std::time::Duration;

use slotkeeper_api::workload::attempts::ProcessEnd;

use super::{Phase, Slots};
use crate::report::Report;

/// The starts of tasks wait for their ends, so that a short task needs only one report.
const FOR_ENDS: Duration = Duration::from_millis(100);
/// An end waits while tasks of its job are still to start here, because the next one would wait behind them.
const BEHIND_STARTS: Duration = Duration::from_millis(50);
/// Other work that is starting, or has just started or ended, may soon have news too.
const FOR_CHANGING_WORK: Duration = Duration::from_millis(10);

impl Slots {
    pub(crate) fn report_delay(&self, report: &Report, ends: &[ProcessEnd]) -> Duration {
        let Report { started, failed, exited } = report;
        let task = |id| self.desired.get(id).filter(|work| work.is_independent_task());
        if failed.is_empty() && exited.is_empty() && ends.is_empty() {
            return if started.iter().all(|id| task(id).is_some()) { FOR_ENDS } else { FOR_CHANGING_WORK };
        }

        let ended_job = exited.keys().find_map(task).map(|work| &work.job_id);
        let delay_for = |phase: &Phase| match phase {
            Phase::Starting(work) if Some(&work.job_id) == ended_job => BEHIND_STARTS,
            Phase::Starting(_) => FOR_CHANGING_WORK,
            Phase::Running(work) if started.contains(&work.allocation_id) => FOR_CHANGING_WORK,
            Phase::Stopping { work, .. } if self.exited.contains_key(&work.allocation_id) => {
                FOR_CHANGING_WORK
            }
            _ => Duration::ZERO,
        };
        self.slots.values().map(|slot| delay_for(&slot.phase)).max().unwrap_or_default()
    }
}
