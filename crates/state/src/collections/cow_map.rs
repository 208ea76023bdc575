//! Copy-on-write ordered map: clones share chunks of entries until one of them writes.
//!
//! - Chunk boundaries are invisible. Maps with equal entries compare, print and encode identically.
//! - Order depends only on `Ord`.
//! - `clone` costs one reference count per chunk.
//! - A write costs O(log n), occasionally shifts the chunk list, and copies at most one shared chunk.

mod encoding;
mod finder;

use std::collections::{VecDeque, vec_deque};
use std::fmt;
use std::iter::FlatMap;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use finder::Position;

/// Entries of a full chunk.
const CHUNK_MAX: usize = 64;
/// A chunk with fewer entries is joined with a neighbour where that fits.
const CHUNK_MIN: usize = 16;

type Chunk<K, V> = Vec<(K, V)>;

/// An ordered map whose clones share what neither of them has changed.
#[derive(Clone)]
pub struct CowMap<K, V> {
    /// Every chunk with a bound that is at most its first key, in order; no chunk is empty. Few enough that a
    /// search among them, and now and then moving some of them, costs less than a tree.
    chunks: VecDeque<(K, Arc<Chunk<K, V>>)>,
    len: usize,
    /// Where an entry was changed or taken out last. The next one often stands near it.
    last_change: Position,
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), len: 0, last_change: Position::default() }
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    /// An empty map.
    pub fn new() -> Self {
        Self::default()
    }

    /// How many entries there are.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the collection is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value under `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// The entry under `key`, with the key as the map holds it.
    pub fn get_key_value(&self, key: &K) -> Option<(&K, &V)> {
        self.entry_at(self.position(key)?)
    }

    /// Whether `key` has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// The value under `key`, to be changed. Copies the chunk if a clone shares it.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (number, place) = self.position_near(self.last_change, key)?;
        self.last_change = (number, place);
        let (_, chunk) = self.chunks.get_mut(number)?;
        Arc::make_mut(chunk).get_mut(place).map(|(_, value)| value)
    }

    /// Puts `value` under `key`; gives back what was there.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let last = self.chunks.back_mut().map(|(_, last)| last);
        let Some(last) = last.filter(|chunk| chunk.last().is_some_and(|(last, _)| *last < key)) else {
            return self.insert_within(key, value);
        };
        // Fast path without a search: the key is the largest, as with increasing ids.
        self.len += 1;
        if last.len() < CHUNK_MAX {
            Arc::make_mut(last).push((key, value));
        } else {
            // Start a new chunk, because a split would leave half-empty chunks.
            let mut chunk = Vec::with_capacity(CHUNK_MAX);
            chunk.push((key.clone(), value));
            self.chunks.push_back((key, Arc::new(chunk)));
        }
        None
    }

    fn insert_within(&mut self, key: K, value: V) -> Option<V> {
        if let Some((first, _)) = self.chunks.front_mut()
            && key < *first
        {
            *first = key.clone();
        }
        let Some(at) = self.place_of(&key) else {
            self.chunks.push_back((key.clone(), Arc::new(vec![(key, value)])));
            self.len += 1;
            return None;
        };
        let (_, chunk) = self.chunks.get_mut(at).expect("the search gave a chunk");
        let chunk = Arc::make_mut(chunk);
        match chunk.binary_search_by(|(present, _)| present.cmp(&key)) {
            Ok(place) => {
                let (_, present) = chunk.get_mut(place).expect("the search gave an index within the chunk");
                Some(std::mem::replace(present, value))
            }
            Err(place) => {
                self.len += 1;
                chunk.insert(place, (key, value));
                if chunk.len() > CHUNK_MAX {
                    let upper = chunk.split_off(chunk.len() / 2);
                    let (first, _) = upper.first().expect("half of a full chunk is not empty");
                    self.chunks.insert(at + 1, (first.clone(), Arc::new(upper)));
                }
                None
            }
        }
    }

    /// Moves all entries of `other` into this map. Moves whole chunks if its keys are all larger.
    pub fn append(&mut self, mut other: Self) {
        let is_above = match (self.last_key_value(), other.first_key_value()) {
            (Some((last, _)), Some((first, _))) => last < first,
            _ => true,
        };
        if is_above {
            // The bound may be a key that was removed, and less than what is here.
            if let Some((bound, chunk)) = other.chunks.front_mut()
                && let Some((first, _)) = chunk.first()
            {
                *bound = first.clone();
            }
            self.len += other.len;
            self.chunks.append(&mut other.chunks);
            return;
        }
        for (key, value) in &other {
            self.insert(key.clone(), value.clone());
        }
    }

    /// Takes the entry of `key` out.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (number, place) = self.position_near(self.last_change, key)?;
        self.last_change = (number, place);
        let (_, chunk) = self.chunks.get_mut(number)?;
        let (_, value) = Arc::make_mut(chunk).remove(place);
        self.len -= 1;
        if chunk.len() < CHUNK_MIN {
            self.join(number);
        }
        Some(value)
    }

    /// The first entry.
    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    /// The last entry.
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    /// All entries in order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        self.into_iter()
    }

    /// All keys in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// All values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The entries whose keys are in `range`, in order; finding the first costs O(log n).
    pub fn range<R: RangeBounds<K>>(&self, range: R) -> impl Iterator<Item = (&K, &V)> {
        let first = match range.start_bound() {
            Bound::Included(key) | Bound::Excluded(key) => self.place_of(key).unwrap_or(0),
            Bound::Unbounded => 0,
        };
        let start = range.start_bound().cloned();
        let end = range.end_bound().cloned();
        let is_before = move |key: &K| match &start {
            Bound::Included(start) => key < start,
            Bound::Excluded(start) => key <= start,
            Bound::Unbounded => false,
        };
        let is_within = move |key: &K| match &end {
            Bound::Included(end) => key <= end,
            Bound::Excluded(end) => key < end,
            Bound::Unbounded => true,
        };
        self.chunks
            .range(first..)
            .flat_map(move |(_, chunk)| {
                let first = chunk.partition_point(|(key, _)| is_before(key));
                chunk.iter().skip(first)
            })
            .map(|(key, value)| (key, value))
            .take_while(move |(key, _)| is_within(key))
    }

    /// Where `key` stands.
    fn position(&self, key: &K) -> Option<Position> {
        let number = self.place_of(key)?;
        let (_, chunk) = self.chunks.get(number)?;
        let place = chunk.binary_search_by(|(present, _)| present.cmp(key)).ok()?;
        Some((number, place))
    }

    fn entry_at(&self, (number, place): Position) -> Option<(&K, &V)> {
        let (_, chunk) = self.chunks.get(number)?;
        chunk.get(place).map(|(key, value)| (key, value))
    }

    /// The place of the chunk that holds `key` if any does: the last whose bound is not above it.
    fn place_of(&self, key: &K) -> Option<usize> {
        self.chunks.partition_point(|(bound, _)| bound <= key).checked_sub(1)
    }

    /// Joins the small chunk at `place` with a neighbour, or drops it if it is empty.
    fn join(&mut self, place: usize) {
        let Some((_, chunk)) = self.chunks.get(place) else { return };
        let len = chunk.len();
        if len == 0 {
            self.chunks.remove(place);
            return;
        }
        let fits = |other: usize| {
            self.chunks.get(other).is_some_and(|(_, other)| other.len() + len <= CHUNK_MAX / 2)
        };
        let Some(lower) =
            place.checked_sub(1).filter(|before| fits(*before)).or(fits(place + 1).then_some(place))
        else {
            return;
        };
        let (_, moved) = self.chunks.remove(lower + 1).expect("the upper neighbour was just found");
        let (_, target) = self.chunks.get_mut(lower).expect("the lower neighbour was just found");
        Arc::make_mut(target).extend(moved.iter().cloned());
    }
}

