//! When to revoke slots: the mode, the throttle, and gangs that block each other.
//!
//! - Victims are searched in sweeps over the blocked demand that may preempt: at most four a second, and only
//!   after a change. A large backlog makes them rarer. A sweep tries all ready demand, poses a
//!   `victim_question` for the blocked demand, and then tries the demand that has victims.
//! - A demand that has revoked slots has a claim. `notices` withdraws what it no longer needs.
//! - Two gangs that each hold a part of their minimum can block each other for ever. The later one then gives
//!   up its slots, also with preemption off.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::claims::{Basis, Claim};
use super::demand::{Demand, Status, Ticket, gang_slots};
use super::victims::{self, Found, Holders, Search};
use super::{Decision, Inputs, Scheduler};
use slotkeeper_state::{
    AllocationId, Command, Forecast, Job, JobId, LogicalTime, Preemption, Queue, Reclaim, RevocationCause,
    State, limits,
};

const SWEEP_SPACING_MS: u64 = 250;
/// The pause after a search that found nothing, and the window of the throttle.
const SECOND_MS: u64 = 1_000;
/// What each waiting demand adds to the pause after a search, so that searches take a bounded share of time.
const PAUSE_PER_DEMAND_MS: u64 = 10;
/// How long a gang may be below its minimum before it gives up its slots, and its longest grace period.
const BROKEN_GANG_MS: u64 = 2_000;
/// The looks that a search costs.
const SEARCH_LOOKS: u32 = 32;

#[derive(Debug, Clone, Default)]
pub(super) struct Preemptions {
    /// Jobs that have notices in their favour and no claim, with the time at which the notices are withdrawn.
    pub(super) unclaimed: BTreeMap<JobId, LogicalTime>,
    /// Whether anything has changed since the last sweep began, and whether a sweep could act on that.
    is_due: bool,
    is_enabled: bool,
    next_sweep: LogicalTime,
    is_sweeping: bool,
    /// Whether the sweep has yet to pose its question.
    pub(super) has_question: bool,
    /// What the answer has found, for the demand that has not been tried since.
    proposed: BTreeMap<Ticket, Found>,
    pub(super) holders: Option<Holders>,
    /// The start of the throttle's window, and the victims in it.
    window: (LogicalTime, usize),
    /// In the mode `observe`: what was last reported for each job.
    reported: BTreeMap<JobId, Vec<AllocationId>>,
}

/// The allocations at which a search for victims begins.
pub(super) enum Among<'a> {
    /// All but these, which are the victims of earlier askers.
    AllBut(&'a [AllocationId]),
    /// Those that a search on a copy has found.
    Proposed(&'a [AllocationId]),
}

/// The allocations that have notice in favour of `job`.
pub(super) fn victims_for<'a>(state: &'a State, job: &'a JobId) -> impl Iterator<Item = AllocationId> {
    let from_first = state.indexes().revoked().range((job.clone(), AllocationId(uuid::Uuid::nil()))..);
    from_first.take_while(move |(asker, _)| asker == job).map(|(_, victim)| *victim)
}

impl Preemptions {
    pub(super) fn note_change(&mut self) {
        self.is_due = true;
    }

    /// The job has no more use for its notices.
    pub(super) fn note_served(&mut self, job: &JobId) {
        self.unclaimed.insert(job.clone(), LogicalTime(0));
        self.is_due = true;
    }

    pub(super) fn sweep_at(&self) -> Option<LogicalTime> {
        (self.is_due && self.is_enabled).then_some(self.next_sweep)
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.is_sweeping
    }

    /// The next sweep begins without the usual spacing.
    pub(super) fn sweep_again(&mut self, now: LogicalTime) {
        self.is_due = true;
        self.next_sweep = now;
    }

    pub(super) fn propose(&mut self, ticket: Ticket, found: Found) {
        self.is_sweeping = true;
        self.proposed.insert(ticket, found);
    }

    pub(super) fn end_pass(&mut self) {
        self.is_sweeping = false;
        self.proposed.clear();
        self.holders = None;
    }

