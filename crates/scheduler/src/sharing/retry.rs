//! Which demand is tried again after a change.
//!
//! - Freed room is offered to the groups of classes that can use it, and each of them starts a `pull`.
//! - A lower use of a queue wakes the classes that its limits have held back. It can also put the queue ahead
//!   of a reservation, so the reserved room is offered to its groups.
//! - A reservation is computed again when a TaskManager that it could use changes, at once or after a pause.
//! - If changes have kept the pass from its end for a second, they wait for that end. Otherwise demand behind
//!   thousands of blocked ones would get no turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::affinity::{Affinity, Host};
use super::backlog::Backlog;
use super::classes::{ClassId, ClassKey, Entrant, Obstacle};
use super::demand::{Status, Ticket};
use super::job_order::JobKey;
use super::openings::Offer;
use super::reservation::{Quota, Reservation, Scope};
use super::timers::Timers;
use super::{Inputs, Scheduler};
use crate::filter::{Part, has_exclusive_requirement};
use slotkeeper_state::{Job, JobId, LogicalTime, Queue, QueueName, State, TaskManagerId};

/// How long changes may keep restarting a pass before it must reach the end.
const RESTARTING_MAX_MS: u64 = 1_000;
/// The demands of a class that are woken at a time to backfill.
const BACKFILLS_MAX: usize = 64;
/// How long after a change demand without an expected start is tried again. Each try computes a timeline.
const REVIEW_AFTER_MS: u64 = 2_000;

/// What has changed since the pass last took changes in.
#[derive(Debug, Clone, Default)]
pub(super) struct Changes {
    /// TaskManagers that have changed, or have had a slot freed.
    freed: BTreeSet<TaskManagerId>,
    /// TaskManagers of reservations that have ended.
    unreserved: BTreeSet<TaskManagerId>,
    /// The top queues under which quota was freed.
    queues: BTreeSet<usize>,
    /// The top queues in which a provisional reservation of quota has ended.
    unreserved_queues: BTreeSet<usize>,
    /// Whether TaskManagers or workers have come, gone or changed.
    pub(super) is_fleet: bool,
    /// Whether any demand may fare otherwise now.
    pub(super) is_all: bool,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.freed.is_empty()
            && self.unreserved.is_empty()
            && self.queues.is_empty()
            && self.unreserved_queues.is_empty()
            && !self.is_fleet
            && !self.is_all
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Retries {
    pub(super) changes: Changes,
    /// Woken demand whose result decides on the rest of its class.
    pub(super) classes: BTreeMap<Ticket, ClassId>,
    /// Woken demand that is to reserve. If it does not, the next of its affinity is woken.
    pub(super) heads: BTreeMap<Ticket, Arc<Affinity>>,
    /// Affinities whose first demand is to be woken.
    pub(super) headless: BTreeSet<Arc<Affinity>>,
    /// Demand that does not reserve, because it has no expected start.
    pub(super) without_start: BTreeSet<Ticket>,
    /// The holders whose plans were kept past an end, and when those plans are computed again.
    pub(super) replans: Timers<Ticket>,
    /// Since when no pass has reached the end, and the tries since the last restart.
    pub(super) unfinished: Option<(LogicalTime, usize)>,
}

fn hosts<'a>(state: &'a State, ids: &'a BTreeSet<TaskManagerId>) -> Vec<Host<'a>> {
    ids.iter().filter_map(|id| Host::find(state, id)).collect()
}

/// How a demand is blocked.
#[derive(Clone, Copy)]
pub(super) struct Blocking {
    /// Whether the demand reserves TaskManagers, or would if it came first.
    pub(super) may_reserve: bool,
    /// Whether the demand gets a class of its own.
    pub(super) is_special: bool,
}

impl Scheduler {
    /// Records a change. It is dropped if no demand waits.
    pub(super) fn note(&mut self, change: impl FnOnce(&mut Changes)) {
        self.requests.last_refusal = None;
        self.backlog.profiles.note_growth();
        if self.backlog.waiting_count > 0 {
            change(&mut self.retries.changes);
            self.preemptions.note_change();
            self.is_idle = false;
        }
    }

