//! The rules of fair sharing (`chaos/methods.md`), checked on the commands of a log.
//!
//! The checker replays each round on a copy of the state, so it needs nothing from the scheduler. The
//! scheduler's tests and the simulation both use it. Reservations, claims, waiting requests and the blocklist
//! are not in the log, so the rules skip the decisions that those could explain, for as long as they may last.
//! `seen` counts the judged and the skipped cases.

mod claims;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotkeeper_state::capacity::Availability;
use slotkeeper_state::quota::LimitKind;
use slotkeeper_state::*;
use slotkeeper_state::{Command, Round, Step};

use self::claims::Claims;

/// More than a first failed start keeps a TaskManager on the leader's blocklist. Each further one doubles it.
const BLOCKLIST_MS: u64 = 2_000;

/// A situation in which a rule could have been broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Case {
    /// Q1: a grant filled a queue to its maximum.
    AtMaximum,
    /// D1: a sibling queue could have used a granted slot.
    ContestedGrant,
    /// B1: a grant filled a queue to its borrowing limit.
    AtBorrowingLimit,
    /// B1, B2: a grant took the last that other queues lend.
    AtLendingLimit,
    /// B3: a queue took slots from another.
    Reclaim,
    /// A job took slots from a lower priority in its queue.
    PriorityPreemption,
    /// P2: each victim of a preemption was shown to be needed.
    NeededVictims,
    /// P1, P3: a preemption followed another, with no change from outside between them.
    FurtherPreemption,
    /// G1: a gang of several requirements was granted.
    GangGranted,
    /// G1: a gang of several slots was preempted.
    GangPreempted,
    /// G2: an incomplete gang gave its slots to another.
    GangDissolved,
    /// D1: as `ContestedGrant`, for a job of which a process has exited.
    ContestedGrantAfterExit,
    /// B3: as `Reclaim`, from a queue with such a job.
    ReclaimAfterExit,
    /// P2: as `NeededVictims`, while such a job lacks slots.
    NeededVictimsAfterExit,
    /// P1, P3: as `FurtherPreemption`, after a batch has changed in between.
    FurtherPreemptionOfBatch,
    /// D1 did not judge a contested grant.
    SkippedGrant,
    /// P2 did not judge a preemption, because of a claim, a request or the blocklist.
    SkippedVictims,
}

#[derive(Default)]
pub struct Rules {
    pub seen: BTreeMap<Case, u64>,
    claims: Claims,
    failed_starts: BTreeMap<(TaskManagerId, JobId), u32>,
    blocklist_until: LogicalTime,
    /// Since the last change from outside: the slots taken for each job since it last got one, and each preemption with what all jobs held then.
    taken: BTreeSet<(JobId, TaskManagerId, u32)>,
    preemptions: BTreeSet<(JobId, Vec<(u64, usize)>)>,
    has_batch_changed: bool,
}

impl Rules {
    /// The job may have demand that the state does not show.
    pub fn note_request(&mut self, job: &JobId) {
        self.claims.note_request(job);
        self.note_outside_change();
    }

    fn note_outside_change(&mut self) {
        self.taken.clear();
        self.preemptions.clear();
        self.has_batch_changed = false;
    }

    /// Checks a round that is applied to `state`.
    pub fn check(&mut self, state: &State, decided: &Round) {
        let mut state = state.clone();
        let mut round = state.begin_round(decided.session, decided.at);
        self.claims.follow(&state, &[], &state);
        for (index, whole) in decided.steps.iter().enumerate() {
            for step in slot_by_slot(&state, whole) {
                let (before, known) = (state.clone(), round.events().len());
                let outcome = state.apply_step(&mut round, &step);
                let events = &round.events()[known..];
                self.check_step(&before, Some(&step.command), events, &state);
                self.follow(&before, [(&step, &outcome)], events, &state);
            }
            if let Command::Fulfil(Fulfil { job: id, requirement, .. }) = &whole.command {
                let next = decided.steps.get(index + 1).map(|next| &next.command);
                let goes_on = matches!(next, Some(Command::Fulfil(next)) if next.job == *id);
                let job = job_of(&state, id);
                if job.requirements[requirement].requirement.min > 0 && !is_whole(job) {
                    assert!(goes_on, "G1: {id} was granted a part of its minimums: {job:?}");
                    self.saw(Case::GangGranted);
                }
            }
        }
    }

