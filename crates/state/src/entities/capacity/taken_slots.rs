//! Dense map from slot index to allocation, for one TaskManager.
//!
//! Lookup, insertion and removal need no search, and the lowest free index is known. It iterates and encodes
//! like an ordered map. Its memory is bounded by the limit on slots per TaskManager.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entities::ids::AllocationId;
use crate::limits;

/// The allocation in each taken slot, by index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TakenSlots {
    /// By index, up to the highest that is taken.
    slots: Vec<Option<AllocationId>>,
    /// How many are taken.
    len: usize,
    /// The lowest index that is free.
    lowest_free: usize,
}

impl TakenSlots {
    /// The number of taken slots.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether none is.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Each index with its allocation, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u32, AllocationId)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(index, slot)| Some((u32::try_from(index).ok()?, (*slot)?)))
    }

    /// The allocations in the order of their slots.
    pub fn allocations(&self) -> impl DoubleEndedIterator<Item = &AllocationId> {
        self.slots.iter().flatten()
    }

    /// Assigns slot `index` to `id`, and returns its previous allocation.
    ///
    /// # Panics
    /// If no TaskManager may have so many slots.
    pub fn insert(&mut self, index: u32, id: AllocationId) -> Option<AllocationId> {
        assert!(index < limits::SLOTS_PER_TASK_MANAGER_MAX, "no offer has a slot {index}");
        let place = place_of(index);
        if place >= self.slots.len() {
            self.slots.resize(place + 1, None);
        }
        let before = self.slots.get_mut(place).and_then(|slot| slot.replace(id));
        self.len += usize::from(before.is_none());
        if place == self.lowest_free {
            self.lowest_free = self.free_from(place + 1);
        }
        before
    }

    /// Takes slot `index` back.
    pub fn remove(&mut self, index: u32) -> Option<AllocationId> {
        let place = place_of(index);
        let id = self.slots.get_mut(place)?.take()?;
        self.len -= 1;
        self.lowest_free = self.lowest_free.min(place);
        let taken = self.slots.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        self.slots.truncate(taken);
        Some(id)
    }

    /// The lowest index at `from` or above that is free.
    pub fn lowest_free(&self, from: u32) -> u32 {
        let free = self.free_from(place_of(from).max(self.lowest_free));
        u32::try_from(free).unwrap_or(u32::MAX)
    }

    fn free_from(&self, from: usize) -> usize {
        let behind = self.slots.get(from..).unwrap_or_default();
        from + behind.iter().position(Option::is_none).unwrap_or(behind.len())
    }
}

fn place_of(index: u32) -> usize {
    usize::try_from(index).expect("an index of a slot fits one into memory")
}

impl FromIterator<(u32, AllocationId)> for TakenSlots {
    fn from_iter<I: IntoIterator<Item = (u32, AllocationId)>>(slots: I) -> Self {
        let mut taken = Self::default();
        for (index, id) in slots {
            taken.insert(index, id);
        }
        taken
    }
}

impl Serialize for TakenSlots {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len))?;
        for (index, id) in self.iter() {
            map.serialize_entry(&index, &id)?;
        }
        map.end()
    }
}

impl<'de> Deserialize<'de> for TakenSlots {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let slots: BTreeMap<u32, AllocationId> = BTreeMap::deserialize(deserializer)?;
        match slots.last_key_value() {
            Some((last, _)) if *last >= limits::SLOTS_PER_TASK_MANAGER_MAX => {
                Err(D::Error::custom(format!("no TaskManager has a slot {last}")))
            }
            _ => Ok(slots.into_iter().collect()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;
    use crate::codec;

    proptest! {
        #[test]
        fn it_does_what_a_btree_map_does(
            steps in prop::collection::vec((0_u32..40, any::<u128>(), 0_u8..3), 0..200),
            from in 0_u32..50,
        ) {
            let (mut taken, mut model) = (TakenSlots::default(), BTreeMap::new());
            for (index, id, step) in steps {
                let id = AllocationId(Uuid::from_u128(id));
                match step {
                    0 => prop_assert_eq!(taken.remove(index), model.remove(&index)),
                    _ => prop_assert_eq!(taken.insert(index, id), model.insert(index, id)),
                }
            }
            prop_assert!(taken.iter().eq(model.iter().map(|(index, id)| (*index, *id))));
            prop_assert!(taken.allocations().eq(model.values()));
            prop_assert_eq!(taken.len(), model.len());
            let free = (from..).find(|index| !model.contains_key(index));
            prop_assert_eq!(Some(taken.lowest_free(from)), free);
            let encoded = codec::encode(&taken).unwrap();
            prop_assert_eq!(&encoded, &codec::encode(&model).unwrap());
            prop_assert_eq!(codec::decode::<TakenSlots>(&encoded, encoded.len()).unwrap(), taken);
        }
    }

    #[test]
    fn what_names_a_slot_that_no_task_manager_has_is_refused_before_it_takes_memory() {
        let id = AllocationId(Uuid::nil());
        let decoded = |index: u32| {
            let encoded = codec::encode(&BTreeMap::from([(index, id)])).unwrap();
            codec::decode::<TakenSlots>(&encoded, encoded.len())
        };
        assert_eq!(decoded(limits::SLOTS_PER_TASK_MANAGER_MAX - 1).unwrap().len(), 1);
        assert!(decoded(limits::SLOTS_PER_TASK_MANAGER_MAX).is_err() && decoded(u32::MAX).is_err());
    }
}
