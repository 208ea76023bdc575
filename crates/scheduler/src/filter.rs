//! Placement filter: the compiled profile and constraints of one request.
//!
//! A result depends only on the request, on labels, and on counts that only grow during planning. A rejected
//! TaskManager therefore stays rejected for the rest of the plan. `context.rs` checks free capacity.

use std::borrow::Cow;
use std::collections::BTreeMap;

use slotkeeper_state::capacity::{Availability, Capacity, EquivalenceClass};
use slotkeeper_state::devices::WHOLE_DEVICE;
use slotkeeper_state::{
    AllocationId, Charging, Constraint, CowSet, DeviceDemand, Job, JobId, Labels, Lineage, Name, Placement,
    PlacementRules, RefusalReason, RequirementState, Resource, ResourceProfile, State, TaskManagerId, Usage,
    WorkSpec, check,
};

/// Equal slots that one job wants: a request, or one of its requirements.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Part<'a> {
    pub(crate) job: &'a JobId,
    pub(crate) queue: Lineage<'a>,
    /// `None` is the default slot.
    pub(crate) profile: Option<&'a ResourceProfile>,
    pub(crate) rules: &'a PlacementRules,
    pub(crate) work: Option<&'a WorkSpec>,
    /// The allocations that `SpreadBy` counts.
    pub(crate) held: Option<&'a CowSet<AllocationId>>,
    /// If not empty, the slots go here and nowhere else, one to each entry.
    pub(crate) advice: &'a [TaskManagerId],
    /// These TaskManagers are filled first.
    pub(crate) near: &'a [TaskManagerId],
    /// Assumed slots that `SpreadBy` counts beside `held`.
    pub(crate) assumed: &'a [Placement],
    /// Whether the slots replace others, so that `SpreadBy` leaves out those on draining TaskManagers.
    pub(crate) replaces: bool,
    /// Whether the slots are for the tasks of a batch.
    pub(crate) is_batch: bool,
    pub(crate) charging: Charging,
    /// Stands for the fleet, which is known to have no room for all slots.
    pub(crate) summary: Option<&'a [crate::free_index::Representative<'a>]>,
    pub(crate) slots: u32,
}

pub(crate) fn has_exclusive_requirement(job: &Job) -> bool {
    job.requirements.values().any(|line| line.requirement.work.as_ref().is_some_and(|work| work.exclusive))
}

impl<'a> Part<'a> {
    pub(crate) fn new(
        state: &'a State,
        job: (&'a JobId, &'a Job),
        profile: Option<&'a ResourceProfile>,
        rules: &'a PlacementRules,
        work: Option<&'a WorkSpec>,
        slots: u32,
    ) -> Self {
        let (charging, held) = (Charging::of(state, job.1, profile, work), Some(&job.1.allocations));
        Self {
            job: job.0,
            queue: state.lineage_of(job.1, work),
            profile,
            rules,
            work,
            held,
            advice: &[],
            near: &[],
            assumed: &[],
            replaces: false,
            is_batch: false,
            charging,
            summary: None,
            slots,
        }
    }

    pub(crate) fn of_requirement(
        state: &'a State,
        id: &'a JobId,
        line: &'a RequirementState,
        slots: u32,
    ) -> Self {
        let (wanted, job) = (line.next_terms(), state.jobs().get(id).expect("a requirement's job is known"));
        let part = Self::new(
            state,
            (id, job),
            wanted.profile.as_ref(),
            &wanted.rules,
            wanted.work.as_deref(),
            slots,
        );
        // The simulator declares a batch as a requirement with ranks, which the API does not offer.
        let is_batch = job.batch.is_some() || part.work.is_some_and(|work| work.is_ranked);
        Self { held: Some(&line.granted), replaces: line.surge() > 0, is_batch, ..part }
    }

