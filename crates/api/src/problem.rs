//! Error responses (RFC 9457 problem details) and the table of problem codes.
//!
//! - Codes are only added; their meaning and status never change.
//! - Each code has a page in `docs/errors/` with cause and remedy. A test compares table, pages and OpenAPI.
//! - Internal details go to the log, never into a problem.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

use crate::framework::reasons::RefusalReasonCount;

/// The media type of a [`Problem`].
pub const PROBLEM_MEDIA_TYPE: &str = "application/problem+json";
/// Where the pages of the codes are served: this, then the code.
pub const PROBLEM_PAGE_PREFIX: &str = "/errors/";

/// Declares the codes: name, text, HTTP status, whether trying again can help, title.
macro_rules! problem_codes {
    ($($(#[$doc:meta])* $variant:ident = $text:literal, $status:literal, $retryable:literal, $title:literal;)*) => {
        /// Every code that the API answers with.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum ProblemCode {
            $($(#[$doc])* #[serde(rename = $text)] $variant,)*
            /// A code of a newer server; never sent by this one.
            #[serde(other)]
            Unknown,
        }

        impl ProblemCode {
            /// Every code that this server sends, in the order of the documentation.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The code in answers.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                    Self::Unknown => "unknown",
                }
            }

            /// The text of the page about `code`. A code without a page does not compile.
            pub fn page_text(code: &str) -> Option<&'static str> {
                match code {
                    $($text => Some(include_str!(concat!("../errors/", $text, ".md"))),)*
                    _ => None,
                }
            }

            /// The HTTP status.
            pub fn status(self) -> u16 {
                match self {
                    $(Self::$variant => $status,)*
                    Self::Unknown => 500,
                }
            }

            /// Whether the same request can succeed later. A write must keep its idempotency key.
            pub fn retryable(self) -> bool {
                match self {
                    $(Self::$variant => $retryable,)*
                    Self::Unknown => false,
                }
            }

            /// One line for people.
            pub fn title(self) -> &'static str {
                match self {
                    $(Self::$variant => $title,)*
                    Self::Unknown => "The server answered with a code that this program does not know",
                }
            }
        }
    };
}

