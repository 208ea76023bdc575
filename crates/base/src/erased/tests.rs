//! Each format gives the same value or error with and without the trait objects.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::num::NonZeroU8;

use serde::Deserialize;

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sample {
    name: String,
    count: Option<NonZeroU8>,
    kinds: Vec<Kind>,
    rest: BTreeMap<String, serde_json::Value>,
}

#[derive(Debug, PartialEq, Deserialize)]
enum Kind {
    A,
    B(f64),
    C(i32, bool),
    D { e: char },
}

/// Compares both readers on `text`, and on each text that has one character replaced.
fn assert_same<E: Debug>(text: &str, read: impl Fn(&str, bool) -> Result<Sample, E>) {
    assert_eq!(read(text, true).unwrap(), read(text, false).unwrap());

    for at in 0..text.len() {
        for other in ["", "x", "0", "-1", "1e99", "null", "[]", "{}", "\n", "#", "\""] {
            let text = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert_eq!(format!("{:?}", read(&text, true)), format!("{:?}", read(&text, false)), "{text}");
        }
    }
}

fn read<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
    is_erased: bool,
) -> Result<Sample, serde_path_to_error::Error<D::Error>> {
    if is_erased { super::deserialize(deserializer) } else { serde_path_to_error::deserialize(deserializer) }
}

#[test]
fn json_keeps_the_path_line_and_category_of_its_errors() {
    let text = r#"{"name": "n", "count": 1, "rest": {"a": [1], "x": null},
"kinds": ["A", {"B": 2}, {"C": [3, true]}, {"D": {"e": "f"}}]}"#;
    assert_same(text, |text, is_erased| {
        read(&mut serde_json::Deserializer::from_str(text), is_erased)
            .map_err(|error| (error.inner().classify(), error))
    });
}

#[test]
fn yaml_keeps_the_location_and_kind_of_its_errors() {
    let text =
        "name: 1.10\ncount: 1\nrest: {a: [1], x: ~}\nkinds:\n- A\n- B: 2\n- C: [3, true]\n- D: {e: f}\n";
    assert_same(text, |text, is_erased| {
        serde_saphyr::with_deserializer_from_str(text, |deserializer| {
            read(deserializer, is_erased).map_err(serde_path_to_error::Error::into_inner)
        })
    });
}

#[test]
fn toml_keeps_the_span_of_its_errors() {
    let text =
        "name = 'n'\ncount = 1\nkinds = ['A', {B = 2}, {C = [3, true]}, {D = {e = 'f'}}]\n[rest]\na = [1]\n";
    assert_same(text, |text, is_erased| {
        read(toml::Deserializer::parse(text)?, is_erased).map_err(serde_path_to_error::Error::into_inner)
    });
}
