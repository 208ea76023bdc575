//! TaskManagers ordered by each free resource, so that a refusal need not visit every equivalence class.
//!
//! Among TaskManagers of one type, all that lack a resource refuse for the same reason, and one stands for
//! them. An index is built after a refusal on a large and fragmented fleet, and updated when it is next used.

use std::collections::{BTreeMap, BTreeSet};

use crate::filter::Part;
use slotkeeper_state::capacity::{Availability, Capacity, EquivalenceClass, Shared};
use slotkeeper_state::devices::WHOLE_DEVICE;
use slotkeeper_state::{Constraint, DeviceRoom, JobId, Labels, Name, Resource, TaskManagerId};

/// With fewer classes for each type, visiting them all is as fast.
const CLASSES_PER_TYPE_MIN: usize = 8;
const CLASSES_MIN: usize = 256;
/// One index serves the requests that name the same labels.
const INDEXES_MAX: usize = 8;
/// How far the TaskManagers that have enough of a resource are counted, to find the scarcest.
const COUNTED_MAX: usize = 512;

/// A TaskManager that stands for `count`. With a count of 0 it only shows the most that is free of a
/// resource.
#[derive(Debug)]
pub(crate) struct Representative<'a> {
    pub(crate) shape: &'a EquivalenceClass,
    pub(crate) labels: &'a Labels,
    pub(crate) count: u32,
}

/// The largest demand for one kind of device that `room` can meet.
pub(crate) fn usable_devices(room: &DeviceRoom, kind: &Name) -> u32 {
    let free = room.free_of(kind).iter().copied();
    let whole: u32 = free.clone().filter(|free| *free == WHOLE_DEVICE).map(u32::from).sum();
    whole.max(free.max().unwrap_or(0).into())
}

/// All that decides on a slot, except the free amounts.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Type {
    is_open: bool,
    is_empty: bool,
    emptied: EquivalenceClass,
    labels: Labels,
    owner: Option<JobId>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Dimension {
    Resource(Resource),
    Device(Name),
}

/// By free amount, and then by a number that makes the key unique.
type Ordered = BTreeMap<(u64, u64), Shared<EquivalenceClass>>;

#[derive(Debug, Default)]
struct FreeIndex {
    types: BTreeMap<Type, BTreeMap<Dimension, Ordered>>,
    listed: BTreeMap<TaskManagerId, (u64, Shared<EquivalenceClass>, Shared<Labels>)>,
    changed: BTreeSet<TaskManagerId>,
    last_number: u64,
}

impl FreeIndex {
    fn update(&mut self, capacity: &Capacity, names: &BTreeSet<Name>) {
        for id in std::mem::take(&mut self.changed) {
            if let Some((number, shape, labels)) = self.listed.remove(&id) {
                let key = type_of(&shape, &labels, names);
                let dimensions = self.types.get_mut(&key).expect("a listed TaskManager has a type");
                for (dimension, ordered) in &mut *dimensions {
                    ordered.remove(&(dimension.free(&shape), number));
                }
                if dimensions.values().all(Ordered::is_empty) {
                    self.types.remove(&key);
                }
            }
            if let Some(entry) = capacity.seat(&id).filter(|entry| entry.standing == Availability::Active) {
                self.last_number += 1;
                for (dimension, ordered) in self
                    .types
                    .entry(type_of(&entry.shape, &entry.labels, names))
                    .or_insert_with_key(dimensions_of)
                {
                    ordered.insert((dimension.free(&entry.shape), self.last_number), entry.shape.clone());
                }
                self.listed.insert(id, (self.last_number, entry.shape.clone(), entry.labels.clone()));
            }
        }
    }