    fn saw(&mut self, case: Case) {
        *self.seen.entry(case).or_default() += 1;
    }

    /// Takes in steps with their outcomes and events, without checking them.
    pub fn follow<'a>(
        &mut self,
        before: &State,
        steps: impl IntoIterator<Item = (&'a Step, &'a Outcome)>,
        events: &[Event],
        after: &State,
    ) {
        for (step, outcome) in steps {
            let is_undecided =
                matches!(*outcome.result, Err(Rejection::StaleSession | Rejection::StaleDecision(_)));
            match (!is_undecided && !outcome.replayed).then_some(&step.command) {
                Some(Command::Allocate(answer)) => self.claims.note_answer(&answer.job),
                Some(Command::Revoke { for_job, .. }) => self.claims.note_preemption(for_job, after.now()),
                _ => {}
            }
        }
        self.claims.follow(before, events, after);
        self.follow_changes(events, after.now());
    }

    /// Forgets the preemptions so far at each event that they did not cause and that changes demand or supply.
    fn follow_changes(&mut self, events: &[Event], now: LogicalTime) {
        for event in events {
            match event {
                // Kept work may end long after the change that moved it.
                Event::AllocationEnded { reason: EndReason::Revoked(notice), .. }
                    if notice.cause == RevocationCause::Moved =>
                {
                    self.note_outside_change()
                }
                Event::AllocationGranted { job, .. }
                | Event::AllocationEnded { reason: EndReason::Revoked(_), job, .. } => {
                    self.taken.retain(|(asker, ..)| asker != job)
                }
                Event::AllocationEnded { reason, task_manager, job, .. }
                    if reason.speaks_against_the_place() =>
                {
                    let earlier = self.failed_starts.entry((task_manager.clone(), job.clone())).or_default();
                    self.blocklist_until = self.blocklist_until.max(now.after(BLOCKLIST_MS << *earlier));
                    *earlier = (*earlier + 1).min(8);
                    self.note_outside_change();
                }
                Event::BatchChanged { .. } => self.has_batch_changed |= !self.preemptions.is_empty(),
                // A new leader has lost the waiting requests.
                Event::SessionBegan { .. } if !self.claims.has_any_request() => {}
                Event::AllocationEnded { reason: EndReason::GangStopped(_), .. }
                | Event::AllocationActive { .. }
                | Event::AllocationRevoking { .. }
                | Event::Election(_)
                | Event::Token(_)
                | Event::JobForgotten { .. }
                | Event::KeptCordonChanged { .. }
                | Event::NodeIdMinted { .. } => {}
                _ => self.note_outside_change(),
            }
        }
    }

    fn check_step(&mut self, before: &State, command: Option<&Command>, events: &[Event], after: &State) {
        if let Some(Event::AllocationGranted { job, .. }) = events.first() {
            self.check_limits(before, job_of(after, job), after);
        }
        match command {
            Some(Command::Fulfil(fulfil)) => {
                self.claims.note_decision(before, &fulfil.job);
                self.check_order(before, fulfil)
            }
            Some(Command::Revoke { allocations, for_job, cause, .. }) => {
                self.claims.note_decision(before, for_job);
                self.check_revocation(before, for_job, allocations, *cause)
            }
            _ => {}
        }
    }

    /// Q1, B1 and B2, after a grant to `job`.
    fn check_limits(&mut self, before: &State, job: &Job, after: &State) {
        for (name, queue) in after.queue_path(&job.queue) {
            for (resource, maximum) in queue.maximum.iter() {
                let used = used(after, name, &resource);
                assert!(used <= maximum, "Q1: {name} uses {used} {resource}, above {maximum}");
                (used == maximum).then(|| self.saw(Case::AtMaximum));
            }
            for (resource, limit) in queue.policy.borrowing_limit.iter() {
                let guaranteed = queue.policy.guaranteed.get(&resource).unwrap_or(0);
                let borrowed = used(after, name, &resource).saturating_sub(guaranteed);
                assert!(borrowed <= limit, "B1: {name} borrows {borrowed} {resource}, above {limit}");
                (borrowed == limit).then(|| self.saw(Case::AtBorrowingLimit));
            }
        }
        let lent = after.queues().values().flat_map(|queue| queue.policy.lending_limit.iter());
        for resource in lent.map(|(resource, _)| resource).collect::<BTreeSet<_>>() {
            let cost = used(after, &job.queue, &resource) - used(before, &job.queue, &resource);
            let free = u64::try_from(before.indexes().capacity().free().get(&resource)).unwrap();
            let (earlier, later) = (withheld(before, None, &resource), withheld(after, None, &resource));
            assert!(
                later.saturating_sub(free.saturating_sub(cost)) <= earlier.saturating_sub(free),
                "B1: {} took {cost} of {free} free {resource}, although queues keep {later}",
                job.queue
            );
            (later > 0 && later + cost == free).then(|| self.saw(Case::AtLendingLimit));
        }
        for other in after.jobs().values().filter(|other| other.is_running()) {
            for limit in after.headrooms(other).iter().filter(|limit| limit.kind == LimitKind::Lending) {
                let kept = unused_kept(after, &other.queue, &limit.resource);
                assert!(limit.left >= kept, "B2: {} keeps {kept}, but {limit}", other.queue);
            }
        }
    }

    /// D1: no sibling leaf that is ahead could have used the slot.
    fn check_order(&mut self, state: &State, fulfil: &Fulfil) {
        let job = job_of(state, &fulfil.job);
        let (queue, line) = (&state.queues()[&job.queue], &job.requirements[&fulfil.requirement]);
        if line.requirement.min > 0 && !is_whole(job) && job.requirements.len() > 1 {
            return;
        }
        let worker = &fulfil.placements[0].task_manager;
        for pending in state.indexes().pending() {
            let rival = job_of(state, &pending.job);
            let (other, wanted) =
                (&state.queues()[&rival.queue], &rival.requirements[&pending.requirement].requirement);
            let competes = rival.queue != job.queue
                && other.policy.parent == queue.policy.parent
                && (wanted.min == 0 || (is_whole(rival) && !is_giving_way(state, rival)))
                && wanted.rules.constraints.is_empty()
                && !has_devices(wanted)
                && room_on(state, worker, wanted) > 0
                && room(state, rival, wanted) > 0;
            if !competes {
                continue;
            }
            // Work with a time limit or an estimate may pass a reservation.
            let may_backfill = (job.batch.is_some() && has_blocked_demand(state))
                || line.requirement.work.as_ref().is_some_and(|work| work.max_duration_ms.is_some());
            let is_bound_alike = wanted.profile == line.requirement.profile
                && !may_backfill
                && job.priority <= rival.priority
                && other.ceilings().next().is_none()
                && queue.policy.lending_limit.is_empty();
            let is_explained = self.claims.may_claim(state, &fulfil.job)
                || self.claims.may_be_delayed(state, &pending.job)
                || state.now() < self.blocklist_until
                || avoids_machines(state, &pending.job)
                || (!is_bound_alike && self.may_be_reserved_against(state, rival));
            if is_explained {
                self.saw(Case::SkippedGrant);
                continue;
            }
            let (own, others) = (rank(state, &job.queue), rank(state, &rival.queue));
            assert!(own <= others, "D1: {} at {own:?} went before {} at {others:?}", job.queue, rival.queue);
            self.saw(Case::ContestedGrant);
            self.claims.has_exited(&fulfil.job).then(|| self.saw(Case::ContestedGrantAfterExit));
        }
    }

    fn may_be_reserved_against(&self, state: &State, job: &Job) -> bool {
        let delay_ms = state.settings().scheduling.reservation_delay_ms;
        let is_due = |other: &PendingRequirement| {
            other.priority.0 > job.priority || other.pending_since.after(delay_ms) <= state.now()
        };
        // In a crash loop, such a gang has no claim, and yet reserves the slots that it lacks.
        let is_broken_gang_in_backoff =
            |(id, other): (&JobId, &Arc<Job>)| is_broken(other) && self.claims.may_be_delayed(state, id);
        self.claims.has_any_request()
            || state.jobs().keys().any(|id| self.claims.may_claim(state, id))
            || state.jobs().iter().any(is_broken_gang_in_backoff)
            || state.indexes().pending().iter().any(is_due)
    }

    fn check_revocation(
        &mut self,
        state: &State,
        id: &JobId,
        victims: &[AllocationId],
        cause: RevocationCause,
    ) {
        let stays = |slot: &&AllocationId| !victims.contains(slot) && !is_ending(slot_of(state, **slot));
        let mut units: BTreeMap<(&JobId, Option<AllocationId>), Vec<AllocationId>> = BTreeMap::new();
        for victim in victims {
            let slot = slot_of(state, *victim);
            assert!(slot.revocation.is_none(), "P1: {victim} has notice already");
            assert_ne!(slot.job, *id, "a job is its own victim");
            let job = job_of(state, &slot.job);
            let line = slot.requirement.as_ref().map(|name| &job.requirements[name]);
            let line = line.filter(|line| line.requirement.min > 0);
            let goes_whole = line.is_some() && !gang(job).any(|member| stays(&member));
            let keeps_minimum = line.is_none_or(|line| {
                line.granted.iter().filter(stays).count() >= line.requirement.min as usize
            });
            assert!(goes_whole || keeps_minimum, "G1: {} keeps a part of its minimums", slot.job);
            units.entry((&slot.job, (!goes_whole).then_some(*victim))).or_default().push(*victim);
            if cause == RevocationCause::GangIncomplete {
                let both_are_broken = is_broken(job) && is_broken(job_of(state, id));
                assert!(
                    gang(job_of(state, id)).all(|member| slot_of(state, *member).revocation.is_none()),
                    "G2: {id} is giving way itself"
                );
                assert!(goes_whole && both_are_broken, "G2: {} was dissolved for {id}", slot.job);
            }
        }
        if cause == RevocationCause::GangIncomplete {
            self.saw(Case::GangDissolved);
        } else {
            units.values().any(|unit| unit.len() > 1).then(|| self.saw(Case::GangPreempted));
            self.check_right_to_preempt(state, job_of(state, id), victims);
            self.check_progress(state, id, victims);
        }
        self.check_need(state, id, &units.into_values().collect::<Vec<_>>());
    }

    /// B3, and the rules on priorities.
    fn check_right_to_preempt(&mut self, state: &State, asker: &Job, victims: &[AllocationId]) {
        assert_eq!(state.settings().scheduling.preemption, Preemption::On);
        let apart = |from: &QueueName, to: &QueueName| {
            let path = state.queue_path(from).take_while(|(name, _)| !state.is_within_queue(to, name));
            path.collect::<Vec<_>>()
        };
        for job in victims.iter().map(|victim| job_of(state, &slot_of(state, *victim).job)) {
            if job.queue == asker.queue {
                assert!(job.priority < asker.priority, "a victim in the asker's queue has no lower priority");
                self.saw(Case::PriorityPreemption);
                continue;
            }
            let takes_any = state.settings().scheduling.reclaim == slotkeeper_state::Reclaim::Any;
            assert!(takes_any || job.priority <= asker.priority, "a victim has a higher priority");
            for (name, queue) in apart(&job.queue, &asker.queue) {
                // The last victim, or gang, may be only partly borrowed.
                let borrows_before = |last: &AllocationId| {
                    let owner = job_of(state, &slot_of(state, *last).job);
                    let is_gang = gang(owner)
                        .all(|member| victims.contains(member) || is_ending(slot_of(state, *member)));
                    let earlier: Vec<_> = victims
                        .iter()
                        .copied()
                        .filter(|id| id != last && !(is_gang && gang(owner).any(|member| member == id)))
                        .collect();
                    queue.policy.guaranteed.iter().any(|(resource, guaranteed)| {
                        used_after_notices(state, name, &resource, &earlier)
                            + self.claimed(state, name, &resource)
                            > guaranteed
                    })
                };
                assert!(
                    queue.policy.guaranteed.is_empty() || victims.iter().any(borrows_before),
                    "B3: {name} loses slots within its guarantee"
                );
            }
            let is_guaranteed = |(name, _): &(&QueueName, &Queue)| {
                let within = state.queues().iter().filter(|(other, _)| state.is_within_queue(other, name));
                within.into_iter().any(|(_, queue)| !queue.policy.guaranteed.is_empty())
            };
            let path = apart(&asker.queue, &job.queue);
            assert!(path.iter().any(is_guaranteed), "B3: {} reclaims without a guarantee", asker.queue);
            self.saw(Case::Reclaim);
            let has_exited =
                |(id, other): (&JobId, &Arc<Job>)| other.queue == job.queue && self.claims.has_exited(id);
            state.jobs().iter().any(has_exited).then(|| self.saw(Case::ReclaimAfterExit));
        }
    }

    /// What the restarting jobs of a queue may have claimed. It counts as used, because no other job gets it.
    fn claimed(&self, state: &State, name: &QueueName, resource: &Resource) -> u64 {
        let mut sum = 0;
        for (id, job) in state.jobs().iter().filter(|(_, job)| state.is_within_queue(&job.queue, name)) {
            for line in job.requirements.values() {
                let each = line.requirement.profile.clone().unwrap_or_default().amount(resource);
                sum += u64::from(self.claims.kept_slots(state, id, line)) * each;
            }
        }
        sum
    }

    /// P1 and P3. A preemption that recurs with the same holdings would recur for ever.
    fn check_progress(&mut self, state: &State, id: &JobId, victims: &[AllocationId]) {
        (!self.preemptions.is_empty()).then(|| self.saw(Case::FurtherPreemption));
        self.has_batch_changed.then(|| self.saw(Case::FurtherPreemptionOfBatch));
        let noticed =
            |job: &Job| job.allocations.iter().filter(|id| slot_of(state, **id).revocation.is_some()).count();
        let holdings = state.jobs().values().map(|job| (job.usage.slots, noticed(job))).collect();
        assert!(self.preemptions.insert((id.clone(), holdings)), "P3: {id} preempts in a cycle");
        for slot in victims.iter().map(|victim| slot_of(state, *victim)) {
            let is_first = self.taken.insert((id.clone(), slot.task_manager.clone(), slot.slot_index));
            assert!(is_first, "P1: {}/{} is taken twice for {id}", slot.task_manager, slot.slot_index);
        }
    }

    /// P2: without any one victim, or gang of victims, the asker would get less.
    fn check_need(&mut self, state: &State, id: &JobId, units: &[Vec<AllocationId>]) {
        let job = job_of(state, id);
        let Some(wanted) = only_kind(job) else { return };
        let others = || state.jobs().iter().filter(|(other, _)| *other != id);
        // An earlier asker claims free room along with that of its victims.
        let has_free_room = room(state, job, wanted) > 0;
        let takes_room = |other| {
            self.claims.may_keep_free_room(state, other)
                || (has_free_room && self.claims.may_claim(state, other))
        };
        let is_explained = self.claims.has_request(id)
            || state.now() < self.blocklist_until
            || avoids_machines(state, id)
            || others().any(|(other, _)| takes_room(other));
        if is_explained {
            return self.saw(Case::SkippedVictims);
        }
        let earlier = state.indexes().revoked().iter().filter(|(asker, _)| asker == id);
        let earlier: Vec<_> = earlier.map(|(_, victim)| *victim).collect();
        let gain = |spared: Option<usize>| {
            let ending = units.iter().enumerate().filter(|(index, _)| Some(*index) != spared);
            let state = without(state, ending.flat_map(|(_, unit)| unit).chain(&earlier));
            room(&state, job_of(&state, id), wanted).min(job.pending())
        };
        let with_all = gain(None);
        // It may also need what the victims of an earlier asker leave over.
        let least: u64 = job.requirements.values().map(|line| u64::from(line.below_minimum())).sum();
        if with_all < least.max(1) && state.indexes().revoked().iter().any(|(asker, _)| asker != id) {
            return self.saw(Case::SkippedVictims);
        }
        for spared in 0..units.len() {
            assert!(
                gain(Some(spared)) < with_all,
                "P2: {id} gets {with_all} also without unit {spared} of {units:?}; its limits are {:?}",
                state.headrooms(job)
            );
        }
        self.saw(Case::NeededVictims);
        let is_restarted =
            |(other, job): (&JobId, &Arc<Job>)| self.claims.has_exited(other) && job.pending() > 0;
        others().any(is_restarted).then(|| self.saw(Case::NeededVictimsAfterExit));
    }
}

