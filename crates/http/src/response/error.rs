//! Mapping of internal errors to problem responses.
//!
//! Every error gets a code from `ProblemCode`. Panic messages and other internal text go only to the log. An
//! unknown outcome is always reported as unknown.

use std::sync::LazyLock;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use slotkeeper_api::convert::InvalidField;
use slotkeeper_api::problem::{LeaderHint, PROBLEM_MEDIA_TYPE};
use slotkeeper_api::{Problem, ProblemCode, render};
use slotkeeper_leader::{HeartbeatError, LeaderAddress, SubmitError};
use slotkeeper_state::{ElectionRejection, Rejection, Revision, TokenRejection};
use slotkeeper_store::service::ServiceError;

use super::{AnswerFacts, Rendered};
use crate::App;
use crate::access::Actor;
use crate::access::names::UnknownJobs;
use crate::cluster_view::{BarrierFailure, MembershipFailure};

/// The default retry delay.
const RETRY_AFTER_MS: u64 = 200;
/// The retry delay of a write with an unknown outcome, as all in-flight writes have after a leader change. It
/// is short: the next leader deduplicates by key, and a server without a leader holds the retry.
const UNKNOWN_RETRY_AFTER_MS: u64 = 10;

/// A refused request.
#[derive(Debug)]
pub struct Refusal {
    problem: Box<Problem>,
    revision: Option<Revision>,
    replayed: bool,
    undecided: bool,
}

impl Refusal {
    /// A refusal with `code`; `detail` says what happened here.
    pub(crate) fn new(code: ProblemCode, detail: impl Into<String>) -> Self {
        Problem::new(code, detail).into()
    }

    /// Bad input in `field`.
    pub(crate) fn invalid(field: impl Into<String>, problem: impl Into<String>) -> Self {
        InvalidField::new(field, problem).into()
    }

    /// The caller may not do this.
    pub(crate) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(ProblemCode::Forbidden, detail)
    }

    /// What is wrong, in words.
    pub(crate) fn detail(&self) -> &str {
        &self.problem.detail
    }

    /// No leader is known.
    pub(crate) fn no_leader(detail: impl Into<String>) -> Self {
        Problem::new(ProblemCode::NoLeader, detail).with_retry_after_ms(RETRY_AFTER_MS).into()
    }

    /// Marks that nothing was decided, because this node is not the leader.
    #[must_use]
    pub(crate) fn undecided(mut self) -> Self {
        self.undecided = true;
        self
    }

    /// Marks the refusal of a request that waited, so that a leader change does not restart the wait.
    #[must_use]
    pub(crate) fn after_wait(mut self) -> Self {
        self.undecided &= self.problem.code != ProblemCode::LeadershipLost;
        self
    }

    /// The refusal that the state gave at `revision`.
    pub(crate) fn by_state(rejection: &Rejection, revision: Revision, replayed: bool) -> Self {
        Self { revision: Some(revision), replayed, ..Self::from(rejection) }
    }

    /// This refusal as a statement about the state at `revision`.
    #[must_use]
    pub(crate) fn at(self, revision: Revision) -> Self {
        Self { revision: Some(revision), ..self }
    }

    /// This refusal as one of a stage of a pipeline.
    #[must_use]
    pub(crate) fn in_stage(mut self, position: usize, name: &str) -> Self {
        self.problem.detail = format!("stage `{name}`: {}", self.problem.detail);
        self.problem.field = self.problem.field.take().map(|field| format!("stages[{position}].{field}"));
        self
    }

    /// This refusal of a write, without the jobs of other queues that the state has named as its cause.
    #[must_use]
    pub(crate) fn for_actor(mut self, app: &App, actor: &Actor) -> Self {
        if self.problem.code == ProblemCode::InvalidRequest {
            actor.hide_names(&app.state(), &mut self.problem.detail, UnknownJobs::Show);
        }
        self
    }

    /// The code.
    pub fn code(&self) -> ProblemCode {
        self.problem.code
    }

    /// The problem, for an answer that has several.
    pub(crate) fn into_problem(self) -> Box<Problem> {
        self.problem
    }

    /// The field that is wrong.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn field(&self) -> Option<&str> {
        self.problem.field.as_deref()
    }
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        Self { problem: Box::new(problem), revision: None, replayed: false, undecided: false }
    }
}

impl From<InvalidField> for Refusal {
    fn from(error: InvalidField) -> Self {
        Problem::from(error).into()
    }
}

