//! When to revoke slots: the mode, the throttle, the asker's claim, and gangs that block each other.
//!
//! - Victims are searched in sweeps: passes over all blocked demand, at most four a second and only after a
//!   change.
//! - A job that has revoked slots has a claim: it goes before all other demand until it has its slots. A new
//!   leader restores the claims from the notices in the state.
//! - Notices are withdrawn when the asker no longer needs them.
//! - Two gangs that each hold a part of their minimum can block each other for ever. The later one then gives
//!   up its slots, also with preemption off.

use std::collections::BTreeMap;

use super::demand::{Demand, Kind, Status, Ticket, gang_slots};
use super::pass::Inputs;
use super::victims::{self, Holders, Search};
use super::{Change, Decision, Scheduler};
use crate::domain::{
    AllocationId, Command, FeatureLevel, Job, JobId, LogicalTime, Preemption, Queue, RevocationCause, State,
    limits,
};

const SWEEP_SPACING_MS: u64 = 250;
/// The pause after a search that found nothing, and the window of the throttle.
const SECOND_MS: u64 = 1_000;
/// How long a job may have no demand before its notices are withdrawn. A client needs this to repeat a
/// request.
const ABSENCE_MAX_MS: u64 = 2_000;
/// How long a gang may be below its minimum before it gives up its slots, and its longest grace period.
const BROKEN_GANG_MS: u64 = 2_000;
/// The looks that a search costs.
const SEARCH_LOOKS: u32 = 32;

#[derive(Debug, Clone)]
struct Claim {
    slots: u32,
    /// Whether `slots` is the count of victims, because an earlier leader made the claim.
    is_restored: bool,
    absent_since: Option<LogicalTime>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Preemptions {
    claims: BTreeMap<JobId, Claim>,
    /// Whether anything has changed since the last sweep began, and whether a sweep could act on that.
    is_due: bool,
    is_enabled: bool,
    next_sweep: LogicalTime,
    is_sweeping: bool,
    holders: Option<Holders>,
    /// The start of the throttle's window, and the victims in it.
    window: (LogicalTime, usize),
    /// In the mode `observe`: what was last reported for each job.
    reported: BTreeMap<JobId, Vec<AllocationId>>,
}

/// The allocations that have notice in favour of `job`.
pub(super) fn victims_for<'a>(state: &'a State, job: &'a JobId) -> impl Iterator<Item = AllocationId> {
    let from_first = state.indexes().revoked().range((job.clone(), AllocationId(uuid::Uuid::nil()))..);
    from_first.take_while(move |(asker, _)| asker == job).map(|(_, victim)| *victim)
}

impl Preemptions {
    pub(super) fn of(state: &State) -> Self {
        let mut claims = BTreeMap::new();
        for (asker, _) in state.indexes().revoked() {
            claims
                .entry(asker.clone())
                .or_insert(Claim { slots: 0, is_restored: true, absent_since: None })
                .slots += 1;
        }
        Self { claims, is_due: true, ..Self::default() }
    }

    pub(super) fn note_change(&mut self) {
        self.is_due = true;
    }

    pub(super) fn note_withdrawal(&mut self) {
        self.is_due |= self.has_claims();
    }

    pub(super) fn note_grant(&mut self, job: &JobId, slots: usize) {
        if let Some(claim) = self.claims.get_mut(job) {
            claim.slots = claim.slots.saturating_sub(u32::try_from(slots).unwrap_or(u32::MAX));
            self.is_due = true;
        }
    }

    pub(super) fn sweep_at(&self) -> Option<LogicalTime> {
        (self.is_due && self.is_enabled).then_some(self.next_sweep)
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.is_sweeping
    }

    pub(super) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// The slots that the job still claims.
    pub(super) fn claim_of(&self, job: &JobId) -> Option<u32> {
        self.claims.get(job).map(|claim| claim.slots).filter(|slots| *slots > 0)
    }

    pub(super) fn claimants(&self) -> impl Iterator<Item = &JobId> {
        self.claims.iter().filter(|(_, claim)| claim.slots > 0).map(|(job, _)| job)
    }

