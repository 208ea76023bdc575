//! Freed room pulls blocked demand one at a time, so that the tries follow the grants and not the backlog.
//!
//! A group with an offer wakes the first class that can use it, and the shortest, which may backfill. These
//! compete with all other ready demand. After each result the group pulls again, until the room is taken or
//! no class is left. A pull lasts until the end of the pass.
//!
//! The groups search one at a time, in the order of their queues. So those behind the queue that takes the
//! room never search, and the caller can interrupt the pass between two searches.

use std::collections::BTreeMap;

use super::classes::GroupId;
use super::demand::Ticket;
use super::job_order::{JobKey, Rank};
use super::openings::{Offer, Openings};
use super::{Inputs, Scheduler};
use slotkeeper_state::{LogicalTime, State};

/// After so many searches without a grant, a group wakes all classes that are left. Each search starts at the
/// front, so one for each class would take quadratic time.
const SEARCHES_MAX: u32 = 8;
/// What each class adds to the pause between two renewals of the estimates, which bounds their share of time.
const ESTIMATE_PAUSE_PER_CLASS_MS: u64 = 1;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// It searches before the next try.
    Due,
    /// It waits for the result of a demand that it has woken.
    Waiting,
    /// No class is left that can use the offer.
    #[default]
    Exhausted,
}

#[derive(Debug, Clone, Default)]
struct Pull {
    offer: Offer,
    /// The count of changes at the newest offer. A class that was tried since then has had its turn.
    offered_after: u64,
    phase: Phase,
    /// The searches since the use of its leaf last changed.
    searches: u32,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Pulls {
    open: BTreeMap<GroupId, Pull>,
    due: Vec<GroupId>,
    /// The woken demand that has no result yet.
    woken: BTreeMap<Ticket, GroupId>,
    estimates_kept_until: LogicalTime,
}

impl Pull {
    fn make_due(&mut self, id: &GroupId, due: &mut Vec<GroupId>) {
        if std::mem::replace(&mut self.phase, Phase::Due) != Phase::Due {
            due.push(id.clone());
        }
    }
}

impl Pulls {
    pub(super) fn offer(&mut self, id: GroupId, offer: Offer, changes: u64) {
        if !offer.is_empty() {
            let pull = self.open.entry(id.clone()).or_default();
            pull.offer.merge(offer);
            pull.offered_after = changes;
            pull.make_due(&id, &mut self.due);
        }
    }

    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The groups that have yet to search.
    pub(super) fn due(&self) -> &[GroupId] {
        &self.due
    }

    /// A demand was granted or set aside, or has changed.
    pub(super) fn note_result(&mut self, ticket: Ticket) {
        if let Some(id) = self.woken.remove(&ticket)
            && let Some(pull) = self.open.get_mut(&id)
        {
            pull.make_due(&id, &mut self.due);
        }
    }
}

impl Scheduler {
    /// The use of `leaf` has changed, and with it the order.
    pub(super) fn review_pulls(&mut self, leaf: usize) {
        if self.pulls.open.is_empty() {
            return;
        }

        let tree = &self.backlog.tree;
        let mut holders = self.reservations.iter().filter_map(|known| tree.find(&known.queue));
        let may_move_holder = holders.any(|other| tree.top(other) == tree.top(leaf));
        for (id, pull) in &mut self.pulls.open {
            if id.1 == leaf {
                pull.searches = 0;
            }
            let may_find_other = match pull.phase {
                Phase::Due => false,
                Phase::Waiting => id.1 == leaf && tree.is_fair(leaf),
                Phase::Exhausted => may_move_holder && !pull.offer.is_empty(),
            };
            if may_find_other {
                pull.make_due(id, &mut self.pulls.due);
            }
        }
    }

    /// Lets the next group search, unless ready demand goes before it. Returns whether a group has searched.
    pub(super) fn pull_next(&mut self, inputs: Inputs<'_>) -> bool {
        let state = inputs.state;
        while self.pulls.has_due() {
            // `None` is the lowest.
            let ranks = self.backlog.tree.top_ranks(state, self.pulls.due.iter().map(|id| id.1));
            let first = ranks.enumerate().reduce(|best, other| if other.1 < best.1 { other } else { best });
            let Some((position, rank)) = first else { break };

            // A large offer is granted in large steps, but only to demand that knows its rivals.
            let is_large =
                self.pulls.open.get(&self.pulls.due[position]).is_some_and(|pull| pull.offer.is_large());
            let is_behind = rank.is_some_and(|rank| self.backlog.tree.has_ready_before(state, rank));
            if is_behind && !is_large && self.may_try_ready(state) {
                break;
            }

            let id = self.pulls.due.swap_remove(position);
            if self.pull(inputs, id).is_some() {
                return true;
            }
        }
        false
    }

