//! JSON types for elections and their fenced records.

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::{AllocationId, Revision};
use utoipa::ToSchema;

use crate::units::DurationText;

/// Asks to hold an election, or renews the lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"candidate": "jm-1", "lease": "5s", "wait": "30s"}))]
#[non_exhaustive]
pub struct Campaign {
    /// Identifies the process; no two processes may use the same text. 1 to 512 bytes.
    pub candidate: String,
    /// How long the lease lasts without a renewal, `100ms` to `1h`. Within a term it only gets longer.
    #[schema(value_type = String)]
    pub lease: DurationText,
    /// How long to wait for another candidate's lease to expire, at most `60s`; default `0s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub wait: Option<DurationText>,
    /// The allocation in which the process runs. The candidate loses the election when it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<uuid::Uuid>)]
    pub allocation_id: Option<AllocationId>,
    /// The queue that owns the election, if this campaign creates it. For a tenant, missing is the queue of
    /// the allocation, or else the token's first queue by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub queue: Option<crate::ids::QueueName>,
}

impl Campaign {
    /// A campaign that does not wait and is bound to no allocation.
    pub fn new(candidate: impl Into<String>, lease: impl Into<DurationText>) -> Self {
        Self {
            candidate: candidate.into(),
            lease: lease.into(),
            wait: None,
            allocation_id: None,
            queue: None,
        }
    }
}

/// Gives up an election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"term": 7}))]
#[non_exhaustive]
pub struct Resign {
    /// The term that the caller won.
    pub term: u64,
}

impl Resign {
    pub fn new(term: u64) -> Self {
        Self { term }
    }
}

/// One election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Election {
    /// Its name.
    pub name: String,
    /// The candidate that holds it, or null.
    pub leader: Option<String>,
    /// Grows whenever `leader` changes, also to null. 0 if the election does not exist.
    pub term: u64,
    /// The length of the holder's lease, counted from when it sent its campaign. 0 without a holder.
    pub lease_ms: u64,
    /// The allocation to which the lease is bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<uuid::Uuid>)]
    pub allocation_id: Option<AllocationId>,
    /// The revision of this answer.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// An election is gone, with its records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ElectionDeleted {
    /// Its name.
    pub name: String,
    /// The revision of the change.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// Writes a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"term": 7, "value": "10.0.0.5:6123", "if_version": 0}))]
#[non_exhaustive]
pub struct PutRecord {
    /// The term in which the caller holds the election.
    pub term: u64,
    /// Text of at most 64 KiB.
    pub value: String,
    /// Write only if the record has this version; 0 means that it must be absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
}

impl PutRecord {
    /// A write that does not depend on the record's version.
    pub fn new(term: u64, value: impl Into<String>) -> Self {
        Self { term, value: value.into(), if_version: None }
    }

    /// Makes the write conditional on the record's `version`.
    #[must_use]
    pub fn if_version(self, version: u64) -> Self {
        Self { if_version: Some(version), ..self }
    }
}

/// A record is written or deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecordWritten {
    /// Its key.
    pub key: String,
    /// Its new version; 0 after a deletion.
    pub version: u64,
    /// The revision of the change.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// One record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Record {
    /// Its key.
    pub key: String,
    /// Its text.
    pub value: String,
    /// Grows with every write, also after the record was deleted.
    pub version: u64,
}

/// One record, read by its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecordRead {
    /// The record.
    #[serde(flatten)]
    pub record: Record,
    /// The revision of this answer; the `after` of the next watch.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// One page of an election's records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Records {
    /// The records, in the order of their keys.
    pub items: Vec<Record>,
    /// Where the next page begins; missing on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
    /// The revision of this answer; the `after` of the next watch.
    #[schema(value_type = u64)]
    pub revision: Revision,
}
