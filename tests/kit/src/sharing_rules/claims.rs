//! Which jobs may have a claim, a restart delay or a waiting request, as far as the log tells.
//!
//! The scheduler keeps these in memory (`docs/operating/queues.md`, "Claims"). Each entry here lasts until
//! its counterpart must have ended, and no longer, because the rules skip what an entry could explain.

use std::collections::BTreeMap;

use slotkeeper_state::*;

const RESTART_DELAY_MS: u64 = 1_000;
const RESTART_DELAY_MAX_MS: u64 = 60_000;
const CRASH_LOOP_EXITS: u32 = 4;
/// A claim that no longer waits is served or dropped in the scheduler's next pass, which comes within this time.
const NEXT_PASS_MS: u64 = 1_000;

/// The exits of one requirement.
#[derive(Default)]
struct Exits {
    /// The most and the fewest that the scheduler has counted. An edit or a new leader changes its count.
    most: u32,
    fewest: u32,
    last_at: LogicalTime,
    delayed_until: LogicalTime,
}

#[derive(Default)]
struct Claim {
    /// The failed processes that have no replacement yet, by requirement.
    crashed: BTreeMap<RequirementName, u32>,
    /// Slots have had notice in its favour. The log does not say how many slots they make room for.
    has_victims: bool,
    /// The last time at which it had a reason to wait.
    waited_until: LogicalTime,
}

#[derive(Default)]
pub struct Claims {
    claims: BTreeMap<JobId, Claim>,
    exits: BTreeMap<JobId, BTreeMap<RequirementName, Exits>>,
    /// The unanswered requests of each job.
    requests: BTreeMap<JobId, u32>,
}

impl Claims {
    pub fn note_request(&mut self, job: &JobId) {
        *self.requests.entry(job.clone()).or_default() += 1;
    }

    pub fn note_answer(&mut self, job: &JobId) {
        self.requests.entry(job.clone()).and_modify(|count| *count -= 1);
        self.requests.retain(|_, count| *count > 0);
    }

    pub fn note_preemption(&mut self, job: &JobId, now: LogicalTime) {
        let claim = self.claims.entry(job.clone()).or_default();
        claim.has_victims = true;
        claim.waited_until = claim.waited_until.max(now);
    }

    /// Takes in the events that led from `before` to `after`.
    pub fn follow(&mut self, before: &State, events: &[Event], after: &State) {
        for event in events {
            match event {
                Event::AllocationEnded {
                    job,
                    reason: EndReason::Exited { exit, requirement: Some(name) },
                    ..
                } => self.note_exit(after, job, name, exit.code != Some(0)),
                Event::AllocationGranted { id, job, .. } => {
                    let name = after.allocations().get(id).and_then(|slot| slot.requirement.as_ref());
                    let crashed = name.and_then(|name| self.claims.get_mut(job)?.crashed.get_mut(name));
                    crashed.into_iter().for_each(|count| *count = count.saturating_sub(1));
                }
                Event::RequirementsPut { job, .. } => {
                    self.exits.get_mut(job).into_iter().flatten().for_each(|(_, exits)| exits.fewest = 0)
                }
                Event::JobFinished { id, .. } => {
                    self.exits.remove(id);
                    self.requests.remove(id);
                }
                _ => {}
            }
        }
        // A later demand of the job adopts its notices.
        for (asker, _) in before.indexes().revoked().iter().chain(after.indexes().revoked()) {
            self.note_preemption(asker, after.now());
        }
        let mut claims = std::mem::take(&mut self.claims);
        claims.retain(|id, claim| {
            if is_restarting(before, id) || is_restarting(after, id) {
                claim.waited_until = after.now();
            }
            claim.waited_until = claim.waited_until.max(self.last_delay(id));
            let has_demand =
                self.has_request(id) || after.jobs().get(id).is_some_and(|job| job.pending() > 0);
            let is_unserved = claim.has_victims || claim.crashed.values().any(|count| *count > 0);
            has_demand && is_unserved && after.now() <= claim.waited_until.after(NEXT_PASS_MS)
        });
        self.claims = claims;
    }

