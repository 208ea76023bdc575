//! Copy-on-write ordered set, built on the copy-on-write map. It encodes like a `BTreeSet`.
//!
//! A job may hold a million slots, and the first write after each snapshot copies its record, so the clone
//! must be cheap.

use std::fmt;
use std::ops::RangeBounds;

use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::cow_map::CowMap;

/// An ordered set whose clones share what neither of them has changed.
#[derive(Clone, PartialEq, Eq)]
pub struct CowSet<T>(CowMap<T, ()>);

impl<T> Default for CowSet<T> {
    fn default() -> Self {
        Self(CowMap::default())
    }
}

impl<T: Ord + Clone> CowSet<T> {
    /// How many values there are.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the collection is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `value` is there.
    pub fn contains(&self, value: &T) -> bool {
        self.0.contains_key(value)
    }

    /// Puts `value` in and says whether it is new. One above all others costs no search.
    pub fn insert(&mut self, value: T) -> bool {
        self.0.insert(value, ()).is_none()
    }

    /// Takes `value` out and says whether it was there.
    pub fn remove(&mut self, value: &T) -> bool {
        self.0.remove(value).is_some()
    }

    /// All values in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.0.keys()
    }

    /// The values in `range`, in order.
    pub fn range<R: RangeBounds<T>>(&self, range: R) -> impl Iterator<Item = &T> {
        self.0.range(range).map(|(value, ())| value)
    }
}

impl<T: Ord + Clone> Extend<T> for CowSet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, values: I) {
        self.0.extend(values.into_iter().map(|value| (value, ())));
    }
}

impl<T: Ord + Clone> FromIterator<T> for CowSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        Self(values.into_iter().map(|value| (value, ())).collect())
    }
}

impl<T: Ord + Clone + fmt::Debug> fmt::Debug for CowSet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl<T: Ord + Clone + Serialize> Serialize for CowSet<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut sequence = serializer.serialize_seq(Some(self.len()))?;
        self.iter().try_for_each(|value| sequence.serialize_element(value))?;
        sequence.end()
    }
}

impl<'de, T: Ord + Clone + Deserialize<'de>> Deserialize<'de> for CowSet<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(Self::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::codec;

    proptest! {
        #[test]
        fn it_does_what_a_btree_set_does_and_has_its_bytes(
            steps in prop::collection::vec((0_u16..400, 0_u8..3), 0..600),
            probe in 0_u16..400,
        ) {
            let (mut set, mut model) = (CowSet::default(), BTreeSet::new());
            for (value, step) in steps {
                match step {
                    0 => prop_assert_eq!(set.remove(&value), model.remove(&value)),
                    _ => prop_assert_eq!(set.insert(value), model.insert(value)),
                }
            }
            prop_assert_eq!(set.contains(&probe), model.contains(&probe));
            prop_assert!(set.range(probe..).eq(model.range(probe..)));
            let encoded = codec::encode(&model).unwrap();
            prop_assert_eq!(&codec::encode(&set).unwrap(), &encoded);
            prop_assert_eq!(codec::decode::<CowSet<u16>>(&encoded, encoded.len()).unwrap(), set);
        }
    }
}