problem_codes! {
    /// The request cannot be read or breaks a bound.
    InvalidRequest = "invalid_request", 400, false, "The request is not valid";
    /// No token, or one that is unknown, revoked or expired.
    Unauthenticated = "unauthenticated", 401, false, "The request has no valid token";
    /// The token's role does not allow it.
    Forbidden = "forbidden", 403, false, "The token does not allow this";
    /// A browser sent a write on behalf of another site.
    CrossSiteRequest = "cross_site_request", 403, false, "The request comes from another web site";
    /// No such path.
    NotFound = "not_found", 404, false, "There is nothing at this path";
    /// No such TaskManager, or it is lost.
    UnknownTaskManager = "unknown_task_manager", 404, false, "The TaskManager is not registered";
    /// No such job, or it is finished.
    UnknownJob = "unknown_job", 404, false, "The job is not running";
    /// No such allocation.
    UnknownAllocation = "unknown_allocation", 404, false, "The allocation never existed";
    /// No such queue.
    UnknownQueue = "unknown_queue", 404, false, "The queue does not exist";
    /// No such pool.
    UnknownPool = "unknown_pool", 404, false, "The pool does not exist";
    /// No such record of an election.
    UnknownRecord = "unknown_record", 404, false, "The record does not exist";
    /// No such token.
    UnknownToken = "unknown_token", 404, false, "The token does not exist";
    /// No such member.
    UnknownMember = "unknown_member", 404, false, "The node is not a member of the cluster";
    /// The path exists, but not with this method.
    MethodNotAllowed = "method_not_allowed", 405, false, "The path does not allow this method";
    /// The body did not arrive in time.
    RequestTimeout = "request_timeout", 408, true, "The request did not arrive in time";
    /// Late message of an older registration.
    StaleEpoch = "stale_epoch", 409, false, "The registration has been replaced";
    /// Late message of an older declaration.
    StaleVersion = "stale_version", 409, false, "A newer declaration exists";
    /// The version is already in use with different requirements.
    VersionReused = "version_reused", 409, false, "The version was used for other requirements";
    /// A job has one batch, or requirements of its own.
    BatchConflict = "batch_conflict", 409, false, "The job has another batch or requirements";
    /// Late message of an older job master.
    StaleJobMaster = "stale_job_master", 409, false, "The job has another job master";
    /// A write of a former holder of an election.
    StaleTerm = "stale_term", 409, false, "The term does not hold the election";
    /// A conditional write found a different version of the record.
    VersionMismatch = "version_mismatch", 409, false, "The record has another version";
    /// A campaign from an allocation that has ended.
    AllocationEnded = "allocation_ended", 409, false, "The allocation has ended";
    /// A displaced agent registers again.
    TaskManagerIdInUse = "task_manager_id_in_use", 409, false, "Another running agent has this id";

/// A job with slots cannot change its queue.
    JobHoldsSlots = "job_holds_slots", 409, false, "The job holds slots";
    /// Not enough slots now.
    InsufficientResources = "insufficient_resources", 409, false, "There are not enough slots";
    /// A queue with jobs cannot be deleted.
    QueueInUse = "queue_in_use", 409, false, "The queue still has jobs";
    /// A ceiling below what is held.
    QueueAboveMaximum = "queue_above_maximum", 409, false, "The queue holds more than this maximum";
    /// The default queue cannot be deleted.
    QueueProtected = "queue_protected", 409, false, "The queue cannot be deleted";
    /// The bootstrap works once.
    AlreadyBootstrapped = "already_bootstrapped", 409, false, "The first admin token exists already";
    /// A bound of the state is reached.
    LimitReached = "limit_reached", 409, false, "A limit of the cluster is reached";
    /// A change of membership that would be unsafe or is in the way of another.
    MembershipConflict = "membership_conflict", 409, true, "The membership change is not possible now";
    /// The member cannot be replaced.
    PlaceTaken = "place_taken", 409, false, "The member cannot be replaced";
    /// The request needs a higher feature level.
    UpgradeNotFinalized = "upgrade_not_finalized", 409, false, "The upgrade of the cluster is not finalized";
    /// A member is older or unreachable, so the feature level stays.
    UpgradeBlocked = "upgrade_blocked", 409, false, "A member is not upgraded or does not answer";
    /// An event stream was to start before the replica's history.
    RevisionCompacted = "revision_compacted", 410, false, "This replica no longer has the requested events";
    /// A file of a launched process is missing or cannot be read.
    FileUnavailable = "file_unavailable", 404, false, "The file cannot be read";
    /// Logs or files are on a TaskManager that is lost or silent.
    AgentUnreachable = "agent_unreachable", 409, true, "The agent that has the files does not answer";
    /// No command can run in the slot, and no port of it can be reached.
    StreamRefused = "stream_refused", 409, false, "The slot cannot be entered";
    /// Logs or files went with their job, or for a limit of the agent.
    OutputRemoved = "output_removed", 410, false, "The output is no longer kept";
    /// The request needs a store, and the leader has none.
    NoStore = "no_store", 409, false, "The cluster has no store";
    /// The store is slow, full or away.
    StoreUnavailable = "store_unavailable", 409, true, "The store cannot be used now";
    /// The identity provider of single sign-on does not answer as it should.
    IdentityProviderUnavailable = "identity_provider_unavailable", 409, true, "The identity provider cannot be used now";
    /// More bytes than the limit.
    BodyTooLarge = "body_too_large", 413, false, "The request is too large";
    /// The idempotency key was used for a different request.
    IdempotencyKeyReused = "idempotency_key_reused", 422, false, "The idempotency key was used for another request";
    /// The key's sequence has reached a higher number.
    IdempotencyKeySuperseded = "idempotency_key_superseded", 422, false, "A later key of the sequence has been used";
    /// The queue of requests is full.
    Overloaded = "overloaded", 429, true, "The server is overloaded";
    /// The token's rate limit.
    RateLimited = "rate_limited", 429, true, "The token has sent too many requests";
    /// No room for another key.
    IdempotencyTableFull = "idempotency_table_full", 429, true, "The table of idempotency keys is full";
    /// A bug: the server failed.
    InternalError = "internal_error", 500, false, "The server failed";
    /// There is no leader, or the leader has no quorum.
    NoLeader = "no_leader", 503, true, "The cluster has no leader";
    /// The leader changed before anything was decided.
    LeadershipLost = "leadership_lost", 503, true, "The leader changed before the request was decided";
    /// The leader has no room for new entries of the log.
    DiskFull = "disk_full", 503, true, "The disk of the leader is full";
    /// The node shuts down.
    ShuttingDown = "shutting_down", 503, true, "This node is shutting down";
    /// The leader changed after the request was written; it may or may not take effect.
    OutcomeUnknown = "outcome_unknown", 504, true, "The outcome of the request is unknown";
    /// The replica did not reach the revision in time.
    RevisionTimeout = "revision_timeout", 504, true, "This replica has not reached the revision";
}

