//! Newtypes for names, ids and counters.
//!
//! - Names are validated on construction. One with `:` or `/` needs feature level 2.
//! - Job ids and requirement names have neither.
//! - Counters only increase and never wrap.
//! - No id comes from a clock or randomness. An `AllocationId` is a counter formatted as a UUID, so every
//!   replica generates the same one.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use uuid::Uuid;

use crate::codec::{level_2, level_5};
use crate::limits;

/// Why a text is not a name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The text is empty.
    #[error("a name must not be empty")]
    Empty,
    /// The text has more bytes than a name may have.
    #[error("a name has at most {max} characters, this one has {length}", max = limits::NAME_BYTES_MAX)]
    TooLong {
        /// Bytes of the refused text.
        length: usize,
    },
    /// The text holds a character that names do not have.
    #[error(
        "a name has only letters, digits, `.`, `_` and `-` (ids of TaskManagers and job masters also `:`; label keys and \
         resource names also `:` and `/`); this one has `{}`",
        character.escape_debug()
    )]
    Character {
        /// The first character that is not allowed.
        character: char,
    },
    /// The text, or a part of it between slashes, is one that clients and proxies cut out of a path.
    #[error("a name, and each part of it beside a `/`, is not empty, `.` or `..`: no path can carry it")]
    Dots,
}

/// The characters that a kind of name has beyond `A-Z a-z 0-9 . _ -`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Alphabet {
    Plain,
    /// For ids that begin with an address, as Flink's do.
    WithColon,
    /// For keys with a prefix, as in Kubernetes.
    WithColonAndSlash,
    /// For people, from feature level 5 on.
    WithAt,
}

impl Alphabet {
    fn has(self, byte: u8) -> bool {
        byte.is_ascii_alphanumeric()
            | matches!(byte, b'.' | b'_' | b'-')
            | ((byte == b':') & (self >= Self::WithColon))
            | ((byte == b'/') & (self >= Self::WithColonAndSlash))
            | ((byte == b'@') & (self == Self::WithAt))
    }
}

/// A label key or resource name: 1 to 128 of `A-Z a-z 0-9 . _ - : /`, and not `.` or `..`. Cheap to clone.
#[derive(Clone, Eq)]
pub struct Name(Arc<str>);

/// Equal texts. Most names that the state compares are clones of one, whose text need not be fetched from
/// memory.
impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.hash(hasher);
    }
}

/// The order of the text, with the same short cut.
impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if Arc::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.cmp(&other.0) }
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Name {
    /// Checks `text` and makes a name of it.
    pub fn new(text: &str) -> Result<Self, NameError> {
        Self::checked(text, Alphabet::WithColonAndSlash)
    }

    /// The name of a person, which may also have `@`.
    pub fn of_person(text: &str) -> Result<Self, NameError> {
        Self::checked(text, Alphabet::WithAt)
    }

    fn checked(text: &str, alphabet: Alphabet) -> Result<Self, NameError> {
        let name = Self::stored(text, alphabet)?;
        let is_cut = |part: &[u8]| matches!(part, b"" | b"." | b"..");
        if text.as_bytes().split(|byte| *byte == b'/').any(is_cut) { Err(NameError::Dots) } else { Ok(name) }
    }

    /// As [`Self::checked`], and `.` and `..` as well, which logs and snapshots of earlier builds may hold.
    fn stored(text: &str, alphabet: Alphabet) -> Result<Self, NameError> {
        if text.is_empty() {
            return Err(NameError::Empty);
        }
        if text.len() > limits::NAME_BYTES_MAX {
            return Err(NameError::TooLong { length: text.len() });
        }
        let is_allowed = |byte: u8| alphabet.has(byte);
        // Branch-free, because a mix of letters and digits would cause many branch mispredictions.
        let is_name = text.bytes().fold(true, |is_name, byte| is_name & is_allowed(byte));
        let refused = || text.chars().find(|character| !u8::try_from(*character).is_ok_and(is_allowed));
        match (!is_name).then(refused).flatten() {
            Some(character) => Err(NameError::Character { character }),
            None => Ok(Self(Arc::from(text))),
        }
    }

    fn read<'de, D: Deserializer<'de>>(deserializer: D, alphabet: Alphabet) -> Result<Self, D::Error> {
        let is_stored = !deserializer.is_human_readable();
        let Text(text) = Text::deserialize(deserializer)?;
        let name = match is_stored {
            true if alphabet == Alphabet::WithColonAndSlash && level_5::is_in_use() => {
                Self::stored(&text, Alphabet::WithAt)
            }
            true if level_2::is_in_use() => Self::stored(&text, alphabet),
            true => Self::stored(&text, Alphabet::Plain),
            false => Self::checked(&text, alphabet),
        };
        name.map_err(serde::de::Error::custom)
    }

    fn write<S: Serializer>(&self, serializer: S, alphabet: Alphabet) -> Result<S::Ok, S::Error> {
        let is_new = |found: bool, byte: u8| found | matches!(byte, b':' | b'/' | b'@');
        if alphabet != Alphabet::Plain && self.0.bytes().fold(false, is_new) {
            if self.0.contains('@') { level_5::note_needed() } else { level_2::note_needed() }
        }
        serializer.serialize_str(&self.0)
    }

    /// The text of the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.0)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::read(deserializer, Alphabet::WithColonAndSlash)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.write(serializer, Alphabet::WithColonAndSlash)
    }
}