    pub(super) fn note_task_manager(&mut self, state: &State, id: &TaskManagerId) {
        self.requests.free_indexes.note_change(id);
        self.note(|changes| changes.freed.extend([id.clone()]));
        for ticket in std::mem::take(&mut self.retries.without_start) {
            self.timers.set(ticket, state.now().after(REVIEW_AFTER_MS));
        }
        // Claims are not delayed with the other changes.
        let touched: Vec<_> =
            self.claims.iter().filter(|claim| claim.near.contains(id)).map(|claim| claim.ticket).collect();
        touched.into_iter().for_each(|ticket| self.reconsider(state, ticket));
    }

    pub(super) fn note_freed_quota(&mut self, queue: &QueueName) {
        let top = self.backlog.tree.find(queue).map(|leaf| self.backlog.tree.top(leaf));
        self.note(|changes| changes.queues.extend(top));
    }

    /// Makes a demand ready. It keeps its reservation.
    pub(super) fn wake(&mut self, state: &State, ticket: Ticket) {
        self.backlog.set_status(state, ticket, Status::Ready);
        self.is_idle = false;
    }

    pub(super) fn wake_job(&mut self, state: &State, job: &JobId) {
        let blocked = self.backlog.of_job(job).filter(|demand| demand.status == Status::Blocked);
        blocked
            .map(|demand| demand.ticket())
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|ticket| self.wake(state, ticket));
    }

    /// Makes a demand ready, without its reservation.
    pub(super) fn reconsider(&mut self, state: &State, ticket: Ticket) {
        self.wake(state, ticket);
        if let Some(queue) = self.end_reservation(ticket) {
            self.note_freed_quota(&queue);
        }
    }

    /// Ends a reservation that its holder is about to replace. That outdates no other reservation.
    pub(super) fn end_provisional_reservation(&mut self, ticket: Ticket) {
        let leaf = self.end_reservation(ticket).and_then(|queue| self.backlog.tree.find(&queue));
        if let Some(top) = leaf.map(|leaf| self.backlog.tree.top(leaf)) {
            self.note(|changes| changes.unreserved_queues.extend([top]));
        }
    }

    /// Returns the queue whose quota the reservation has withheld.
    fn end_reservation(&mut self, ticket: Ticket) -> Option<QueueName> {
        let index = self.reservations.iter().position(|known| known.holder == ticket)?;
        let Reservation { scope, queue, plan, .. } = self.reservations.remove(index);
        self.retries.replans.cancel(&ticket);
        self.note(|changes| changes.unreserved.extend(plan.reserved.keys().cloned()));
        if !matches!(scope, Scope::Slots(_)) {
            self.planning.note_ended(ticket, plan);
        }

        let Scope::Fleet(affinity) = scope else { return Some(queue) };
        self.retries.heads.insert(ticket, affinity);
        None
    }

    /// A demand has changed or gone, so the demand that waited for its result is woken.
    pub(super) fn release(&mut self, state: &State, ticket: Ticket) {
        let held = self.reservations.iter().filter(|known| known.holder == ticket);
        let freed: Vec<_> = held.flat_map(|known| known.plan.reserved.keys().cloned()).collect();
        freed.iter().for_each(|id| self.note_task_manager(state, id));
        self.reconsider(state, ticket);
        self.planning.forget(ticket);
        self.timers.cancel(&ticket);
        self.retries.without_start.remove(&ticket);
        self.pass_on(state, ticket);
    }

    /// The result of `ticket` says nothing of the demand behind it.
    pub(super) fn pass_on(&mut self, state: &State, ticket: Ticket) {
        self.pulls.note_result(ticket);
        self.retries.headless.extend(self.retries.heads.remove(&ticket));
        if let Some(id) = self.retries.classes.remove(&ticket)
            && let Some(first) = self.backlog.blocked.get(&id).and_then(|class| class.first())
        {
            self.wake_for_class(state, first.arrival.1);
        }
    }

    pub(super) fn wake_for_class(&mut self, state: &State, ticket: Ticket) {
        if let Some(id) = self.backlog.blocked.note_try(ticket) {
            self.retries.classes.insert(ticket, id);
            self.wake(state, ticket);
        }
    }