    /// How many more slots may get notice now; `None` if no preemption is under way. One gang may need more
    /// than the throttle allows, and goes then.
    pub(super) fn allowed(&mut self, state: &State, now: LogicalTime) -> Option<usize> {
        if now >= self.window.0.after(SECOND_MS) {
            self.window = (now, 0);
        }
        let busy = self.window.1.max(state.indexes().revoked().len());
        (busy > 0).then(|| (state.settings().scheduling.preemption_slots_max as usize).saturating_sub(busy))
    }

    /// Whether a demand searches for victims now. If it must wait for that, another sweep is due.
    fn may_search(
        &mut self,
        state: &State,
        tree: &super::tree::Tree,
        demand: &Demand,
        now: LogicalTime,
    ) -> bool {
        let needed = demand.progress.victims_needed.max(1);
        let is_pausing = now < demand.progress.searches_at;
        if is_pausing || self.allowed(state, now).is_some_and(|allowed| allowed < needed) {
            self.is_due = true;
            return false;
        }
        let holders = self.holders.get_or_insert_with(|| victims::holders(state));
        state.jobs().get(&demand.job).is_some_and(|job| victims::is_promising(state, tree, holders, job))
    }
}

impl Scheduler {
    /// Whether a sweep is due or under way, so that [`Scheduler::next`] may search for victims.
    pub fn has_sweep(&self, now: LogicalTime) -> bool {
        self.preemptions.is_sweeping || self.preemptions.sweep_at().is_some_and(|at| at <= now)
    }

    /// Begins a sweep if one is due. First withdraws the notices that are no longer needed, one job for each
    /// call.
    pub(super) fn begin_sweep(&mut self, inputs: Inputs<'_>) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        // The victims of a job that is served could end before the next sweep.
        self.preemptions.unclaimed.retain(|job, _| victims_for(state, job).next().is_some());
        if let Some((job, _)) = self.preemptions.unclaimed.iter().find(|(_, at)| at.0 == 0) {
            return Some(super::notices::cancel(job));
        }
        let searches = state.settings().scheduling.preemption != Preemption::Off
            || self.backlog.broken_gangs().len() > 1;
        self.preemptions.is_enabled = searches || !state.indexes().revoked().is_empty();
        if self.preemptions.sweep_at().is_none_or(|at| at > now) {
            return None;
        }
        if let Some(withdrawal) = self.review_notices(inputs) {
            return Some(withdrawal);
        }
        let own = &mut self.preemptions;
        let backlog = &self.backlog;
        own.reported.retain(|job, _| backlog.of_job(job).next().is_some());
        // Notices are reviewed several times before they take effect.
        let spacing_ms = (backlog.waiting_count as u64 / 2)
            .min(SECOND_MS.max(state.settings().scheduling.preemption_grace_ms / 4))
            .max(SWEEP_SPACING_MS);
        own.is_due = !own.unclaimed.is_empty();
        own.next_sweep = now.after(spacing_ms);
        own.is_sweeping |= searches;
        own.holders = None;
        own.has_question = true;

        let is_blocked =
            |ticket: &Ticket| backlog.get(*ticket).is_some_and(|demand| demand.status == Status::Blocked);
        let gangs: Vec<_> =
            backlog.broken_gangs().iter().copied().filter(|ticket| searches && is_blocked(ticket)).collect();
        gangs.into_iter().for_each(|ticket| self.wake(state, ticket));
        None
    }

    /// The blocked demand that searches for victims now.
    pub(super) fn askers(&mut self, inputs: Inputs<'_>) -> Vec<Ticket> {
        let Inputs { state, now, .. } = inputs;
        let Self { preemptions, backlog, .. } = self;
        preemptions.holders = None;

        let blocked = backlog.iter().filter(|demand| demand.status == Status::Blocked);
        let promising = blocked.filter(|demand| preemptions.may_search(state, &backlog.tree, demand, now));
        let mut askers: Vec<_> = promising.map(Demand::ticket).collect();
        askers.retain(|ticket| self.may_revoke(inputs, *ticket));
        askers
    }

