//! Fuzzes log records that have a valid checksum. Each is rejected or survives a round trip.
#![no_main]

use slotkeeper_raft::replica::{open, record_format, seal};
use slotkeeper_state::codec::{self, FeatureLevel};

libfuzzer_sys::fuzz_target!(|content: &[u8]| {
    for level in (1..=FeatureLevel::NEWEST.0).map(FeatureLevel) {
        let Ok(record) = open(&codec::seal_bytes(record_format(level), content)) else { continue };
        assert_eq!(
            open(&seal(&record)).as_ref(),
            Ok(&record),
            "a record reads otherwise after it was written again"
        );
    }
});
