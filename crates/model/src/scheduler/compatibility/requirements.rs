//! The first release's cursor over declared requirements, kept for programs that use it. The server uses
//! `Scheduler`.
//!
//! - Higher priority goes first.
//! - Within a priority, each requirement below its minimum first gets that minimum or nothing, longest wait
//!   first. Then all grow towards their desired count, in the same order.
//! - A walk stops at its budget and resumes in the next round, which bounds the length of a round.
//! - After a change the walk restarts at the top. Requirements after the old position still get a turn in
//!   each round, so unsatisfiable ones cannot starve them.
//! - Requirements below a given priority can be held back in favour of requests at that priority.
//!
//! The caller applies each grant before asking for the next, so each requirement sees the earlier grants.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;

use crate::domain::{
    AllocationMode, Fulfil, JobId, PendingRequirement, RefusalCount, RequirementName, RequirementState,
    ResourceProfile, SessionNumber, State,
};

use crate::scheduler::blocklist::Blocklist;
use crate::scheduler::context::PlacementContext;
use crate::scheduler::filter::{Filter, Part};
use crate::scheduler::planner::{Explains, plan};
use crate::scheduler::registry::Registry;
use crate::scheduler::request::Plan;

/// Lines that are only passed, because they lack nothing of what is being given, cost as much together as one
/// that is looked at.
const PASSED_PER_LINE: u32 = 16;
/// Profiles without room that are remembered at most. Jobs may declare new ones for as long as no room grows.
const HOPELESS_PROFILES_MAX: usize = 4_096;

/// What one round may spend on declared requirements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalkBudget {
    /// Slots granted. A requirement that lacks its minimum may exceed it, or large minimums would wait for
    /// ever.
    pub slots: u32,
    /// Lines looked at.
    pub lines: u32,
}

/// A walk over all pending requirements, round after round.
#[derive(Debug, Clone, Default)]
pub struct RequirementCursor {
    at: Position,
    /// How far requirements have been looked at that a change put behind the walk again: there it goes on at
    /// their turn.
    behind: Option<Position>,
    /// Where the next round goes on, while those behind have their turn.
    front: Option<Position>,
    is_finished: bool,
    /// Lines of lower priority have to wait for now.
    floor: Option<Reverse<i32>>,
    /// Whether the next requirement is one of them.
    is_held: bool,
    slots_left: u32,
    /// Lines that may still be looked at, times [`PASSED_PER_LINE`].
    passes_left: u32,
    hopeless: NegativeCache,
}

/// How far a walk has come; what comes later is greater.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// The priority that is being served; `None` before the first requirement.
    priority: Option<Reverse<i32>>,
    phase: Phase,
    /// The last requirement that was looked at in this phase.
    last: Option<PendingRequirement>,
    /// The last requirement before that priority.
    before: Option<PendingRequirement>,
}

/// What is given to the requirements of one priority.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Their minimum.
    #[default]
    Minimum,
    /// What they desire.
    Growth,
}

impl RequirementCursor {
    /// Begins a round: goes on where the last one stopped, or from the top if it reached the end.
    pub fn begin_round(&mut self, budget: WalkBudget) {
        if self.is_finished {
            (self.at, self.behind, self.front) = (Position::default(), None, None);
            self.is_finished = false;
        }
        if let Some(front) = self.front.take() {
            self.behind = Some(std::mem::replace(&mut self.at, front));
        }
        self.slots_left = budget.slots;
        self.passes_left = budget.lines.saturating_mul(PASSED_PER_LINE);
    }

    /// Goes on within the round after as many requirements as its budget had; false if there is nothing left
    /// to look at or to give.
    pub fn look_further(&mut self, lines: u32) -> bool {
        if self.is_finished || self.is_held || self.slots_left == 0 {
            return false;
        }
        self.passes_left = lines.saturating_mul(PASSED_PER_LINE);
        true
    }

    /// Continues at the position that the walk had reached before a change restarted it. Otherwise a change
    /// in every round would starve the later requirements. Returns false if there are none, or they are held.
    pub fn turn_to_those_behind(&mut self) -> bool {
        let is_let = |behind: &mut Position| self.floor.is_none() || behind.priority <= self.floor;
        let Some(behind) = self.behind.take_if(is_let) else { return false };
        if behind > self.at {
            self.front = Some(std::mem::replace(&mut self.at, behind));
        }
        true
    }