    /// `None` if there may be room for all slots of `part`.
    fn summary(&self, part: &Part<'_>) -> Option<Vec<Representative<'_>>> {
        let (mut summary, mut room) = (Vec::new(), 0_u32);
        for (key, dimensions) in &self.types {
            let mut add = |shape, count: usize| {
                summary.push(Representative {
                    shape,
                    labels: &key.labels,
                    count: u32::try_from(count).unwrap_or(u32::MAX),
                })
            };
            let all = dimensions.values().next()?;
            let (any, profile) =
                (&**all.values().next()?, part.profile_on(&key.emptied).ok().filter(|_| key.is_open));
            let wanted = dimensions.iter().filter_map(|(dimension, ordered)| {
                let amount = match dimension {
                    Dimension::Resource(resource) => profile.as_ref()?.amount(resource),
                    Dimension::Device(kind) => u64::from(*part.devices()?.0.get(kind)?),
                };
                Some((ordered, (amount, 0)))
            });
            let is_eligible = part.rules.constraints.iter().all(|rule| rule.admits_labels(&key.labels))
                && part.may_use(any).is_ok()
                && part.devices().is_none_or(|devices| key.emptied.devices().has_room(devices));
            let scarcest = wanted
                .clone()
                .filter(|_| is_eligible)
                .min_by_key(|(ordered, least)| ordered.range(least..).take(COUNTED_MAX).count());
            let (mut lacking, mut example) = (all.len(), Some(any));
            if let Some((ordered, least)) = scarcest {
                for (_, shape) in ordered.range(least..).rev() {
                    room = Some(room.saturating_add(part.fits(shape))).filter(|room| *room < part.slots)?;
                    lacking -= 1;
                    add(&**shape, 1);
                }
                example = ordered.range(..least).next().map(|(_, shape)| &**shape);
            }
            example.into_iter().for_each(|shape| add(shape, lacking));
            wanted
                .filter_map(|(ordered, least)| ordered.range(..least).next_back())
                .for_each(|(_, shape)| add(&**shape, 0));
        }
        Some(summary)
    }
}

impl Dimension {
    fn free(&self, shape: &EquivalenceClass) -> u64 {
        match self {
            Self::Resource(resource) => shape.free_amount(resource),
            Self::Device(kind) => usable_devices(shape.devices(), kind).into(),
        }
    }
}

fn type_of(shape: &EquivalenceClass, labels: &Labels, names: &BTreeSet<Name>) -> Type {
    Type {
        is_open: shape.has_free_slot(),
        is_empty: shape.slots_used() == 0,
        emptied: shape.emptied(),
        labels: names.iter().filter_map(|name| Some((name.clone(), labels.get(name)?.clone()))).collect(),
        owner: shape.owner().cloned(),
    }
}

fn dimensions_of(key: &Type) -> BTreeMap<Dimension, Ordered> {
    let total = key.emptied.free();
    let offered = total.amounts().filter(|(_, amount)| *amount > 0).map(|(resource, _)| resource);
    let devices = key.emptied.devices().kinds().map(|(kind, _)| Dimension::Device(kind.clone()));
    offered
        .chain([Resource::Slots])
        .map(Dimension::Resource)
        .chain(devices)
        .map(|dimension| (dimension, Ordered::new()))
        .collect()
}

/// The indexes, by the labels that they tell apart. `None` where those labels make too many types.
#[derive(Debug, Default)]
pub(crate) struct FreeIndexes(BTreeMap<BTreeSet<Name>, Option<FreeIndex>>);

/// A cache is not copied.
impl Clone for FreeIndexes {
    fn clone(&self) -> Self {
        Self::default()
    }
}

fn label_names(constraints: &[Constraint]) -> BTreeSet<Name> {
    let name = |rule: &Constraint| match rule {
        Constraint::Label { label, .. } | Constraint::SpreadBy { label, .. } => Some(label.clone()),
        Constraint::TaskManager(_) => None,
    };
    constraints.iter().filter_map(name).collect()
}

impl FreeIndexes {
    /// An index is dropped when half of the fleet has changed since its last use.
    pub(crate) fn note_change(&mut self, id: &TaskManagerId) {
        self.0.retain(|_, index| {
            index.as_mut().is_none_or(|index| {
                index.changed.insert(id.clone());
                index.changed.len() <= index.listed.len() / 2
            })
        });
    }

    pub(crate) fn note_refusal(&mut self, state: &slotkeeper_state::State, constraints: &[Constraint]) {
        if state.indexes().capacity().open().len() >= CLASSES_MIN && self.0.len() < INDEXES_MAX {
            self.0.entry(label_names(constraints)).or_insert_with(|| {
                Some(FreeIndex {
                    changed: state.task_managers().keys().cloned().collect(),
                    ..FreeIndex::default()
                })
            });
            self.update(state.indexes().capacity(), constraints);
        }
    }

    pub(crate) fn update(&mut self, capacity: &Capacity, constraints: &[Constraint]) {
        if self.0.is_empty() || capacity.open().len() < CLASSES_MIN / 2 {
            return self.0.clear();
        }
        let names = label_names(constraints);
        if let Some(index) = self.0.get_mut(&names) {
            index.take_if(|index| {
                index.update(capacity, &names);
                index.types.len() * CLASSES_PER_TYPE_MIN > capacity.open().len()
            });
        }
    }

    /// The accepting TaskManagers in short, if an index is up to date and shows that `part` does not fit.
    pub(crate) fn summary(&self, part: &Part<'_>) -> Option<Vec<Representative<'_>>> {
        // With several kinds of devices, the first that is short gives the reason.
        if self.0.is_empty() || part.devices().is_some_and(|devices| devices.0.len() > 1) {
            return None;
        }
        self.0
            .get(&label_names(&part.rules.constraints))?
            .as_ref()
            .filter(|index| index.changed.is_empty())?
            .summary(part)
    }
}
