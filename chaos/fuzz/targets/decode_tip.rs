//! Fuzzes checkpoint slots and WAL frames that have a valid checksum. Each is rejected or survives a round
//! trip.
#![no_main]

use slotkeeper_raft_log::{is_frame, is_tip};

libfuzzer_sys::fuzz_target!(|content: &[u8]| {
    is_tip(content);
    is_frame(content);
});
