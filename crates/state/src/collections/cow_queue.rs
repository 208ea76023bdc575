//! Copy-on-write FIFO queue, built on the copy-on-write map.
//!
//! It encodes like a `VecDeque`. The number of values that have passed through it is not observable.

use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::cow_map::CowMap;

/// A queue whose clones share what neither of them has changed.
#[derive(Debug, Clone)]
pub struct CowQueue<T>(CowMap<u64, T>);

impl<T> Default for CowQueue<T> {
    fn default() -> Self {
        Self(CowMap::default())
    }
}

impl<T: Clone> CowQueue<T> {
    /// How many values there are.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the collection is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Puts `value` behind all others.
    pub fn push_back(&mut self, value: T) {
        let number = self.0.last_key_value().map_or(0, |(last, _)| last + 1);
        self.0.insert(number, value);
    }

    /// Takes the oldest value out.
    pub fn pop_front(&mut self) -> Option<T> {
        let (&first, _) = self.0.first_key_value()?;
        self.0.remove(&first)
    }

    /// All values, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.0.values()
    }
}

impl<T: Clone + PartialEq> PartialEq for CowQueue<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Clone + Serialize> Serialize for CowQueue<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut sequence = serializer.serialize_seq(Some(self.len()))?;
        self.iter().try_for_each(|value| sequence.serialize_element(value))?;
        sequence.end()
    }
}

impl<'de, T: Clone + Deserialize<'de>> Deserialize<'de> for CowQueue<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<T>::deserialize(deserializer).map(|values| Self((0..).zip(values).collect()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;
    use crate::codec;

    proptest! {
        #[test]
        fn it_does_what_a_vec_deque_does_and_has_its_bytes(
            steps in prop::collection::vec(prop::option::weighted(0.7, any::<u16>()), 0..600),
        ) {
            let (mut queue, mut model) = (CowQueue::default(), VecDeque::new());
            for step in steps {
                match step {
                    Some(value) => {
                        queue.push_back(value);
                        model.push_back(value);
                    }
                    None => prop_assert_eq!(queue.pop_front(), model.pop_front()),
                }
            }
            let encoded = codec::encode(&model).unwrap();
            prop_assert_eq!(&codec::encode(&queue).unwrap(), &encoded);
            let decoded: CowQueue<u16> = codec::decode(&encoded, encoded.len()).unwrap();
            prop_assert_eq!(decoded, queue);
        }
    }
}