    pub(crate) fn launcher(&self) -> Option<&'a Name> {
        Some(&self.work?.launch.as_ref()?.launcher)
    }

    /// Whether its queue, its launcher and the rule of exclusive use allow a TaskManager of this class.
    pub(crate) fn may_use(&self, shape: &EquivalenceClass) -> Result<(), RefusalReason> {
        shape.serves(self.queue, self.work)?;
        shape.allows(self.job, self.work)
    }

    /// Whether the job's other slots decide where these may go.
    pub(crate) fn depends_on_its_job(&self) -> bool {
        self.is_exclusive()
            || self.rules.constraints.iter().any(|rule| matches!(rule, Constraint::SpreadBy { .. }))
    }

    pub(crate) fn has_size_of(&self, other: &Part<'_>) -> bool {
        (self.profile, self.devices(), self.charging) == (other.profile, other.devices(), other.charging)
    }

    /// The profile that a slot gets on `shape`, or why there is no room for it.
    #[inline]
    pub(crate) fn profile_on<'s>(
        &'s self,
        shape: &'s EquivalenceClass,
    ) -> Result<Cow<'s, ResourceProfile>, RefusalReason> {
        match self.charging.completed(shape.offer(), self.profile) {
            Some(Cow::Owned(wanted)) => shape.takes(Some(&wanted)).cloned().map(Cow::Owned),
            _ => shape.takes(self.profile).map(Cow::Borrowed),
        }
    }

    /// What queues are charged for `slots` slots on `shape`; `None` if it has no room, or beyond 64 bits.
    pub(crate) fn cost_on(&self, shape: &EquivalenceClass, slots: u32) -> Option<Usage> {
        self.charging.of_worker(shape).or_else(|| {
            let profile = self.charge(&*self.profile_on(shape).ok()?)?.checked_mul(slots.into())?;
            Some(Usage { slots: slots.into(), profile })
        })
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.work.is_some_and(|work| work.exclusive)
    }

    /// The devices of each slot, if it has any.
    pub(crate) fn devices(&self) -> Option<&'a DeviceDemand> {
        WorkSpec::devices_of(self.work)
    }

    /// Whether a slot gets only a part of some device.
    pub(crate) fn has_device_share(&self) -> bool {
        self.devices().is_some_and(|devices| devices.0.values().any(|millis| *millis < WHOLE_DEVICE.into()))
    }

    /// What queues are charged for a slot that gets `profile` of an offer; `None` beyond 64 bits.
    pub(crate) fn charge<'p>(&self, profile: &'p ResourceProfile) -> Option<Cow<'p, ResourceProfile>> {
        match self.devices() {
            None => Some(Cow::Borrowed(profile)),
            Some(devices) => profile.checked_add(&devices.charge()).map(Cow::Owned),
        }
    }

    /// The least that a slot is charged of `resource`. A default slot's size depends on its TaskManager, and
    /// counts as 0.
    pub(crate) fn least_amount(&self, resource: &Resource) -> u64 {
        let nothing = ResourceProfile::default();
        self.charge(self.profile.unwrap_or(&nothing)).map_or(u64::MAX, |charge| charge.amount(resource))
    }

    /// Whether a slot may be charged some of `resource`.
    pub(crate) fn may_need(&self, resource: &Resource) -> bool {
        let is_device =
            matches!(resource, Resource::Extended(name) if slotkeeper_state::Device::kind_of(name).is_some());
        (self.profile.is_none() && !is_device) || self.least_amount(resource) > 0
    }

    /// `shape` after `slots` slots of this part; `None` if they do not fit.
    pub(crate) fn placed_on(&self, shape: &EquivalenceClass, slots: u32) -> Option<EquivalenceClass> {
        let profile = &*self.profile_on(shape).ok()?;
        let after = match self.devices() {
            None => shape.with_slots(profile, slots),
            Some(devices) => shape.with_device_slots(profile, devices, slots),
        }?;
        Some(if slots > 0 && self.work.is_some_and(|work| work.exclusive) {
            after.owned_by(self.job)
        } else {
            after
        })
    }

    /// How many slots of this part fit on a TaskManager of this class.
    pub(crate) fn fits(&self, shape: &EquivalenceClass) -> u32 {
        match self.devices().map_or(u32::MAX, |devices| shape.devices().slots_possible(devices)) {
            0 => 0,
            most => {
                let wanted = self.charging.completed(shape.offer(), self.profile);
                self.may_use(shape).map_or(0, |()| shape.slots_possible(wanted.as_deref()).min(most))
            }
        }
    }
}

/// Slots that a job waits for.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct PendingDemand<'a> {
    /// The job.
    pub job: &'a JobId,
    /// What each slot must have; `None` is the default slot.
    pub profile: Option<&'a ResourceProfile>,
    /// The number of slots.
    pub slots: u32,
}

/// A source of waiting demand.
pub(crate) trait Waiting: std::fmt::Debug + Sync {
    fn demands<'a>(&'a self, state: &'a State) -> Box<dyn Iterator<Item = PendingDemand<'a>> + 'a>;

    fn workload(&self) -> &crate::workload::Workload;
}

/// One request, as a place sees it.
#[derive(Debug)]
pub(crate) struct Filter<'a> {
    /// What a slot must have; `None` is the default slot.
    pub(crate) wanted: Option<&'a ResourceProfile>,
    pub(crate) part: Part<'a>,
    /// What queues are charged for the devices of a slot.
    pub(crate) device_charge: ResourceProfile,
    pub(crate) state: &'a State,
    /// The scheduler's waiting demand, for strategies.
    pub(crate) waiting: Option<&'a dyn Waiting>,
    /// The budget of an exact search.
    pub(crate) search_steps: u32,
    rules: &'a PlacementRules,
    spreads: Vec<Spread<'a>>,
}

/// The counts of one `SpreadBy` constraint.
#[derive(Debug)]
struct Spread<'a> {
    label: &'a Name,
    per_value_max: u32,
    counts: BTreeMap<String, u32>,
}