    /// Blocks a demand that did not fit, and wakes the next of its class that may.
    pub(super) fn block(
        &mut self,
        inputs: Inputs<'_>,
        ticket: Ticket,
        Blocking { may_reserve, is_special }: Blocking,
    ) -> Option<()> {
        let Inputs { state, blocklist, .. } = inputs;
        let demand = self.backlog.get(ticket)?;
        let job = state.jobs().get(&demand.job)?;
        let (leaf, place) = self.backlog.place(state, demand)?;
        let parts = demand.parts(state, job, 1);
        let part = *parts.first()?;
        let is_special = is_special
            || parts.len() > 1
            || part.depends_on_its_job()
            || has_exclusive_requirement(job)
            || blocklist.by(&demand.job).is_some();
        let size = |part: &Part<'_>| (part.profile.cloned(), part.devices().cloned().unwrap_or_default());
        let key = ClassKey {
            leaf,
            sizes: parts.iter().map(size).collect(),
            image: part.work.and_then(|work| work.image()).map(str::to_owned),
            lacks_person: part.queue.lacks_person,
            strategy: part.rules.strategy.clone(),
            is_running: job.usage.slots > 0,
            owner: state.limited_owner(job).or(place.owner.as_ref().map(|(owner, _)| owner)).cloned(),
            only: is_special.then_some(ticket),
        };
        let id = (demand.needs.as_ref()?.affinity.clone(), Arc::new(key));
        let slots = part.slots;
        let obstacle = self.obstacle(inputs, (&id, job), part, may_reserve);
        let room = obstacle.room;
        self.backlog.set_status(state, ticket, Status::Blocked);
        let entrant = Entrant { queue: &job.queue, place: place.clone(), slots, obstacle };
        self.backlog.blocked.insert(state, id.clone(), entrant);
        if may_reserve {
            self.retries.heads.remove(&ticket);
        }
        if self.retries.classes.get(&ticket) == Some(&id) {
            self.retries.classes.remove(&ticket);
            let class = self.backlog.blocked.get(&id)?;
            // Smaller demand may be within the limit that keeps this one from reserving.
            let smaller = class
                .behind(&place, if may_reserve { room.min(slots - 1) } else { slots - 1 })
                .next()
                .map(|key| key.arrival.1);
            let short = self.backfills(inputs, (&id, &place), room).unwrap_or_default();
            smaller.into_iter().for_each(|next| self.wake_for_class(state, next));
            // The result of the last one decides whether more are woken.
            short.get(BACKFILLS_MAX - 1).into_iter().for_each(|last| self.wake_for_class(state, *last));
            short.into_iter().for_each(|next| self.wake(state, next));
        }
        let is_head = self.retries.heads.contains_key(&ticket);
        if is_head && self.backlog.blocked.get(&id).is_some_and(|class| class.obstacle.may_reserve) {
            self.retries.heads.remove(&ticket);
        }
        self.pass_on(state, ticket);
        Some(())
    }

    /// What keeps `part` and the other demand of its class from a grant.
    fn obstacle(
        &self,
        inputs: Inputs<'_>,
        (id, job): (&ClassId, &Job),
        part: Part<'_>,
        may_reserve: bool,
    ) -> Obstacle {
        let class = self.backlog.blocked.get(id);
        let most = class.map_or(part.slots, |class| class.most_slots().max(part.slots));
        let is_enough = |slots| part.slots <= slots || class.is_some_and(|class| class.has_up_to(slots));
        let no_quota = Queue::default();
        let room = self.placer(inputs, &no_quota, &[]).context(part).slots_possible(most);

        // If there is enough room outside all reservations, something else is in the way.
        let has_open_room = || {
            let reserved: Vec<_> = self.reservations.iter().map(|known| &known.plan.reserved).collect();
            is_enough(self.placer(inputs, &no_quota, &reserved).context(part).slots_possible(most))
        };
        let may_reserve_quota = !may_reserve && !inputs.state.headrooms(job).is_empty();
        let is_limited = may_reserve_quota || (is_enough(room) && has_open_room());
        Obstacle { room, is_limited, may_reserve }
    }

