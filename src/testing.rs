//! Internal items that this package's own tests need. Any release may change or remove them.

use crate::domain::{
    Applied, JobId, Outcome, QueueName, RequestKey, RequirementState, RoundInProgress, State,
};
use crate::leader::{Leader, Request, SubmitError};

pub use crate::domain::testing::*;
pub use crate::replica::format::{open_record, seal_record};

/// Like [`State::apply`], for a record of any level.
pub fn apply_record(state: &mut State, record: &LogRecord) -> Applied {
    state.apply_record(record)
}

/// Like [`State::apply_command`], for a command of any level.
pub fn apply_step(state: &mut State, round: &mut RoundInProgress, step: &Step) -> Outcome {
    state.apply_step(round, step)
}

/// What a job has beside its `Job`.
pub fn job_details(state: &State, id: &JobId) -> JobDetails {
    state.job_details(id)
}

/// The setting `usage_half_life`, and the decayed use of the jobs in one queue.
pub fn past_use(state: &State, queue: &QueueName) -> (u64, Amounts) {
    (state.usage_half_life_ms(), state.past_use_in(queue))
}

/// Whether a move of the requirement has begun and has no replacement yet.
pub fn awaits_replacement(line: &RequirementState) -> bool {
    line.unreplaced().next().is_some()
}

/// Like [`Leader::submit`], for a command of any level.
pub async fn submit_operation(
    leader: &Leader,
    key: Option<RequestKey>,
    operation: Operation,
) -> Result<Outcome, SubmitError> {
    leader.hand_in_since(key, Request::Apply(operation), None)?.await
}

/// A builder of HTTP clients that trust only the CAs that the test adds.
pub fn http_client() -> reqwest::ClientBuilder {
    let _installed_already = std::sync::Arc::unwrap_or_clone(crate::tls::provider()).install_default();
    reqwest::Client::builder().tls_certs_only([])
}