impl ProblemCode {
    /// The path of the page about this code.
    pub fn page(self) -> String {
        format!("{PROBLEM_PAGE_PREFIX}{}", self.as_str())
    }
}

impl PartialSchema for ProblemCode {
    fn schema() -> RefOr<Schema> {
        let codes = Self::ALL.iter().map(|code| code.as_str());
        ObjectBuilder::new()
            .schema_type(Type::String)
            .description(Some("Every code that this server sends; a newer one may send others."))
            .enum_values(Some(codes))
            .into()
    }
}

impl ToSchema for ProblemCode {}

impl fmt::Display for ProblemCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The node that leads, as far as the answering node knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaderHint {
    /// Its id.
    pub node_id: u64,
    /// Its API address.
    #[schema(example = "127.0.0.1:7400")]
    pub api_addr: String,
}

/// A refused request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({
    "type": "/errors/insufficient_resources", "title": "There are not enough slots", "status": 409,
    "detail": "4 slots were asked for", "code": "insufficient_resources", "retryable": false,
    "reasons": [{"reason": "no_free_slot", "task_managers": 3}]
}))]
pub struct Problem {
    /// URL path of the page about the code.
    #[serde(rename = "type")]
    pub page: String,
    /// One line for people, the same for every problem of this code.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// What happened here.
    pub detail: String,
    /// The stable code.
    pub code: ProblemCode,
    /// Whether the same request can succeed later. A write must keep its idempotency key.
    pub retryable: bool,
    /// How long to wait before trying again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The leader, if that helps the client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<LeaderHint>,
    /// The field of the request that is wrong, as a path such as `requirements[0].min`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The reasons for the refusal, counted over the examined TaskManagers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reasons: Option<Vec<RefusalReasonCount>>,
}

impl Problem {
    /// A problem of `code`; `detail` says what happened here.
    pub fn new(code: ProblemCode, detail: impl Into<String>) -> Self {
        Self {
            page: code.page(),
            title: code.title().to_owned(),
            status: code.status(),
            detail: detail.into(),
            code,
            retryable: code.retryable(),
            retry_after_ms: None,
            leader: None,
            field: None,
            reasons: None,
        }
    }

    /// This problem with the field that is wrong.
    #[must_use]
    pub fn with_field(mut self, field: impl Into<String>) -> Self {
        self.field = Some(field.into());
        self
    }

    /// This problem with a time to wait.
    #[must_use]
    pub fn with_retry_after_ms(mut self, milliseconds: u64) -> Self {
        self.retry_after_ms = Some(milliseconds);
        self
    }

    /// This problem with the leader, if it is known.
    #[must_use]
    pub fn with_leader(mut self, leader: Option<LeaderHint>) -> Self {
        self.leader = leader;
        self
    }

    /// This problem with counted reasons.
    #[must_use]
    pub fn with_reasons(mut self, reasons: Vec<RefusalReasonCount>) -> Self {
        self.reasons = Some(reasons);
        self
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = match self.page.strip_prefix(PROBLEM_PAGE_PREFIX) {
            Some(sent) if self.code == ProblemCode::Unknown => sent,
            _ => self.code.as_str(),
        };
        write!(f, "{} ({code})", self.detail)
    }
}

impl std::error::Error for Problem {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_reads_back_as_it_was_written() {
        let problem = Problem::new(ProblemCode::NoLeader, "no leader is known").with_retry_after_ms(200);
        let json = serde_json::to_string(&problem).unwrap();
        assert!(
            json.contains(r#""type":"/errors/no_leader""#) && json.contains(r#""code":"no_leader""#),
            "{json}"
        );
        assert_eq!(serde_json::from_str::<Problem>(&json).unwrap(), problem);
    }

    #[test]
    fn a_code_of_a_newer_server_does_not_stop_an_older_client() {
        let code: ProblemCode = serde_json::from_str("\"invented_tomorrow\"").unwrap();
        assert_eq!(code, ProblemCode::Unknown);
    }

    #[test]
    fn every_code_is_a_lower_snake_case_word_and_comes_once() {
        let mut seen = std::collections::BTreeSet::new();
        for code in ProblemCode::ALL {
            assert!(code.as_str().chars().all(|c| c.is_ascii_lowercase() || c == '_'));
            assert!(seen.insert(code.as_str()), "{code} comes twice");
            assert!((400..600).contains(&code.status()));
        }
    }
}