    /// Whether a demand may take slots from others now. If it may later, a timer is set.
    fn may_revoke(&mut self, Inputs { state, blocklist, now }: Inputs<'_>, ticket: Ticket) -> bool {
        let Some(demand) = self.backlog.get(ticket) else { return false };
        let Some(job) = state.jobs().get(&demand.job) else { return false };
        let is_delayed =
            demand.absent_until.is_some() || self.restarts.delayed_until(demand, job, now).is_some();
        // Notices name only the job, so one demand of it has some at a time.
        let has_other_notices = victims_for(state, &demand.job).next().is_some()
            && !self.claim_of(ticket).is_some_and(Claim::has_victims);
        if is_delayed || has_other_notices {
            return false;
        }

        // A retry's wish for another machine is no reason to end the work of others.
        let batch = job.batch.as_ref().filter(|_| blocklist.by(&demand.job).is_some());
        // The wish lasts until the state has dropped it.
        let preference_ends =
            batch.and_then(|batch| batch.prefers_others_until()).map(|at| at.max(now.after(SECOND_MS)));
        let later = self.restarts.preempts_again_at(demand, job, now).or(preference_ends);
        if let Some(at) = later {
            self.timers.set(ticket, at);
        }
        later.is_none()
    }

    /// A demand was searched for. `throttled` is what the search has found, if that was too much for now.
    pub(super) fn pause_searches(&mut self, ticket: Ticket, now: LogicalTime, throttled: Option<&Found>) {
        let pause_ms = SECOND_MS.max(PAUSE_PER_DEMAND_MS * self.backlog.waiting_count as u64);
        self.preemptions.is_due |= throttled.is_some();

        let progress = self.backlog.progress(ticket);
        progress.victims_needed = throttled.map_or(0, |found| found.victims.len());
        progress.searches_at = now.after(pause_ms);
    }

    /// During a sweep: the revocation that lets a blocked demand fit, if the rules allow one.
    pub(super) fn revoke_for(
        &mut self,
        inputs: Inputs<'_>,
        demand: &Demand,
        looks: &mut u32,
    ) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        let ticket = demand.ticket();
        let job = state.jobs().get(&demand.job)?;
        let settings = &state.settings().scheduling;
        if !self.preemptions.is_sweeping || !self.may_revoke(inputs, ticket) {
            return None;
        }
        if let Some(found) = self.gangs_to_dissolve(inputs, demand, job) {
            let grace_ms = settings.preemption_grace_ms.min(BROKEN_GANG_MS);
            return Some(self.revoke(state, demand, found, RevocationCause::GangIncomplete, grace_ms));
        }

        let proposed = self.preemptions.proposed.remove(&ticket)?;
        if settings.preemption != Preemption::On {
            let victims = proposed.victims;
            let before = self.preemptions.reported.insert(demand.job.clone(), victims.clone());
            let is_new = settings.preemption == Preemption::Observe && before.as_ref() != Some(&victims);
            return is_new.then(|| Decision::WouldPreempt(demand.job.clone(), victims));
        }

