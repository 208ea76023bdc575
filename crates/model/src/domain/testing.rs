//! The part of `slotkeeper::testing` that is in the state machine.

pub use super::entities::attempt::{ProcessEnd, StoppedBy};
pub use super::entities::batch::array::TaskArray;
pub use super::entities::batch::controls::{AwaitedEnd, BatchControl, BatchOptions, Dependency};
pub use super::entities::batch::{BatchAction, BatchCommand, BatchJob, BatchPhase, BatchSpec};
pub use super::entities::credentials::{Acceptor, CredentialCommand, Invitation, Invitee, NewToken};
pub use super::entities::disconnect::{Lingering, OnDisconnect, Resumption, Stopping};
pub use super::entities::history::SegmentFile;
pub use super::entities::job_details::JobDetails;
pub use super::entities::kept_for::KeptFor;
pub use super::entities::launchers::{ImageRule, LauncherRule};
pub use super::entities::moves::{Migrate, MoveCommand, MoveStep};
pub use super::entities::people::PersonPatch;
pub use super::entities::scheduling_settings::Reclaim;
pub use super::entities::task::{Endpoint, FilesId, InputFile, Task};
pub use super::entities::usage::Amounts;
pub use super::extension::command::{ExtendedCommand, HistoryCommand, JobDetailsPatch, JobSubmission};
pub use super::extension::record::{LogRecord, Operation, Round, Step};
pub use super::log::token::AllocationToken;
use super::{Applied, JobId, Outcome, QueueName, RequirementState, RoundInProgress, State};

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