    /// Holds back the requirements below `priority` until the next call. `None` holds back none.
    pub fn hold_below(&mut self, priority: Option<i32>) {
        self.floor = priority.map(Reverse);
    }

    /// Restarts the walk after capacity, a queue or a declaration has changed. Otherwise a lower priority
    /// could get slots that suit a requirement which the walk has passed.
    pub fn note_change(&mut self) {
        let reached = std::mem::take(&mut self.at);
        self.behind = self.behind.take().max(Some(reached));
        self.front = None;
    }

    /// Whether the walk has looked at every requirement since it began at the top and since the last change.
    /// While it has not, the next round goes on.
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Whether no requirement is left for now: the walk is finished, or it is held at a lower priority and
    /// has skipped no earlier requirement.
    pub fn is_through(&self) -> bool {
        self.is_finished || (self.is_held && self.front.is_none())
    }

    /// The next requirement that can be served, with where; `None` at the end of the budget or of the
    /// requirements. Apply it to `state` before asking again.
    pub fn next(&mut self, state: &State, registry: &Registry, blocklist: &Blocklist) -> Option<Fulfil> {
        let by = Judgement { registry, blocklist };
        self.hopeless.keep_up(state);
        if state.indexes().capacity().open().is_empty() {
            // Nothing can be served before something changes, and then the walk begins at the top.
            self.is_finished = true;
        }
        self.is_held = false;
        while !self.is_finished && !self.is_held && self.slots_left > 0 && self.passes_left > 0 {
            let before = self.at.last.clone();
            let Some(line) = self.step(state) else { continue };
            self.passes_left -= 1;
            let Some(slots) = self.lacks_now(state, &line) else { continue };
            self.passes_left = self.passes_left.saturating_sub(PASSED_PER_LINE - 1);
            if let Some(fulfil) = self.serve(state, by, (&line, slots)) {
                let given = u32::try_from(fulfil.placements.len()).unwrap_or(u32::MAX);
                self.slots_left = self.slots_left.saturating_sub(given);
                if self.at.phase == Phase::Growth && self.slots_left == 0 {
                    // It may have got less than there is for it, so the next round begins with it.
                    self.at.last = before;
                }
                return Some(fulfil);
            }
        }
        None
    }

    /// The next requirement of this priority and phase; `None` when it turned to the next phase or priority,
    /// or reached the end.
    fn step(&mut self, state: &State) -> Option<PendingRequirement> {
        let at = &mut self.at;
        let after = at.last.as_ref().or(at.before.as_ref());
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let next = state.indexes().pending().range((start, Bound::Unbounded)).next();
        let priority = next.map(|line| line.priority);
        if at.priority.is_none() {
            at.priority = priority;
        }
        let is_below = |line: &PendingRequirement| self.floor.is_some_and(|floor| line.priority > floor);
        match (next, at.phase) {
            (Some(line), phase)
                if is_below(line) && (phase == Phase::Growth || at.priority == Some(line.priority)) =>
            {
                self.is_held = true;
            }
            (Some(line), _) if at.priority == Some(line.priority) => {
                at.last = Some(line.clone());
                return Some(line.clone());
            }
            (_, Phase::Minimum) if at.priority.is_some() => {
                at.phase = Phase::Growth;
                at.last = None;
            }
            (Some(_), _) => {
                at.phase = Phase::Minimum;
                at.priority = priority;
                at.before = at.last.take().or_else(|| at.before.take());
            }
            (None, _) => match self.front.take() {
                Some(front) => self.at = front,
                None => self.is_finished = true,
            },
        }
        None
    }

    /// How much a requirement lacks of what is being given now.
    fn lacks_now(&self, state: &State, line: &PendingRequirement) -> Option<u32> {
        let requirement = state.jobs().get(&line.job)?.requirements.get(&line.requirement)?;
        let (phase, slots) = Self::lacks(requirement)?;
        (phase == self.at.phase).then_some(slots)
    }

    fn serve(
        &mut self,
        state: &State,
        by: Judgement<'_>,
        (line, slots): (&PendingRequirement, u32),
    ) -> Option<Fulfil> {
        let job = state.jobs().get(&line.job)?;
        let requirement = job.requirements.get(&line.requirement)?;
        let (slots, least) = match self.at.phase {
            Phase::Minimum => (slots, slots),
            Phase::Growth => (slots.min(self.slots_left), 1),
        };
        let wanted = requirement.requirement.profile.as_ref();
        if self.hopeless.has(wanted, least) {
            return None;
        }
        let plan = plan_line(state, by, (&line.job, requirement), slots, Explains::Nothing)?;
        if plan.placements.is_empty() {
            self.hopeless.note(state, wanted, least);
            return None;
        }
        Some(Fulfil {
            job: line.job.clone(),
            version: job.requirements_version,
            requirement: line.requirement.clone(),
            placements: plan.placements,
        })
    }

