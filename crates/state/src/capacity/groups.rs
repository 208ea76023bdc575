//! TaskManagers grouped by equivalence class, then by labels.
//!
//! - The order is class (hence load), then labels, then id.
//! - Insertion and removal cost O(log n), and no group is empty.
//! - A member is stored in the form that a placement needs, which saves a second lookup.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::shape::EquivalenceClass;
use super::shared::Shared;
use crate::collections::cow_map::CowMap;
use crate::command::Placement;
use crate::constraint::Labels;

/// Groups in the order of their shapes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups(BTreeMap<Shared<EquivalenceClass>, Group>);

/// TaskManagers of one shape.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Group {
    /// Shared, so that a forecast copies only the groups that it changes. With a label for each host, a
    /// group has an entry for each TaskManager, so the copy shares the entries too.
    members: Arc<BTreeMap<Shared<Labels>, Arc<Members>>>,
    len: u32,
}

/// TaskManagers that differ only in their names.
pub type Members = CowMap<Placement, ()>;

/// Adds values to a set. Many are merged in one pass over both, which costs no search; few are put in one by
/// one.
pub fn add_all<T: Ord>(set: &mut BTreeSet<T>, added: Vec<T>) {
    if added.len() > set.len() / 8 {
        set.append(&mut added.into_iter().collect());
    } else {
        set.extend(added);
    }
}

impl Groups {
    /// The shape as its group shares it, if there is one.
    pub(super) fn shared(&self, shape: EquivalenceClass) -> Shared<EquivalenceClass> {
        let known = self.0.get_key_value(&shape).map(|(known, _)| known.clone());
        known.unwrap_or_else(|| Shared::new(shape))
    }

    /// Adds a TaskManager that is in no group; gives back the shape as the group shares it.
    pub fn add(
        &mut self,
        member: Placement,
        shape: Shared<EquivalenceClass>,
        labels: &Shared<Labels>,
    ) -> Shared<EquivalenceClass> {
        let entry = self.0.entry(shape);
        let shape = entry.key().clone();
        let group = entry.or_default();
        if group.members_mut(labels.clone()).insert(member, ()).is_none() {
            group.len += 1;
        }
        shape
    }

    /// Adds TaskManagers that are in no group and have the same shape and labels.
    pub fn add_all(
        &mut self,
        added: impl IntoIterator<Item = Placement>,
        shape: &Shared<EquivalenceClass>,
        labels: &Shared<Labels>,
    ) {
        let group = self.0.entry(shape.clone()).or_default();
        let members = group.members_mut(labels.clone());
        let before = members.len();
        members.extend(added.into_iter().map(|member| (member, ())));
        group.len += u32::try_from(members.len() - before).unwrap_or(u32::MAX);
    }

    /// Takes a TaskManager out of the group where it stands.
    pub fn remove(&mut self, member: &Placement, shape: &Shared<EquivalenceClass>, labels: &Shared<Labels>) {
        self.remove_all(std::slice::from_ref(member), shape, labels);
    }

    /// Removes several TaskManagers that have the same class and labels.
    pub(super) fn remove_all(
        &mut self,
        removed: &[Placement],
        shape: &Shared<EquivalenceClass>,
        labels: &Shared<Labels>,
    ) {
        let Some(group) = self.0.get_mut(shape) else { return };
        let Entry::Occupied(mut entry) = Arc::make_mut(&mut group.members).entry(labels.clone()) else {
            return;
        };

        let members = Arc::make_mut(entry.get_mut());
        for member in removed {
            group.len -= u32::from(members.remove(member).is_some());
        }
        if members.is_empty() {
            entry.remove();
        }
        if group.members.is_empty() {
            self.0.remove(shape);
        }
    }

    /// Gives all members of one shape another one.
    pub fn move_group(&mut self, from: &Shared<EquivalenceClass>, to: &Shared<EquivalenceClass>) {
        let Some(moved) = self.0.remove(from) else { return };
        let group = self.0.entry(to.clone()).or_default();
        group.len += moved.len;
        if group.members.is_empty() {
            group.members = moved.members;
            return;
        }
        for (labels, members) in Arc::unwrap_or_clone(moved.members) {
            group.members_mut(labels).append(Arc::unwrap_or_clone(members));
        }
    }

    /// Drops a whole group.
    pub fn remove_group(&mut self, shape: &Shared<EquivalenceClass>) {
        self.0.remove(shape);
    }

    /// How many groups.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is no TaskManager.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The group of a shape.
    pub fn get(&self, shape: &Shared<EquivalenceClass>) -> Option<&Group> {
        self.0.get(shape)
    }

    /// All groups, the least loaded first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Shared<EquivalenceClass>, &Group)> {
        self.0.iter()
    }

    /// The groups from one shape to another, both included, the least loaded first. None if the first is
    /// above the last.
    pub fn between(
        &self,
        first: &Shared<EquivalenceClass>,
        last: &Shared<EquivalenceClass>,
    ) -> impl DoubleEndedIterator<Item = (&Shared<EquivalenceClass>, &Group)> {
        // `range` panics if its ends are the wrong way round; an end at `first` then makes the answer at most
        // one group, which the filter drops.
        let is_ordered = first <= last;
        let last = if is_ordered { last } else { first };
        self.0.range::<Shared<EquivalenceClass>, _>(first..=last).filter(move |_| is_ordered)
    }
}

impl Group {
    fn members_mut(&mut self, labels: Shared<Labels>) -> &mut Members {
        Arc::make_mut(Arc::make_mut(&mut self.members).entry(labels).or_default())
    }

    /// How many TaskManagers.
    pub fn len(&self) -> u32 {
        self.len
    }

    /// Whether there is none; never true of a group that [`Groups`] holds.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Members by labels, in order.
    pub fn by_labels(&self) -> impl Iterator<Item = (&Shared<Labels>, &Members)> {
        self.members.iter().map(|(labels, members)| (labels, &**members))
    }

    /// Whether a TaskManager with these labels is a member.
    pub fn holds(&self, labels: &Shared<Labels>, member: &Placement) -> bool {
        self.members.get(labels).is_some_and(|members| members.contains_key(member))
    }

    /// Members by labels, from the given one on.
    pub fn members_from<'a>(
        &'a self,
        from: Option<&'a (Shared<Labels>, Placement)>,
    ) -> impl Iterator<Item = (&'a Shared<Labels>, impl Iterator<Item = &'a Placement>)> {
        let start = from.map_or(Bound::Unbounded, |(labels, _)| Bound::Included(labels));
        self.members.range::<Shared<Labels>, _>((start, Bound::Unbounded)).map(move |(labels, members)| {
            let first = from.filter(|(first, _)| first == labels).map(|(_, member)| member);
            let start = first.map_or(Bound::Unbounded, Bound::Included);
            (labels, members.range((start, Bound::Unbounded)).map(|(member, ())| member))
        })
    }
}
