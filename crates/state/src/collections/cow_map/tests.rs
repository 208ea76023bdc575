//! Model tests of the copy-on-write map against `BTreeMap`, and tests of chunk occupancy.

use std::collections::BTreeMap;

use proptest::prelude::*;
use slotkeeper_testkit::counts::count_from;

use super::*;

fn check(map: &CowMap<u16, u16>, model: &BTreeMap<u16, u16>) {
    assert_eq!(map.len(), model.len());
    assert!(map.iter().eq(model.iter()));
    assert!(map.iter().rev().eq(model.iter().rev()));
    assert!(map.chunks.iter().all(|(_, chunk)| !chunk.is_empty() && chunk.len() <= CHUNK_MAX));
    assert!(map.chunks.iter().all(|(bound, chunk)| chunk.iter().all(|(key, _)| bound <= key)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(count_from("PROPTEST_CASES", 32, 256)))]

    #[test]
    fn it_does_what_a_btree_map_does(
        steps in prop::collection::vec((0_u16..400, any::<u16>(), 0_u8..5), 0..1500),
        probe in 0_u16..400,
    ) {
        let (mut map, mut model) = (CowMap::new(), BTreeMap::new());
        for (key, value, step) in steps {
            match step {
                0 | 1 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                _ => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
            }
            prop_assert_eq!(map.get(&key), model.get(&key));
            prop_assert_eq!(map.len(), model.len());
        }
        check(&map, &model);
        prop_assert!(map.range(probe..).eq(model.range(probe..)));
        prop_assert!(map.range(..probe).eq(model.range(..probe)));
        let after = (Bound::Excluded(probe), Bound::Included(probe.saturating_add(90)));
        prop_assert!(map.range(after).eq(model.range(after)));
        // What was removed has left its bounds behind.
        let (mut below, mut above) = (map.clone(), map.clone());
        for key in model.keys() {
            if *key < probe { above.remove(key) } else { below.remove(key) };
        }
        let mut turned = above.clone();
        turned.append(below.clone());
        below.append(above);
        check(&below, &model);
        check(&turned, &model);
    }

    #[test]
    fn many_entries_go_in_together_as_they_do_one_by_one(
        runs in prop::collection::vec((0_u16..900, 0_u16..200, any::<bool>()), 0..12),
    ) {
        let (mut map, mut model, mut kept) = (CowMap::new(), BTreeMap::new(), Vec::new());
        for (first, length, is_kept) in runs {
            kept.extend(is_kept.then(|| (map.clone(), model.clone())));
            let entries = (first..first + length).chain([first, 7]).zip(0..);
            map.extend(entries.clone());
            model.extend(entries);
            check(&map, &model);
        }
        kept.iter().for_each(|(map, model)| check(map, model));
    }

    #[test]
    fn what_one_clone_writes_the_other_does_not_see(keys in prop::collection::vec(0_u16..200, 1..300)) {
        let map: CowMap<u16, u16> = (0..200).map(|key| (key, key)).collect();
        let model: BTreeMap<u16, u16> = (0..200).map(|key| (key, key)).collect();
        let mut clone = map.clone();
        for key in keys {
            clone.remove(&key);
            clone.insert(key.wrapping_add(1000), 0);
            if let Some(value) = clone.get_mut(&0) {
                *value += 1;
            }
        }
        check(&map, &model);
    }
}

#[test]
fn a_key_below_all_others_is_found() {
    let mut map = CowMap::from_iter([(5, 'b')]);
    map.insert(3, 'a');
    assert_eq!(map.get(&3), Some(&'a'));
    assert_eq!(map.remove(&3), Some('a'));
    assert_eq!(map.get(&3), None);
}

#[test]
fn growing_keys_fill_their_chunks() {
    let map: CowMap<u32, ()> = (0..6_400).map(|key| (key, ())).collect();
    assert_eq!(map.chunks.len(), 100);
}

#[test]
fn removing_nearly_everything_leaves_few_chunks() {
    let mut map: CowMap<u32, ()> = (0..6_400).map(|key| (key, ())).collect();
    (0..6_400).filter(|key| key % 64 != 0).for_each(|key| {
        map.remove(&key);
    });
    assert_eq!(map.len(), 100);
    assert!(map.chunks.len() <= 20, "{} chunks", map.chunks.len());
}