/// G2: two incomplete gangs of which each needs the slots of the other.
pub fn deadlocked_gangs(state: &State) -> Option<(&JobId, &JobId)> {
    let needs = |id: &JobId, other: &Job| {
        let job = job_of(state, id);
        let lacks: u64 = job.requirements.values().map(|line| u64::from(line.below_minimum())).sum();
        only_kind(job).is_some_and(|wanted| {
            room(state, job, wanted) < lacks && room(&without(state, gang(other)), job, wanted) >= lacks
        })
    };
    let broken: Vec<_> = state.jobs().iter().filter(|(_, job)| is_broken(job)).collect();
    let mut pairs = broken.iter().flat_map(|left| broken.iter().map(move |right| (left, right)));
    let found =
        pairs.find(|(left, right)| left.0 < right.0 && needs(left.0, right.1) && needs(right.0, left.1));
    found.map(|(left, right)| (left.0, right.0))
}

/// What a queue does not lend and does not use.
pub fn unused_kept(state: &State, name: &QueueName, resource: &Resource) -> u64 {
    let policy = &state.queues()[name].policy;
    let Some(lent) = policy.lending_limit.get(resource) else { return 0 };
    policy.guaranteed.get(resource).unwrap_or(0).saturating_sub(lent + used(state, name, resource))
}