impl<'a> Filter<'a> {
    pub(crate) fn new(part: Part<'a>, state: &'a State) -> Self {
        let Part { profile: wanted, rules, held, .. } = part;
        let spreads = rules.constraints.iter().filter_map(Spread::of).collect();
        let device_charge = part.devices().map(DeviceDemand::charge).unwrap_or_default();
        let mut filter = Self {
            wanted,
            part,
            device_charge,
            state,
            waiting: None,
            search_steps: crate::exact::STEPS_MAX,
            rules,
            spreads,
        };
        if !filter.spreads.is_empty() {
            let held = held.into_iter().flat_map(CowSet::iter).filter_map(|id| state.allocations().get(id));
            let hosts =
                held.map(|slot| &slot.task_manager).chain(part.assumed.iter().map(|slot| &slot.task_manager));
            for entry in hosts.filter_map(|id| state.indexes().capacity().seat(id)) {
                if !(part.replaces && entry.standing == Availability::Draining) {
                    filter.count(&entry.labels);
                }
            }
        }
        filter
    }

    /// The profile that a slot gets on a TaskManager of this class, or why it gets none.
    pub(crate) fn takes<'s>(
        &'s self,
        shape: &'s EquivalenceClass,
    ) -> Result<Cow<'s, ResourceProfile>, RefusalReason> {
        self.part.may_use(shape)?;
        if let Some(devices) = self.part.devices() {
            check::devices_take(shape.devices(), devices)?;
        }
        self.part.profile_on(shape)
    }

    /// The TaskManager that the constraints name, if they name one. If they name several, no TaskManager
    /// satisfies them, and this is one of them.
    pub(crate) fn only(&self) -> Option<&'a TaskManagerId> {
        self.rules.constraints.iter().find_map(|constraint| match constraint {
            Constraint::TaskManager(id) => Some(id),
            Constraint::Label { .. } | Constraint::SpreadBy { .. } => None,
        })
    }

    /// Whether labels matter at all to what is allowed.
    pub(crate) fn asks_for_labels(&self) -> bool {
        self.rules.constraints.iter().any(|constraint| !matches!(constraint, Constraint::TaskManager(_)))
    }

    /// Whether the constraints hold for a TaskManager with these labels, apart from spreading.
    pub(crate) fn holds(&self, id: &TaskManagerId, labels: &Labels) -> bool {
        self.rules.constraints.iter().all(|constraint| constraint.admits(id, labels))
    }

    /// Whether the constraints on labels hold, apart from spreading.
    pub(crate) fn labels_hold(&self, labels: &Labels) -> bool {
        self.rules.constraints.iter().all(|constraint| constraint.admits_labels(labels))
    }

    /// Whether every `SpreadBy` allows one more slot where these labels are.
    pub(crate) fn spread_allows(&self, labels: &Labels) -> bool {
        self.spreads.iter().all(|spread| spread.allows(labels))
    }

    /// Whether these labels satisfy all constraints, and spreading allows one more slot.
    pub(crate) fn admits_labels(&self, labels: &Labels) -> bool {
        self.labels_hold(labels) && self.spread_allows(labels)
    }

    /// The number of `SpreadBy` constraints.
    pub(crate) fn spread_rules(&self) -> usize {
        self.spreads.len()
    }

    /// For each `SpreadBy`: the value in `labels`, and the slots that it still allows there.
    pub(crate) fn spread_room<'l>(&self, labels: &'l Labels) -> impl Iterator<Item = (&'l str, u32)> {
        self.spreads.iter().map(|spread| match labels.get(spread.label) {
            Some(value) => (
                value.as_str(),
                spread.per_value_max.saturating_sub(spread.counts.get(value).copied().unwrap_or(0)),
            ),
            None => ("", 0),
        })
    }

    /// Counts one more slot where these labels are.
    pub(crate) fn count(&mut self, labels: &Labels) {
        for spread in &mut self.spreads {
            if let Some(value) = labels.get(spread.label) {
                *spread.counts.entry(value.clone()).or_insert(0) += 1;
            }
        }
    }

    /// The TaskManagers that are preferred by name, the most wanted first.
    pub(crate) fn preferred(&self) -> &'a [TaskManagerId] {
        &self.rules.prefer.task_managers
    }

    /// How many of the preferred labels are there.
    pub(crate) fn rank(&self, labels: &Labels) -> usize {
        let preferred = &self.rules.prefer.labels;
        preferred.iter().filter(|(label, value)| labels.get(*label) == Some(*value)).count()
    }

    /// All ranks that occur, the best first.
    pub(crate) fn ranks(&self, capacity: &Capacity) -> Vec<usize> {
        if self.rules.prefer.labels.is_empty() {
            return vec![0];
        }
        let mut ranks: Vec<usize> = capacity.label_sets().map(|labels| self.rank(labels)).collect();
        ranks.sort_unstable_by(|left, right| right.cmp(left));
        ranks.dedup();
        ranks
    }
}

impl<'a> Spread<'a> {
    fn of(constraint: &'a Constraint) -> Option<Self> {
        match constraint {
            Constraint::SpreadBy { label, per_value_max } => {
                Some(Self { label, per_value_max: *per_value_max, counts: BTreeMap::new() })
            }
            Constraint::Label { .. } | Constraint::TaskManager(_) => None,
        }
    }

    fn allows(&self, labels: &Labels) -> bool {
        let taken = |value: &String| self.counts.get(value).copied().unwrap_or(0);
        labels.get(self.label).is_some_and(|value| taken(value) < self.per_value_max)
    }
}
