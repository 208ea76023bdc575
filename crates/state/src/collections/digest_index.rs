//! Copy-on-write hash index from digests to positions, using linear hashing (Litwin 1980).
//!
//! - A lookup returns every position inserted under the digest. It may also return a false positive, about
//!   once in a million lookups at a million entries.
//! - The table grows and shrinks by one bucket at a time, so no operation moves more than one bucket's
//!   entries.
//! - `clone` costs one reference count per bucket, and a write copies at most two shared buckets.
//! - The caller does the hashing, and no order is observable.
//!
//! Digests are random, so an ordered map would take a dozen cache misses per lookup. Here one probe shows
//! that a digest is new, as nearly all are. An entry packs a truncated digest and position into one word,
//! because a leader holds up to four unshared copies.

use std::ops::Range;
use std::sync::Arc;

use hashbrown::HashTable;

/// Average entries per bucket. A bucket about to split has twice as many, which fit a table of 512.
const FILL: usize = 192;

/// Digest bits kept per entry. The other bits distinguish 16 million positions, four times the state's key
/// limit.
const DIGEST_BITS: u32 = 40;
const PLACES: u64 = 1 << (u64::BITS - DIGEST_BITS);

/// The low bits of a position, packed above the low bits of a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry(u64);

impl Entry {
    fn new(digest: u64, place: u64) -> Self {
        Self((place << DIGEST_BITS) | end_of(digest))
    }

    fn digest(self) -> u64 {
        end_of(self.0)
    }

    /// The positions in `among` that match this entry's truncated position.
    fn places(self, among: Range<u64>) -> impl Iterator<Item = u64> {
        let ahead = (self.0 >> DIGEST_BITS).wrapping_sub(among.start) % PLACES;
        let all = std::iter::successors(among.start.checked_add(ahead), |place| place.checked_add(PLACES));
        all.take_while(move |place| *place < among.end)
    }
}

fn end_of(digest: u64) -> u64 {
    digest % (1 << DIGEST_BITS)
}

/// Digests, each with the number of a place.
#[derive(Debug, Clone, Default)]
pub(crate) struct DigestIndex {
    /// Bucket `n` holds the digests whose low bits are `n`. Buckets past the last power of two were split
    /// from earlier ones.
    buckets: Vec<Arc<HashTable<Entry>>>,
    len: usize,
}

impl DigestIndex {
    /// How many entries there are.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The positions in `among` stored under `digest`, with rare false positives.
    pub(crate) fn places(&self, digest: u64, among: Range<u64>) -> impl Iterator<Item = u64> {
        let bucket = bucket_of(digest, self.buckets.len()).and_then(|number| self.buckets.get(number));
        let entries = bucket.into_iter().flat_map(move |bucket| bucket.iter_hash(within_bucket(digest)));
        let alike = entries.filter(move |entry| entry.digest() == end_of(digest));
        alike.flat_map(move |entry| entry.places(among.clone()))
    }

    /// Whether `digest` may be present. False positives are possible.
    pub(crate) fn may_have(&self, digest: u64) -> bool {
        let bucket = bucket_of(digest, self.buckets.len()).and_then(|number| self.buckets.get(number));
        bucket
            .and_then(|bucket| bucket.find(within_bucket(digest), |entry| entry.digest() == end_of(digest)))
            .is_some()
    }

    /// Puts in an entry that is not there.
    pub(crate) fn insert(&mut self, digest: u64, place: u64) {
        if self.len >= self.buckets.len() * FILL {
            self.split();
        }
        if let Some(bucket) = self.bucket_mut(digest) {
            put(bucket, Entry::new(digest, place));
            self.len += 1;
        }
    }

    /// Takes out an entry, if it is there.
    pub(crate) fn remove(&mut self, digest: u64, place: u64) {
        let Some(bucket) = self.bucket_mut(digest) else { return };
        let Ok(found) = bucket.find_entry(within_bucket(digest), |entry| *entry == Entry::new(digest, place))
        else {
            return;
        };
        found.remove();
        self.len -= 1;
        if self.buckets.len() > 1 && self.len < self.buckets.len() * FILL / 2 {
            self.join();
        }
    }

    fn bucket_mut(&mut self, digest: u64) -> Option<&mut HashTable<Entry>> {
        let number = bucket_of(digest, self.buckets.len())?;
        self.buckets.get_mut(number).map(Arc::make_mut)
    }

    /// Adds a bucket by splitting its parent.
    fn split(&mut self) {
        let number = self.buckets.len();
        let mut taken = HashTable::new();
        if let Some(earlier) = self.buckets.get_mut(half_of(number)) {
            let mut kept = HashTable::with_capacity(FILL);
            taken = HashTable::with_capacity(FILL);
            earlier.iter().for_each(|entry| {
                let is_taken = bucket_of(entry.digest(), number + 1) == Some(number);
                put(if is_taken { &mut taken } else { &mut kept }, *entry);
            });
            *earlier = Arc::new(kept);
        }
        self.buckets.push(Arc::new(taken));
    }