    /// The shortest demands of a class behind `place` that have room, and may pass a reservation.
    fn backfills(
        &self,
        Inputs { state, now, .. }: Inputs<'_>,
        (id, place): (&ClassId, &JobKey),
        room: u32,
    ) -> Option<Vec<Ticket>> {
        let job = state.jobs().get(&place.job)?;
        let part = *self.backlog.get(place.arrival.1)?.parts(state, job, 1).first()?;
        let is_in_the_way = |known: &&Reservation| match &known.scope {
            Scope::Quota(quota) => quota.covers(state, job),
            Scope::Fleet(_) | Scope::Slots(_) => known
                .plan
                .reserved
                .keys()
                .any(|reserved| Host::find(state, reserved).is_some_and(|host| id.0.admits(&host))),
        };
        let has_start = |known: &&Reservation| known.plan.start.is_some();
        let passable: Vec<_> = self.reservations.iter().filter(has_start).filter(is_in_the_way).collect();
        if passable.is_empty() {
            return None;
        }
        let class = self.backlog.blocked.get(id)?;

        let limits = state.headrooms(job);
        let by_limits =
            limits.iter().filter_map(|limit| limit.left.checked_div(part.least_amount(&limit.resource)));
        let room = u32::try_from(by_limits.fold(room.into(), u64::min)).unwrap_or(room);
        let may_pass = |key: &&JobKey| {
            passable.iter().any(|known| known.lets_backfill(state, &key.job, key.lifetime, now))
        };
        let mut short: Vec<_> = class.behind(place, room).filter(may_pass).collect();
        short.sort_by_key(|key| (key.priority, key.lifetime.expected_ms));
        Some(short.into_iter().take(BACKFILLS_MAX).map(|key| key.arrival.1).collect())
    }

    pub(super) fn take_in_changes(&mut self, inputs: Inputs<'_>) {
        let Inputs { state, now, .. } = inputs;
        // A pass that has made as many tries as there are demands counts as finished.
        let since = match self.retries.unfinished {
            Some((since, tries)) if tries < self.backlog.len() => since,
            _ => now,
        };
        if !self.retries.changes.is_empty() && now <= since.after(RESTARTING_MAX_MS) {
            self.retries.unfinished = Some((since, 0));
            self.backlog.blocked.changes += 1;
            self.end_outdated_reservations(state, now);
            let mut changes = std::mem::take(&mut self.retries.changes);
            self.planning.note_freed(changes.freed.union(&changes.unreserved));
            changes.queues.append(&mut changes.unreserved_queues);
            if changes.is_all || changes.is_fleet {
                self.follow_fleet(state, &changes);
            }
            self.offer_changes(state, &changes);
        }
        while let Some(affinity) = self.retries.headless.pop_first() {
            self.wake_head(state, affinity);
        }
    }

    /// Ends the kept reservations whose pause is over. Another demand may be the first of the affinity now.
    pub(super) fn end_kept_reservations(&mut self, state: &State, now: LogicalTime) {
        while let Some(holder) = self.retries.replans.pop_due(now) {
            self.reconsider(state, holder);
            self.retries.headless.extend(self.retries.heads.get(&holder).cloned());
        }
    }

