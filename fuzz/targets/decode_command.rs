//! Fuzzes log records that have a valid checksum. Each is rejected or survives a round trip.
#![no_main]

use slotkeeper::codec;
use slotkeeper::replica::{RECORD_FORMAT, open, seal};

libfuzzer_sys::fuzz_target!(|content: &[u8]| {
    if let Ok(record) = open(&codec::seal_bytes(RECORD_FORMAT, content)) {
        assert_eq!(
            open(&seal(&record)).as_ref(),
            Ok(&record),
            "a record reads otherwise after it was written again"
        );
    }
});
