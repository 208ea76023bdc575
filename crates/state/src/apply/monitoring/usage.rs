//! Enters charges, waits and processor time into the record of use. It begins at feature level 4.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::{Allocation, DayUse, FeatureLevel, JobId, Payer, QueueName, RequirementName, Usage};

impl Transaction<'_> {
    fn records_use(&self) -> bool {
        self.state.feature_level() >= FeatureLevel::FOUR
    }

    pub(crate) fn charge_owner(
        &mut self,
        job: &JobId,
        queue: &QueueName,
        change: impl Fn(&Usage) -> Option<Usage>,
    ) {
        if self.records_use() {
            let payer = (queue.clone(), self.state.job_owner(job).cloned());
            self.state.usage.charge(payer, self.state.now, change);
        }
    }

    /// Opens the accounts of the slots that are held when the cluster reaches level 4.
    pub(crate) fn open_accounts(&mut self) {
        let charges = if self.records_use() { self.state.charges() } else { Default::default() };
        for (payer, used) in charges {
            self.state.usage.charge(payer, self.state.now, |_| Some(used.clone()));
        }
    }

    /// Counts the wait of slots that are about to be granted. The state does not know when a request began,
    /// so only a job's first one for launched work counts, from the creation of the job.
    pub(crate) fn note_wait(
        &mut self,
        id: &JobId,
        requirement: Option<&RequirementName>,
        slots: u64,
        is_launched: bool,
    ) {
        let is_counted = self.records_use() && slots > 0 && (requirement.is_some() || is_launched);
        let Some(job) = self.state.jobs.get(id).filter(|_| is_counted) else { return };
        let payer = job.payer();
        let since = match requirement.and_then(|name| job.requirements.get(name)) {
            Some(line) => line.pending_since,
            None if job.has_run => return,
            None => {
                let job = Arc::make_mut(self.state.jobs.get_mut(id).expect("the job was just found"));
                job.has_run = true;
                job.created_at
            }
        };
        let wait_max_ms = self.state.now.0.saturating_sub(since.0);
        let wait_ms = wait_max_ms.saturating_mul(slots);
        self.note_use(&payer, &DayUse { waits: slots, wait_ms, wait_max_ms, ..DayUse::default() });
    }

    /// What a slot that ends now has used of its cores. `None` if it has none.
    pub(crate) fn cpu_use(&self, slot: &Allocation, cpu_used_ms: u64) -> Option<(Payer, DayUse)> {
        let [cpu_millis, ..] = slot.profile.plain();
        let cpu_granted_ms =
            self.state.now.0.saturating_sub(slot.granted_at.0).saturating_mul(cpu_millis) / 1_000;
        let payer = self.state.jobs.get(&slot.job)?.payer();
        (cpu_millis > 0).then(|| (payer, DayUse { cpu_granted_ms, cpu_used_ms, ..DayUse::default() }))
    }

    pub(crate) fn note_use(&mut self, payer: &Payer, used: &DayUse) {
        self.state.usage.days.add(payer, self.state.now, used);
    }
}
