//! Request coalescing and caching for the state hash, which costs a full pass over the state.
//!
//! - A returned hash was computed after it was requested.
//! - Any number of concurrent callers cost at most two passes.
//! - The cached hash never belongs to a state that a snapshot has replaced.

use std::sync::{Mutex, MutexGuard, TryLockError};

use slotkeeper_base::sync::locked;
use slotkeeper_state::{Revision, StateHash};

/// The hash of a state.
#[derive(Debug, Default)]
pub(super) struct Hashed {
    /// Held while it is taken.
    under_way: Mutex<()>,
    last: Mutex<LastHash>,
}

/// The last hash that was taken of this state.
#[derive(Debug, Default)]
struct LastHash {
    /// Counts passes and state replacements, so that the hash of a replaced state is not cached.
    begun: u64,
    hash: Option<(Revision, StateHash)>,
}

impl Hashed {
    /// The hash that `pass` takes, or that another pass took that began after this call.
    pub(super) fn take(&self, pass: impl FnOnce() -> (Revision, StateHash)) -> (Revision, StateHash) {
        let begun_before = self.last_hash().begun;
        let _one = locked(&self.under_way);
        let begun = {
            let mut last = self.last_hash();
            if let Some(hash) = last.hash.filter(|_| last.begun > begun_before) {
                return hash;
            }
            last.begun += 1;
            last.begun
        };
        let hash = pass();
        let mut last = self.last_hash();
        if last.begun == begun {
            last.hash = Some(hash);
        }
        hash
    }

    /// Whether a pass is under way.
    pub(super) fn is_under_way(&self) -> bool {
        matches!(self.under_way.try_lock(), Err(TryLockError::WouldBlock))
    }

    /// The cached hash of the current state.
    pub(super) fn last(&self) -> Option<(Revision, StateHash)> {
        self.last_hash().hash
    }

    /// Clears the cache after the state is replaced.
    pub(super) fn forget(&self) {
        let mut last = self.last_hash();
        *last = LastHash { begun: last.begun + 1, hash: None };
    }

    fn last_hash(&self) -> MutexGuard<'_, LastHash> {
        locked(&self.last)
    }
}
