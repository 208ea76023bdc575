//! Follower side of heartbeats: answers without waiting for the disk.
//!
//! openraft answers a heartbeat only after all earlier writes are durable. A disk slower than the leader
//! lease would then look like a partition, and the leader could accept no writes.
//!
//! - The response is sent as soon as openraft has examined the heartbeat, and carries its refusal, if any.
//! - It acknowledges no entry. It proves only that this node had seen no higher vote. That suffices for a
//!   read barrier, because a voter persists its vote before it helps elect a later leader.
//! - A heartbeat names the last entry that this node acknowledged. If the log lacks it,
//!   `membership/rollback_guard.rs` investigates.

use std::future::poll_fn;
use std::pin::pin;

use futures::future::maybe_done;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use thiserror::Error;

use super::messages::AppendReply;
use super::wire::AppendRequest;
use crate::consensus::engine_state;
use crate::consensus::types::{LogId, Raft, TypeConfig};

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
pub(crate) async fn answer(raft: &Raft, heartbeat: AppendRequest) -> Result<AppendReply, Unanswered> {
    if !heartbeat.entries.is_empty() {
        return Err(Unanswered::Failed("a heartbeat carries no entries".to_owned()));
    }
    let heartbeat = AppendEntriesRequest::<TypeConfig>::try_from(heartbeat)
        .map_err(|error| Unanswered::Failed(error.to_string()))?;
    let (vote, matching) = (heartbeat.vote, heartbeat.prev_log_id);
    let mut answered = pin!(maybe_done(raft.append_entries(heartbeat)));
    let mut asked = pin!(engine_state::look(raft, |state| *state.vote_ref()));
    // openraft takes both in the order in which they are first polled: once it tells its vote, it has looked
    // at the heartbeat.
    let vote_after = poll_fn(|context| {
        let _ = answered.as_mut().poll(context);
        asked.as_mut().poll(context)
    });
    let vote_after = vote_after.await;
    if let Some(answer) = answered.as_mut().take_output() {
        return reply(answer, matching);
    }
    if vote_after.ok_or_else(|| Unanswered::Failed("Raft has stopped".to_owned()))? == vote {
        return Ok(AppendReply::Matched(matching.map(Into::into)));
    }
    answered.as_mut().await;
    reply(answered.take_output().expect("it has just come"), matching)
}

fn reply(
    answer: Result<AppendEntriesResponse<TypeConfig>, RaftError<TypeConfig>>,
    matching: Option<LogId>,
) -> Result<AppendReply, Unanswered> {
    match (answer, matching) {
        (Ok(AppendEntriesResponse::HigherVote(vote)), _) => Ok(AppendReply::HigherVote(vote.into())),
        // A leader that got this as a conflict would never send to this node again.
        (Ok(AppendEntriesResponse::Conflict), Some(matching)) => Err(Unanswered::Missing(matching)),
        (Ok(_), matching) => Ok(AppendReply::Matched(matching.map(Into::into))),
        (Err(RaftError::Fatal(fatal)), _) => Err(Unanswered::Failed(fatal.to_string())),
        (Err(RaftError::APIError(never)), _) => match never {},
    }
}
