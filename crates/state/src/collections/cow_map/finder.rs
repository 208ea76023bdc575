//! Finger search in the copy-on-write map, for keys that arrive mostly in order.
//!
//! A key shortly after the previous one costs a few comparisons instead of a dozen; any other key costs those
//! few extra. The saved position is only a hint, because the map may change between searches.
//!
//! A command spreads its slots over TaskManagers in name order, and each name is looked up in several maps.
//! When zones alternate in that order, the next TaskManager of a zone is a few entries ahead.

use super::CowMap;

/// Entries checked before a full search, starting at the previous position.
const NEAR: usize = 4;

/// A chunk index and an index within that chunk.
pub(super) type Position = (usize, usize);

/// Searches, each of which begins where the one before it ended.
#[derive(Debug)]
pub struct Finder<'a, K, V> {
    map: &'a CowMap<K, V>,
    last: Position,
}

impl<'a, K: Ord + Clone, V: Clone> Finder<'a, K, V> {
    /// As [`CowMap::get_key_value`].
    pub fn find(&mut self, key: &K) -> Option<(&'a K, &'a V)> {
        self.last = self.map.position_near(self.last, key)?;
        self.map.entry_at(self.last)
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    /// For keys that mostly follow each other. The first search begins where the last change was.
    pub fn finder(&self) -> Finder<'_, K, V> {
        Finder { map: self, last: self.last_change }
    }

    /// Starts the next searches at `key`, before repeated lookups of it.
    pub fn turn_to(&mut self, key: &K) {
        self.last_change = self.position(key).unwrap_or_default();
    }

    /// Where `key` stands.
    pub(super) fn position_near(&self, last: Position, key: &K) -> Option<Position> {
        let (number, place) = last;
        let near = self.chunks.get(number).and_then(|(_, chunk)| chunk.get(place..));
        let steps = near.and_then(|near| near.iter().take(NEAR).position(|(present, _)| present == key));
        steps.map(|steps| (number, place + steps)).or_else(|| self.position(key))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_that_follow_each_other_are_found_as_any_others(
            runs in prop::collection::vec((0_u16..300, 1_usize..6, 0_u8..4), 0..60),
        ) {
            let (mut map, mut model) = (CowMap::<u16, u16>::new(), BTreeMap::<u16, u16>::new());
            for (first, step, change) in runs {
                let keys = (first..first + 100).step_by(step);
                for key in keys.clone() {
                    match change {
                        0 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                        1 => {
                            let values = [map.get_mut(&key), model.get_mut(&key)];
                            values.into_iter().flatten().for_each(|value| *value += 1);
                        }
                        _ => prop_assert_eq!(map.insert(key, first), model.insert(key, first)),
                    }
                }
                map.turn_to(&(first * 2));
                let mut finder = map.finder();
                for key in keys.chain([first]) {
                    prop_assert_eq!(finder.find(&key), model.get_key_value(&key));
                }
            }
            prop_assert_eq!(map.len(), model.len());
            prop_assert!(map.iter().eq(model.iter()));
        }
    }
}