/// A grant above the minimum is judged slot by slot.
fn slot_by_slot(state: &State, step: &Step) -> Vec<Step> {
    match &step.command {
        Command::Fulfil(fulfil)
            if job_of(state, &fulfil.job).requirements[&fulfil.requirement].below_minimum() == 0 =>
        {
            let single =
                |placement: &Placement| Fulfil { placements: vec![placement.clone()], ..fulfil.clone() };
            let commands = fulfil.placements.iter().map(single).map(Command::Fulfil);
            commands.map(|command| Step::new(None, command)).collect()
        }
        _ => vec![step.clone()],
    }
}

fn job_of<'a>(state: &'a State, id: &JobId) -> &'a Job {
    state.jobs().get(id).unwrap()
}

fn slot_of(state: &State, id: AllocationId) -> &Allocation {
    state.allocations().get(&id).unwrap()
}

/// Whether the slot has notice, or waits for its work to stop.
fn is_ending(slot: &Allocation) -> bool {
    slot.revocation.is_some() || slot.lingering.as_ref().is_some_and(|lingering| lingering.stopping.is_some())
}

fn gang(job: &Job) -> impl Iterator<Item = &AllocationId> {
    job.requirements.values().filter(|line| line.requirement.min > 0).flat_map(|line| line.granted.iter())
}

