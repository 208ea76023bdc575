//! Reads `memory` and its short forms in a profile as the heap.
//!
//! An alias of serde would also take a plain number, which is bytes here and megabytes in Slurm.

use std::fmt;

use serde::Deserializer;
use serde::de::value::StrDeserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, Visitor};

pub const HEAP_AS_MEMORY: [&str; 3] = ["memory", "mem", "ram"];
pub const NEEDS_UNIT: &str = "a plain number could be bytes or megabytes; add a unit, as in `8GiB`";

/// The members of a profile, with `memory` renamed.
pub(super) struct WithMemory<A> {
    access: A,
    /// Whether the last key was renamed.
    is_renamed: bool,
}

impl<A> WithMemory<A> {
    pub(super) fn new(access: A) -> Self {
        Self { access, is_renamed: false }
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for WithMemory<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        self.access.next_key_seed(Key { seed, is_renamed: &mut self.is_renamed })
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        if self.is_renamed {
            self.access.next_value_seed(WithUnit(seed))
        } else {
            self.access.next_value_seed(seed)
        }
    }
}

struct Key<'a, K> {
    seed: K,
    is_renamed: &'a mut bool,
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for Key<'_, K> {
    type Value = K::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<K::Value, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl<'de, K: DeserializeSeed<'de>> Visitor<'de> for Key<'_, K> {
    type Value = K::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a member")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<K::Value, E> {
        *self.is_renamed = HEAP_AS_MEMORY.contains(&key);
        self.seed.deserialize(StrDeserializer::new(if *self.is_renamed { "task_heap_memory" } else { key }))
    }
}

struct WithUnit<V>(V);

impl<'de, V: DeserializeSeed<'de>> DeserializeSeed<'de> for WithUnit<V> {
    type Value = V::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de, V: DeserializeSeed<'de>> Visitor<'de> for WithUnit<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text with a unit, such as \"8GiB\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        if !text.contains(char::is_alphabetic) {
            return Err(E::custom(NEEDS_UNIT));
        }
        // Unlike a `StrDeserializer`, a JSON value can also fill an optional member.
        self.0.deserialize(serde_json::Value::from(text)).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use crate::capacity::resources::{Ceiling, Profile};

    #[test]
    fn a_ceiling_takes_memory_too() {
        let read = |json| serde_json::from_str::<Ceiling>(json).unwrap();
        assert_eq!(read(r#"{"memory": "2Ki"}"#), read(r#"{"task_heap_memory": 2048}"#));
    }

    #[test]
    fn memory_with_a_unit_is_the_heap() {
        let read = |json| serde_json::from_str::<Profile>(json).map_err(|error| error.to_string());
        let meant = read(r#"{"task_heap_memory": 2048, "cpu_cores": 1}"#).unwrap();
        assert_eq!(read(r#"{"memory": "2Ki", "cpu_cores": 1}"#), Ok(meant));
        for (json, cause) in [
            (r#"{"mem": 8000}"#, "unit"),
            (r#"{"mem": "8000"}"#, "unit"),
            (r#"{"mem": "1g", "task_heap_memory": 1}"#, "duplicate"),
        ] {
            assert!(read(json).unwrap_err().contains(cause), "{json}");
        }
    }
}
