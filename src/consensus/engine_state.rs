//! Looking into the state of the engine.
//!
//! What it promises: a look takes its turn among all that the engine is asked; whoever asks may go away before the answer, which the
//! engine's own way of asking reports as an error. What it must not do: change anything. Tested through `tests/consensus`.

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