fn is_whole(job: &Job) -> bool {
    job.requirements.values().all(|line| line.below_minimum() == 0)
}

/// Whether the whole gang has notice, and so does not grow.
fn is_giving_way(state: &State, job: &Job) -> bool {
    let members = || gang(job).map(|id| slot_of(state, *id));
    members().all(is_ending) && members().any(|slot| slot.revocation.is_some())
}

fn is_broken(job: &Job) -> bool {
    !is_whole(job) && gang(job).next().is_some()
}

/// A requirement that stands for all slots that the job lacks, if they are alike and have no constraint.
fn only_kind(job: &Job) -> Option<&Requirement> {
    let short = || job.requirements.values().filter(|line| line.pending() > 0).map(|line| &line.requirement);
    let first = short().next()?;
    let are_alike = short().all(|line| line.profile == first.profile && launcher(line) == launcher(first));
    let are_unconstrained = short().all(|line| line.rules.constraints.is_empty() && !has_devices(line));
    (are_alike && are_unconstrained).then_some(first)
}

fn launcher(line: &Requirement) -> Option<&Name> {
    Some(&line.work.as_ref()?.launch.as_ref()?.launcher)
}

fn has_devices(line: &slotkeeper_state::Requirement) -> bool {
    line.work.as_ref().is_some_and(|work| !work.devices.is_empty())
}

