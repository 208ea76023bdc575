//! All waiting demand, kept in step with the state, and its order.
//!
//! A job is listed in the tree while it has ready demand. Its key follows its current priority, queue and
//! share, so requests and requirements are ordered by the same rules.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::affinity::Affinity;
use super::classes::{Classes, count};
use super::demand::{Arrival, Demand, Kind, Progress, Status, Ticket};
use super::estimates::{Certainty, Estimates};
use super::job_order::{JobKey, in_parts};
use super::past_use::owner_share;
use super::ready_profiles::ReadyProfiles;
use super::tree::{Tree, dominant_share};
use crate::workload::Workload;
use slotkeeper_state::{CowMap, Job, JobId, Name, QueueName, RequirementName, State};

#[derive(Debug, Clone, Default)]
struct JobEntry {
    all: BTreeSet<Ticket>,
    ready: BTreeSet<Arrival>,
    /// The gang under `None`, and growth under its requirement's name.
    declared: BTreeMap<Option<RequirementName>, Ticket>,
    listed: Option<(usize, JobKey)>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Backlog {
    pub(super) tree: Tree,
    pub(super) workload: Workload,
    pub(super) estimates: Estimates,
    /// Shared with the copies for forecasts.
    demands: BTreeMap<Ticket, Arc<Demand>>,
    jobs: BTreeMap<JobId, JobEntry>,
    pub(super) blocked: Classes,
    /// What the ready demand that may wait competes for.
    pub(super) ready_affinities: BTreeMap<Arc<Affinity>, usize>,
    pub(super) ready_queues: BTreeMap<QueueName, usize>,
    pub(super) ready_count: usize,
    /// The demands that may wait.
    pub(super) waiting_count: usize,
    /// The slots of the requests that may wait, by job.
    pub(super) requested_slots: CowMap<JobId, u64>,
    pub(super) infeasible: BTreeSet<Ticket>,
    broken_gangs: BTreeSet<Ticket>,
    pub(super) profiles: ReadyProfiles,
    /// The queues that a TaskManager or a launcher has been kept for since this leader began.
    kept_for: BTreeSet<QueueName>,
    last_ticket: u64,
}

impl Backlog {
    pub(super) fn of(state: &State) -> Self {
        let mut backlog = Self {
            tree: Tree::of(state),
            workload: Workload::of(state),
            estimates: Estimates::of(state),
            ..Self::default()
        };
        for task_manager in state.task_managers().values() {
            backlog.note_kept_for(task_manager);
        }
        for pending in state.indexes().pending() {
            if !backlog.jobs.contains_key(&pending.job) {
                backlog.follow_requirements(state, &pending.job, false);
            }
        }
        backlog
    }

    /// A copy that is only read. It has all demand, but no classes, and finds only `jobs` by their ids.
    pub(super) fn copy_for_forecast(&self, jobs: &BTreeSet<JobId>) -> Self {
        Self {
            tree: self.tree.clone(),
            workload: self.workload.clone(),
            estimates: self.estimates.clone(),
            demands: self.demands.clone(),
            jobs: jobs.iter().filter_map(|id| Some((id.clone(), self.jobs.get(id)?.clone()))).collect(),
            ..Self::default()
        }
    }

    /// Returns whether the TaskManager names a new queue, which changes affinities.
    pub(super) fn note_kept_for(&mut self, task_manager: &slotkeeper_state::TaskManager) -> bool {
        let known = self.kept_for.len();
        let capabilities = task_manager.status.capabilities.iter();
        self.kept_for.extend(capabilities.flat_map(|own| own.kept_for.sets()).flatten().cloned());
        self.kept_for.len() > known
    }

