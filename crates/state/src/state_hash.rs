//! Hash of a whole state, used to compare replicas and verify snapshots.
//!
//! It covers every stored field and no derived one, and is stable across releases while the types stay the
//! same. Stored answers, which are most of a state, are hashed without decoding. `log/hash.rs` defines the
//! bytes.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::codec::at_level;
use crate::hash::ValueHasher;
use crate::state::State;

/// The buffer size for a whole state. It lets the hash process blocks in parallel, which is several times
/// faster.
const STATE_BUFFER_BYTES: usize = 64 << 10;

/// Hash of everything that a state encodes; what is derived (`Indexes`) is not in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash(pub [u8; 32]);

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", blake3::Hash::from_bytes(self.0).to_hex())
    }
}

impl State {
    /// The hash of the state. It walks everything, so it costs time in proportion to the size of the state.
    pub fn hash(&self) -> StateHash {
        self.hash_yielding(&|| ())
    }

    /// Like [`Self::hash`], but calls `yield_now` between small steps.
    pub fn hash_yielding(&self, yield_now: &dyn Fn()) -> StateHash {
        self.hash_with(&self.idempotency.bytes(), yield_now)
    }

    /// The hash over remembered answers as values, which the first release recorded in its golden log.
    pub fn hash_over_values(&self) -> StateHash {
        self.hash_with(&self.idempotency.values(), &|| ())
    }

    fn hash_with(&self, answers: &impl Serialize, yield_now: &dyn Fn()) -> StateHash {
        let mut hasher = ValueHasher::yielding(STATE_BUFFER_BYTES, yield_now);
        let (before, _, after) = self.parts();
        at_level(self.feature_level(), || hasher.write(&(before, answers, after)));
        // Appended only where there is any, so that states of earlier logs keep their hashes.
        if !self.setting_changes.is_empty() {
            hasher.write(&("setting changes", &self.setting_changes));
        }
        if let Some(former) = &self.former_timeout {
            hasher.write(&("former timeout", former));
        }
        StateHash(hasher.finish())
    }
}
