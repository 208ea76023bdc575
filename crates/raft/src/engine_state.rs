//! Read-only access to openraft's internal state.
//!
//! A read is queued in order with all other requests to openraft. The caller may cancel it, which openraft's
//! own accessor would report as an error.

use openraft::RaftState;
use tokio::sync::oneshot;

use crate::types::{Raft, TypeConfig};

/// Runs `find` on openraft's state; `None` if openraft has stopped.
pub(crate) async fn look<T: Send + 'static>(
    raft: &Raft,
    find: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
) -> Option<T> {
    let (answer, found) = oneshot::channel();
    let asked = raft.external_request(move |state| {
        // The caller may have stopped waiting.
        let _ = answer.send(find(state));
    });
    asked.await.ok()?;
    found.await.ok()
}
