//! Idempotency table: stores answers so that a retry gets the original one.
//!
//! - The settings bound its size.
//! - Entries expire in log order on the logical clock, so all replicas expire the same ones.
//! - A key younger than the retention period, in real time, is never evicted. A full table refuses new keys.
//! - A client can give up its own answers early by numbering its keys (`sequences`).
//!
//! Answers number in the millions and are rarely read, so they are stored encoded. `apply` decides
//! which answers to store.

mod charges;
mod encoding;
mod sequences;

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;

use self::charges::Charges;
use self::sequences::Sequences;
use crate::RequestKey;
use crate::codec::{FeatureLevel, at_level};
use crate::collections::digest_index::DigestIndex;
use crate::collections::packed_queue::{Encoded, PackedQueue};
use crate::ids::{IdempotencyKey, LogicalTime, Revision};
use crate::outcome::{Outcome, Rejection, Reply};
use crate::settings::Settings;

/// A remembered answer.
#[derive(Debug, Clone, PartialEq)]
pub struct Remembered {
    /// The key and what it was used for.
    pub request: RequestKey,
    /// When it was used.
    pub at: LogicalTime,
    /// The revision of the answer.
    pub revision: Revision,
    /// The answer.
    pub result: Arc<Result<Reply, Rejection>>,
    /// The feature level at which the answer was given and is encoded.
    pub level: FeatureLevel,
}

/// How long answers are kept on the state's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeping {
    /// For the retention, as in rounds of older logs, whose leaders knew no bound on the rate of that clock.
    Retention,
    /// Until the retention has passed in real time too, at whatever rate that clock ran.
    RetentionAtAnyRate,
}

impl Keeping {
    fn end(self, used_at: LogicalTime, settings: &Settings) -> LogicalTime {
        match self {
            Self::Retention => used_at.after(settings.idempotency_retention_ms),
            Self::RetentionAtAnyRate => used_at.after_at_least(settings.idempotency_retention_ms),
        }
    }
}

/// Up to this many answers are all checked. Above it, one page in [`LOOKED_AT_ONE_IN`] is.
const ANSWERS_LOOKED_AT: usize = 4_096;
const LOOKED_AT_ONE_IN: u64 = 16;

/// Items in an answer that count as one more remembered key.
const ITEMS_PER_WEIGHT: u64 = 8;

/// Memory for each key that the settings allow: enough for answers with names and addresses of common
/// lengths.
const BYTES_PER_KEY: usize = 2_048;

/// The share of `idempotency_keys_max` from which the table is nearly full.
const NEARLY_FULL_PERCENT: u64 = 80;

impl Remembered {
    /// This answer for a retry, or a refusal for another request under its key.
    fn replay(self, request: &RequestKey) -> Outcome {
        if self.request.fingerprint != request.fingerprint {
            return self.refusal(Rejection::IdempotencyKeyReused);
        }
        Outcome { result: self.result, revision: self.revision, replayed: true }
    }

    fn refusal(&self, rejection: Rejection) -> Outcome {
        Outcome { result: Arc::new(Err(rejection)), revision: self.revision, replayed: false }
    }

    /// How many keys the answer counts as: one, plus one for every eight items in it. Item size cannot count,
    /// because earlier releases apply the same log; see [`IdempotencyTable::has_memory`].
    fn weight(&self) -> u64 {
        let items = match &*self.result {
            Ok(Reply::TaskManagerRegistered { allocations, .. }) => allocations.len(),
            Ok(Reply::Allocated { allocations, .. }) => allocations.len(),
            Ok(Reply::Released { released, unknown }) => released.len().saturating_add(unknown.len()),
            Ok(Reply::RequirementsPut { requirements, .. }) => requirements.len(),
            Ok(Reply::Fulfilled { allocations }) => allocations.len(),
            _ => 0,
        };
        let items = u64::try_from(items).expect("a length in memory fits 64 bits");
        1 + items / ITEMS_PER_WEIGHT
    }
}