/// The sum over the allocations in a queue's subtree.
fn used(state: &State, name: &QueueName, resource: &Resource) -> u64 {
    let within = state
        .allocations()
        .values()
        .filter(|slot| state.is_within_queue(&job_of(state, &slot.job).queue, name));
    within.map(|slot| slot.profile.amount(resource)).sum()
}

/// A queue's use once `victims` have ended, and every slot with notice has gone to its asker.
fn used_after_notices(state: &State, name: &QueueName, resource: &Resource, victims: &[AllocationId]) -> u64 {
    let staying = state.allocations().iter().filter(|(id, _)| !victims.contains(id)).map(|(_, slot)| slot);
    let within = staying.filter(|slot| {
        let owner = slot.revocation.as_ref().map_or(&slot.job, |notice| &notice.for_job);
        state.is_within_queue(&job_of(state, owner).queue, name)
    });
    within.map(|slot| slot.profile.amount(resource)).sum()
}

/// What the subtree of a queue keeps free for itself; `None` is the root.
fn withheld(state: &State, name: Option<&QueueName>, resource: &Resource) -> u64 {
    let children = state.queues().iter().filter(|(_, queue)| queue.policy.parent.as_ref() == name);
    let below: u64 = children.map(|(child, _)| withheld(state, Some(child), resource)).sum();
    below.max(name.map_or(0, |name| unused_kept(state, name, resource)))
}

