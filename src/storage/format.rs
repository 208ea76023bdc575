//! The list of every kind of bytes that this room puts on disk, with its version.
//!
//! A release reads the versions listed for it and writes the newest. To change a stored shape: raise the version
//! here, keep a reader for the one before, add the date and the reason to the table, and add golden bytes to the
//! owner's tests. Nothing else may declare a stored format of this room.
//!
//! | Kind | Version | Since | Reason |
//! |---|---|---|---|
//! | succession | 1 | 2026-12 | a second recovery from a directory gives out nothing again |
//! | end of the journal | 2 | 2026-12 | says whose it is |
//! | owner of the log | 1 | 2026-12 | the log of another server is told from this one's |
//! | journal, its end | 1 | 2026-12 | one sync before an acknowledgement |
//! | identity, incarnation, tip, record, chunk, vote, purge mark, truncation mark, snapshot | 1 | 2026-11 | first release |

use crate::codec::Format;

/// Who this directory belongs to.
pub(crate) const IDENTITY: Format = Format { magic: *b"SKid", version: 1 };
/// The one life of this directory, minted before it has an identity.
pub(crate) const INCARNATION: Format = Format { magic: *b"SKin", version: 1 };
/// One slot of the tip record.
pub(crate) const TIP: Format = Format { magic: *b"SKtp", version: 1 };
/// Whose journal it is.
pub(crate) const JOURNAL_HEAD: Format = Format { magic: *b"SKjh", version: 1 };
/// What one step added to the log.
pub(crate) const JOURNAL_FRAME: Format = Format { magic: *b"SKjf", version: 1 };
/// How far the journal was written.
pub(crate) const JOURNAL_END: Format = Format { magic: *b"SKje", version: 2 };
/// A run of log entries under one key.
pub(crate) const RECORD: Format = Format { magic: *b"SKlr", version: 1 };
/// A piece of an entry that is too large for one record.
pub(crate) const CHUNK: Format = Format { magic: *b"SKlc", version: 1 };
/// The caller's vote.
pub(crate) const VOTE: Format = Format { magic: *b"SKvo", version: 1 };
/// Up to where the log is purged.
pub(crate) const PURGE_MARK: Format = Format { magic: *b"SKpu", version: 1 };
/// Whose log it is.
pub(crate) const LOG_OWNER: Format = Format { magic: *b"SKlo", version: 1 };
/// What the last truncation kept.
pub(crate) const TRUNCATION_MARK: Format = Format { magic: *b"SKtr", version: 1 };
/// The head of a snapshot file.
pub(crate) const SNAPSHOT: Format = Format { magic: *b"SKsn", version: 1 };
/// That a new cluster was begun in place of the directory's own.
pub(crate) const SUCCESSION: Format = Format { magic: *b"SKsu", version: 1 };

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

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
