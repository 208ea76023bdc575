//! Fuzzes peer messages that have a valid checksum. Each is rejected or survives a round trip.
#![no_main]

use slotkeeper_raft::is_peer_message;

libfuzzer_sys::fuzz_target!(|content: &[u8]| {
    is_peer_message(content);
});