    /// Computes again what a demand competes for. Returns whether that has changed; the demand is then ready.
    pub(super) fn renew_needs(&mut self, state: &State, ticket: Ticket) -> bool {
        let Some(known) = self.get(ticket) else { return false };
        let mut demand = known.clone().with_needs(state, &self.kept_for);
        let has_changed = known.needs.as_ref().zip(demand.needs.as_ref()).is_some_and(|(before, after)| {
            (&before.queue, &before.affinity) != (&after.queue, &after.affinity)
        });
        if !has_changed {
            return false;
        }

        let job = demand.job.clone();
        demand.status = Status::Ready;
        self.index(ticket, false);
        self.demands.insert(ticket, Arc::new(demand));
        self.index(ticket, true);
        self.relist(state, &job);
        true
    }

    pub(super) fn len(&self) -> usize {
        self.demands.len()
    }

    pub(super) fn get(&self, ticket: Ticket) -> Option<&Demand> {
        self.demands.get(&ticket).map(Arc::as_ref)
    }

    fn demand_mut(&mut self, ticket: Ticket) -> &mut Demand {
        Arc::make_mut(self.demands.get_mut(&ticket).expect("the demand waits"))
    }

    pub(super) fn progress(&mut self, ticket: Ticket) -> &mut Progress {
        &mut self.demand_mut(ticket).progress
    }

