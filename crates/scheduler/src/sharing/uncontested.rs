//! Answers a request without a wait ahead of the order, if no waiting demand could lose by it.

use super::affinity::Host;
use super::demand::Kind;
use super::{Decision, Inputs, Scheduler};
use slotkeeper_state::quota::LimitKind;
use slotkeeper_state::{Job, Placement, State};

/// With more ready demands than these, a request without a wait passes those that cannot compete with it.
const READY_EXAMINED_MAX: usize = 4;

impl Scheduler {
    /// The whole grant of a request without a wait, if no ready or blocked demand could use its TaskManagers
    /// or its quota. A sweep can take nothing from such a request, so the caller need not wait for it.
    pub(super) fn grant_before_sweep(&mut self, inputs: Inputs<'_>) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        let ticket = *self.requests.new_finals.first()?;
        // A move adds demand, and a change of the fleet wakes infeasible demand.
        let may_gain_rivals = self.moves.due.next().is_some_and(|at| at <= now)
            || self.retries.changes.is_fleet
            || self.retries.changes.is_all;
        // Several requests may compete with each other, and could fill every round ahead of the sweep.
        if !self.has_sweep(now) || may_gain_rivals || self.requests.finals.len() > 1 {
            return None;
        }

        let demand = self.backlog.get(ticket)?.clone();
        let Kind::Request(request) = &demand.kind else { return None };
        let job = state.jobs().get(&demand.job)?;
        let tree = &self.backlog.tree;
        let top = tree.top(tree.find(&job.queue)?);
        let has_blocked_relative = || self.backlog.blocked.by_leaf.keys().any(|leaf| tree.top(*leaf) == top);
        if self.shares_quota_with_ready(state, job)
            || (!state.headrooms(job).is_empty() && has_blocked_relative())
        {
            return None;
        }

        let binding = self.binding(inputs, &demand, job);
        self.requests.free_indexes.update(state.indexes().capacity(), &request.rules.constraints);
        let answer = self.answer(inputs, request, job, &binding);
        let is_contested = |Placement { task_manager: id, .. }: &Placement| {
            let mut rivals =
                self.backlog.ready_affinities.keys().chain(self.backlog.blocked.by_affinity.keys());
            Host::find(state, id).is_some_and(|host| rivals.any(|rival| rival.admits(&host)))
        };
        // The sweep may end a claim, and so free the room that the request lacks.
        let is_whole = u32::try_from(answer.placements.len()) == Ok(request.slots);
        if !is_whole || answer.placements.iter().any(is_contested) {
            return None;
        }

        let decision = Decision::Answer(ticket, answer);
        self.note_decision(inputs, ticket, &decision);
        Some(decision)
    }

    /// Demand that a pull may still wake counts as ready.
    fn shares_quota_with_ready(&self, state: &State, job: &Job) -> bool {
        state.headrooms(job).iter().any(|limit| {
            let pulling = self.pulls.due().iter().filter_map(|id| self.backlog.blocked.group(id));
            let mut queues = self.backlog.ready_queues.keys().chain(pulling.map(|group| &group.queue));
            limit.kind == LimitKind::Lending || queues.any(|queue| state.is_within_queue(queue, limit.queue))
        })
    }

    /// The answer to a request without a wait, if no ready demand could use its TaskManagers or its quota.
    pub(super) fn answer_at_once(&mut self, inputs: Inputs<'_>) -> Option<Decision> {
        let state = inputs.state;
        while self.backlog.ready_count > READY_EXAMINED_MAX || self.pulls.has_due() {
            let ticket = self.requests.new_finals.pop_first()?;
            let demand = self.backlog.get(ticket)?.clone();
            let (Kind::Request(request), Some(job)) = (&demand.kind, state.jobs().get(&demand.job)) else {
                continue;
            };

            let shares_quota = self.shares_quota_with_ready(state, job);
            let binding = self.binding(inputs, &demand, job);
            self.requests.free_indexes.update(state.indexes().capacity(), &request.rules.constraints);
            let answer = self.answer(inputs, request, job, &binding);

            let is_contested = |Placement { task_manager: id, .. }: &Placement| {
                let pulling = self.pulls.due().iter().map(|(affinity, _)| affinity);
                let mut rivals = self.backlog.ready_affinities.keys().chain(pulling);
                shares_quota
                    || Host::find(state, id).is_some_and(|host| rivals.any(|rival| rival.admits(&host)))
            };
            if !answer.placements.iter().any(is_contested) {
                let decision = Decision::Answer(ticket, answer);
                self.note_decision(inputs, ticket, &decision);
                return Some(decision);
            }
        }
        None
    }
}