        // Slots may have ended or got notice since the copy was taken. Only if the proposed victims do not
        // suffice any more are others searched.
        *looks = looks.saturating_sub(SEARCH_LOOKS);
        let allowed = self.preemptions.allowed(state, now);
        let future = self.after_claims(inputs, ticket);
        let among = Among::Proposed(&proposed.victims);
        let found = self
            .search_among(inputs, (demand, job), (future, among), allowed, settings.reclaim)
            .or_else(|| self.search_victims(inputs, demand, job, allowed, settings.reclaim))?;
        if allowed.is_some_and(|allowed| found.victims.len() > allowed) {
            self.pause_searches(ticket, now, Some(&found));
            return None;
        }
        self.preemptions.window.1 += found.victims.len();
        Some(self.revoke(state, demand, found, RevocationCause::Preempted, settings.preemption_grace_ms))
    }

    fn revoke(
        &mut self,
        state: &State,
        demand: &Demand,
        found: Found,
        cause: RevocationCause,
        grace_ms: u64,
    ) -> Decision {
        let Found { victims: allocations, slots, mut near } = found;
        let for_job = demand.job.clone();
        // Victims elsewhere free quota, and their ends must wake the claim too.
        near.extend(super::notices::hosts_of(
            state,
            victims_for(state, &for_job).chain(allocations.iter().copied()),
        ));
        self.add_claim(
            state,
            Claim::new(demand.ticket(), Basis::Victims { is_restored: false }, slots, near),
        );
        self.preemptions.unclaimed.remove(&for_job);
        self.backlog.progress(demand.ticket()).searches_at = state.now().after(1);
        Decision::Commands(for_job.clone(), vec![Command::Revoke { allocations, for_job, cause, grace_ms }])
    }

    /// The victims that the policy would take for a demand, and the slots that it then gets.
    pub(super) fn search_victims(
        &self,
        inputs: Inputs<'_>,
        demand: &Demand,
        job: &Job,
        allowed: Option<usize>,
        reclaim: Reclaim,
    ) -> Option<Found> {
        let future = self.after_claims(inputs, demand.ticket());
        self.search_among(inputs, (demand, job), (future, Among::AllBut(&[])), allowed, reclaim)
    }

    /// In `future`, the claims of other demand are served.
    pub(super) fn search_among(
        &self,
        inputs: Inputs<'_>,
        (demand, job): (&Demand, &Job),
        (future, among): (Forecast, Among<'_>),
        allowed: Option<usize>,
        reclaim: Reclaim,
    ) -> Option<Found> {
        let state = inputs.state;
        let no_quota = Queue::default();
        let workers = self.claimed_workers(demand.ticket());
        let mut search =
            Search::new(self.placer(inputs, &no_quota, &workers), &self.backlog.tree, job, future, reclaim);

        let holders = match among {
            Among::AllBut(taken) => {
                search.taken.extend(taken);
                let known = self.preemptions.holders.as_ref();
                known.map_or_else(|| Cow::Owned(victims::holders(state)), Cow::Borrowed)
            }
            Among::Proposed(slots) => {
                search.proposed = Some(slots.iter().copied().collect());
                Cow::Owned(victims::holders_of(state, slots))
            }
        };

        let parts = demand.parts(state, job, limits::SLOTS_PER_TASK_MANAGER_MAX);
        let victims_max = allowed.unwrap_or(state.settings().scheduling.preemption_slots_max as usize);
        search.preempt(&holders, &parts, demand.is_elastic().then_some(victims_max))
    }

    /// For a gang below its minimum: the slots of other such gangs that complete it. Those are behind it, or
    /// can not be completed.
    fn gangs_to_dissolve(&mut self, inputs: Inputs<'_>, demand: &Demand, job: &Job) -> Option<Found> {
        let Inputs { state, now, .. } = inputs;
        // A gang that is giving way takes nothing, or two gangs could dissolve each other.
        let has_notice = |id| state.allocations().get(&id).is_some_and(|slot| slot.revocation.is_some());
        if !demand.is_broken_gang() || gang_slots(job).any(has_notice) {
            return None;
        }
        let mut gangs = Vec::new();
        for ticket in self.backlog.broken_gangs().clone() {
            let other = self.backlog.get(ticket).filter(|other| other.job != demand.job).cloned();
            // A gang with victims of its own is about to be complete.
            let Some(other) = other.filter(|_| !self.claim_of(ticket).is_some_and(Claim::has_victims)) else {
                continue;
            };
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
        let future = self.after_claims(inputs, demand.ticket());
        let search =
            Search::new(self.placer(inputs, &no_quota, &[]), &self.backlog.tree, job, future, Reclaim::Any);
        search.dissolve(gangs.into_iter().map(|(_, slots)| slots).collect(), &demand.parts(state, job, 0))
    }
}
