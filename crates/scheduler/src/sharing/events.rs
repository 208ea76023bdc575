//! Keeps the scheduler in step with the state: from the events of each command, or from the state alone.

use std::sync::Arc;

use super::claims::{Basis, last_order};
use super::demand::{Demand, Kind, is_gang_revoked};
use super::{Scheduler, blocked};
use slotkeeper_state::pool::WorkerPhase;
use slotkeeper_state::{
    EndReason, Event, JobId, LogicalTime, PoolEvent, Revision, RevocationCause, State, TaskManagerId,
};

impl Scheduler {
    /// Derives what an earlier leader knew: the claims, the restart delays and the moves.
    pub(super) fn restore(&mut self, state: &State) {
        self.preemptions.note_change();
        let mut askers: Vec<_> = state
            .indexes()
            .revoked()
            .iter()
            .map(|(asker, victim)| {
                (state.allocations().get(victim).and_then(|victim| victim.deadline()), asker)
            })
            .collect();
        askers.sort();
        askers.into_iter().for_each(|(_, asker)| self.adopt_notices(state, asker));
        for ended in state.ended_allocations().iter() {
            // The job has held a slot since, so an earlier crash claims nothing.
            if !matches!(ended.reason, EndReason::Exited { .. }) {
                for demand in self.backlog.of_job(&ended.job) {
                    self.claims.retain(|claim| claim.ticket != demand.ticket() || claim.has_victims());
                }
            }
            self.end_restart_claims_after_delay(state, &ended.job, ended.ended_at);
            self.follow_exit(
                state,
                &ended.job,
                &ended.task_manager,
                &ended.reason,
                ended.ended_at,
                ended.ended_in,
            );
        }
        for job in state.jobs().keys() {
            self.end_restart_claims_after_delay(state, job, state.now());
            self.review_moves(state, job);
            self.claim_for_restart(state, job);
        }
        self.restore_worker_claims();
    }

    /// The earlier leader has served or dropped each claim whose restart delay was over at `at`.
    fn end_restart_claims_after_delay(&mut self, state: &State, id: &JobId, at: LogicalTime) {
        let Some(job) = state.jobs().get(id).filter(|_| self.restarts.has(id)) else { return };
        for demand in self.backlog.of_job(id) {
            if !self.restarts.was_delayed(demand, job, at) {
                self.claims.retain(|claim| claim.ticket != demand.ticket() || claim.has_victims());
            }
        }
    }

    /// Takes in the events of one command; `state` is the state after it.
    pub fn observe(&mut self, state: &State, events: &[Event]) {
        if events.iter().any(|event| matches!(event, Event::QueuePut { .. } | Event::QueueDeleted { .. })) {
            self.reorder(state);
            self.renew_affinities(state);
        }
        self.follow_decay(state);
        if events.iter().any(|event| matches!(event, Event::Pool(_))) {
            self.starting.last_order = last_order(state);
        }
        let mut last_job = None;
        for event in events {
            self.starting.forecast = None;
            if let Event::AllocationGranted { job, .. } | Event::AllocationEnded { job, .. } = event
                && last_job.replace(job) != Some(job)
            {
                self.follow_use(state, job);
            }
            self.follow(state, event);
        }

        if !self.requests.packable_jobs.is_empty() {
            for id in std::mem::take(&mut self.requests.packable_jobs) {
                self.watch_for_packing(state, &id);
            }
        }
    }

    /// Refuses the requests of a packed job. A job that can be packed is checked after the next command.
    pub(super) fn watch_for_packing(&mut self, state: &State, id: &JobId) {
        let Some(job) = state.jobs().get(id) else { return self.follow_job(state, id) };

        let has_ended_batch = job.batch.as_ref().is_some_and(|batch| batch.ended_at.is_some());
        if has_ended_batch && self.backlog.of_job(id).next().is_some() {
            self.requests.packable_jobs.insert(id.clone());
        }
    }

