//! The private parsers, for the targets in `fuzz/`.
//!
//! Each `is_` function returns whether its parser accepts the input, and panics if a property is broken.

use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use crate::agent::fuzzing::*;
use crate::api::batches::InputFiles;
use crate::api::relay::{DeletedWork, Finding, KeptJobs, Questions};
use crate::api::tokens::CreateAllocationToken;
pub use crate::cli::fuzzing::*;
pub use crate::client::event_stream_items;
use crate::http::read_body;
pub use crate::sim::{ReadError, read_nodes, read_shapes, read_trace};

/// Calls `is_accepted` with the byte that selects a parser, and with the input after the space that follows.
pub fn run(input: &[u8], is_accepted: fn(u8, &[u8]) -> bool) {
    let is_valid = matches!(input, [parser, b' ', rest @ ..] if is_accepted(*parser, rest));
    // `chaos/fuzz` sets the variable to find seeds that a changed format has made useless.
    assert!(is_valid || std::env::var_os("FUZZ_EXPECT_VALID").is_none(), "refused: {}", input.escape_ascii());
}

pub fn in_empty_directory(check: impl FnOnce(&Path) -> bool) -> bool {
    let dir = tempfile::tempdir().expect("the temporary directory is writable");
    check(dir.path())
}

/// Writes `value` and reads it again. It goes through no text, from which serde_json reads floats inexactly.
pub fn assert_round_trip<T: Serialize + DeserializeOwned>(value: &T) {
    let write = |value: &T| serde_json::to_value(value).expect("the value has a JSON form");
    let written = write(value);
    // serde_json gives these keys a meaning of its own.
    if !written.to_string().contains("$serde_json::private") {
        let again: T = serde_json::from_value(written.clone()).expect("the written value is valid");
        assert_eq!(write(&again), written);
    }
}

pub fn is_json<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    serde_json::from_slice::<T>(bytes).inspect(assert_round_trip).is_ok()
}

pub fn is_body<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    read_body::<T>(bytes).inspect(assert_round_trip).is_some()
}

/// The requests and answers whose types are private.
pub fn is_private_body(bytes: &[u8]) -> bool {
    is_body::<InputFiles>(bytes)
        | is_body::<KeptJobs>(bytes)
        | is_body::<CreateAllocationToken>(bytes)
        | is_json::<Questions>(bytes)
        | is_json::<DeletedWork>(bytes)
}

pub fn is_finding(bytes: &[u8]) -> bool {
    let Some(finding) = Finding::decode(&bytes.to_vec().into()) else { return false };
    let written = finding.encode();
    assert_eq!(Finding::decode(&written).expect("the written finding is valid").encode(), written);
    true
}