    /// Whether a plan may stay although slots have ended on `freed`. It must not if its holder has gained
    /// room outside the plan, because other demand would take that room during the pause.
    fn may_keep(&self, state: &State, now: LogicalTime, known: &Reservation, freed: &[Host<'_>]) -> bool {
        let Scope::Fleet(affinity) = &known.scope else { return false };
        let changes = &self.retries.changes;
        if now >= known.plan.kept_until || changes.is_all || changes.is_fleet {
            return false;
        }
        let Some(demand) = self.backlog.get(known.holder) else { return false };
        let Some(job) = state.jobs().get(&demand.job) else { return false };

        let parts = demand.parts(state, job, 1);
        let mut unplanned = freed.iter().filter(|host| !known.plan.reserved.contains_key(host.id));
        !unplanned
            .any(|host| affinity.admits(host) && parts.iter().any(|part| part.fits(&host.entry.shape) > 0))
    }

    fn end_outdated_reservations(&mut self, state: &State, now: LogicalTime) {
        let changes = &self.retries.changes;
        let tree = &self.backlog.tree;
        let freed = hosts(state, &changes.freed);
        let is_outdated = |known: &&Reservation| {
            changes.is_all
                || match &known.scope {
                    Scope::Fleet(affinity) => {
                        changes.is_fleet || freed.iter().any(|host| affinity.admits(host))
                    }
                    Scope::Quota(Quota { queue: None, .. }) => {
                        !changes.freed.is_empty() || !changes.queues.is_empty()
                    }
                    Scope::Quota(..) => {
                        changes.is_fleet
                            || tree
                                .find(&known.queue)
                                .is_some_and(|leaf| changes.queues.contains(&tree.top(leaf)))
                    }
                    Scope::Slots(_) => changes.freed.iter().any(|id| known.plan.reserved.contains_key(id)),
                }
        };

        let mut ended = Vec::new();
        let mut kept = Vec::new();
        for known in self.reservations.iter().filter(is_outdated) {
            if self.may_keep(state, now, known, &freed) {
                let has_gained = freed.iter().any(|host| known.plan.reserved.contains_key(host.id));
                kept.push((known.holder, known.plan.kept_until, has_gained));
            } else {
                ended.push(known.holder);
            }
        }

        ended.into_iter().for_each(|holder| self.reconsider(state, holder));
        for (holder, until, has_gained) in kept {
            self.retries.replans.set(holder, until);
            if has_gained {
                self.wake(state, holder);
            }
        }
    }

    /// Wakes the demand whose feasibility or share the fleet decides, or all demand.
    fn follow_fleet(&mut self, state: &State, changes: &Changes) {
        self.empty_fleet.version += 1;
        let changed = hosts(state, &changes.freed);
        let is_anywhere = changes.is_all || state.has_lenders() || changed.len() < changes.freed.len();
        let may_help = |ticket: &&Ticket| {
            let needs = self.backlog.get(**ticket).and_then(|demand| demand.needs.as_ref());
            is_anywhere || needs.is_none_or(|needs| changed.iter().any(|host| needs.affinity.admits(host)))
        };
        let blocked =
            self.backlog.blocked.members.iter().filter(|(_, (_, place))| changes.is_all || place.share > 0);
        let woken: Vec<_> = self
            .backlog
            .infeasible
            .iter()
            .filter(may_help)
            .chain(blocked.map(|(ticket, _)| ticket))
            .copied()
            .collect();
        woken.into_iter().for_each(|ticket| self.wake(state, ticket));
        self.backlog.update_shares(state);
    }

    fn offer_changes(&mut self, state: &State, changes: &Changes) {
        let Self { backlog: Backlog { tree, blocked, .. }, reservations, retries, pulls, .. } = self;
        let is_lent = state.has_lenders() && !(changes.freed.is_empty() && changes.queues.is_empty());
        let has_lower_use = |leaf: &usize| is_lent || changes.queues.contains(&tree.top(*leaf));
        let concerns_queues = blocked.by_leaf.keys().any(has_lower_use);

        let freed = hosts(state, &changes.freed);
        let unreserved = hosts(state, &changes.unreserved);
        let mut reserved = Vec::new();
        if concerns_queues {
            let ids = reservations.iter().flat_map(|known| known.plan.reserved.keys());
            reserved.extend(ids.filter_map(|id| Host::find(state, id)));
        }

        let mut woken = Vec::new();
        for (affinity, groups) in &blocked.by_affinity {
            let [freed, unreserved, reserved] = [&freed, &unreserved, &reserved]
                .map(|hosts| hosts.iter().filter(|host| affinity.admits(host)).collect::<Vec<_>>());
            if !freed.is_empty() {
                retries.headless.insert(affinity.clone());
            } else if unreserved.is_empty() && !concerns_queues {
                continue;
            }

            for (leaf, group) in groups {
                let mut offer = Offer::default();
                offer.add_freed(group, &freed);
                offer.add_reserved(group, &unreserved);
                if has_lower_use(leaf) {
                    offer.add_reserved(group, &reserved);
                    woken.extend(group.limited().filter_map(|class| class.first()).map(JobKey::ticket));
                }
                pulls.offer((affinity.clone(), *leaf), offer, blocked.changes);
            }
        }
        woken.into_iter().for_each(|ticket| self.wake_for_class(state, ticket));
    }

    /// Wakes the first blocked demand of an affinity, which is to reserve.
    fn wake_head(&mut self, state: &State, affinity: Arc<Affinity>) {
        let groups = self.backlog.blocked.by_affinity.get(&affinity).into_iter().flatten();
        let firsts = groups.filter_map(|(leaf, group)| {
            Some((*leaf, group.firsts.first_where(|_, number| group.classes[&number].obstacle.may_reserve)?))
        });
        let head = firsts
            .reduce(|best, other| if self.backlog.tree.precedes(state, other, best) { other } else { best });
        if let Some(ticket) = head.map(|(_, place)| place.ticket()) {
            self.retries.heads.insert(ticket, affinity);
            self.wake_for_class(state, ticket);
        }
    }
}
