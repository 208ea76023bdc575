//! Read-only access to openraft's internal state.
//!
//! A read is queued in order with all other requests to openraft. The caller may cancel it, which openraft's
//! own accessor would report as an error.

use openraft::RaftState;
use tokio::sync::oneshot;

use super::types::{Raft, TypeConfig};

/// What `find` finds in the state of the engine; nothing if the engine has ended.
pub(crate) async fn look<T: Send + 'static>(
    raft: &Raft,
    find: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
) -> Option<T> {
    let (answer, found) = oneshot::channel();
    let asked = raft.external_request(move |state| {
        // Nobody waiting is not an error.
        let _ = answer.send(find(state));
    });
    asked.await.ok()?;
    found.await.ok()
}