/// The entries of a [`CowMap`] in order.
pub struct Iter<'a, K, V> {
    entries: Entries<'a, K, V>,
}

type Bounded<K, V> = (K, Arc<Chunk<K, V>>);
type Chunks<'a, K, V> = vec_deque::Iter<'a, Bounded<K, V>>;
type Entries<'a, K, V> = FlatMap<Chunks<'a, K, V>, &'a Chunk<K, V>, Opened<'a, K, V>>;
type Opened<'a, K, V> = fn(&'a Bounded<K, V>) -> &'a Chunk<K, V>;

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.entries.next().map(|(key, value)| (key, value))
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.entries.next_back().map(|(key, value)| (key, value))
    }
}

impl<'a, K, V> IntoIterator for &'a CowMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        Iter { entries: self.chunks.iter().flat_map(|(_, chunk)| chunk) }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for CowMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

/// Keys that only grow fill a chunk in one go.
impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for CowMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        let mut entries = entries.into_iter().peekable();
        while let Some((key, value)) = entries.next() {
            self.insert(key, value);
            let last = entries.peek().and(self.chunks.back_mut());
            let Some(last) = last.and_then(|(_, last)| Arc::get_mut(last)) else { continue };
            let is_above = |last: &Chunk<K, V>, key: &K| last.last().is_some_and(|(last, _)| last < key);
            while last.len() < CHUNK_MAX
                && let Some(entry) = entries.next_if(|(key, _)| is_above(last, key))
            {
                last.push(entry);
                self.len += 1;
            }
        }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for CowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.into_iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for CowMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for CowMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

#[cfg(test)]
mod tests;