    /// Merges the last bucket back into its parent.
    fn join(&mut self) {
        let Some(last) = self.buckets.pop() else { return };
        let earlier = half_of(self.buckets.len());
        if let Some(earlier) = self.buckets.get_mut(earlier) {
            let joined = Arc::make_mut(earlier);
            last.iter().for_each(|entry| put(joined, *entry));
        }
    }
}

fn put(bucket: &mut HashTable<Entry>, entry: Entry) {
    bucket.insert_unique(within_bucket(entry.digest()), entry, |entry| within_bucket(entry.digest()));
}

/// The hash within a bucket. The table uses the highest and lowest bits, so rotate: a digest's highest bits
/// are not stored, and its lowest are equal throughout a bucket.
fn within_bucket(digest: u64) -> u64 {
    end_of(digest).rotate_right(DIGEST_BITS - 12)
}

/// The bucket of `digest` among so many; none if there are none.
fn bucket_of(digest: u64, buckets: usize) -> Option<usize> {
    let all_bits = u64::try_from(buckets.checked_next_power_of_two()?.checked_sub(1)?).ok()?;
    let end = usize::try_from(digest & all_bits).ok().filter(|_| buckets > 0)?;
    Some(if end < buckets { end } else { half_of(end) })
}

/// The parent bucket, from which bucket `number` is split.
fn half_of(number: usize) -> usize {
    number - number.checked_ilog2().map_or(0, |highest| 1 << highest)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Step {
        Insert(u64),
        /// The entry at this place in the order, round and round.
        Remove(usize),
        /// Goes on with the clone, and keeps the original to see that it stays as it is.
        Clone,
    }

    fn step() -> impl Strategy<Value = Step> {
        // Few digests, spread over all bits, so that equal ones meet.
        let digest = (0_u64..300).prop_map(|number| number.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        prop_oneof![
            6 => digest.prop_map(Step::Insert),
            4 => any::<usize>().prop_map(Step::Remove),
            1 => Just(Step::Clone),
        ]
    }

    fn entries(index: &DigestIndex) -> BTreeSet<Entry> {
        index.buckets.iter().flat_map(|bucket| bucket.iter().copied()).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(slotkeeper_testkit::counts::by_tier(6, 64)))]

        #[test]
        fn it_holds_what_a_plain_set_holds(steps in prop::collection::vec(step(), 0..2_000)) {
            let (mut index, mut model, mut kept) = (DigestIndex::default(), BTreeSet::new(), Vec::new());
            for (place, step) in (0_u64..).zip(steps) {
                match step {
                    Step::Insert(digest) => {
                        index.insert(digest, place);
                        model.insert((digest, place));
                        let found: BTreeSet<u64> = index.places(digest, 0..PLACES).collect();
                        let there = model.range((digest, 0)..=(digest, u64::MAX));
                        prop_assert_eq!(found, there.map(|(_, place)| *place).collect());
                    }
                    Step::Remove(at) => {
                        let entry = model.iter().nth(at % model.len().max(1)).copied();
                        if let Some((digest, place)) = entry {
                            index.remove(digest, place);
                            model.remove(&(digest, place));
                            prop_assert!(index.places(digest, 0..PLACES).all(|left| left != place));
                        }
                    }
                    Step::Clone => kept.push((index.clone(), model.clone())),
                }
                prop_assert_eq!(index.len(), model.len());
            }
            kept.push((index, model));
            for (index, model) in kept {
                prop_assert_eq!(entries(&index), model.iter().map(|(digest, place)| Entry::new(*digest, *place)).collect());
            }
        }
    }

    #[test]
    fn a_place_is_found_however_many_came_before_it() {
        for place in [PLACES - 1, PLACES, 7 * PLACES + 3, u64::MAX - 10] {
            let mut index = DigestIndex::default();
            index.insert(u64::MAX, place);
            assert!(index.places(u64::MAX, place - 10..place + 10).eq([place]));
            assert!(
                index
                    .places(u64::MAX, place.saturating_sub(3 * PLACES)..place + 1)
                    .any(|found| found == place)
            );
            index.remove(u64::MAX, place);
            assert_eq!(index.len(), 0);
        }
    }

    #[test]
    fn buckets_stay_small_while_it_grows_and_go_when_it_shrinks() {
        let mut index = DigestIndex::default();
        let digests: Vec<u64> =
            (0..20_000_u64).map(|number| number.wrapping_mul(0x9E37_79B9_7F4A_7C15)).collect();
        for digest in &digests {
            index.insert(*digest, 0);
        }
        let longest = index.buckets.iter().map(|bucket| bucket.len()).max();
        assert!(longest.is_some_and(|longest| longest <= 4 * FILL), "{longest:?}");
        let kept = index.clone();
        for digest in &digests {
            assert!(index.places(*digest, 0..1).eq([0]));
            index.remove(*digest, 0);
        }
        assert!(digests.iter().all(|digest| kept.places(*digest, 0..1).eq([0])));
        assert_eq!((index.len(), index.buckets.len()), (0, 1));
    }
}
