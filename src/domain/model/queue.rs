//! Queue: the account that jobs are charged to, with a hard quota.
//!
//! `used` is the sum over the allocations of the queue's jobs, and no grant takes it above `maximum`.

use serde::{Deserialize, Serialize};

use super::ids::Revision;
use super::resources::{ResourceLimit, Usage};

/// Whether a queue takes new grants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueuePhase {
    /// It does.
    #[default]
    Running,
    /// It does not; what is granted stays.
    Stopped,
}

/// One queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// The hard ceiling.
    pub maximum: ResourceLimit,
    /// Whether it takes new grants.
    pub phase: QueuePhase,
    /// What its jobs hold.
    pub used: Usage,
    /// How many jobs are in it and not finished.
    pub jobs: u64,
    /// The revision of the last change of its configuration.
    pub changed_in: Revision,
}