impl From<ServiceError> for Refusal {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::Refused(problem) => (*problem).into(),
            ServiceError::NotLeader(detail) => Self::no_leader(detail).undecided(),
            ServiceError::Stopped => shutting_down(),
        }
    }
}

impl From<Refusal> for Rendered {
    fn from(refusal: Refusal) -> Self {
        let Refusal { problem, revision, replayed, undecided } = refusal;
        Self {
            status: StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            content_type: PROBLEM_MEDIA_TYPE,
            retry_after_seconds: problem.retry_after_ms.map(|milliseconds| milliseconds.div_ceil(1000)),
            facts: AnswerFacts { revision, replayed },
            undecided,
            body: serde_json::to_vec(&problem).expect("a problem is plain data"),
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        Rendered::from(self).into_response()
    }
}

/// The leader as problems name it.
pub(crate) fn leader_hint(leader: &LeaderAddress) -> LeaderHint {
    LeaderHint { node_id: leader.node_id, api_addr: leader.api_addr.clone() }
}

impl From<SubmitError> for Refusal {
    fn from(error: SubmitError) -> Self {
        let detail = error.to_string();
        match error {
            SubmitError::NotLeader { leader } => {
                let problem = Problem::new(ProblemCode::NoLeader, detail).with_retry_after_ms(RETRY_AFTER_MS);
                Self::from(problem.with_leader(Some(leader_hint(&leader)))).undecided()
            }
            SubmitError::NoLeader { retry_after_ms } => {
                let problem = Problem::new(ProblemCode::NoLeader, detail).with_retry_after_ms(retry_after_ms);
                Self::from(problem).undecided()
            }
            SubmitError::Overloaded { retry_after_ms } => {
                Problem::new(ProblemCode::Overloaded, detail).with_retry_after_ms(retry_after_ms).into()
            }
            SubmitError::DiskFull { retry_after_ms } => {
                Problem::new(ProblemCode::DiskFull, detail).with_retry_after_ms(retry_after_ms).into()
            }
            SubmitError::LeadershipLost => {
                let problem =
                    Problem::new(ProblemCode::LeadershipLost, detail).with_retry_after_ms(RETRY_AFTER_MS);
                Self::from(problem).undecided()
            }
            SubmitError::OutcomeUnknown => outcome_unknown(),
            SubmitError::Stopped => shutting_down(),
        }
    }
}

impl From<HeartbeatError> for Refusal {
    fn from(error: HeartbeatError) -> Self {
        match error {
            HeartbeatError::Refused(rejection) => Self::from(&rejection),
            HeartbeatError::Unavailable(error) => error.into(),
        }
    }
}

impl From<BarrierFailure> for Refusal {
    fn from(error: BarrierFailure) -> Self {
        match error {
            BarrierFailure::NotLeader | BarrierFailure::NoQuorum => {
                Self::no_leader(error.to_string()).undecided()
            }
            BarrierFailure::Stopped => shutting_down(),
        }
    }
}

impl From<MembershipFailure> for Refusal {
    fn from(error: MembershipFailure) -> Self {
        let detail = error.to_string();
        match error {
            MembershipFailure::NotLeader { leader } => {
                let problem = Problem::new(ProblemCode::NoLeader, detail).with_retry_after_ms(RETRY_AFTER_MS);
                Self::from(problem.with_leader(leader.as_ref().map(leader_hint))).undecided()
            }
            MembershipFailure::UnknownMember(_) => Self::new(ProblemCode::UnknownMember, detail),
            MembershipFailure::Conflict(_) => Self::new(ProblemCode::MembershipConflict, detail),
            MembershipFailure::PlaceTaken(_) => Self::new(ProblemCode::PlaceTaken, detail),
            MembershipFailure::Unknown(_) => Self::new(ProblemCode::OutcomeUnknown, detail),
            MembershipFailure::Stopped => shutting_down(),
        }
    }
}

/// The response to [`SubmitError::Overloaded`]. There may be a hundred thousand of them in a second, which
/// differ in one number only.
pub(crate) fn overloaded(retry_after_ms: u64) -> Rendered {
    static AROUND_IT: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
        let any = Rendered::from(Refusal::from(SubmitError::Overloaded { retry_after_ms: u64::MAX }));
        let body = String::from_utf8(any.body).expect("JSON is text");
        let (before, behind) = body.split_once(&u64::MAX.to_string()).expect("the problem says when");
        [before.into(), behind.into()]
    });
    let (mut digits, [before, behind]) = (itoa::Buffer::new(), &*AROUND_IT);
    Rendered {
        status: StatusCode::TOO_MANY_REQUESTS,
        content_type: PROBLEM_MEDIA_TYPE,
        retry_after_seconds: Some(retry_after_ms.div_ceil(1_000)),
        facts: AnswerFacts::default(),
        undecided: false,
        body: [before, digits.format(retry_after_ms).as_bytes(), behind].concat(),
    }
}

