//! Lookup cache for keys that repeat in the same order.
//!
//! A large grant names a TaskManager for each slot. It either fills one TaskManager, or cycles over many. A
//! lookup therefore tries these steps in order:
//!
//! 1. If all keys so far were ascending and this one is larger, the key is new, and is appended.
//! 2. The key is compared with the previous key, and with the key that first followed that one.
//! 3. The key is searched for in an index, which is built when it is first needed.
//!
//! A key keeps its first result and its number, whatever the order of later lookups.

use std::collections::BTreeMap;

use smallvec::SmallVec;

/// Cached lookup results, in order of first lookup.
#[derive(Debug)]
pub struct LookupCache<'a, K, V> {
    found: SmallVec<(&'a K, V), 1>,
    /// Index into `found`. Empty while keys arrive in ascending order, because `found` is then sorted.
    by_key: BTreeMap<&'a K, usize>,
    /// The index of the last key looked up.
    last: usize,
    /// Whether the last two lookups had the same key.
    is_repeating: bool,
}

impl<K, V> Default for LookupCache<'_, K, V> {
    fn default() -> Self {
        Self { found: SmallVec::new(), by_key: BTreeMap::new(), last: 0, is_repeating: false }
    }
}

impl<'a, K: Ord, V> LookupCache<'a, K, V> {
    /// Returns the key's number, in order of first lookup, and its cached value. Keeps the first result of
    /// `search`, but may call it again for the same key.
    pub fn find(&mut self, key: &K, search: impl FnOnce() -> Option<(&'a K, V)>) -> Option<(usize, &mut V)> {
        let number = if !self.is_repeating && self.is_above_all(key) {
            self.found.push(search()?);
            self.found.len() - 1
        } else if let Some(number) = self.last_or_next(key) {
            number
        } else {
            self.find_or_insert(search()?)
        };
        self.is_repeating = number == self.last;
        self.last = number;
        self.found.get_mut(number).map(|(_, value)| (number, value))
    }

    /// Whether all keys so far were ascending, and `key` is larger still.
    fn is_above_all(&self, key: &K) -> bool {
        self.by_key.is_empty() && self.found.last().is_none_or(|(last, _)| *last < key)
    }

    /// The number that a key has or gets.
    fn find_or_insert(&mut self, (key, value): (&'a K, V)) -> usize {
        let next = self.found.len();
        if !self.is_above_all(key) {
            if self.by_key.is_empty() {
                if let Ok(number) = self.found.binary_search_by(|(known, _)| known.cmp(&key)) {
                    return number;
                }
                self.by_key =
                    self.found.iter().enumerate().map(|(number, (known, _))| (*known, number)).collect();
            }
            let number = *self.by_key.entry(key).or_insert(next);
            if number != next {
                return number;
            }
        }
        self.found.push((key, value));
        next
    }

    fn last_or_next(&self, key: &K) -> Option<usize> {
        let next = if self.last + 1 < self.found.len() { self.last + 1 } else { 0 };
        let is_asked_for = |number: &usize| self.found.get(*number).is_some_and(|(known, _)| *known == key);
        let candidates = if self.is_repeating { [self.last, next] } else { [next, self.last] };
        candidates.into_iter().find(is_asked_for)
    }

    /// The cached entries, in order of first lookup.
    pub fn into_found(self) -> impl ExactSizeIterator<Item = (&'a K, V)> {
        self.found.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_key_keeps_its_first_answer_and_its_number(questions in prop::collection::vec(0_u8..12, 0..60)) {
            let known: BTreeMap<u8, u8> = (0..10).map(|key| (key, key + 100)).collect();
            let (mut recurring, mut asked) = (LookupCache::default(), Vec::<(u8, usize)>::new());
            for (time, question) in questions.into_iter().enumerate() {
                let search = || known.get_key_value(&question).map(|(key, _)| (key, time));
                let found = recurring.find(&question, search).map(|(number, first)| (number, *first));
                if known.contains_key(&question) && asked.iter().all(|(key, _)| *key != question) {
                    asked.push((question, time));
                }
                let number = asked.iter().position(|(key, _)| *key == question);
                prop_assert_eq!(found, number.map(|number| (number, asked[number].1)));
            }
            let found: Vec<(u8, usize)> = recurring.into_found().map(|(key, first)| (*key, first)).collect();
            prop_assert_eq!(found, asked);
        }
    }
}