/// The hash of a key. Keys with equal digests are told apart by their text, and no digest leaves the process,
/// so nothing depends on which hash it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyDigest(u64);

impl From<&IdempotencyKey> for KeyDigest {
    fn from(key: &IdempotencyKey) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(key.as_str().as_bytes());
        Self(hasher.finish())
    }
}

/// The data needed to evict an answer without decoding it. A round evicts a thousand answers, each of which
/// may list ten thousand slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Forgettable {
    at: LogicalTime,
    digest: KeyDigest,
    weight: u64,
}

impl From<&Remembered> for Forgettable {
    fn from(remembered: &Remembered) -> Self {
        Self::of(remembered, KeyDigest::from(&remembered.request.key))
    }
}

impl Forgettable {
    fn of(remembered: &Remembered, digest: KeyDigest) -> Self {
        Self { at: remembered.at, digest, weight: remembered.weight() }
    }
}

/// All remembered answers.
#[derive(Debug, Clone, Default)]
pub struct IdempotencyTable {
    /// The answers to plain keys, oldest first.
    answers: PackedQueue<Remembered, Forgettable>,
    /// Where the answer to a key is among `answers`.
    by_key: DigestIndex,
    /// The weight of `answers`.
    weight: u64,
    /// By the place among `answers`.
    charges: Charges<u64>,
    pub(crate) sequences: Sequences,
}

impl IdempotencyTable {
    /// How many keys are remembered; a sequence counts as one.
    pub fn len(&self) -> usize {
        self.plain_len().saturating_add(self.sequences.len())
    }

    /// Whether none is.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many plain keys are remembered.
    pub fn plain_len(&self) -> usize {
        self.answers.len()
    }

    /// What counts against `Settings::idempotency_keys_max`: one per key, more for long answers.
    pub fn weight(&self) -> u64 {
        self.weight.saturating_add(self.sequences.weight())
    }

