//! Serialization of the copy-on-write map. The bytes are those of any ordered map and hide chunk boundaries.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{CowMap, Iter};

impl<K: Serialize, V: Serialize> Serialize for CowMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(ExactEntries { entries: self.into_iter(), left: self.len })
    }
}

/// Tells the serializer how many entries there are, which formats without an end mark need beforehand.
struct ExactEntries<'a, K, V> {
    entries: Iter<'a, K, V>,
    left: usize,
}

impl<'a, K, V> Iterator for ExactEntries<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.saturating_sub(1);
        self.entries.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<'de, K, V> Deserialize<'de> for CowMap<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize_with(deserializer, |value| value)
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Clone> CowMap<K, V> {
    /// Deserializes a map, converting each value with `keep` as it is read.
    pub(crate) fn deserialize_with<D: Deserializer<'de>, Read: Deserialize<'de>>(
        deserializer: D,
        keep: impl FnMut(Read) -> V,
    ) -> Result<Self, D::Error> {
        deserializer.deserialize_map(EntriesVisitor(keep, PhantomData))
    }
}

struct EntriesVisitor<K, Read, Keep>(Keep, PhantomData<(K, Read)>);

impl<'de, K, V, Read, Keep> Visitor<'de> for EntriesVisitor<K, Read, Keep>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone,
    Read: Deserialize<'de>,
    Keep: FnMut(Read) -> V,
{
    type Value = CowMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut access: A) -> Result<Self::Value, A::Error> {
        let mut map = CowMap::new();
        while let Some((key, value)) = access.next_entry()? {
            map.insert(key, self.0(value));
        }
        Ok(map)
    }
}