/// The largest share of slots, cores, memory or GPUs that a leaf's past use stands for, in parts of 2^32.
fn past_share(state: &State, name: &QueueName) -> f64 {
    let (half_life_ms, past) = (state.usage_half_life_ms(), state.past_use_in(name));
    let mut totals = [0.0; 4];
    for (resource, total) in state.indexes().capacity().offered().iter() {
        match resource {
            Resource::Slots => totals[0] += total as f64,
            Resource::Plain(index) => totals[1 + index.min(1)] += total as f64,
            Resource::Extended(name) if name.as_str() == "gpu" => totals[3] += 1e3 * total as f64,
            Resource::Extended(name) if name.as_str() == "gpu.millidevices" => totals[3] += total as f64,
            Resource::Extended(_) => {}
        }
    }
    let offered = (0..4).filter(|place| half_life_ms > 0 && totals[*place] > 0.0);
    let shares = offered.map(|place| past.0[place] as f64 * 2_f64.ln() / half_life_ms as f64 / totals[place]);
    shares.fold(0.0, f64::max).min(1.0) * 2_f64.powi(32)
}

/// A leaf's place among its siblings: below its guarantee first, then by weighted dominant share and past use.
fn rank(state: &State, name: &QueueName) -> (bool, u128) {
    let queue = &state.queues()[name];
    // Exact for the small amounts of the tests, and coarser than the scheduler's floats.
    let ratio = |resource: &Resource, whole: u128| (u128::from(queue.used.amount(resource)) << 32) / whole;
    let guaranteed = queue.policy.guaranteed.iter().filter(|(_, amount)| *amount > 0);
    match guaranteed.map(|(resource, amount)| ratio(&resource, amount.into())).max() {
        Some(ratio) if ratio < 1 << 32 => (false, ratio),
        _ => {
            let (offered, weight) = (state.indexes().capacity().offered(), u128::from(queue.policy.weight));
            let present = offered.iter().map(|(resource, total)| ratio(&resource, total)).max().unwrap_or(0);
            (true, (present + past_share(state, name) as u128) / weight)
        }
    }
}

