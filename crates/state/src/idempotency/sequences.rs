//! Key sequences: a client numbers its writes, and the table keeps only the answer to the highest number.
//!
//! - A key of a sequence is `slotkeeper-seq:NAME:NUMBER`. Below feature level 3 it is a plain key.
//! - A lower number is refused, so a delayed duplicate has no effect although its answer is gone.
//! - A sequence expires with its last answer, so it protects each of its keys for the whole retention.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::Error as _;
use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Charges, Remembered};
use crate::codec::{self, FeatureLevel, at_level};
use crate::collections::cow_map::CowMap;
use crate::{IdempotencyKey, LogicalTime, Outcome, Rejection, RequestKey};

const PREFIX: &str = "slotkeeper-seq:";
/// Room for most answers. A buffer that starts empty is moved six times on its way there.
const USUAL_ANSWER_BYTES: usize = 512;

impl IdempotencyKey {
    /// The text of key `number` in the sequence `name`.
    pub fn text_in_sequence(name: &str, number: u64) -> String {
        [PREFIX, name, ":", itoa::Buffer::new().format(number)].concat()
    }

    /// The name of the key's sequence and its number there; `None` for a plain key.
    fn sequence(&self) -> Option<(&str, u64)> {
        let (name, number) = self.as_str().strip_prefix(PREFIX)?.rsplit_once(':')?;
        // Each number has one spelling, so two different keys never share an answer.
        let is_valid = !name.is_empty() && !number.starts_with(['0', '+']);
        Some((name, number.parse().ok().filter(|_| is_valid)?))
    }

    /// The key as its sequence and its number spell it, for `chaos/fuzz/`.
    #[cfg(fuzzing)]
    pub fn respelled(&self) -> Option<String> {
        self.sequence().map(|(name, number)| Self::text_in_sequence(name, number))
    }
}

impl Remembered {
    /// The sequence that holds this answer, and its number there.
    pub(super) fn sequence(&self) -> Option<(&str, u64)> {
        self.request.key.sequence().filter(|_| self.level >= FeatureLevel::THREE)
    }
}

/// The last answer of a sequence, with the facts that are needed without decoding it.
#[derive(Debug, Clone, PartialEq)]
struct LastAnswer {
    number: u64,
    at: LogicalTime,
    weight: u64,
    encoded: Bytes,
}

impl LastAnswer {
    fn decoded(&self) -> Remembered {
        codec::decode(&self.encoded, self.encoded.len()).expect("what was encoded in this process decodes")
    }
}

/// The last answer of each sequence.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Sequences {
    by_name: CowMap<Arc<str>, LastAnswer>,
    by_age: CowMap<(LogicalTime, Arc<str>), ()>,
    weight: u64,
    bytes: usize,
    pub(super) charges: Charges<Arc<str>>,
}

impl Sequences {
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn weight(&self) -> u64 {
        self.weight
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The outcome of a request whose number its sequence has reached or passed.
    pub(super) fn replay(&self, request: &RequestKey) -> Option<Outcome> {
        let (name, number) = request.key.sequence()?;
        let last = self.by_name.get(&Arc::from(name)).filter(|last| number <= last.number)?;
        if number == last.number {
            return Some(last.decoded().replay(request));
        }
        Some(last.decoded().refusal(Rejection::IdempotencyKeySuperseded(last.number)))
    }

    /// Stores an answer in place of the last one of its sequence.
    pub(super) fn remember(&mut self, (name, number): (&str, u64), remembered: &Remembered) {
        let mut encoded = Vec::with_capacity(USUAL_ANSWER_BYTES);
        at_level(remembered.level, || codec::encode_onto(&mut encoded, remembered))
            .expect("every answer has an encoded form");
        let encoded = Bytes::copy_from_slice(&encoded);
        let last = LastAnswer { number, at: remembered.at, weight: remembered.weight(), encoded };
        self.weight = self.weight.saturating_add(last.weight);
        self.bytes = self.bytes.saturating_add(last.encoded.len());
        let name = Arc::<str>::from(name);
        if let Some(replaced) = self.by_name.insert(name.clone(), last) {
            self.subtract(name.clone(), &replaced);
        }
        self.charges.add(&name, remembered);
        self.by_age.insert((remembered.at, name), ());
    }

    /// The time of the oldest answer.
    pub(super) fn oldest_at(&self) -> Option<LogicalTime> {
        self.by_age.first_key_value().map(|((at, _), ())| *at)
    }

    /// Forgets at most `count` sequences whose last answer is due, oldest first.
    pub(super) fn forget(&mut self, is_due: impl Fn(LogicalTime) -> bool, count: usize) {
        for _ in 0..count {
            let oldest = self.by_age.first_key_value().filter(|((at, _), ())| is_due(*at));
            let Some(name) = oldest.map(|((_, name), ())| name.clone()) else { return };
            let last = self.by_name.remove(&name).expect("both maps hold the same sequences");
            self.subtract(name, &last);
        }
    }

    /// Takes an answer that has left `by_name` out of the derived fields.
    fn subtract(&mut self, name: Arc<str>, removed: &LastAnswer) {
        self.charges.remove(&name);
        self.by_age.remove(&(removed.at, name));
        self.weight = self.weight.saturating_sub(removed.weight);
        self.bytes = self.bytes.saturating_sub(removed.encoded.len());
    }

    /// Compares the derived fields with the answers.
    pub(super) fn check(&self, yield_now: &dyn Fn()) -> Result<(), String> {
        let (mut weight, mut bytes) = (0_u64, 0_usize);
        for (name, last) in &self.by_name {
            if !self.by_age.contains_key(&(last.at, name.clone())) {
                return Err("a key sequence would never expire".to_owned());
            }
            weight = weight.saturating_add(last.weight);
            bytes = bytes.saturating_add(last.encoded.len());
            yield_now();
        }
        if (self.len(), weight, bytes) != (self.by_age.len(), self.weight, self.bytes) {
            return Err("the totals of the key sequences differ from their answers".to_owned());
        }
        self.charges.check(|name| self.by_name.contains_key(name))
    }
}

/// Writes the encoded answers in the order of their names. All other fields are derived from them.
impl Serialize for Sequences {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut answers = serializer.serialize_seq(Some(self.len()))?;
        self.by_name.values().try_for_each(|last| answers.serialize_element(&last.encoded))?;
        answers.end()
    }
}

impl<'de> Deserialize<'de> for Sequences {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut sequences = Self::default();
        // `Bytes` would allocate whatever length a damaged snapshot claims.
        for encoded in Vec::<Vec<u8>>::deserialize(deserializer)? {
            let remembered: Remembered = codec::decode(&encoded, encoded.len()).map_err(D::Error::custom)?;
            let place = remembered.sequence().ok_or_else(|| D::Error::custom("a plain key in a sequence"))?;
            sequences.remember(place, &remembered);
        }
        Ok(sequences)
    }
}