    /// Recomputes the place of all demand.
    pub(super) fn reorder(&mut self, state: &State) {
        self.backlog.rebuild(state);
        // The classes and the pulls name leaves of the old tree.
        self.pulls = Default::default();
        while let Some(&ticket) = self.backlog.blocked.members.keys().next() {
            self.wake(state, ticket);
        }
        self.note(|changes| changes.is_all = true);
    }

    /// An affinity names queues, so it follows the tree and the queues that TaskManagers are kept for.
    fn renew_affinities(&mut self, state: &State) {
        for ticket in self.backlog.iter().map(Demand::ticket).collect::<Vec<_>>() {
            if self.backlog.renew_needs(state, ticket) {
                self.release(state, ticket);
            }
        }
    }

    fn follow(&mut self, state: &State, event: &Event) {
        match event {
            Event::AllocationGranted { id, job, task_manager, .. } => {
                self.requests.free_indexes.note_change(task_manager);
                self.backlog.estimates.note_grant(state, *id);
                if self.restarts.has(job) {
                    let name = state.allocations().get(id).and_then(|slot| slot.requirement.as_ref());
                    self.restarts.note_grant(job, name, state.now());
                }
            }
            Event::AllocationActive { id } => {
                if self.moves.are_under_way()
                    && let Some(slot) = state.allocations().get(id)
                {
                    self.review_moves(state, &slot.job);
                }
            }
            Event::AllocationEnded { id, job, task_manager, reason } => {
                self.backlog.estimates.note_end(state, *id, job, reason);
                self.note_task_manager(state, task_manager);
                if self.backlog.waiting_count > 0
                    && let Some(job) = state.jobs().get(job)
                {
                    self.note_freed_quota(&job.queue);
                }
                self.follow_exit(state, job, task_manager, reason, state.now(), state.revision().next());
                if matches!(reason, EndReason::Revoked(notice) if notice.cause != RevocationCause::Moved) {
                    self.end_restart_claims_of_gang(state, job);
                }
            }
            Event::AllocationRevoking { job, task_manager, .. } => {
                if state.jobs().get(job).is_some_and(|job| is_gang_revoked(state, job)) {
                    self.end_restart_claims_of_gang(state, job);
                } else {
                    // A notice may have been withdrawn.
                    self.wake_job(state, job);
                }
                self.note_task_manager(state, task_manager);
                self.review_moves(state, job);
            }
            Event::AllocationMoving(moving) => {
                self.follow_requirements(state, &moving.job, false);
                self.review_moves(state, &moving.job);
            }
            Event::RequirementsPut { job, .. } => {
                self.restarts.forget(job);
                self.follow_requirements(state, job, true);
                self.review_moves(state, job);
            }
            Event::ReplicasChanged { job } => {
                self.follow_requirements(state, job, false);
                self.review_moves(state, job);
            }
            Event::BatchChanged { job, .. } => self.follow_batch(state, job),
            Event::JobPut { id } | Event::JobFinished { id, .. } => self.follow_job(state, id),
            Event::TaskManagerRegistered { id, .. }
            | Event::TaskManagerChanged { id, .. }
            | Event::TaskManagerRemoved { id }
            | Event::TaskManagerHealthChanged { id, .. } => self.follow_task_manager(state, id),
            Event::Pool(PoolEvent::Worker { phase: Some(WorkerPhase::Starting), .. }) => {}
            Event::Pool(PoolEvent::Worker { id, phase, .. }) if *phase != Some(WorkerPhase::Requested) => {
                self.follow_task_manager(state, id);
                self.review_worker_claims(state);
            }
            Event::Pool(_) | Event::SettingsChanged | Event::FeatureLevelRaised { .. } => {
                self.note(|changes| changes.is_all = true)
            }
            _ => {}
        }
    }

