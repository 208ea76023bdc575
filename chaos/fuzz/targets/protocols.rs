//! Fuzzes the supervisor's messages and records, the transfer of logs and files, the streams of events and
//! of `exec`, and the fast path. A message is rejected or survives a round trip, and a stream is the same in
//! any chunks.
//!
//! The first byte selects the parser.
#![no_main]

use std::sync::LazyLock;

use fuzz_parsers as fuzzing;
use slotkeeper_http::is_fast_request;
use tokio::runtime::{Builder, Runtime};

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().expect("a runtime starts"));

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzzing::run(input, is_accepted);
});

fn is_accepted(parser: u8, bytes: &[u8]) -> bool {
    match parser {
        b'b' => fuzzing::is_private_body(bytes),
        b'e' => is_event_stream(bytes),
        b'f' => fuzzing::is_finding(bytes),
        b'h' => is_fast_request(bytes),
        b'l' => {
            fuzzing::in_empty_directory(|dir| fuzzing::is_log_index(dir, &String::from_utf8_lossy(bytes)))
        }
        b'r' => fuzzing::in_empty_directory(|dir| fuzzing::is_work_record(dir, bytes)),
        b's' => fuzzing::is_supervisor_message(bytes),
        b'x' => fuzzing::is_frame_stream(bytes),
        _ => false,
    }
}

fn is_event_stream(bytes: &[u8]) -> bool {
    let cut_at = |at: usize| RUNTIME.block_on(fuzzing::event_stream_items(&bytes[..at], &bytes[at..]));
    let items = cut_at(0);
    assert_eq!(cut_at(bytes.len() / 2), items);
    let events: Vec<_> = items.into_iter().filter_map(|(_, event)| event).collect();
    fuzzing::assert_round_trip(&events);
    !events.is_empty()
}