    /// A claim ends with the first whole pass after its last victim has gone.
    pub(super) fn end_pass(&mut self, state: &State) {
        self.is_sweeping = false;
        self.holders = None;
        self.claims.retain(|job, _| victims_for(state, job).next().is_some());
    }
}

impl Scheduler {
    /// Begins a sweep if one is due. First withdraws the notices that are no longer needed, one job for each
    /// call.
    pub(super) fn begin_sweep(&mut self, inputs: Inputs<'_>) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        let own = &mut self.preemptions;
        let searches = state.settings().scheduling.preemption != Preemption::Off
            || self.backlog.broken_gangs().len() > 1;
        own.is_enabled = state.feature_level() >= FeatureLevel::TWO && (searches || own.has_claims());
        if own.sweep_at().is_none_or(|at| at > now) {
            return None;
        }
        let mut is_watching = false;
        let needless = own.claims.iter_mut().find_map(|(job, claim)| {
            claim.absent_since = (!self.backlog.has_job(job)).then(|| claim.absent_since.unwrap_or(now));
            is_watching |= claim.absent_since.is_some();
            // The next search finds the victims that the smaller demand needs.
            let wanted: u64 = self.backlog.of_job(job).map(|demand| u64::from(demand.slots)).sum();
            let has_shrunk = !claim.is_restored && (1..u64::from(claim.slots)).contains(&wanted);
            (claim.slots == 0
                || has_shrunk
                || claim.absent_since.is_some_and(|since| now >= since.after(ABSENCE_MAX_MS)))
            .then(|| job.clone())
        });
        if let Some(job) = needless {
            own.claims.remove(&job);
            if victims_for(state, &job).next().is_none() {
                return self.begin_sweep(inputs);
            }
            return Some(Decision::Commands(job.clone(), vec![Command::CancelRevocations { for_job: job }]));
        }
        own.reported.retain(|job, _| self.backlog.has_job(job));
        (own.is_due, own.next_sweep, own.is_sweeping, own.holders) =
            (is_watching, now.after(SWEEP_SPACING_MS), searches, None);
        if searches && self.change == Change::Nothing {
            self.reservations.clear();
            self.backlog.wake_blocked(state);
        }
        None
    }