    /// What a requirement is given next, and how much of it; `None` if it lacks nothing.
    fn lacks(line: &RequirementState) -> Option<(Phase, u32)> {
        let missing = line.pending();
        let granted = line.requirement.desired.saturating_sub(missing);
        let (phase, slots) = match line.requirement.min.saturating_sub(granted) {
            0 => (Phase::Growth, missing),
            below_minimum => (Phase::Minimum, below_minimum),
        };
        (slots > 0).then_some((phase, slots))
    }
}

/// The strategy that chooses TaskManagers, and the blocklist that excludes some.
#[derive(Clone, Copy)]
struct Judgement<'a> {
    registry: &'a Registry,
    blocklist: &'a Blocklist,
}

fn plan_line(
    state: &State,
    by: Judgement<'_>,
    (job, line): (&JobId, &RequirementState),
    slots: u32,
    explains: Explains,
) -> Option<Plan> {
    let (phase, _) = RequirementCursor::lacks(line)?;
    let mode = match phase {
        Phase::Minimum => AllocationMode::AllOrNothing,
        Phase::Growth => AllocationMode::BestEffort,
    };
    let queue = state.quota_of(state.jobs().get(job)?)?;
    let rules = &line.requirement.rules;
    let strategy = by.registry.of_queue(rules.strategy.as_ref(), &queue, state.settings());
    let filter = Filter::new(Part::of_requirement(state, job, line, slots), state);
    Some(plan(
        PlacementContext::new(state.indexes().capacity(), filter, &queue, by.blocklist.of(job)),
        strategy,
        (slots, mode),
        explains,
    ))
}

/// Why a declared requirement gets no slot more now: what its next plan would say of its minimum, or of one
/// slot more. Empty if nothing is missing, or if there is room, so that the next round serves it.
pub fn explain_requirement(
    state: &State,
    registry: &Registry,
    blocklist: &Blocklist,
    job: &JobId,
    requirement: &RequirementName,
) -> Vec<RefusalCount> {
    let by = Judgement { registry, blocklist };
    let reasons = || {
        let line = state.jobs().get(job)?.requirements.get(requirement)?;
        let (phase, slots) = RequirementCursor::lacks(line)?;
        let slots = if phase == Phase::Minimum { slots } else { 1 };
        Some(plan_line(state, by, (job, line), slots, Explains::Refusals)?.reasons)
    };
    reasons().unwrap_or_default()
}

/// Profiles of which so many slots had no room at all, whatever the rules, and can not have before some room
/// grows.
#[derive(Debug, Clone, Default)]
struct NegativeCache {
    slots: BTreeMap<Option<ResourceProfile>, u32>,
    as_of: (SessionNumber, u64),
}

impl NegativeCache {
    fn keep_up(&mut self, state: &State) {
        let as_of = (state.session(), state.indexes().capacity().growth());
        if self.as_of != as_of {
            self.slots.clear();
            self.as_of = as_of;
        }
    }

    fn has(&self, wanted: Option<&ResourceProfile>, slots: u32) -> bool {
        self.slots.get(&wanted.cloned()).is_some_and(|hopeless| *hopeless <= slots)
    }

    fn note(&mut self, state: &State, wanted: Option<&ResourceProfile>, slots: u32) {
        if state.indexes().capacity().slots_possible(wanted, slots) < slots {
            if self.slots.len() >= HOPELESS_PROFILES_MAX {
                self.slots.clear();
            }
            self.slots.insert(wanted.cloned(), slots);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_that_never_find_room_do_not_fill_the_memory() {
        let (state, mut hopeless) = (State::new(), NegativeCache::default());
        for cpu_millis in 0..10_000 {
            let wanted = ResourceProfile::from_plain([cpu_millis, 0, 0, 0, 0]);
            hopeless.note(&state, Some(&wanted), 1);
            assert!(hopeless.has(Some(&wanted), 1));
            assert!(hopeless.slots.len() <= HOPELESS_PROFILES_MAX);
        }
    }
}