    pub(super) fn set_absent(&mut self, ticket: Ticket, until: Option<slotkeeper_state::LogicalTime>) {
        self.demand_mut(ticket).absent_until = until;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Demand> {
        self.demands.values().map(Arc::as_ref)
    }

    pub(super) fn job_ids(&self) -> impl Iterator<Item = &JobId> {
        self.jobs.keys()
    }

    pub(super) fn of_job(&self, job: &JobId) -> impl Iterator<Item = &Demand> {
        let tickets = self.jobs.get(job).into_iter().flat_map(|entry| &entry.all);
        tickets.filter_map(|ticket| self.get(*ticket))
    }

    /// The demand that the next slot of a requirement belongs to.
    pub(super) fn of_requirement(&self, job: &JobId, name: &RequirementName) -> Option<Ticket> {
        let declared = &self.jobs.get(job)?.declared;
        declared.get(&Some(name.clone())).or_else(|| declared.get(&None)).copied()
    }

    pub(super) fn broken_gangs(&self) -> &BTreeSet<Ticket> {
        &self.broken_gangs
    }

    pub(super) fn insert(&mut self, state: &State, mut demand: Demand) -> Ticket {
        self.learn(state, &demand);
        self.count_request(&demand, true);
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        let job = demand.job.clone();
        demand.arrival.1 = ticket;
        demand.estimate(state, &self.estimates);
        self.jobs.entry(job.clone()).or_default().all.insert(ticket);
        self.demands.insert(ticket, Arc::new(demand.with_needs(state, &self.kept_for)));
        self.index(ticket, true);
        self.relist(state, &job);
        ticket
    }

    /// Counts a demand in or out of `requested_slots`.
    fn count_request(&mut self, demand: &Demand, is_present: bool) {
        let Kind::Request(request) = &demand.kind else { return };
        if request.wait_ms == 0 {
            return;
        }

        let before = self.requested_slots.remove(&demand.job).unwrap_or(0);
        let slots = u64::from(request.slots);
        let after = if is_present { before + slots } else { before - slots };
        if after > 0 {
            self.requested_slots.insert(demand.job.clone(), after);
        }
    }

    fn learn(&mut self, state: &State, demand: &Demand) {
        if let Kind::Request(request) = &demand.kind {
            return self.workload.note(
                request.profile.as_ref(),
                request.work.as_deref(),
                &request.rules.constraints,
                request.slots,
            );
        }
        for part in
            state.jobs().get(&demand.job).into_iter().flat_map(|job| demand.parts(state, job, u32::MAX))
        {
            self.workload.note(part.profile, part.work, &part.rules.constraints, part.slots);
        }
    }

    pub(super) fn remove(&mut self, state: &State, ticket: Ticket) {
        let Some(job) = self.get(ticket).map(|demand| demand.job.clone()) else { return };
        self.index(ticket, false);
        if let Some(demand) = self.demands.remove(&ticket) {
            self.count_request(&demand, false);
        }
        self.jobs.get_mut(&job).expect("a demand's job has an entry").all.remove(&ticket);
        self.relist(state, &job);
    }

    pub(super) fn set_status(&mut self, state: &State, ticket: Ticket, status: Status) {
        let Some(job) =
            self.get(ticket).filter(|demand| demand.status != status).map(|demand| demand.job.clone())
        else {
            return;
        };
        self.index(ticket, false);
        let demand = Arc::make_mut(self.demands.get_mut(&ticket).expect("it was just found"));
        demand.status = status;
        if status == Status::Ready {
            demand.estimate(state, &self.estimates);
        }
        self.index(ticket, true);
        self.relist(state, &job);
    }

    /// Enters a demand in the sets that its status selects, or takes it out.
    fn index(&mut self, ticket: Ticket, is_present: bool) {
        fn put<T: Ord>(set: &mut BTreeSet<T>, item: T, is_present: bool) {
            if is_present {
                set.insert(item)
            } else {
                set.remove(&item)
            };
        }
        let demand = &self.demands[&ticket];
        if demand.is_broken_gang() {
            put(&mut self.broken_gangs, ticket, is_present);
        }
        if let Some(needs) = &demand.needs {
            let step = |count: usize| if is_present { count + 1 } else { count - 1 };
            self.waiting_count = step(self.waiting_count);
            if demand.status != Status::Infeasible {
                self.tree.note_wanted(&needs.total, is_present);
            }
            if demand.status == Status::Ready {
                self.ready_count = step(self.ready_count);
                count(&mut self.ready_affinities, &needs.affinity, is_present);
                count(&mut self.ready_queues, &needs.queue, is_present);
            }
        }
        match demand.status {
            // The caller adds it to its class.
            Status::Blocked if is_present => {}
            Status::Blocked => drop(self.blocked.remove(ticket)),
            Status::Infeasible => put(&mut self.infeasible, ticket, is_present),
            Status::Ready => {
                let entry = self.jobs.get_mut(&demand.job).expect("a demand's job has an entry");
                put(&mut entry.ready, demand.arrival, is_present);
                self.profiles.count(&demand.profile, is_present);
            }
        }
    }

    /// The leaf of a demand and its key there; `None` if its job does not run.
    pub(super) fn place(&self, state: &State, demand: &Demand) -> Option<(usize, JobKey)> {
        let job = state.jobs().get(&demand.job).filter(|job| job.is_registered())?;
        let leaf = self.tree.find(&job.queue)?;
        let Demand { arrival, lifetime, .. } = *demand;
        let priority = Reverse(job.priority);
        let mut key = JobKey { priority, share: 0, arrival, lifetime, job: demand.job.clone(), owner: None };

        if self.tree.is_fair(leaf) {
            let past_share = owner_share(state, job);
            key.share = in_parts(dominant_share(state, &job.usage) + past_share);
            key.owner = job.owner.as_ref().map(|owner| (owner.clone(), in_parts(past_share)));
        }
        Some((leaf, key))
    }

    /// Whether `left` is ahead of `right` in the order.
    pub(super) fn precedes(&mut self, state: &State, left: &Demand, right: Ticket) -> bool {
        let right = self.get(right).and_then(|right| self.place(state, right));
        let (Some(left), Some(right)) = (self.place(state, left), right) else { return false };
        self.tree.precedes(state, (left.0, &left.1), (right.0, &right.1))
    }

    /// Brings a job's listing in the tree up to date.
    pub(super) fn relist(&mut self, state: &State, job: &JobId) {
        let Some(entry) = self.jobs.get(job) else { return };
        let place = entry.ready.first().and_then(|(_, ticket)| self.place(state, &self.demands[ticket]));
        let entry = self.jobs.get_mut(job).expect("it was just found");
        if entry.listed != place {
            // The new key goes in first, so that the leaf is not idle in between.
            if let Some((leaf, key)) = &place {
                self.tree.insert(state, *leaf, key.clone());
            }
            if let Some((leaf, key)) = std::mem::replace(&mut entry.listed, place) {
                self.tree.remove(leaf, &key);
            }
        }
        if entry.all.is_empty() {
            self.jobs.remove(job);
        }
    }

    /// Lists all jobs in a new tree, after the queues have changed.
    pub(super) fn rebuild(&mut self, state: &State) {
        self.tree = self.tree.rebuilt(state);
        self.jobs.values_mut().for_each(|entry| entry.listed = None);
        for job in self.jobs.keys().cloned().collect::<Vec<_>>() {
            self.relist(state, &job);
        }
    }

    /// Makes the job's declared demand equal to its requirements. Demand that changed is ready again; with
    /// `is_edited` all of it is. Returns the tickets that changed or went.
    pub(super) fn follow_requirements(&mut self, state: &State, id: &JobId, is_edited: bool) -> Vec<Ticket> {
        let job: Option<&Job> = state.jobs().get(id).map(|job| &**job);
        let wanted = job.map(|job| Demand::declared_by(id, job)).unwrap_or_default();
        let mut before =
            self.jobs.get_mut(id).map(|entry| std::mem::take(&mut entry.declared)).unwrap_or_default();
        let mut declared = BTreeMap::new();
        let mut changed = Vec::new();
        for mut demand in wanted {
            let name = if let Kind::Growth(name) = &demand.kind { Some(name.clone()) } else { None };
            let Some(ticket) = before.remove(&name) else {
                declared.insert(name, self.insert(state, demand));
                continue;
            };
            declared.insert(name, ticket);
            let known = &self.demands[&ticket];
            let is_resized = known.slots != demand.slots || known.profile != demand.profile;
            if is_edited || is_resized || known.arrival.0 != demand.arrival.0 {
                demand.arrival.1 = ticket;
                demand.estimate(state, &self.estimates);
                self.index(ticket, false);
                self.demands.insert(ticket, Arc::new(demand.with_needs(state, &self.kept_for)));
                self.index(ticket, true);
                changed.push(ticket);
            }
        }
        if let Some(entry) = self.jobs.get_mut(id) {
            entry.declared = declared;
        }
        self.relist(state, id);
        for ticket in before.into_values() {
            self.remove(state, ticket);
            changed.push(ticket);
        }
        changed
    }

    /// The use of an owner in a leaf has changed. Without `only`, that of any owner may have.
    pub(super) fn follow_owners(&mut self, state: &State, only: Option<(usize, &Name)>) {
        self.tree.follow_owners(state, only);
        self.blocked.follow_owners(state, only);
    }

    /// Estimates the first demand of each class again. Returns the number of classes.
    pub(super) fn renew_estimates(&mut self, state: &State) -> u64 {
        let firsts = self.blocked.all().filter_map(|class| class.first());
        let firsts: Vec<_> = firsts.map(|place| (place.ticket(), place.lifetime)).collect();

        for (ticket, known) in firsts.iter().filter(|(_, known)| known.certainty == Certainty::Estimate) {
            let demand = Arc::make_mut(self.demands.get_mut(ticket).expect("a blocked demand waits"));
            demand.estimate(state, &self.estimates);
            if demand.lifetime != *known {
                self.blocked.set_lifetime(*ticket, demand.lifetime);
            }
        }
        firsts.len() as u64
    }

    /// The fleet's totals have changed, and with them the shares of jobs in `fair` leaves.
    pub(super) fn update_shares(&mut self, state: &State) {
        self.follow_owners(state, None);

        // Past use has no share of an empty fleet, and gets one again.
        let counts_past = state.usage_half_life_ms() > 0;
        let has_share =
            |entry: &JobEntry| entry.listed.as_ref().is_some_and(|(_, key)| key.share > 0 || counts_past);
        let shared: Vec<_> =
            self.jobs.iter().filter(|(_, entry)| has_share(entry)).map(|(job, _)| job.clone()).collect();
        shared.iter().for_each(|job| self.relist(state, job));
    }
}