    /// Lets a group search. Returns whether it has woken demand, or `None` if the room is taken.
    fn pull(&mut self, inputs: Inputs<'_>, id: GroupId) -> Option<bool> {
        let Inputs { state, now, .. } = inputs;
        // A search goes by the estimates of blocked demand, which each end of a task can change.
        if now >= self.pulls.estimates_kept_until {
            let classes = self.backlog.renew_estimates(state);
            self.pulls.estimates_kept_until = now.after(classes * ESTIMATE_PAUSE_PER_CLASS_MS);
        }

        let found = self.search(inputs, &id);
        let has_found = found.as_ref().is_some_and(|found| !found.is_empty());
        if let Some(pull) = self.pulls.open.get_mut(&id) {
            pull.phase = if has_found { Phase::Waiting } else { Phase::Exhausted };
        }
        for ticket in found? {
            self.wake_for_class(state, ticket);
            self.pulls.woken.insert(ticket, id.clone());
        }
        Some(has_found)
    }

    /// No ready demand has room any more, but smaller demand behind it may. Returns whether some was woken.
    pub(super) fn pull_past_ready(&mut self, inputs: Inputs<'_>) -> bool {
        for (id, pull) in self.pulls.open.iter_mut().filter(|(_, pull)| pull.phase == Phase::Waiting) {
            pull.make_due(id, &mut self.pulls.due);
        }

        let mut has_woken = false;
        while let Some(id) = self.pulls.due.pop() {
            has_woken |= self.pull(inputs, id) == Some(true);
        }
        has_woken
    }

    /// The demand that a group wakes next. `None` if the room is taken.
    fn search(&mut self, inputs: Inputs<'_>, id: &GroupId) -> Option<Vec<Ticket>> {
        let pull = self.pulls.open.get_mut(id)?;
        pull.offer.drop_full(inputs.state, self.backlog.blocked.group(id)?);
        if pull.offer.is_empty() {
            return None;
        }

        let openings = Openings::new(inputs, (&pull.offer, id.1), &self.reservations, &mut self.backlog);
        let group = self.backlog.blocked.group(id)?;
        let offered_after = pull.offered_after;
        let accepts = |rank: Rank<'_>, number: u64| {
            let class = &group.classes[&number];
            class.tried_after < offered_after && openings.admit(rank, class)
        };

        pull.searches += 1;
        if pull.searches > SEARCHES_MAX {
            let firsts = group.classes.iter().filter_map(|(number, class)| Some((class.first()?, *number)));
            let left = firsts.filter(|(place, number)| accepts(group.firsts.rank(place), *number));
            return Some(left.map(|(place, _)| place.ticket()).collect());
        }
        let Some(first) = group.firsts.first_where(accepts) else { return Some(Vec::new()) };
        let shortest = group.firsts.shortest_where(accepts).filter(|shortest| *shortest != first);
        Some([first].into_iter().chain(shortest).map(JobKey::ticket).collect())
    }

    /// The pass has ended. The room that is left counts for the gangs that still lack more. Returns false if
    /// the looks have run out first.
    pub(super) fn end_pulls(&mut self, state: &State, looks: &mut u32) -> bool {
        self.pulls.woken.clear();
        while *looks > 0
            && let Some((id, mut pull)) = self.pulls.open.pop_first()
        {
            let Some(group) = self.backlog.blocked.group_mut(&id) else { continue };
            pull.offer.drop_full(state, group);
            if pull.offer.is_empty() {
                continue;
            }

            let gain = pull.offer.gain(state);
            for class in group.classes.values_mut().filter(|class| class.tried_after < pull.offered_after) {
                class.obstacle.room = gain.room_for(class);
            }
            group.renew_lower_bound();
            *looks -= u32::from(!self.pulls.open.is_empty());
        }
        self.pulls.open.is_empty()
    }
}
