//! Hash chain over log entries.
//!
//! An entry's hash covers the previous hash, its index, its term and its payload, so the last hash
//! authenticates every entry since the chain started. The chain restarts when the log is purged beyond its
//! end. It is therefore local: the hashes of two nodes are not comparable.

use serde::{Deserialize, Serialize};

/// The hash of one entry and of everything before it; 128 bits of BLAKE3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Hash)]
pub(crate) struct ChainHash(pub(crate) [u8; 16]);

impl ChainHash {
    /// What comes before the very first entry of a log.
    pub(crate) const START: ChainHash = ChainHash([0; 16]);

    /// The hash of an entry that follows the one with this hash.
    pub(crate) fn followed_by(self, index: u64, term: u64, payload: &[u8]) -> ChainHash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.0).update(&index.to_le_bytes()).update(&term.to_le_bytes()).update(payload);
        ChainHash::shortened(&hasher)
    }

    /// The chain's starting hash after a snapshot replaced entries that this node never had.
    pub(crate) fn restarted_at(index: u64, term: u64) -> ChainHash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"purged").update(&index.to_le_bytes()).update(&term.to_le_bytes());
        ChainHash::shortened(&hasher)
    }

    /// The hash of bytes that stand outside the chain, such as a vote.
    pub(crate) fn of_bytes(bytes: &[u8]) -> ChainHash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(bytes);
        ChainHash::shortened(&hasher)
    }

    fn shortened(hasher: &blake3::Hasher) -> ChainHash {
        let mut short = [0; 16];
        hasher.finalize_xof().fill(&mut short);
        ChainHash(short)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_of_an_entry_changes_its_hash() {
        let entry = ChainHash::START.followed_by(1, 2, b"payload");
        assert_eq!(entry, ChainHash::START.followed_by(1, 2, b"payload"));
        assert_ne!(entry, ChainHash::START.followed_by(2, 2, b"payload"));
        assert_ne!(entry, ChainHash::START.followed_by(1, 3, b"payload"));
        assert_ne!(entry, ChainHash::START.followed_by(1, 2, b"other"));
        assert_ne!(entry, entry.followed_by(1, 2, b"payload"));
        assert_ne!(entry, ChainHash::restarted_at(1, 2));
    }
}
