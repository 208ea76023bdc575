//! Registry of the storage module's on-disk formats and their versions.
//!
//! A release reads the versions listed here and writes the newest. To change a format, raise its version,
//! keep a reader for the previous one, add a row to the table, and add golden bytes to the tests of the type.
//!
//! | Kind | Version | Since | Reason |
//! |---|---|---|---|
//! | superseded marker | 1 | 2026-12 | a second recovery from a directory reissues no ids or tokens |
//! | WAL end marker | 2 | 2026-12 | names its owner |
//! | log owner | 1 | 2026-12 | detects the log of another server |
//! | WAL, WAL end marker | 1 | 2026-12 | one sync per acknowledgement |
//! | identity, incarnation, checkpoint, snapshot | 1 | 2026-11 | first release |
//! | record, chunk, vote, purge mark, truncation mark | 1 | 2026-11 | first release |

use slotkeeper_state::codec::Format;

/// The directory's identity.
pub(crate) const IDENTITY: Format = Format { magic: *b"SKid", version: 1 };
/// The directory's random id, generated before it has an identity.
pub(crate) const INCARNATION: Format = Format { magic: *b"SKin", version: 1 };
/// One slot of the checkpoint.
pub(crate) const TIP: Format = Format { magic: *b"SKtp", version: 1 };
/// The WAL header, which names its owner.
pub(crate) const JOURNAL_HEAD: Format = Format { magic: *b"SKjh", version: 1 };
/// What one step added to the log.
pub(crate) const JOURNAL_FRAME: Format = Format { magic: *b"SKjf", version: 1 };
/// How far the WAL was written.
pub(crate) const JOURNAL_END: Format = Format { magic: *b"SKje", version: 2 };
/// A run of log entries under one key.
pub(crate) const RECORD: Format = Format { magic: *b"SKlr", version: 1 };
/// A piece of an entry that is too large for one record.
pub(crate) const CHUNK: Format = Format { magic: *b"SKlc", version: 1 };
/// The caller's vote.
pub(crate) const VOTE: Format = Format { magic: *b"SKvo", version: 1 };
/// Up to where the log is purged.
pub(crate) const PURGE_MARK: Format = Format { magic: *b"SKpu", version: 1 };
/// The log's owner.
pub(crate) const LOG_OWNER: Format = Format { magic: *b"SKlo", version: 1 };
/// What the last truncation kept.
pub(crate) const TRUNCATION_MARK: Format = Format { magic: *b"SKtr", version: 1 };
/// The head of a snapshot file.
pub(crate) const SNAPSHOT: Format = Format { magic: *b"SKsn", version: 1 };
/// The marker that a recovery superseded the directory's cluster.
pub(crate) const SUCCESSION: Format = Format { magic: *b"SKsu", version: 1 };

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_two_kinds_share_a_magic() {
        let all = [
            IDENTITY,
            INCARNATION,
            TIP,
            JOURNAL_HEAD,
            JOURNAL_FRAME,
            JOURNAL_END,
            RECORD,
            CHUNK,
            VOTE,
            PURGE_MARK,
            LOG_OWNER,
            TRUNCATION_MARK,
            SNAPSHOT,
            SUCCESSION,
        ];
        let distinct: BTreeSet<_> = all.iter().map(|format| format.magic).collect();
        assert_eq!(distinct.len(), all.len());
    }
}
