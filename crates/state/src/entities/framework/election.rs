//! Elections: their holders, their terms, and the records that only a holder may write.
//!
//! - The term changes whenever the holder does, also to none. Terms come from one counter, so they never
//!   repeat.
//! - A lease can be revoked. Its candidate then is no longer the holder, but may still believe so. No other
//!   candidate wins until that lease has ended.
//! - The state knows the length of a lease, not its deadline. The leader tracks that (`leader/elections/`).

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::entities::ids::{AllocationId, Revision};

/// Name of an election, or key of a record. Beyond it: `invalid_request`.
pub const NAME_BYTES_MAX: usize = 256;
/// Name of a candidate. Beyond it: `invalid_request`.
pub const CANDIDATE_BYTES_MAX: usize = 512;
/// Shortest lease of an election. Below it: `invalid_request`.
pub const LEASE_MS_MIN: u64 = 100;
/// Longest lease of an election. Beyond it: `invalid_request`.
pub const LEASE_MS_MAX: u64 = 3_600_000;
/// Value of a record. Beyond it: `invalid_request`.
pub const VALUE_BYTES_MAX: usize = 64 << 10;
/// Elections (`elections`). Beyond it: `limit_reached`.
pub const ELECTIONS_MAX: usize = 10_000;
/// Records of one election. Beyond it: `limit_reached`.
pub const RECORDS_MAX: usize = 10_000;
/// Size of the records of one election. See [`record_bytes`]. Beyond it: `limit_reached`.
pub const ELECTION_BYTES_MAX: usize = 16 << 20;
/// Size of the records of all elections (`bytes_of_records`). Beyond it: `limit_reached`.
pub const TOTAL_BYTES_MAX: usize = 128 << 20;
/// What a record counts beside its key and value, so that the byte limits also bound the number of records.
const RECORD_OVERHEAD_BYTES: usize = 128;

/// Why a text is not an election's name or a record's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it has 1 to {NAME_BYTES_MAX} letters, digits, `.`, `_` and `-`, and is not `.` or `..`")]
pub struct InvalidName;

/// Declares a name that may be longer than an [`ids::Name`](crate::entities::ids::Name).
macro_rules! long_name_type {
    ($(#[$doc:meta])* $type:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $type(Arc<str>);

        impl $type {
            /// The text of the name.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $type {
            type Err = InvalidName;

            fn from_str(text: &str) -> Result<Self, InvalidName> {
                if is_name(text) { Ok(Self(text.into())) } else { Err(InvalidName) }
            }
        }

        impl TryFrom<String> for $type {
            type Error = InvalidName;

            fn try_from(text: String) -> Result<Self, InvalidName> {
                text.parse()
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

long_name_type! {
    /// The name of an election.
    ElectionName
}
long_name_type! {
    /// The key of a record within its election.
    RecordKey
}

fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && !matches!(text, "." | "..")
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'))
}

/// One period of an election with one holder, or with none. 0 is the term of an election that does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Term(pub u64);

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a candidate asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidacy {
    /// Identifies one process.
    pub candidate: Arc<str>,
    /// How long the lease lasts without a renewal.
    pub lease_ms: u64,
    /// The allocation in which the process runs.
    pub allocation: Option<AllocationId>,
}

impl Candidacy {
    /// Whether `other` may come from the same process: the candidate is the same, and the allocations do not
    /// differ.
    pub fn is_same_process(&self, other: &Self) -> bool {
        self.candidate == other.candidate
            && self.allocation.zip(other.allocation).is_none_or(|(own, other)| own == other)
    }

    /// Whether a lease granted for this candidacy also gives all that `other` asks for.
    pub fn covers(&self, other: &Self) -> bool {
        self.candidate == other.candidate
            && self.lease_ms >= other.lease_ms
            && (other.allocation.is_none() || other.allocation == self.allocation)
    }
}

/// A lease on which a candidate may still rely.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The term that the candidate won. Below the election's term, the lease is revoked.
    pub term: Term,
    /// What was granted.
    pub granted: Candidacy,
}

/// A value that a holder wrote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedRecord {
    /// The text.
    pub value: Arc<str>,
    /// The number of the write within the election, so a key that is deleted and put again repeats no
    /// version.
    pub version: u64,
}

/// What a record counts towards the byte limits.
pub fn record_bytes(key: &RecordKey, value: &str) -> usize {
    RECORD_OVERHEAD_BYTES + key.as_str().len() + value.len()
}

/// One election.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// The current term.
    pub term: Term,
    /// The holder's lease, or a revoked one.
    pub lease: Option<Lease>,
    /// Whether the election was deleted, and stays only until its revoked lease ends.
    pub is_deleted: bool,
    /// The records.
    pub records: CowMap<RecordKey, FencedRecord>,
    /// The version of the last write.
    pub last_version: u64,
    /// The sum of [`record_bytes`].
    pub bytes: usize,
    /// The revision of the last change of the term or of a record.
    pub changed_in: Revision,
}

impl Election {
    /// What the current holder was granted.
    pub fn holder(&self) -> Option<&Candidacy> {
        self.lease.as_ref().filter(|lease| lease.term == self.term).map(|lease| &lease.granted)
    }

    /// Whether no lease of another process keeps `candidacy` from winning.
    pub fn is_open_to(&self, candidacy: &Candidacy) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.granted.is_same_process(candidacy))
    }
}

