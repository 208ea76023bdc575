//! Tests that the hash distinguishes different values and does not depend on buffering.

use super::*;
use std::collections::BTreeMap;

fn hash<T: Serialize>(value: &T) -> [u8; 32] {
    let mut hasher = ValueHasher::default();
    hasher.write(value);
    hasher.finish()
}

#[test]
fn neighbours_can_not_trade_bytes() {
    assert_ne!(hash(&("ab", "c")), hash(&("a", "bc")));
    assert_ne!(hash(&(vec![1_u8], vec![2_u8, 3])), hash(&(vec![1_u8, 2], vec![3_u8])));
    assert_ne!(hash(&Some(0_u8)), hash(&None::<u8>));
    assert_ne!(hash(&BTreeMap::from([(1_u8, 2_u8)])), hash(&BTreeMap::from([(2_u8, 1_u8)])));
}

#[test]
fn the_size_of_a_write_does_not_matter() {
    let text = "x".repeat(5 * BUFFER_BYTES + 7);
    let length = u64::try_from(text.len()).unwrap().to_le_bytes();
    let mut split = ValueHasher::default();
    split.bytes(&length);
    for part in text.as_bytes().chunks(333) {
        split.bytes(part);
    }
    let whole = blake3::hash(&[&length[..], text.as_bytes()].concat());
    assert_eq!((hash(&text), split.finish()), (*whole.as_bytes(), *whole.as_bytes()));
}

#[test]
fn a_long_list_or_map_is_never_collected_as_a_whole() {
    let mut hasher = ValueHasher::yielding(100, || ());
    hasher.write(&(vec![7_u64; 10_000], (0..10_000_u64).zip(0_u64..).collect::<BTreeMap<_, _>>()));
    assert!(hasher.buffer.capacity() <= SMALL_ROUND_BYTES);
}

#[test]
fn there_is_a_rest_whenever_the_buffer_was_hashed() {
    let rests = std::cell::Cell::new(0);
    let mut hasher = ValueHasher::yielding(100, || rests.set(rests.get() + 1));
    hasher.write(&"x".repeat(342));
    assert_eq!(rests.get(), 3);
    hasher.finish();
    assert_eq!(rests.get(), 4);
}
