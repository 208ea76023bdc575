//! What agents say of their pulls. It lives in the leader's memory, and agents repeat it every second.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use slotkeeper_api::workload::images::PullReport;
use slotkeeper_base::sync::locked;
use slotkeeper_state::{Allocation, AllocationId, State};

#[derive(Default)]
pub(crate) struct Pulls(Mutex<Table>);

#[derive(Default)]
struct Table {
    reports: BTreeMap<AllocationId, PullReport>,
    /// How many reports stayed at the last clean-up. The next one comes at twice as many.
    kept: usize,
}

fn pulling(state: &State, id: AllocationId) -> Option<&Allocation> {
    state.allocations().get(&id).map(|held| &**held).filter(|held| held.is_pulling() || held.is_setting_up())
}

impl Pulls {
    fn table(&self) -> MutexGuard<'_, Table> {
        locked(&self.0)
    }

    pub(crate) fn note(&self, state: &State, id: AllocationId, report: PullReport) {
        let mut table = self.table();
        table.reports.insert(id, report);
        if table.reports.len() > 2 * table.kept {
            table.reports.retain(|id, _| pulling(state, *id).is_some());
            table.kept = table.reports.len();
        }
    }

    pub(crate) fn detail(&self, id: AllocationId) -> Option<String> {
        self.table().reports.get(&id)?.detail.clone()
    }

    /// Whether another rank of the gang of `id` lacks its image or its environment. A rank that started
    /// alone would use up its time limit, and its framework would give up on the others.
    pub(crate) fn waits_for_gang(&self, state: &State, id: AllocationId) -> bool {
        let master_of = |held: &Allocation| held.task.as_ref()?.master.clone();
        let Some(own) = pulling(state, id) else { return false };
        let Some((master, job)) = master_of(own).zip(state.jobs().get(&own.job)) else { return false };
        let table = self.table();
        let is_ready = |other: &AllocationId| table.reports.get(other).is_some_and(|report| report.is_ready);
        let mut others = job.allocations.iter().filter(|other| **other != id && !is_ready(other));
        others.any(|other| pulling(state, *other).and_then(master_of).is_some_and(|its| its == master))
    }
}