/// The node stops; another one may be asked at once.
pub(crate) fn shutting_down() -> Refusal {
    Problem::new(ProblemCode::ShuttingDown, "this node is shutting down")
        .with_retry_after_ms(RETRY_AFTER_MS)
        .into()
}

/// A write was sent and no answer came.
pub(crate) fn outcome_unknown() -> Refusal {
    let detail = "the request was sent on and no answer came; ask again with the same idempotency key";
    Problem::new(ProblemCode::OutcomeUnknown, detail).with_retry_after_ms(UNKNOWN_RETRY_AFTER_MS).into()
}

impl From<&Rejection> for Refusal {
    fn from(rejection: &Rejection) -> Self {
        let advice = if let Rejection::LimitReached { what, .. } = rejection { way_out(what) } else { "" };
        let problem = Problem::new(code(rejection), format!("{rejection}{advice}"));
        match rejection {
            Rejection::InsufficientResources { reasons: counts, .. } => {
                problem.with_reasons(render::reasons(counts)).into()
            }
            Rejection::InvalidCommand { field, .. } => problem.with_field(field.clone()).into(),
            Rejection::InvalidSetting(error) => problem.with_field(error.setting.clone()).into(),
            Rejection::IdempotencyTableFull | Rejection::KeyShareUsed(_) => {
                problem.with_retry_after_ms(10_000).into()
            }
            Rejection::StaleSession | Rejection::StaleDecision(_) => {
                problem.with_retry_after_ms(RETRY_AFTER_MS).into()
            }
            _ => problem.into(),
        }
    }
}

/// What to add to the refusal at the limit of `what`.
pub(crate) fn way_out(what: &str) -> &'static str {
    match what {
        "bytes of input files" => "; wait for jobs to end or delete some, or send their files with `--dir`",
        "jobs" => "; wait for jobs to end or delete some, or submit many tasks as one array",
        "TaskManagers" => "; remove some with `workers remove`",
        "queues" => "; delete some with `queues delete`",
        "elections" | "bytes of records" => "; delete unused elections with `elections delete`",
        "tokens" => "; revoke some with `tokens revoke`",
        "bytes of history" => {
            "; give the servers a working `store`, raise `history_memory`, or lower `job_retention`"
        }
        "bytes of the store" => "; delete jobs, as with `jobs delete --before 7d`, or raise `store_size`",
        "schedules" | "bytes of schedules" => "; delete some with `schedules delete`",
        "notifications" => "; fix the receiver, or the oldest ones are dropped",
        "pools" => "; delete some with `pools delete`",
        _ => "",
    }
}

/// The code of a rejection.
fn code(rejection: &Rejection) -> ProblemCode {
    match rejection {
        Rejection::StaleSession | Rejection::StaleDecision(_) => ProblemCode::LeadershipLost,
        Rejection::IdempotencyKeyReused => ProblemCode::IdempotencyKeyReused,
        Rejection::IdempotencyKeySuperseded(_) => ProblemCode::IdempotencyKeySuperseded,
        Rejection::IdempotencyTableFull | Rejection::KeyShareUsed(_) => ProblemCode::IdempotencyTableFull,
        Rejection::BatchConflict(_) => ProblemCode::BatchConflict,
        Rejection::UnknownTaskManager(_) => ProblemCode::UnknownTaskManager,
        Rejection::StaleEpoch { .. } => ProblemCode::StaleEpoch,
        Rejection::UnknownJob(_) => ProblemCode::UnknownJob,
        Rejection::StaleJobMaster(_) => ProblemCode::StaleJobMaster,
        Rejection::JobHoldsSlots(_) => ProblemCode::JobHoldsSlots,
        Rejection::UnknownPool(_) => ProblemCode::UnknownPool,
        Rejection::UnknownQueue(_) => ProblemCode::UnknownQueue,
        Rejection::TaskManagerIdInUse(_) | Rejection::WorkMayStillRun(_) => ProblemCode::TaskManagerIdInUse,
        Rejection::QueueInUse(_) | Rejection::QueueHasChildren(_) => ProblemCode::QueueInUse,
        Rejection::QueueAboveMaximum(_) => ProblemCode::QueueAboveMaximum,
        Rejection::QueueProtected(_) => ProblemCode::QueueProtected,
        Rejection::InsufficientResources { .. } => ProblemCode::InsufficientResources,
        Rejection::StaleVersion { .. } => ProblemCode::StaleVersion,
        Rejection::VersionReused(_) => ProblemCode::VersionReused,
        Rejection::UnknownAllocation(_) => ProblemCode::UnknownAllocation,
        Rejection::LimitReached { .. } | Rejection::PendingLimit { .. } => ProblemCode::LimitReached,
        Rejection::InvalidSetting(_) | Rejection::InvalidCommand { .. } => ProblemCode::InvalidRequest,
        Rejection::Election(ElectionRejection::StaleTerm { .. }) => ProblemCode::StaleTerm,
        Rejection::Election(ElectionRejection::VersionMismatch { .. }) => ProblemCode::VersionMismatch,
        Rejection::Election(ElectionRejection::AllocationEnded(_)) => ProblemCode::AllocationEnded,
        Rejection::Token(TokenRejection::Unknown(_)) => ProblemCode::UnknownToken,
        Rejection::Token(TokenRejection::AlreadyBootstrapped) => ProblemCode::AlreadyBootstrapped,
        Rejection::WrongCluster => ProblemCode::InternalError,
        Rejection::UpgradeNotFinalized { .. } => ProblemCode::UpgradeNotFinalized,
    }
}

