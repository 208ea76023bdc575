//! The setting `usage_half_life`: past use adds to the share by which queues and the jobs of a `fair` leaf
//! are ordered. It has no part in guarantees or preemption.

use std::collections::BTreeMap;

use super::Scheduler;
use crate::Cause;
use slotkeeper_state::{Amounts, Job, JobId, LogicalTime, Payer, State};

/// What the order is based on. When the state differs from it, demand is ordered again.
#[derive(Debug, Clone)]
pub(super) struct PastUse {
    /// The half-life, and when the present step of the decay began.
    step: Option<(u64, LogicalTime)>,
    of_owners: BTreeMap<Payer, Amounts>,
}

impl PastUse {
    pub(super) fn of(state: &State) -> Self {
        Self { step: state.past_use_step(), of_owners: BTreeMap::new() }
    }
}

/// The largest share of a resource of the fleet that `past` stands for, as a mean over the half-life.
#[allow(clippy::cast_precision_loss, reason = "shares only rank")]
pub(super) fn past_share(state: &State, past: Amounts) -> f64 {
    // A steady use of 1 sums to this.
    let span_ms = state.usage_half_life_ms() as f64 / std::f64::consts::LN_2;
    let totals = Amounts::of(state.indexes().capacity().offered().iter());
    let offered = past.0.into_iter().zip(totals.0).filter(|(_, total)| *total > 0);
    offered.map(|(used, total)| used as f64 / span_ms / total as f64).fold(0.0, f64::max).min(1.0)
}

/// The past share of a job's owner in its queue; 0 while the setting is off.
///
/// It stops counting for a job that has waited for a half-life without a slot. Otherwise the large job of a
/// heavy user would starve, while that user's small jobs keep the share high.
pub(super) fn owner_share(state: &State, job: &Job) -> f64 {
    let Some((half_life_ms, step_began)) = state.past_use_step() else { return 0.0 };
    let mut requirements = job.requirements.values().filter(|required| required.pending() > 0);
    let is_overdue = job.usage.slots == 0
        && requirements.any(|required| required.pending_since.after(half_life_ms) <= step_began);
    if is_overdue { 0.0 } else { past_share(state, state.past_use(&job.payer())) }
}

impl Scheduler {
    /// Orders all demand again after a step of the decay, or a change of the setting.
    pub(super) fn follow_decay(&mut self, state: &State) {
        if std::mem::replace(&mut self.past_use.step, state.past_use_step()) != self.past_use.step {
            self.past_use.of_owners.clear();
            self.reorder(state);
        }
    }

    /// Orders the jobs of one owner again, if the use of `job` has changed that owner's past share.
    pub(super) fn follow_owner(&mut self, state: &State, job: &Job) {
        let tree = &self.backlog.tree;
        if state.usage_half_life_ms() == 0 || !tree.find(&job.queue).is_some_and(|leaf| tree.is_fair(leaf)) {
            return;
        }
        let payer = job.payer();
        let past = state.past_use(&payer);
        if self.past_use.of_owners.insert(payer.clone(), past) == Some(past) {
            return;
        }
        let is_own = |id: &&JobId| state.jobs().get(id).is_some_and(|job| job.payer() == payer);
        let own: Vec<_> = self.backlog.job_ids().filter(is_own).cloned().collect();
        for id in &own {
            self.backlog.relist(state, id);
            self.wake_job(state, id);
        }
        if !own.is_empty() {
            // Other demand may now be ahead of a reservation.
            self.note(|changes| changes.is_all = true);
        }
    }

    /// How past use counts against a job, in words.
    pub(super) fn describe_past_use(&self, state: &State, job: &Job, cause: Cause) -> Option<String> {
        let is_behind_others = matches!(cause, Cause::NoCapacity | Cause::Reserved);
        state.past_use_step().filter(|_| is_behind_others)?;
        let tree = &self.backlog.tree;
        let is_fair = tree.find(&job.queue).is_some_and(|leaf| tree.is_fair(leaf));
        let of_queues = state
            .queue_path(&job.queue)
            .map(|(name, _)| (past_share(state, tree.past_use(state, name)), format!("queue `{name}`")));
        let of_owner = is_fair.then(|| (owner_share(state, job), "its owner".to_owned()));
        let counted = of_queues.chain(of_owner).filter(|(share, _)| *share > 0.0);
        let parts: Vec<_> =
            counted.map(|(share, whom)| format!("{:.2} % for {whom}", (share * 100.0).max(0.01))).collect();
        (!parts.is_empty()).then(|| {
            format!("by `usage_half_life`, past use adds to the share of the fleet: {}", parts.join(", "))
        })
    }
}
