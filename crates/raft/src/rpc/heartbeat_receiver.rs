//! Follower side of heartbeats.
//!
//! - A heartbeat has its own connection, so its response never waits behind entries that are being synced.
//! - A heartbeat names the last entry that this node acknowledged. If the log lacks it,
//!   `membership/rollback_guard.rs` investigates.

use openraft::raft::{AppendEntriesRequest, AppendError};
use thiserror::Error;

use super::messages::AppendReply;
use super::wire::AppendRequest;
use crate::types::{LogId, Raft, TypeConfig};

/// Why a heartbeat has no answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum Unanswered {
    /// No leader sends this, or openraft has ended.
    #[error("{0}")]
    Failed(String),
    /// It names an entry that is not in the log.
    #[error("the log has no entry {0}, and no leader's heartbeat names one that was not acknowledged")]
    Missing(LogId),
}

/// Hands a heartbeat to openraft and gives the answer to it, or why there is none.
pub async fn answer(raft: &Raft, heartbeat: AppendRequest) -> Result<AppendReply, Unanswered> {
    if !heartbeat.entries.is_empty() {
        return Err(Unanswered::Failed("a heartbeat carries no entries".to_owned()));
    }
    let heartbeat = AppendEntriesRequest::<TypeConfig>::try_from(heartbeat)
        .map_err(|error| Unanswered::Failed(error.to_string()))?;
    match raft.append_entries(heartbeat).await.map_err(|error| Unanswered::Failed(error.to_string()))? {
        // A leader that got this as a conflict would never send to this node again.
        Err(AppendError::Conflict { log_id, .. }) => Err(Unanswered::Missing(log_id)),
        result => Ok(result.into()),
    }
}
