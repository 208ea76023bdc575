//! Internal items that this package's own tests need. Any release may change or remove them.

use slotkeeper_model::domain::{Outcome, RequestKey};
use slotkeeper_raft::leader::{Leader, Request, SubmitError};

pub use slotkeeper_model::domain::testing::*;
pub use slotkeeper_raft::replica::format::{open_record, seal_record};

/// Like [`Leader::submit`], for a command of any level.
pub async fn submit_operation(
    leader: &Leader,
    key: Option<RequestKey>,
    operation: Operation,
) -> Result<Outcome, SubmitError> {
    leader.hand_in_since(key, Request::Apply(operation), None)?.await
}
