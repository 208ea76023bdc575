//! Tests of names, ids and counters.

use super::*;

#[test]
fn a_name_refuses_what_a_path_or_a_log_line_would_suffer_from() {
    assert_eq!(Name::new(""), Err(NameError::Empty));
    assert_eq!(JobId::new("a/b"), Err(NameError::Character { character: '/' }));
    assert_eq!(Name::new("aš"), Err(NameError::Character { character: 'š' }));
    assert_eq!(Name::new("aä"), Err(NameError::Character { character: 'ä' }));
    assert_eq!(Name::new("a b"), Err(NameError::Character { character: ' ' }));
    assert_eq!(Name::new(&"x".repeat(129)), Err(NameError::TooLong { length: 129 }));
    assert!(Name::new(&"x".repeat(128)).is_ok());
    assert_eq!((Name::new("."), Name::new("..")), (Err(NameError::Dots), Err(NameError::Dots)));
    assert!(Name::new("...").is_ok() && Name::new("v1.2").is_ok());
    assert!(serde_json::from_str::<Name>("\"..\"").is_err(), "nobody gives such a name any more");
}

#[test]
fn keys_have_prefixes_and_task_manager_ids_have_addresses() {
    assert!(Name::new("topology.kubernetes.io/zone").is_ok() && Name::new("gpu:a100").is_ok());
    assert!(TaskManagerId::new("10.0.0.5:41233-a1b2c3").is_ok());
    assert_eq!(TaskManagerId::new("a/b"), Err(NameError::Character { character: '/' }));
    assert_eq!(JobId::new("a:b"), Err(NameError::Character { character: ':' }));
    for text in ["/a", "a/", "a//b", "../a", "a/./b"] {
        assert_eq!(Name::new(text), Err(NameError::Dots), "{text}");
    }
}

#[test]
fn a_name_with_a_colon_or_a_slash_needs_level_2() {
    use crate::codec::{FeatureLevel, at_level, decode, encode, needed_by};
    let names = (Name::new("nvidia.com/gpu").unwrap(), TaskManagerId::new("10.0.0.5:1").unwrap());
    assert!(encode(&names.0).is_err() && encode(&names.1).is_err());
    let (bytes, needed) = needed_by(|| at_level(FeatureLevel::TWO, || encode(&names)).unwrap());
    assert_eq!(needed, FeatureLevel::TWO);
    assert!(decode::<(Name, TaskManagerId)>(&bytes, bytes.len()).is_err());
    assert_eq!(at_level(FeatureLevel::TWO, || decode(&bytes, bytes.len())), Ok(names));
    assert_eq!(encode(&Name::new("zone").unwrap()), encode(&"zone"));
}

#[test]
fn names_are_in_the_order_of_their_texts() {
    let texts = ["a", "b", "ab", "node-1", "node-12", "node-123", "node-1234", "node-1235", "node-2"];
    let long = texts.map(|text| format!("rack-0000000.{text}"));
    let texts: Vec<&str> = texts.into_iter().chain(long.iter().map(String::as_str)).collect();
    for (left, right) in texts.iter().flat_map(|left| texts.iter().map(move |right| (left, right))) {
        assert_eq!(Name::new(left).unwrap().cmp(&Name::new(right).unwrap()), left.cmp(right));
    }
}

#[test]
fn allocation_ids_are_in_the_order_of_their_bytes() {
    let numbers = [0, 1, 255, 256, 1 << 63, 1 << 64, (1 << 64) + 1, 1 << 127, u128::MAX];
    let ids = numbers.map(Uuid::from_u128);
    for (left, right) in ids.iter().flat_map(|left| ids.iter().map(move |right| (left, right))) {
        assert_eq!(AllocationId(*left).cmp(&AllocationId(*right)), left.as_bytes().cmp(right.as_bytes()));
    }
}

#[test]
fn an_allocation_id_tells_which_cluster_minted_it() {
    let (ours, theirs) = (ClusterId(Uuid::from_u128(7 << 64)), ClusterId(Uuid::from_u128(8 << 64)));
    let id = AllocationId::minted(ours, 42);
    assert_eq!(id.counter_in(ours), Some(42));
    assert_eq!(id.counter_in(theirs), None);
}
