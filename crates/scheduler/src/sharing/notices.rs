//! Keeps the notices in step with the claims that they serve, so that no victim ends in vain.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::claims::{Basis, Claim};
use super::demand::{Ticket, gang_slots};
use super::preemption::victims_for;
use super::victims::Found;
use super::{ABSENCE_MAX_MS, Decision, Inputs, Scheduler};
use crate::blocklist::Reserved;
use crate::forecast::{Unit, assume_ended, assume_granted};
use crate::placer::slot_count;
use slotkeeper_state::{AllocationId, Command, Forecast, JobId, LogicalTime, Queue, State, TaskManagerId};

pub(super) fn hosts_of(state: &State, slots: impl Iterator<Item = AllocationId>) -> BTreeSet<TaskManagerId> {
    slots.filter_map(|id| Some(state.allocations().get(&id)?.task_manager.clone())).collect()
}

pub(super) fn cancel(job: &JobId) -> Decision {
    Decision::Commands(job.clone(), vec![Command::CancelRevocations { for_job: job.clone() }])
}

/// A forecast in which the claims are served one by one. Each sees its own victims and those of older claims,
/// so that it cannot take what was freed for a newer one.
#[derive(Clone)]
struct Serving<'a> {
    future: Forecast,
    /// The jobs whose victims have yet to end.
    askers: BTreeSet<&'a JobId>,
}

/// The state after all allocations with notice have ended.
pub(super) fn without_victims(state: &State) -> Forecast {
    let mut future = Forecast::of(state);
    assume_ended(&mut future, state.indexes().revoked().iter().map(|(_, victim)| *victim));
    future
}

/// The victims of `asker` that can still be spared, the highest priority last. A gang is spared whole.
fn units_of(state: &State, asker: &JobId) -> Vec<Unit> {
    let is_ending = |id| {
        state
            .allocations()
            .get(&id)
            .is_some_and(|slot| slot.revocation.is_some() || slot.stopping().is_some())
    };
    let (mut units, mut gangs) = (BTreeMap::<_, Unit>::new(), BTreeMap::new());
    for id in victims_for(state, asker) {
        let Some(slot) = state.allocations().get(&id).filter(|slot| slot.stopping().is_none()) else {
            continue;
        };
        let Some(job) = state.jobs().get(&slot.job) else { continue };
        let is_member = slot
            .requirement
            .as_ref()
            .and_then(|name| job.requirements.get(name))
            .is_some_and(|required| required.requirement.min > 0);
        let goes_whole =
            is_member && *gangs.entry(&slot.job).or_insert_with(|| gang_slots(job).all(is_ending));
        units
            .entry((job.priority, &slot.job, (!goes_whole).then_some(std::cmp::Reverse(id))))
            .or_default()
            .push(id);
    }
    units.into_values().collect()
}

impl Scheduler {
    fn has_claim_on_victims(&self, job: &JobId) -> bool {
        self.backlog.of_job(job).any(|demand| self.claim_of(demand.ticket()).is_some_and(Claim::has_victims))
    }

    /// Gives notices whose claim is gone to the job's present demand. The next review keeps one claim.
    pub(super) fn adopt_notices(&mut self, state: &State, job: &JobId) {
        self.preemptions.note_change();
        let is_served = self.preemptions.unclaimed.get(job) == Some(&LogicalTime(0));
        if victims_for(state, job).next().is_none() || is_served || self.has_claim_on_victims(job) {
            return;
        }
        let near: Vec<_> = hosts_of(state, victims_for(state, job)).into_iter().collect();
        let waiting = self.backlog.of_job(job).filter(|demand| demand.needs.is_some());
        let claims: Vec<_> = waiting
            .map(|demand| {
                Claim::new(demand.ticket(), Basis::Victims { is_restored: true }, demand.slots, near.clone())
            })
            .collect();
        claims.into_iter().for_each(|claim| self.add_claim(state, claim));
    }

    /// The room that other demand keeps for its starting workers.
    pub(super) fn claimed_workers(&self, except: Ticket) -> Vec<&Reserved> {
        let is_on_workers = |holder| {
            holder != except && self.claim_of(holder).is_some_and(|claim| claim.basis == Basis::Workers)
        };
        self.reservations
            .iter()
            .filter(|known| is_on_workers(known.holder))
            .map(|known| &known.plan.reserved)
            .collect()
    }

    /// The state after all victims have ended, and all claims but one are served.
    pub(super) fn after_claims(&self, inputs: Inputs<'_>, except: Ticket) -> Forecast {
        let mut serving = self.begin_serving(inputs.state);
        for claim in
            self.claims.iter().filter(|claim| claim.ticket != except && claim.basis != Basis::Workers)
        {
            self.assume_served(inputs, &mut serving, claim, &mut Vec::new());
        }
        assume_ended(
            &mut serving.future,
            serving.askers.into_iter().flat_map(|job| victims_for(inputs.state, job)),
        );
        serving.future
    }