/// All elections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elections {
    pub(crate) by_name: CowMap<ElectionName, Arc<Election>>,
    /// The leases that are bound to an allocation, revoked ones included.
    pub(crate) bound: CowSet<(AllocationId, ElectionName)>,
    pub(crate) last_term: Term,
    /// The sum of [`Election::bytes`].
    pub(crate) bytes: usize,
    /// The revision in which an election was last deleted.
    pub(crate) deleted_in: Revision,
}

impl Elections {
    /// The election, unless it does not exist or was deleted.
    pub fn get(&self, name: &ElectionName) -> Option<&Election> {
        self.by_name.get(name).map(|election| &**election).filter(|election| !election.is_deleted)
    }

    /// All elections, also deleted ones whose lease has not ended.
    pub fn all(&self) -> &CowMap<ElectionName, Arc<Election>> {
        &self.by_name
    }

    /// The bytes of all records.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The term of the election; 0 if it does not exist.
    pub fn term(&self, name: &ElectionName) -> Term {
        self.get(name).map_or_else(Term::default, |election| election.term)
    }

    /// A revision after which neither the term nor a record of the election changed.
    pub fn changed_in(&self, name: &ElectionName) -> Revision {
        self.by_name.get(name).map_or(self.deleted_in, |election| election.changed_in)
    }

    /// The elections with a lease that is bound to `allocation`.
    pub(crate) fn bound_to(&self, allocation: AllocationId) -> Vec<ElectionName> {
        let before_all = (allocation, ElectionName(Arc::default()));
        let bound = self.bound.range(before_all..).take_while(|(id, _)| *id == allocation);
        bound.map(|(_, name)| name.clone()).collect()
    }

    pub(crate) fn mint_term(&mut self) -> Term {
        self.last_term = Term(self.last_term.0.checked_add(1).expect("a 64-bit counter is never exhausted"));
        self.last_term
    }

    /// Moves every election to a new term above `floor`, which revokes every lease. After a recovery the last
    /// holders are unknown.
    pub(crate) fn restart_above(&mut self, floor: Term, revision: Revision) {
        (self.last_term, self.deleted_in) = (self.last_term.max(floor), revision);
        for name in self.by_name.keys().cloned().collect::<Vec<_>>() {
            let term = self.mint_term();
            let election = Arc::make_mut(self.by_name.get_mut(&name).expect("the name was just listed"));
            (election.term, election.changed_in) = (term, revision);
        }
    }
}