/// A text, copied only if the input does not have it in one piece: a record names a TaskManager for each
/// slot.
#[derive(Deserialize)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Declares a name type that can not be mistaken for another one.
macro_rules! name_type {
    ($(#[$doc:meta])* $type:ident) => {
        name_type! { $(#[$doc])* $type: Plain }
    };
    ($(#[$doc:meta])* $type:ident: $alphabet:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $type(Name);

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                self.0.write(serializer, Alphabet::$alphabet)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Name::read(deserializer, Alphabet::$alphabet).map(Self)
            }
        }

        impl $type {
            /// Checks `text` and makes a name of it.
            pub fn new(text: &str) -> Result<Self, NameError> {
                Name::checked(text, Alphabet::$alphabet).map(Self)
            }

            /// The text of the name.
            pub fn as_str(&self) -> &str {
                self.0.as_str()
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl std::str::FromStr for $type {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }
    };
}

name_type! {
    /// A TaskManager: one worker over its life (Flink's ResourceID).
    TaskManagerId: WithColon
}
name_type! {
    /// One process of a TaskManager; chosen anew at each start of the process.
    TaskManagerSession: WithColon
}
name_type! {
    /// A job, chosen by the job side.
    JobId
}
name_type! {
    /// One leader session of a job (Flink's JobMasterId); fences an older leader of the same job.
    JobMasterId: WithColon
}
name_type! {
    /// A queue that jobs are charged to.
    QueueName
}
name_type! {
    /// A pool of workers.
    PoolName
}
name_type! {
    /// The name of a requirement, chosen by the job.
    RequirementName
}
name_type! {
    /// A placement strategy, as the scheduler registers it.
    StrategyName
}

/// Declares a counter that only grows.
macro_rules! counter_type {
    ($(#[$doc:meta])* $type:ident) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $type(pub u64);

        impl $type {
            /// The next value.
            ///
            /// # Panics
            /// After 2^64 steps, which no cluster reaches.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("a 64-bit counter is never exhausted"))
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter_type! {
    /// Version of the whole state: how many records have been applied to it.
    Revision
}
counter_type! {
    /// One registration of a TaskManager, or one declaration of a job; refuses late messages of an older one.
    Epoch
}
counter_type! {
    /// Version of the allocations that one TaskManager should hold: the revision of their last change.
    Generation
}
counter_type! {
    /// The number of a grant. A slot's user presents it, and a TaskManager refuses lower ones. The upper 16
    /// bits hold the cluster's restore epoch, so that a restored cluster never repeats a token.
    FencingToken
}
counter_type! {
    /// One uninterrupted stretch of being the leader that proposes rounds.
    SessionNumber
}
counter_type! {
    /// Version of a job's declared requirements, chosen by the job.
    RequirementVersion
}

/// The only clock of the state: milliseconds since the Unix epoch as leaders stamped them, never falling.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LogicalTime(pub u64);

impl LogicalTime {
    /// This time plus `milliseconds`, saturating.
    #[must_use]
    pub fn after(self, milliseconds: u64) -> Self {
        Self(self.0.saturating_add(milliseconds))
    }

    /// A time that is reached no earlier than `milliseconds` of real time after this one: logical time runs
    /// at 5/4 of real time at most (`leader/state_clock.rs`).
    #[must_use]
    pub fn after_at_least(self, milliseconds: u64) -> Self {
        self.after(milliseconds).after(milliseconds.div_ceil(4))
    }
}

/// The identity of a cluster, minted once when it is formed; a restored cluster gets a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub Uuid);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One grant of one slot to one job (Flink's AllocationID): the cluster's half, then a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AllocationId(pub Uuid);

/// The order of the bytes, compared as one number: every search among a million slots compares some forty
/// ids.
impl Ord for AllocationId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.as_u128().cmp(&other.0.as_u128())
    }
}

impl PartialOrd for AllocationId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl AllocationId {
    /// The id number `counter` of `cluster`.
    #[must_use]
    pub fn minted(cluster: ClusterId, counter: u64) -> Self {
        let (high, _) = cluster.0.as_u64_pair();
        Self(Uuid::from_u64_pair(high, counter))
    }

    /// The counter that this id was minted from, if `cluster` minted it.
    #[must_use]
    pub fn counter_in(self, cluster: ClusterId) -> Option<u64> {
        let (high, counter) = self.0.as_u64_pair();
        (high == cluster.0.as_u64_pair().0).then_some(counter)
    }
}

impl fmt::Display for AllocationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A client's key for one write: 1 to 128 visible ASCII characters.
///
/// From feature level 3 on, a space and a tenant's queue may follow in the stored text. Comparisons ignore
/// them.
#[derive(Debug, Clone, Eq, Serialize)]
#[serde(transparent)]
pub struct IdempotencyKey(Arc<str>);

impl<'de> Deserialize<'de> for IdempotencyKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Text::deserialize(deserializer).map(|Text(text)| Self(Arc::from(text)))
    }
}

impl IdempotencyKey {
    /// Checks `text`; `None` if it is empty, too long or has a character that is not visible ASCII.
    pub fn new(text: &str) -> Option<Self> {
        let valid = (1..=limits::IDEMPOTENCY_KEY_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic());
        valid.then(|| Self(Arc::from(text)))
    }

    /// As [`Self::new`], and a quoted string (RFC 9651) stands for its content.
    pub fn from_header(text: &str) -> Option<Self> {
        match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
            Some(inside) => {
                let parts: Vec<String> = inside.split(r"\\").map(|part| part.replace("\\\"", "\"")).collect();
                Self::new(&parts.join("\\"))
            }
            None => Self::new(text),
        }
    }

    /// The text of the key.
    pub fn as_str(&self) -> &str {
        self.0.split_once(' ').map_or(&*self.0, |(key, _)| key)
    }

    /// Returns this key, charged to the share of `tenant`.
    pub fn charged_to(&self, tenant: &QueueName) -> Self {
        Self([self.as_str(), tenant.as_str()].join(" ").into())
    }

    pub fn tenant(&self) -> Option<QueueName> {
        QueueName::new(self.0.split_once(' ')?.1).ok()
    }
}

impl PartialEq for IdempotencyKey {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Ord for IdempotencyKey {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl PartialOrd for IdempotencyKey {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl std::hash::Hash for IdempotencyKey {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        std::hash::Hash::hash(self.as_str(), hasher);
    }
}

#[cfg(test)]
mod tests;