    /// The answers to plain keys, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Remembered> {
        self.answers.iter().map(|(_, remembered)| remembered)
    }

    /// The answers to plain keys as `codec` encodes them, oldest first and many at a time.
    pub fn encoded(&self) -> impl Iterator<Item = Encoded<'_>> {
        self.answers.encoded_pages()
    }

    /// A clone without the key index, so lookups find nothing. New keys spread over the whole index, so a
    /// shared one would be copied within a second.
    pub(crate) fn without_index(&self) -> Self {
        Self {
            answers: self.answers.clone(),
            by_key: DigestIndex::default(),
            weight: self.weight,
            charges: self.charges.clone(),
            sequences: self.sequences.clone(),
        }
    }

    /// Takes the index of a table with the same answers, if it has them under the same numbers; tells whether
    /// it did.
    pub(crate) fn take_index_of(&mut self, equal: &mut Self) -> bool {
        let is_numbered_alike = self.answers.numbers() == equal.answers.numbers();
        if is_numbered_alike {
            self.by_key = std::mem::take(&mut equal.by_key);
        }
        is_numbered_alike
    }

    /// The remembered answer to `request`, or the refusal of a key that is reused or superseded.
    pub fn replay(&self, request: &RequestKey) -> Option<Outcome> {
        self.replay_under(KeyDigest::from(&request.key), request)
    }

    /// Like [`Self::replay`], with the key's digest already computed.
    pub(crate) fn replay_under(&self, digest: KeyDigest, request: &RequestKey) -> Option<Outcome> {
        // A key of a sequence is among the plain ones if it was answered below feature level 3.
        match self.find(digest, &request.key) {
            Some(remembered) => Some(remembered.replay(request)),
            None => self.sequences.replay(request),
        }
    }

    /// The figure shown against `Settings::idempotency_keys_max`: the weight, or the memory use expressed in
    /// keys if that is larger.
    pub fn counted(&self) -> u64 {
        self.weight().max(self.memory_weight())
    }

    /// Whether a round at `now` may find room for a new key: there is memory, and the table is not full or
    /// has a key that is old enough to be forgotten. Only a leader may go by it, as by
    /// [`IdempotencyTable::has_memory`].
    pub fn may_take_a_key(&self, now: LogicalTime, settings: &Settings) -> bool {
        self.has_memory(settings) && (!self.is_full(settings) || self.has_expired_key(now, settings))
    }

    /// Whether new keys are refused or soon may be. An idle cluster drops expired keys slowly, but they make
    /// room for each new key.
    pub fn is_nearly_full(&self, now: LogicalTime, settings: &Settings) -> bool {
        let threshold = settings.idempotency_keys_max.saturating_mul(NEARLY_FULL_PERCENT) / 100;
        !self.has_memory(settings) || (self.counted() >= threshold && !self.has_expired_key(now, settings))
    }

    fn has_expired_key(&self, now: LogicalTime, settings: &Settings) -> bool {
        let oldest = [self.answers.front_mark().map(|oldest| oldest.at), self.sequences.oldest_at()];
        oldest.into_iter().flatten().any(|at| Keeping::RetentionAtAnyRate.end(at, settings) < now)
    }

    /// Whether there is memory for the answer to a new key. Only the leader may use this: `apply` must behave
    /// as in releases without this check.
    pub fn has_memory(&self, settings: &Settings) -> bool {
        self.memory_weight() < settings.idempotency_keys_max
    }

    fn memory_weight(&self) -> u64 {
        let bytes = self.answers.bytes().saturating_add(self.sequences.bytes());
        u64::try_from(bytes / BYTES_PER_KEY).expect("a length in memory fits 64 bits")
    }

    fn find(&self, digest: KeyDigest, key: &IdempotencyKey) -> Option<Remembered> {
        let places = self.by_key.places(digest.0, self.answers.numbers());
        places.filter_map(|place| self.answers.get(place)).find(|remembered| remembered.request.key == *key)
    }

    /// Prefetches the index entries of these keys into the CPU cache. In one loop the cache misses overlap;
    /// between commands they would be sequential.
    pub(crate) fn fetch(&self, digests: impl Iterator<Item = KeyDigest>) {
        let found = digests.filter(|digest| self.by_key.may_have(digest.0));
        std::hint::black_box(found.count());
    }

    /// Whether there is no room for a new key.
    pub(crate) fn is_full(&self, settings: &Settings) -> bool {
        self.weight() >= settings.idempotency_keys_max
    }

    /// Forgets at most `count` plain keys and `count` sequences older than the retention, oldest first.
    pub(crate) fn forget(&mut self, now: LogicalTime, settings: &Settings, keeping: Keeping, count: usize) {
        let is_due = |at| keeping.end(at, settings) < now;
        self.sequences.forget(is_due, count);
        for _ in 0..count {
            let Some(oldest) = self.answers.front_mark() else { return };
            if !is_due(oldest.at) {
                return;
            }
            let place = self.answers.drop_front().expect("the oldest answer is there");
            self.by_key.remove(oldest.digest.0, place);
            self.charges.remove(&place);
            self.weight = self.weight.saturating_sub(oldest.weight);
        }
    }

    /// Remembers an answer under a key that is new.
    fn remember(&mut self, remembered: Remembered) {
        self.remember_under(KeyDigest::from(&remembered.request.key), remembered);
    }

    /// Like `remember`, with the key's digest already computed.
    pub(crate) fn remember_under(&mut self, digest: KeyDigest, remembered: Remembered) {
        if let Some(place) = remembered.sequence() {
            return self.sequences.remember(place, &remembered);
        }
        let newest = Forgettable::of(&remembered, digest);
        let place = at_level(remembered.level, || self.answers.push_back(&remembered, newest));
        self.by_key.insert(newest.digest.0, place);
        self.charges.add(&place, &remembered);
        self.weight = self.weight.saturating_add(newest.weight);
    }
}