/// Whether some requirement may lack the room for its next grant, and so reserve.
fn has_blocked_demand(state: &State) -> bool {
    state.indexes().pending().iter().map(|pending| job_of(state, &pending.job)).any(|job| {
        let least: u64 = job.requirements.values().map(|line| u64::from(line.below_minimum())).sum();
        only_kind(job).is_none_or(|wanted| room(state, job, wanted) < least.max(1))
    })
}

/// How many slots of `wanted` the fleet and the job's queues have room for.
fn room(state: &State, job: &Job, wanted: &Requirement) -> u64 {
    let each = wanted.profile.clone().unwrap_or_default();
    let quota = state
        .headrooms(job)
        .into_iter()
        .filter_map(|limit| limit.left.checked_div(each.amount(&limit.resource)));
    quota.fold(state.task_managers().keys().map(|id| room_on(state, id, wanted)).sum(), u64::min)
}

/// How many slots of `wanted` one TaskManager has room for. None fit if it lacks their launcher.
fn room_on(state: &State, id: &TaskManagerId, wanted: &Requirement) -> u64 {
    let capabilities = state.task_managers().get(id).unwrap().status.capabilities.as_ref();
    let has_launcher =
        launcher(wanted).is_none_or(|name| capabilities.is_some_and(|own| own.launchers.contains(name)));
    match state.indexes().capacity().seat(id) {
        Some(seat) if has_launcher && seat.standing == Availability::Active => {
            seat.shape.slots_possible(wanted.profile.as_ref()).into()
        }
        _ => 0,
    }
}

/// The rules count the room of all machines.
fn avoids_machines(state: &State, id: &JobId) -> bool {
    job_of(state, id).batch.as_ref().is_some_and(|batch| batch.avoided().next().is_some())
}

/// `state` after these allocations have ended.
fn without<'a>(state: &State, ending: impl Iterator<Item = &'a AllocationId>) -> State {
    // A released task keeps its slot until its agent has stopped it.
    let end = |slot: &AllocationId| {
        let Allocation { job, task_manager: id, .. } = slot_of(state, *slot).clone();
        let epoch = state.task_managers().get(&id).unwrap().epoch;
        [
            Command::Release { job, allocations: vec![*slot] },
            Command::EndNotHeld { id, epoch, allocations: vec![*slot] },
        ]
    };
    let commands = ending.flat_map(end).map(|command| Step::new(None, command)).collect();
    let mut after = state.clone();
    after.apply(&Record::Round(Round { session: state.session(), at: state.now(), steps: commands }));
    after
}
