//! Serialization of the idempotency table, for snapshots and state hashes.
//!
//! Answers are written oldest first, independent of their numbers and the index, and are packed one by one as
//! they are read. The bytes must stay identical to what earlier releases wrote and hashed. From feature level
//! 3 on, the sequences precede the answers to plain keys.

use std::fmt;

use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::IdempotencyTable;
use super::sequences::Sequences;
use crate::codec::level_3;

impl IdempotencyTable {
    /// The answers to plain keys as the bytes that they are kept as.
    pub(crate) fn bytes(&self) -> EncodedAnswers<'_> {
        EncodedAnswers(self)
    }

    /// The answers to plain keys, each decoded for the serializer.
    pub(crate) fn values(&self) -> Values<'_> {
        Values(self)
    }
}

/// Decodes each answer. Writing a whole state uses the [encoded](IdempotencyTable::encoded) form instead.
impl Serialize for IdempotencyTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (level_3::Field(&self.sequences), self.values()).serialize(serializer)
    }
}

/// Serializes the stored answers as byte strings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EncodedAnswers<'a>(&'a IdempotencyTable);

impl Serialize for EncodedAnswers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut sequence = serializer.serialize_seq(Some(self.0.plain_len()))?;
        let mut answers = self.0.answers.encoded();
        answers.try_for_each(|encoded| sequence.serialize_element(&encoded.as_byte_string()))?;
        sequence.end()
    }
}

/// Serializes the stored answers as decoded values.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Values<'a>(&'a IdempotencyTable);

impl Serialize for Values<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut sequence = serializer.serialize_seq(Some(self.0.plain_len()))?;
        self.0.iter().try_for_each(|remembered| sequence.serialize_element(&remembered))?;
        sequence.end()
    }
}

impl<'de> Deserialize<'de> for IdempotencyTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredTable(sequences, plain) = StoredTable::deserialize(deserializer)?;
        Ok(Self { sequences, ..plain })
    }
}

#[derive(Deserialize)]
struct StoredTable(
    #[serde(with = "level_3")] Sequences,
    #[serde(deserialize_with = "plain_answers")] IdempotencyTable,
);

fn plain_answers<'de, D: Deserializer<'de>>(deserializer: D) -> Result<IdempotencyTable, D::Error> {
    deserializer.deserialize_seq(Packing)
}

/// Packs answers one by one as they are read; all of them as values take several times the memory.
struct Packing;

impl<'de> Visitor<'de> for Packing {
    type Value = IdempotencyTable;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("remembered answers, oldest first")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut answers: A) -> Result<Self::Value, A::Error> {
        let mut table = IdempotencyTable::default();
        while let Some(remembered) = answers.next_element()? {
            table.remember(remembered);
        }
        Ok(table)
    }
}
