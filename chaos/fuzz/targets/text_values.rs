//! Fuzzes units, selectors, option values, ids, keys, images and invitations. Each is rejected, or is in its
//! range and survives a round trip.
//!
//! The first byte selects the parser.
#![no_main]

use std::fmt::{Debug, Display};
use std::str::FromStr;

use fuzz_parsers as fuzzing;
use serde::Serialize;
use serde::de::DeserializeOwned;
use slotkeeper::api::constraints::{Constraint, LabelOperator, selector};
use slotkeeper::api::devices::DeviceAmount;
use slotkeeper::api::events::EventStart;
use slotkeeper::api::job_options::{Memory, TimeLimit};
use slotkeeper::api::stop::StopSignal;
use slotkeeper::api::tokens::Secret;
use slotkeeper::api::units::{CpuCores, DurationText, MemorySize, Timestamp};
use slotkeeper_state::IdempotencyKey;
use slotkeeper_state::token::TokenId;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzzing::run(input, is_accepted);
});

fn is_accepted(parser: u8, bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    match parser {
        b'a' => fuzzing::is_amounts(text),
        b'c' => CpuCores::parse(text).inspect(assert_exact_in_json).is_ok(),
        b'd' => DurationText::parse(text).inspect(assert_exact_in_json).is_ok(),
        b'e' => is_printable::<EventStart>(text),
        b'g' => DeviceAmount::parse(text).inspect(assert_exact_in_json).is_ok(),
        b'i' => is_printable::<TokenId>(text),
        b'k' => is_key(text),
        b'm' => MemorySize::parse(text).inspect(assert_exact_in_json).is_ok(),
        b'p' => fuzzing::is_placement_option(text),
        b's' => is_selector(text),
        b't' => text.parse::<Secret>().inspect(assert_exact_in_json).is_ok(),
        b'w' => fuzzing::is_json::<Timestamp>(bytes),
        b'F' => fuzzing::is_file_pattern(text),
        b'I' => fuzzing::is_image(text),
        b'M' => Memory::parse(text).inspect(assert_exact_in_json).is_ok(),
        b'S' => StopSignal::parse(text).inspect(assert_exact_in_json).is_ok(),
        b'T' => TimeLimit::parse(text).inspect(assert_exact_in_json).is_ok(),
        b'V' => fuzzing::is_invitation(text) | fuzzing::is_invitation_without_checksum(text),
        _ => false,
    }
}

/// The JSON reader also checks the range.
fn assert_exact_in_json<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    let written = serde_json::to_string(value).expect("the value has a JSON form");
    assert_eq!(serde_json::from_str::<T>(&written).ok().as_ref(), Some(value), "{written}");
}

fn is_printable<T: FromStr + Display + PartialEq + Debug>(text: &str) -> bool {
    let Ok(value) = text.parse::<T>() else { return false };
    let written = value.to_string();
    assert_eq!(written.parse::<T>().ok(), Some(value));
    true
}

/// Two spellings of one place in a sequence would share an answer.
fn is_key(text: &str) -> bool {
    let Some(key) = IdempotencyKey::from_header(text) else { return false };
    assert!(key.respelled().is_none_or(|spelling| spelling == key.as_str()), "{key:?}");
    let quoted = format!("\"{}\"", key.as_str().replace('\\', "\\\\").replace('"', "\\\""));
    assert_eq!(IdempotencyKey::from_header(&quoted), Some(key));
    true
}

fn is_selector(text: &str) -> bool {
    let Ok(constraints) = selector::parse(text) else { return false };
    assert_exact_in_json(&constraints);
    let written = constraints.iter().map(condition).collect::<Vec<_>>().join(",");
    assert_eq!(selector::parse(&written), Ok(constraints), "{written}");
    true
}

fn condition(constraint: &Constraint) -> String {
    let Constraint::Label { label, op, values } = constraint else {
        panic!("a selector gave {constraint:?}")
    };
    let quoted =
        |value: &String| if value.contains('"') { format!("'{value}'") } else { format!("\"{value}\"") };
    let values = values.iter().map(quoted).collect::<Vec<_>>().join(",");
    match op {
        LabelOperator::Equal => format!("{label}={values}"),
        LabelOperator::NotEqual => format!("{label}!={values}"),
        LabelOperator::In => format!("{label} in ({values})"),
        LabelOperator::NotIn => format!("{label} notin ({values})"),
        LabelOperator::Exists => format!("exists {label}"),
        LabelOperator::NotExists => format!("not_exists {label}"),
    }
}
