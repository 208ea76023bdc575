//! Golden files: stored bytes and the behaviour of `apply`.
//!
//! - `tests/golden/values.txt` has one example of every variant of feature level 1: label, then hex. The encoding has no
//!   names, so only these bytes show a swapped or added field.
//! - `tests/golden/log-1.txt` has a log of level 1 with its chain hash and state hash.
//! - `tests/golden/values-2.txt` and the later ones have every example that their level holds.
//! - `formats.rs` describes `tests/golden/logs.txt.gz`.
//! - The files of released levels are frozen by their hash. `tests/regenerate` writes that of an open level.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use slotkeeper_state::codec;
use slotkeeper_state::*;

use super::{examples, story};

/// The files of released levels, with the BLAKE3 hash of each. Never change a line of this table.
const FROZEN: [(&str, &str); 12] = [
    ("values.txt", "d948c1eddba7780441af0756f031c32e150e446cb435846335d9941ef4427df4"),
    ("log-1.txt", "1f75e056a5e20f12bfb28be96b98f1217c608768930b18c2380f4fdac50a96d8"),
    ("values-2.txt", "992ddc6beaca08d91cc531c3f20b117a89a014b4cd9378bf8f0fb592e3a4cf0e"),
    ("values-3.txt", "b062976603c068fc6ae3ce7edb58013cb41d596a7952ba1ae418544de65d18e4"),
    ("values-4.txt", "9151d4aaad2c50119c04343a8eecae9972b0a3517a947d08b3cfcd8dc60a6099"),
    ("values-5.txt", "57898fa85811bb02a8fb8136583e37d733154aeacc9918a8ca0511d1ca80d697"),
    ("values-6.txt", "4b772e18e462d23e4daf125d50ca1f4ef020bdcd9e748c4a54ae4c12614c4052"),
    ("values-7.txt", "45ddc7760f8247c18da4b2e9bcc46cc3e08e71dbb999f9dc1cbdb00f190218a5"),
    ("values-8.txt", "94b3ab16a9c64ad918e42d986ce505d97270343d8df7ed2b35b7f75c28361e82"),
    ("logs.txt.gz", "4785e355bec34784717cd94edf6491059129461ef6d2dd8561bb805679076591"),
    ("directories/hashes.txt", "6e3f191f9269afd4e89e309f89884f0bf2869e3360356b286b37570adccd9f49"),
    ("directories/hashes-8.txt", "498a34cb6b59073907fa9d7cf6a4993873ba5c9bb726082067165e2f30bf109f"),
];

const HOW_TO_CHANGE: &str =
    "released levels are frozen; run tests/regenerate for the open one (CONTRIBUTING.md)";

pub fn path(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name)
}

fn read(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub fn from_hex(text: &str) -> Vec<u8> {
    let digits: Vec<_> = text.chars().map(|digit| digit.to_digit(16).expect("a hex digit")).collect();
    assert!(digits.len() % 2 == 0, "an odd number of hex digits");
    digits.chunks(2).map(|pair| u8::try_from(pair[0] * 16 + pair[1]).unwrap()).collect()
}

/// The recorded lines by label, in any order; comments begin with `#`.
fn recorded(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let split = |line: &str| line.split_once(' ').map(|(label, hex)| (label.to_owned(), hex.to_owned()));
    let mut labels = BTreeMap::new();
    for (label, hex) in lines.map(|line| split(line).unwrap_or_else(|| panic!("no label in `{line}`"))) {
        assert_eq!(labels.insert(label.clone(), hex), None, "{label} is there twice");
    }
    labels
}

#[test]
fn the_files_of_released_levels_are_frozen() {
    for (name, hash) in FROZEN {
        let bytes = if name.ends_with(".gz") {
            std::fs::read(path(name)).unwrap()
        } else {
            read(name).replace("\r\n", "\n").into_bytes()
        };
        assert_eq!(blake3::hash(&bytes).to_string(), hash, "{name} changed; {HOW_TO_CHANGE}");
    }
}

#[test]
fn level_1_holds_exactly_the_released_values_with_their_bytes() {
    let mut golden = recorded(&read("values.txt"));
    for example in examples::all().into_iter().filter(|example| example.level == FeatureLevel::ONE) {
        let line = golden.remove(&example.label);
        assert_eq!(line, Some(hex(&example.bytes)), "{}; {HOW_TO_CHANGE}", example.label);
        assert_eq!((example.again)(&example.bytes), Ok(example.bytes), "{} does not decode", example.label);
    }
    let gone: Vec<_> = golden.keys().collect();
    assert!(gone.is_empty(), "these have no example at level 1 any more: {gone:?}; {HOW_TO_CHANGE}");
}

#[test]
fn the_bytes_of_each_later_level_are_the_recorded_ones() {
    for level in (2..=FeatureLevel::NEWEST.0).map(FeatureLevel) {
        let name = format!("values-{level}.txt");
        let examples = examples::all().into_iter().filter(|example| example.level <= level);
        let found: BTreeMap<_, _> =
            examples.map(|example| (example.label, hex(&example.bytes_at[&level]))).collect();
        if std::env::var_os("SLOTKEEPER_REGENERATE").is_some()
            && FROZEN.iter().all(|(frozen, _)| *frozen != name)
        {
            let lines: String = found.iter().map(|(label, hex)| format!("{label} {hex}\n")).collect();
            std::fs::write(path(&name), lines).unwrap();
        }
        let mut golden = recorded(&read(&name));
        golden.retain(|label, _| wrapped_step(label, "").is_none());
        assert_eq!(found, golden, "{name}: {HOW_TO_CHANGE}");
    }
}

/// The bytes of a step without a key, if the line has a wrapper of the levels 4 to 7.
fn wrapped_step(label: &str, hex: &str) -> Option<Vec<u8>> {
    match label.split_once('/')?.0 {
        "ExtendedCommand" => Some(from_hex(&format!("0040{hex}"))),
        "Operation" => Some(from_hex(&format!("00{hex}"))),
        _ => None,
    }
}

#[test]
fn the_wrapped_commands_of_each_level_have_the_recorded_bytes() {
    for level in (4..=7).map(FeatureLevel) {
        let golden = recorded(&read(&format!("values-{level}.txt")));
        let golden: BTreeSet<_> = golden.iter().filter_map(|(label, hex)| wrapped_step(label, hex)).collect();

        let mut found = BTreeSet::new();
        for step in examples::wrapped_commands().into_iter().map(Step::from) {
            let Ok(bytes) = codec::at_level(level, || codec::encode(&step)) else { continue };
            assert_eq!(codec::at_level(level, || codec::decode(&bytes, bytes.len())), Ok(step));
            found.insert(bytes);
        }
        assert_eq!(found, golden, "level {level}: {HOW_TO_CHANGE}");
    }
}

#[test]
fn a_log_of_level_1_leads_to_the_released_state() {
    let text = read("log-1.txt");
    let mut state = State::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("record ")) {
        let bytes = from_hex(line);
        let record: Record = codec::decode(&bytes, bytes.len()).expect("an old record decodes");
        state.apply(&record);
    }
    let expected = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).unwrap().to_owned();
    let changed = "replicas of two releases would diverge: make new behaviour a new command, or let it depend on the feature level";
    assert_eq!(hex(&state.chain().0), expected("chain "), "{changed}");
    assert_eq!(state.hash_over_values().to_string(), expected("state "), "{changed}");
    assert_eq!(state.hash().to_string(), expected("state-with-answers-as-bytes "), "{changed}");
    assert_eq!(story::told().state.chain(), state.chain(), "the story no longer tells this log");
}