    /// During a sweep: the revocation that lets a blocked demand fit, if the rules allow one.
    pub(super) fn revoke_for(
        &mut self,
        inputs: Inputs<'_>,
        ticket: Ticket,
        looks: &mut u32,
    ) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        let demand = self.backlog.get(ticket).filter(|_| self.preemptions.is_sweeping)?;
        let (job, settings) = (state.jobs().get(&demand.job)?, &state.settings().scheduling);
        let holders = self.preemptions.holders.get_or_insert_with(|| victims::holders(state));
        let may_preempt = settings.preemption != Preemption::Off
            && Search::is_promising(state, &self.backlog.tree, holders, job);
        if !may_preempt && !demand.is_broken_gang() {
            return None;
        }
        if now < demand.progress.searches_at {
            self.preemptions.is_due = true;
            return None;
        }
        let demand = demand.clone();
        *looks = looks.saturating_sub(SEARCH_LOOKS);
        let revoke = |allocations, cause, grace_ms| {
            Decision::Commands(
                demand.job.clone(),
                vec![Command::Revoke { allocations, for_job: demand.job.clone(), cause, grace_ms }],
            )
        };
        if let Some(victims) = self.gangs_to_dissolve(inputs, &demand, job) {
            self.preemptions.claims.insert(
                demand.job.clone(),
                Claim { slots: demand.slots, is_restored: false, absent_since: None },
            );
            return Some(revoke(
                victims,
                RevocationCause::GangIncomplete,
                settings.preemption_grace_ms.min(BROKEN_GANG_MS),
            ));
        }
        let own = &mut self.preemptions;
        if now >= own.window.0.after(SECOND_MS) {
            own.window = (now, 0);
        }
        let busy = own.window.1.max(state.indexes().revoked().len());
        let allowed =
            usize::try_from(settings.preemption_slots_max).unwrap_or(usize::MAX).saturating_sub(busy);
        let found = (may_preempt && allowed > 0)
            .then(|| self.search_victims(inputs, &demand, job, allowed))
            .flatten();
        // One gang may need more than the throttle allows. It goes when nothing else is under way.
        let is_throttled = may_preempt
            && busy > 0
            && (allowed == 0 || found.as_ref().is_some_and(|(victims, _)| victims.len() > allowed));
        let own = &mut self.preemptions;
        own.is_due |= is_throttled;
        match found.filter(|_| !is_throttled) {
            Some((victims, slots)) if settings.preemption == Preemption::On => {
                own.window.1 += victims.len();
                own.claims
                    .insert(demand.job.clone(), Claim { slots, is_restored: false, absent_since: None });
                Some(revoke(victims, RevocationCause::Preempted, settings.preemption_grace_ms))
            }
            found => {
                self.backlog.progress(ticket).searches_at = now.after(SECOND_MS);
                let (victims, _) = found?;
                let is_new =
                    own.reported.insert(demand.job.clone(), victims.clone()).as_ref() != Some(&victims);
                is_new.then_some(Decision::WouldPreempt(demand.job, victims))
            }
        }
    }

    /// The victims that the policy would take for a demand, and the slots that it then gets.
    pub(super) fn search_victims(
        &self,
        inputs: Inputs<'_>,
        demand: &Demand,
        job: &Job,
        victims_max: usize,
    ) -> Option<(Vec<AllocationId>, u32)> {
        let holders = self.preemptions.holders.as_ref().map_or_else(
            || std::borrow::Cow::Owned(victims::holders(inputs.state)),
            std::borrow::Cow::Borrowed,
        );
        let no_quota = Queue::default();
        let search = Search::new(self.placer(inputs, &no_quota, &[]), &self.backlog.tree, (&demand.job, job));
        let parts = demand.parts(job, limits::SLOTS_PER_TASK_MANAGER_MAX);
        let found = search.preempt(&holders, &parts, matches!(demand.kind, Kind::Growth(_)), victims_max);
        found.filter(|(victims, _)| victims.len() <= limits::ALLOCATIONS_PER_REQUEST_MAX)
    }

    /// For a gang below its minimum: the slots of other such gangs that complete it. Those are behind it, or
    /// can not be completed.
    fn gangs_to_dissolve(
        &mut self,
        inputs: Inputs<'_>,
        demand: &Demand,
        job: &Job,
    ) -> Option<Vec<AllocationId>> {
        let Inputs { state, now, .. } = inputs;
        // A gang that is giving way takes nothing, or two gangs could dissolve each other.
        let has_notice = |id| state.allocations().get(&id).is_some_and(|slot| slot.revocation.is_some());
        if gang_slots(job).any(has_notice) {
            return None;
        }
        let mut gangs = Vec::new();
        for ticket in self.backlog.broken_gangs().clone() {
            let other = self
                .backlog
                .get(ticket)
                .filter(|other| demand.is_broken_gang() && other.job != demand.job)
                .cloned();
            let Some(other) = other else { continue };
            if now < other.since.max(demand.since).after(BROKEN_GANG_MS) {
                self.preemptions.is_due = true;
                continue;
            }
            let held = state.jobs().get(&other.job)?;
            let is_hopeless = other.status == Status::Infeasible || !self.is_feasible(inputs, &other, held);
            if is_hopeless || self.backlog.precedes(state, demand, ticket) {
                gangs.push((
                    (!is_hopeless, held.priority, std::cmp::Reverse(ticket)),
                    gang_slots(held).collect(),
                ));
            }
        }
        if gangs.is_empty() {
            return None;
        }
        gangs.sort();
        let no_quota = Queue::default();
        let search = Search::new(self.placer(inputs, &no_quota, &[]), &self.backlog.tree, (&demand.job, job));
        let victims =
            search.dissolve(gangs.into_iter().map(|(_, slots)| slots).collect(), &demand.parts(job, 0));
        victims.filter(|victims| victims.len() <= limits::ALLOCATIONS_PER_REQUEST_MAX)
    }
}