#[cfg(test)]
mod tests {
    use axum::http::header;

    use super::*;
    use crate::response::Undecided;

    fn answered(refusal: impl Into<Refusal>) -> (u16, ProblemCode, bool, bool) {
        let refusal: Refusal = refusal.into();
        let code = refusal.code();
        let response = refusal.into_response();
        let waits = response.headers().contains_key(header::RETRY_AFTER);
        (response.status().as_u16(), code, waits, response.extensions().get::<Undecided>().is_some())
    }

    #[test]
    fn who_is_turned_away_in_haste_is_told_the_same() {
        for retry_after_ms in [0, 1, 999, 1_000, 1_001, u64::MAX] {
            let slowly = Refusal::from(SubmitError::Overloaded { retry_after_ms });
            let told = |rendered: Rendered| format!("{rendered:?}");
            assert_eq!(told(overloaded(retry_after_ms)), told(slowly.into()));
        }
    }

    #[test]
    fn what_the_leader_can_not_do_now_says_when_to_try_again_and_whether_elsewhere() {
        let leader = LeaderAddress { node_id: 2, api_addr: "127.0.0.1:7400".to_owned() };
        for (error, expected) in [
            (SubmitError::NotLeader { leader }, (503, ProblemCode::NoLeader, true, true)),
            (SubmitError::NoLeader { retry_after_ms: 1 }, (503, ProblemCode::NoLeader, true, true)),
            (SubmitError::Overloaded { retry_after_ms: 1 }, (429, ProblemCode::Overloaded, true, false)),
            (SubmitError::DiskFull { retry_after_ms: 1 }, (503, ProblemCode::DiskFull, true, false)),
            (SubmitError::LeadershipLost, (503, ProblemCode::LeadershipLost, true, true)),
            (SubmitError::OutcomeUnknown, (504, ProblemCode::OutcomeUnknown, true, false)),
            (SubmitError::Stopped, (503, ProblemCode::ShuttingDown, true, false)),
        ] {
            assert_eq!(answered(error.clone()), expected, "{error:?}");
        }
    }

    #[test]
    fn a_wait_that_a_change_of_the_leader_ended_is_not_begun_again() {
        let waited = Refusal::from(SubmitError::LeadershipLost).after_wait();
        assert!(!answered(waited).3);
        let refused_at_once = Refusal::from(SubmitError::NoLeader { retry_after_ms: 1 }).after_wait();
        assert!(answered(refused_at_once).3);
    }

    #[test]
    fn a_refusal_of_the_state_is_never_a_fault_of_the_server() {
        let limit = Rejection::LimitReached { what: "queues".to_owned(), limit: 1_000 };
        assert_eq!(answered(&limit), (409, ProblemCode::LimitReached, false, false));
        assert_eq!(answered(&Rejection::StaleSession), (503, ProblemCode::LeadershipLost, true, false));
    }

    #[test]
    fn a_full_store_of_input_files_says_when_it_has_room_again() {
        let full = Rejection::LimitReached { what: "bytes of input files".to_owned(), limit: 1 };
        assert!(Refusal::from(&full).detail().contains("wait for jobs to end"));
    }
}
