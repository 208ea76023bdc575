//! Encoding of a Raft log entry: one byte for its kind, then the content.
//!
//! Reading a record is zero-copy. An unknown kind is an error that names the entry, and is never skipped.
//! `raft-log` adds the checksum and the version.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use slotkeeper_state::codec;

use crate::replica::RECORD_FORMAT;
use crate::types::{Entry, EntryPayload, Payload, log_id};
use slotkeeper_raft_log::{LogEntry, StorageError};

const BLANK: u8 = 0;
const RECORD: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// The stored form of an entry.
pub(crate) fn to_stored(entry: &Entry) -> LogEntry {
    let payload = match &entry.payload {
        EntryPayload::Blank => Bytes::from_static(&[BLANK]),
        EntryPayload::Normal(Payload(record)) => tagged(RECORD, record),
        EntryPayload::Membership(membership) => {
            let bytes = codec::encode(membership).expect("a membership has an encoded form");
            tagged(MEMBERSHIP, &bytes)
        }
    };
    LogEntry { index: entry.log_id.index, term: entry.log_id.leader_id.term, payload }
}

/// The entry that was stored.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] with the index of an entry of unknown kind or content.
pub(crate) fn from_stored(stored: LogEntry) -> io::Result<Entry> {
    let LogEntry { index, term, payload: bytes } = stored;
    let payload = match bytes.first() {
        Some(&BLANK) if bytes.len() == 1 => EntryPayload::Blank,
        Some(&RECORD) => EntryPayload::Normal(Payload(bytes.slice(1..))),
        Some(&MEMBERSHIP) => EntryPayload::Membership(
            codec::decode(&bytes[1..], bytes.len())
                .map_err(|error| unreadable(index, &format!("its membership: {error}")))?,
        ),
        kind => return Err(unreadable(index, &format!("unknown kind {kind:?}; a newer release wrote it"))),
    };
    Ok(Entry { log_id: log_id(term, index), payload })
}

/// Whether this release can read the record that an entry holds, if it holds one.
///
/// # Errors
/// [`StorageError::OtherRelease`] names the entry.
pub(crate) fn check_release(stored: &LogEntry) -> Result<(), StorageError> {
    let Some((&RECORD, record)) = stored.payload.split_first() else { return Ok(()) };
    codec::check_version(RECORD_FORMAT, record).map_err(|error| StorageError::OtherRelease {
        path: "the log".into(),
        reason: format!("entry {}: {error}", stored.index),
    })
}

fn tagged(kind: u8, content: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(1 + content.len());
    bytes.put_u8(kind);
    bytes.put_slice(content);
    bytes.freeze()
}

fn unreadable(index: u64, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("log entry {index} can not be read: {reason}"))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use uuid::Uuid;

    use super::*;
    use crate::types::NodeAddress;

    fn entry(payload: EntryPayload) -> Entry {
        Entry { log_id: log_id(3, 7), payload }
    }

    fn membership() -> openraft::Membership<u64, NodeAddress> {
        let address = NodeAddress {
            api_addr: "a:1".to_owned(),
            peer_addr: "b:2".to_owned(),
            incarnation: Uuid::from_u128(5),
        };
        openraft::Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, address)])).unwrap()
    }

    #[test]
    fn the_layout_of_entries_does_not_change() {
        assert_eq!(to_stored(&entry(EntryPayload::Blank)).payload.as_ref(), [0]);
        let record = EntryPayload::Normal(Payload(Bytes::from_static(b"xy")));
        assert_eq!(to_stored(&entry(record)).payload.as_ref(), [1, b'x', b'y']);
        let stored = to_stored(&entry(EntryPayload::Membership(membership())));
        let mut golden = vec![2, 1, 1, 1, 1, 1, 3, b'a', b':', b'1', 3, b'b', b':', b'2', 16];
        golden.extend_from_slice(Uuid::from_u128(5).as_bytes());
        assert_eq!(stored.payload.as_ref(), golden);
        assert_eq!((stored.index, stored.term), (7, 3));
    }

    #[test]
    fn every_kind_of_entry_is_read_back() {
        let record = EntryPayload::Normal(Payload(Bytes::from_static(b"xy")));
        for payload in [EntryPayload::Blank, record, EntryPayload::Membership(membership())] {
            let entry = entry(payload);
            assert_eq!(from_stored(to_stored(&entry)).unwrap(), entry);
        }
    }

    #[test]
    fn a_record_of_a_later_release_is_named_with_its_entry() {
        let stored = |version| {
            let record = codec::seal_bytes(codec::Format { version, ..RECORD_FORMAT }, b"record");
            to_stored(&entry(EntryPayload::Normal(Payload(record))))
        };
        assert_eq!(check_release(&stored(RECORD_FORMAT.version)), Ok(()));
        assert_eq!(check_release(&to_stored(&entry(EntryPayload::Blank))), Ok(()));
        let refused = check_release(&stored(RECORD_FORMAT.version + 1)).unwrap_err();
        assert!(matches!(refused, StorageError::OtherRelease { .. }), "{refused:?}");
        assert!(refused.to_string().contains("entry 7"), "{refused}");
    }

    #[test]
    fn an_unknown_entry_is_an_error_that_names_it() {
        for bytes in [&b""[..], b"\x00x", b"\x02", b"\x09"] {
            let stored = LogEntry { index: 41, term: 1, payload: Bytes::copy_from_slice(bytes) };
            assert!(from_stored(stored).unwrap_err().to_string().contains("log entry 41"));
        }
    }
}