    /// `future` after the victims that were found for a demand have ended, and it has got its slots.
    pub(super) fn after_found(
        &self,
        inputs: Inputs<'_>,
        mut future: Forecast,
        ticket: Ticket,
        found: &Found,
    ) -> Forecast {
        assume_ended(&mut future, found.victims.iter().copied());
        let claim =
            Claim::new(ticket, Basis::Victims { is_restored: false }, found.slots, found.near.clone());
        let mut serving = Serving { future, askers: BTreeSet::new() };
        self.assume_served(inputs, &mut serving, &claim, &mut Vec::new());
        serving.future
    }

    fn begin_serving<'a>(&self, state: &'a State) -> Serving<'a> {
        let (claimed, unclaimed): (Vec<_>, Vec<_>) =
            state.indexes().revoked().iter().partition(|(asker, _)| self.has_claim_on_victims(asker));
        let mut future = Forecast::of(state);
        assume_ended(&mut future, unclaimed.into_iter().map(|(_, victim)| *victim));
        Serving { future, askers: claimed.into_iter().map(|(asker, _)| asker).collect() }
    }

    /// Returns the slots that the claim gets, and the victims among `units` that it does not need for those.
    fn assume_served(
        &self,
        inputs: Inputs<'_>,
        Serving { future, askers }: &mut Serving<'_>,
        claim: &Claim,
        units: &mut Vec<Unit>,
    ) -> Option<(u32, Vec<AllocationId>)> {
        let state = inputs.state;
        let no_quota = Queue::default();
        let demand = self.backlog.get(claim.ticket)?;
        if claim.has_victims() && askers.remove(&demand.job) {
            assume_ended(future, victims_for(state, &demand.job));
        }
        let workers = self.claimed_workers(claim.ticket);
        let placer = self.placer(inputs, &no_quota, &workers);
        let mut parts = claim.parts(state, demand, state.jobs().get(&demand.job)?);
        let placed = placer.place_in(future, &parts, demand.is_elastic())?;
        if demand.is_elastic() {
            parts[0].slots = slot_count(&placed);
        }
        let spared = placer.spare_needless(future, units, &parts);
        // They end, unless their notices are withdrawn. The review then starts again.
        assume_ended(future, spared.iter().copied());
        assume_granted(future, &parts, &placed);
        Some((slot_count(&placed), spared))
    }

    /// Withdraws the notices of one job that it cannot use or does not need.
    pub(super) fn review_notices(&mut self, inputs: Inputs<'_>) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        let mut askers: BTreeSet<_> = state.indexes().revoked().iter().map(|(asker, _)| asker).collect();
        self.preemptions.unclaimed.retain(|job, _| askers.contains(job));
        askers.first()?;
        let mut serving = self.begin_serving(state);

        let mut claims: VecDeque<_> =
            self.claims.iter().filter(|claim| claim.basis != Basis::Workers).cloned().collect();
        let mut postponed = BTreeSet::new();
        while let Some(claim) = claims.pop_front() {
            let job = self.backlog.get(claim.ticket)?.job.clone();
            if !claim.has_victims() || victims_for(state, &job).next().is_none() {
                self.assume_served(inputs, &mut serving, &claim, &mut Vec::new());
                continue;
            }
            // The state has no order of the claims, and this one may count on the victims of a later one.
            let is_restored = claim.basis == Basis::Victims { is_restored: true };
            let may_go_last = is_restored && askers.contains(&job) && askers.len() > 1;
            let before = (may_go_last && postponed.insert(claim.ticket)).then(|| serving.clone());
            let served = askers
                .contains(&job)
                .then(|| self.assume_served(inputs, &mut serving, &claim, &mut units_of(state, &job)))
                .flatten();
            let Some((slots, spared)) = served else {
                if let Some(before) = before {
                    serving = before;
                    self.add_claim(state, claim.clone());
                    claims.push_back(claim);
                    continue;
                }
                self.end_claim(state, claim.ticket);
                if !self.has_claim_on_victims(&job) {
                    return Some(cancel(&job));
                }
                continue;
            };
            askers.remove(&job);
            self.preemptions.unclaimed.remove(&job);
            self.claims.iter_mut().filter(|known| known.ticket == claim.ticket).for_each(|known| {
                (known.slots, known.basis) = (slots, Basis::Victims { is_restored: false })
            });
            if !spared.is_empty() {
                return Some(Decision::Commands(job, vec![Command::WithdrawNotices(spared)]));
            }
        }
        let unclaimed = &mut self.preemptions.unclaimed;
        askers
            .into_iter()
            .find(|job| *unclaimed.entry((*job).clone()).or_insert(now.after(ABSENCE_MAX_MS)) <= now)
            .map(cancel)
    }
}
