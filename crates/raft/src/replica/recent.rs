//! Ring buffer of recent chain hashes, for comparing replicas.
//!
//! It is not part of the state, and is empty after a restart or an installed snapshot.

use std::collections::VecDeque;

use slotkeeper_state::{ChainHash, Revision};

/// Records whose chain hash is kept.
const CHAINS_MAX: usize = 65_536;

/// A ring of chain hashes.
#[derive(Debug, Default)]
pub(super) struct Recent(VecDeque<(Revision, ChainHash)>);

impl Recent {
    /// Appends; forgets the oldest beyond the bound.
    pub(super) fn push(&mut self, revision: Revision, chain: ChainHash) {
        self.0.push_back((revision, chain));
        if self.0.len() > CHAINS_MAX {
            self.0.pop_front();
        }
    }

    /// Forgets everything: what follows does not continue what was.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// The chain hash after `revision`, if it is still remembered.
    pub(super) fn chain_at(&self, revision: Revision) -> Option<ChainHash> {
        let position = self.0.binary_search_by_key(&revision, |(revision, _)| *revision).ok()?;
        Some(self.0[position].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(revision: u64) -> ChainHash {
        let mut chain = ChainHash::default();
        chain.0[..8].copy_from_slice(&revision.to_le_bytes());
        chain
    }

    #[test]
    fn the_ring_forgets_the_oldest_first_and_everything_when_it_is_cleared() {
        let mut recent = Recent::default();
        let last = CHAINS_MAX as u64 + 10;
        (1..=last).for_each(|revision| recent.push(Revision(revision), chain(revision)));
        let known = |recent: &Recent, revision| recent.chain_at(Revision(revision));
        assert_eq!(
            [10, 11, last, last + 1].map(|revision| known(&recent, revision).is_some()),
            [false, true, true, false]
        );
        assert_eq!(known(&recent, last), Some(chain(last)));
        recent.clear();
        assert_eq!(known(&recent, last), None);
    }
}