impl IdempotencyTable {
    /// Checks the derived data against the answers, and returns the first mismatch. In a large table it
    /// checks a sample that `round` selects. Calls `rest` after each answer.
    pub(crate) fn check(&self, round: u64, rest: &dyn Fn()) -> Result<(), String> {
        let (mut weight, mut places) = (0_u64, 0);
        let looked_at_one_in = if self.plain_len() <= ANSWERS_LOOKED_AT { 1 } else { LOOKED_AT_ONE_IN };
        for (place, mark, remembered) in self.answers.sampled(looked_at_one_in, round) {
            self.check_answer(place, mark, &remembered)?;
            rest();
        }
        for (_, mark) in self.answers.marks() {
            weight = weight.saturating_add(mark.weight);
            places += 1;
            rest();
        }
        if weight != self.weight {
            return Err(format!("the remembered answers weigh {weight}, not {}", self.weight));
        }
        if self.by_key.len() != places {
            return Err("a key leads to an answer that is not remembered".to_owned());
        }
        self.charges.check(|place| self.answers.numbers().contains(place))?;
        self.sequences.check(rest)
    }

    fn check_answer(&self, place: u64, mark: Forgettable, remembered: &Remembered) -> Result<(), String> {
        if mark != Forgettable::from(remembered) {
            return Err("what is known of a remembered answer is not what it is".to_owned());
        }
        let places = || self.by_key.places(mark.digest.0, self.answers.numbers());
        if !places().any(|known| known == place) {
            return Err("a remembered answer is not found under its key".to_owned());
        }
        let mut earlier = places().filter(|known| *known < place).filter_map(|known| self.answers.get(known));
        if earlier.any(|other| other.request.key == remembered.request.key) {
            return Err("a key is remembered twice".to_owned());
        }
        Ok(())
    }
}

/// Only the answers and their order count, not how they are numbered.
impl PartialEq for IdempotencyTable {
    fn eq(&self, other: &Self) -> bool {
        self.answers == other.answers && self.sequences == other.sequences
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remembered(key: &str, number: u8) -> Remembered {
        let key = IdempotencyKey::new(key).unwrap();
        Remembered {
            level: FeatureLevel::ONE,
            request: RequestKey { key, fingerprint: [number; 16] },
            at: LogicalTime(1),
            revision: Revision(1),
            result: Arc::new(Ok(Reply::Done)),
        }
    }

    #[test]
    fn of_many_answers_each_is_looked_at_in_its_turn() {
        let mut table = IdempotencyTable::default();
        for number in 0..=ANSWERS_LOOKED_AT {
            table.remember(remembered(&format!("key-{number}"), 1));
        }
        assert_eq!(table.check(0, &|| ()), Ok(()));
        table.remember(remembered("key-7", 1));
        let found = (0..LOOKED_AT_ONE_IN).filter(|round| table.check(*round, &|| ()).is_err()).count();
        assert_eq!(found, 1);
    }

    #[test]
    fn a_key_under_whose_digest_another_answer_lies_is_new() {
        let (mut table, other) = (IdempotencyTable::default(), remembered("other", 1));
        table.remember(remembered("key", 1));
        table.by_key.insert(Forgettable::from(&other).digest.0, 0);
        assert!(table.replay(&other.request).is_none());
    }

    #[test]
    fn copies_for_snapshots_and_later_checks_hold_on_to_no_index() {
        let mut state = crate::State::new();
        state.idempotency.remember(remembered("key", 1));
        let copy = state.without_indexes();
        assert_eq!((copy.hash(), copy.idempotency.by_key.len()), (state.hash(), 0));
        assert_eq!(state.into_earlier().idempotency.by_key.len(), 0);
    }

    #[test]
    fn a_key_that_is_remembered_twice_is_noticed() {
        let remembered = |number| remembered("key", number);
        let mut table = IdempotencyTable::default();
        table.remember(remembered(1));
        assert_eq!(table.check(0, &|| ()), Ok(()));
        table.remember(remembered(2));
        assert_eq!(table.check(0, &|| ()), Err("a key is remembered twice".to_owned()));
    }
}