    /// A claim on workers that only add quota names none of them, so it is checked when any of them changes.
    fn review_worker_claims(&mut self, state: &State) {
        let on_workers =
            self.claims.iter().filter(|claim| claim.basis == Basis::Workers && state.has_lenders());
        on_workers
            .map(|claim| claim.ticket)
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|ticket| self.reconsider(state, ticket));
    }

    /// A requirement keeps the room of a process that has failed, unless that happens again and again.
    fn follow_exit(
        &mut self,
        state: &State,
        id: &JobId,
        host: &TaskManagerId,
        reason: &EndReason,
        at: LogicalTime,
        revision: Revision,
    ) {
        let job = || state.jobs().get(id).filter(|job| job.is_registered() && job.created_at <= at);
        match reason {
            EndReason::StartFailed(_) if job().is_some() => drop(self.restarts.note_exit(id, None, at)),
            EndReason::Exited { exit, requirement: Some(name) } => {
                // A batch has its own backoff, for each task.
                let job = job().filter(|job| job.batch.is_none());
                let Some(required) = job.and_then(|job| job.requirements.get(name)) else { return };
                let is_crash_loop = self.restarts.note_exit(id, Some(name), at);
                let newest =
                    required.granted.iter().next_back().and_then(|slot| state.allocations().get(slot));
                let is_missing = required.pending() > 0
                    && required.pending_in <= revision
                    && newest.is_none_or(|slot| slot.granted_in <= revision);
                let Some(ticket) = self.backlog.of_requirement(id, name).filter(|_| is_missing) else {
                    return;
                };
                if is_crash_loop {
                    self.end_claim(state, ticket);
                } else if exit.code != Some(0) && !job.is_some_and(|job| is_gang_revoked(state, job)) {
                    self.claim_own_slot(state, ticket, Some(host));
                }
            }
            _ => {}
        }
    }

    /// The claim of a gang covers all that it lacks, so it would take back the room of its revoked slots.
    fn end_restart_claims_of_gang(&mut self, state: &State, id: &JobId) {
        let Some(job) = state.jobs().get(id) else { return };
        let is_of_gang = |demand: &&Demand| {
            let has_minimum = demand.requirements(job).any(|required| required.requirement.min > 0);
            demand.kind == Kind::Gang || (has_minimum && is_gang_revoked(state, job))
        };
        let is_restart =
            |ticket: &_| self.claim_of(*ticket).is_some_and(|claim| claim.basis == Basis::OwnSlot);
        let tickets = self.backlog.of_job(id).filter(is_of_gang).map(Demand::ticket).filter(is_restart);
        for ticket in tickets.collect::<Vec<_>>() {
            self.end_claim(state, ticket);
        }
    }

    /// The demand may be of the same size as before, and yet fit now.
    fn follow_batch(&mut self, state: &State, id: &JobId) {
        if !state.has_open_batch(id) {
            self.restarts.forget(id);
        }
        self.follow_requirements(state, id, true);
        self.claim_for_restart(state, id);
        self.watch_for_packing(state, id);
    }

    /// A gang keeps its room between two attempts, unless it was preempted or keeps failing.
    fn claim_for_restart(&mut self, state: &State, id: &JobId) {
        let Some(job) = state.jobs().get(id) else { return };
        let Some(batch) = job.batch.as_ref().filter(|batch| batch.is_restarting()) else { return };
        let Some(ticket) = self.backlog.of_requirement(id, &batch.spec.requirement.name) else { return };
        let has_failed = batch.open.get(&0).zip(batch.failed_attempts.back()).is_some_and(|(gang, last)| {
            gang.failures < slotkeeper_state::CRASH_LOOP_EXITS
                && last.attempt == gang.attempts
                && matches!(last.reason, EndReason::Exited { .. })
        });
        let has_notice = |id| state.allocations().get(id).is_some_and(|slot| slot.revocation.is_some());
        if has_failed && !job.allocations.iter().any(has_notice) {
            self.claim_own_slot(state, ticket, None);
        } else {
            self.end_claim(state, ticket);
        }
    }

    fn follow_use(&mut self, state: &State, id: &JobId) {
        self.requests.last_refusal = None;
        // The owner of a job that has gone is not known.
        let Some(job) = state.jobs().get(id) else { return self.backlog.follow_owners(state, None) };
        if let Some(leaf) = self.backlog.tree.find(&job.queue) {
            self.backlog.tree.touch(leaf);
            if let Some(owner) = job.owner.as_ref().filter(|_| self.backlog.tree.is_fair(leaf)) {
                self.backlog.follow_owners(state, Some((leaf, owner)));
            }
            self.review_pulls(leaf);
        }
        if job.requirements.is_empty() {
            self.backlog.relist(state, id);
        } else {
            self.follow_requirements(state, id, false);
        }
        self.follow_owner(state, job);
        // Its share, its spread and whether it counts as running have changed.
        if !self.backlog.blocked.members.is_empty() {
            self.wake_job(state, id);
        }
        if self.moves.concern(id) {
            self.review_moves(state, id);
        }
    }

    fn follow_requirements(&mut self, state: &State, job: &JobId, is_edited: bool) {
        for ticket in self.backlog.follow_requirements(state, job, is_edited) {
            if self.backlog.get(ticket).is_some() {
                self.release(state, ticket);
            } else {
                self.end_claim(state, ticket);
            }
        }
        self.adopt_notices(state, job);
        self.is_idle = false;
    }

    /// A job's priority, queue or master has changed, or it has ended.
    fn follow_job(&mut self, state: &State, id: &JobId) {
        self.requests.last_refusal = None;
        if state.jobs().get(id).is_none_or(|job| !job.is_registered()) {
            self.restarts.forget(id);
        }
        self.follow_requirements(state, id, true);
        if state.jobs().get(id).is_some_and(|job| job.usage.slots > 0) {
            // Its slots may have another owner or queue now.
            self.backlog.follow_owners(state, None);

            // Its time limit may have changed, and with it the start of a reservation.
            let planned = self
                .reservations
                .iter()
                .filter(|known| known.plan.start.is_some() || known.plan.is_provisional);
            for holder in planned.map(|known| known.holder).collect::<Vec<_>>() {
                self.reconsider(state, holder);
            }
        }
        let request = |demand: &Demand| match &demand.kind {
            Kind::Request(request) => Some((demand.ticket(), request.is_valid(state), demand.absent_until)),
            Kind::Gang | Kind::Growth(_) => None,
        };
        for (ticket, is_valid, absent_until) in
            self.backlog.of_job(id).filter_map(request).collect::<Vec<_>>()
        {
            self.backlog.renew_needs(state, ticket);
            self.release(state, ticket);
            self.backlog.progress(ticket).feasible_in = None;
            absent_until.into_iter().for_each(|until| self.timers.set(ticket, until));
            if is_valid {
                self.requests.invalid.remove(&ticket)
            } else {
                self.requests.invalid.insert(ticket)
            };
        }
    }

    fn follow_task_manager(&mut self, state: &State, id: &TaskManagerId) {
        self.note(|changes| changes.is_fleet = true);
        self.note_task_manager(state, id);
        let known = state.task_managers().get(id);
        if known.is_some_and(|known| self.backlog.note_kept_for(known)) {
            self.renew_affinities(state);
        }
        if let Some(fleet) = self.empty_fleet.capacity.as_mut().map(Arc::make_mut) {
            match known {
                Some(task_manager) => blocked::insert_empty(fleet, id, task_manager),
                None => fleet.remove(id),
            }
        }
        let held = known.into_iter().flat_map(|known| known.slots.allocations());
        for slot in
            held.filter_map(|slot| state.allocations().get(slot)).filter(|slot| slot.requirement.is_some())
        {
            self.review_moves(state, &slot.job);
            // Its labels and its drain count for the spread of the job's other slots.
            self.wake_job(state, &slot.job);
        }
    }
}