    fn note_exit(&mut self, state: &State, id: &JobId, name: &RequirementName, has_failed: bool) {
        let Some(job) = state.jobs().get(id) else { return };
        let now = state.now();
        let exits = self.exits.entry(id.clone()).or_default().entry(name.clone()).or_default();
        // A batch has its backoff in the state, and only its gang keeps room.
        let claimed = match &job.batch {
            Some(batch) if has_failed && batch.is_gang() => batch.spec.tasks,
            Some(_) => 0,
            None => {
                exits.add(now);
                u32::from(has_failed && exits.fewest < CRASH_LOOP_EXITS)
            }
        };
        if claimed > 0 {
            let claim = self.claims.entry(id.clone()).or_default();
            let crashed = claim.crashed.entry(name.clone()).or_default();
            *crashed = if job.batch.is_some() { claimed } else { *crashed + claimed };
            claim.waited_until = claim.waited_until.max(now);
        }
    }

    /// The scheduler has decided for `job`. If that has no claim, all claims that do not wait are over, because
    /// they would have gone first.
    pub fn note_decision(&mut self, state: &State, job: &JobId) {
        if !self.may_claim(state, job) {
            let mut claims = std::mem::take(&mut self.claims);
            claims.retain(|id, _| {
                has_victims(state, id) || self.may_be_delayed(state, id) || is_restarting(state, id)
            });
            self.claims = claims;
        }
    }

    /// Whether the job may go before the order.
    pub fn may_claim(&self, state: &State, job: &JobId) -> bool {
        self.claims.contains_key(job) || is_moving(state, job)
    }

    /// Whether the job may keep room that no victim is about to leave.
    pub fn may_keep_free_room(&self, state: &State, job: &JobId) -> bool {
        let is_for_own_slots = |claim: &Claim| claim.crashed.values().any(|count| *count > 0);
        let has_lost_victims = !has_victims(state, job);
        self.claims.get(job).is_some_and(|claim| is_for_own_slots(claim) || has_lost_victims)
            || is_moving(state, job)
    }

    /// The most slots of a requirement for which the job keeps free room.
    pub fn kept_slots(&self, state: &State, job: &JobId, line: &RequirementState) -> u32 {
        let Some(claim) = self.claims.get(job) else { return 0 };
        if claim.has_victims && !has_victims(state, job) {
            return line.pending();
        }
        let crashed = claim.crashed.get(&line.requirement.name).copied().unwrap_or(0);
        // A gang claims all that it lacks.
        let of_gang = if claim.crashed.values().any(|count| *count > 0) { line.below_minimum() } else { 0 };
        crashed.max(of_gang).min(line.pending())
    }

    pub fn may_be_delayed(&self, state: &State, job: &JobId) -> bool {
        state.now() < self.last_delay(job)
    }

    fn last_delay(&self, job: &JobId) -> LogicalTime {
        let exits = self.exits.get(job).into_iter().flatten();
        exits.map(|(_, exits)| exits.delayed_until).max().unwrap_or_default()
    }

    pub fn has_request(&self, job: &JobId) -> bool {
        self.requests.contains_key(job)
    }

    pub fn has_any_request(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Whether a process of the job has ever exited.
    pub fn has_exited(&self, job: &JobId) -> bool {
        self.exits.contains_key(job)
    }
}

impl Exits {
    fn add(&mut self, now: LogicalTime) {
        if self.most > 0 && now == self.last_at {
            return;
        }
        if now >= self.last_at.after(RESTART_DELAY_MAX_MS) {
            self.fewest = 0;
        }
        self.fewest += u32::from(now >= self.delayed_until);
        self.delayed_until = now.after((RESTART_DELAY_MS << self.most.min(8)).min(RESTART_DELAY_MAX_MS));
        self.most += 1;
        self.last_at = now;
    }
}

fn has_victims(state: &State, job: &JobId) -> bool {
    state.indexes().revoked().iter().any(|(asker, _)| asker == job)
}

fn is_restarting(state: &State, job: &JobId) -> bool {
    state.jobs().get(job).and_then(|job| job.batch.as_ref()).is_some_and(|batch| batch.is_restarting())
}

/// A move claims the room for its replacement.
fn is_moving(state: &State, job: &JobId) -> bool {
    let mut lines = state.jobs().get(job).into_iter().flat_map(|job| job.requirements.values());
    lines.any(|line| line.unreplaced().next().is_some())
}
