//! CLI errors: a message, its causes, a hint and an exit status.
//!
//! Every client error maps to exactly one exit status.

use std::error::Error as _;

use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_client::{ClientError, Failure as TryFailure};

use crate::exit::Exit;

/// A verb that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) kind: FailureKind,
    pub(crate) message: String,
    /// From the nearest cause to the farthest.
    pub(crate) causes: Vec<String>,
    pub(crate) hint: Option<String>,
}

/// Marks the failures that a caller handles differently from the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// A Slurm command uses a feature that Slotkeeper does not have.
    Unsupported,
    /// The job has no process, or not the chosen one.
    NoProcess,
    /// The working directory is known to lack the path.
    NoSuchFile,
    /// The path is not among the stored files that the caller may read, and no other file is within reach.
    NotStored,
    Other,
}

const OTHER_SERVERS: &str = "name other servers with `--servers` or SLOTKEEPER_SERVERS";
const LOST_HISTORY: &str = "`slotkeeper store status` lists the lost files; an admin can put them back, or run \
                            `slotkeeper store forget-lost`";

impl Failure {
    /// `--servers` would leave the context, with its CA and its token.
    pub(crate) fn in_context(self) -> Self {
        if self.hint.as_deref() != Some(OTHER_SERVERS) {
            return self;
        }
        self.with_hint(
            "if the cluster has another address now, run `slotkeeper contexts set-servers HOST:PORT`",
        )
    }

    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, kind: FailureKind::Other, message: message.into(), causes: Vec::new(), hint: None }
    }

    /// The command line is invalid.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub(crate) fn is_unsupported(&self) -> bool {
        self.kind == FailureKind::Unsupported
    }

    pub(crate) fn is_unknown_job(&self) -> bool {
        self.message.ends_with("(unknown_job)")
    }

    /// The id that the server has called unknown.
    pub(crate) fn unknown_job(&self) -> Option<&str> {
        if self.is_unknown_job() { self.message.split('`').nth(1) } else { None }
    }

    #[must_use]
    pub(crate) fn with_kind(self, kind: FailureKind) -> Self {
        Self { kind, ..self }
    }

    #[must_use]
    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// The failure of a command whose request depends on the current state, so a rerun cannot reuse its key.
    pub(crate) fn of_what_stands(error: ClientError) -> Self {
        let is_open = matches!(error, ClientError::OutcomeUnknown { .. });
        let failure = Self::from(error);
        if is_open {
            failure.with_hint("run the command again; it continues from the current state")
        } else {
            failure
        }
    }
}

/// Runs `list`, and after a lost history file runs it again with `true` for `skip_lost`. The caller prints
/// the items and then returns the second result, so that an incomplete list never has status 0.
pub(crate) async fn list_despite_lost_files<T>(
    list: impl AsyncFn(bool) -> Result<T, Failure>,
) -> Result<(T, Result<(), Failure>), Failure> {
    match list(false).await {
        Err(gap) if gap.hint.as_deref() == Some(LOST_HISTORY) => Ok((list(true).await?, Err(gap))),
        complete => Ok((complete?, Ok(()))),
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(Exit::Refused, error.to_string())
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let causes = error.source().map(ToString::to_string).into_iter().collect();
        match &error {
            ClientError::Refused(problem)
                if problem.code == ProblemCode::StoreUnavailable && !problem.retryable =>
            {
                refused(problem).with_hint(LOST_HISTORY)
            }
            ClientError::Refused(problem) => refused(problem),
            ClientError::Unavailable { last, .. } => Self {
                exit: Exit::Unavailable,
                kind: FailureKind::Other,
                message: error.to_string(),
                causes,
                hint: Some(unavailable_hint(last).to_owned()),
            },
            ClientError::OutcomeUnknown { key, .. } => Self {
                exit: Exit::Unavailable,
                kind: FailureKind::Other,
                message: error.to_string(),
                causes,
                hint: Some(format!(
                    "the same command with `--idempotency-key {key}` finds out, or does it now"
                )),
            },
            ClientError::Unreadable(_) => Self {
                exit: Exit::Unavailable,
                kind: FailureKind::Other,
                message: error.to_string(),
                causes,
                hint: Some("`--servers` must name the API addresses of a Slotkeeper cluster".to_owned()),
            },
            ClientError::Unsendable(_) => Self::usage(error.to_string()),
        }
    }
}

fn unavailable_hint(last: &TryFailure) -> &'static str {
    match last {
        TryFailure::Problem { problem, .. } if problem.code == ProblemCode::NoLeader => {
            "a leader needs a majority of the servers: are they running, do they reach each other, and do their disks answer?"
        }
        TryFailure::Problem { .. } => "try again later, or give it more time with `--timeout`",
        _ if last.is_about_certificate() => {
            "`--tls-ca` names the CA, and the certificate must be valid for the host in `--servers`; \
             if the cluster has a new CA, log in again"
        }
        TryFailure::Connect { problem, .. } if problem.contains("corrupt message") => {
            "with a token or a CA, an address without a scheme means `https://`"
        }
        _ => OTHER_SERVERS,
    }
}

/// Whether a 403 is for the token's role or queues. The others are for an owner, a taken name or a login, and
/// have the same code.
fn is_about_token(problem: &Problem) -> bool {
    problem.detail.starts_with("the role ") || problem.detail.contains("this token ")
}

fn refused(problem: &Problem) -> Failure {
    // A server error is not a refusal: the outcome is unknown.
    let is_outage = problem.status >= 500 || problem.code == ProblemCode::StoreUnavailable;
    let exit = if is_outage { Exit::Unavailable } else { Exit::Refused };
    let mut causes = Vec::new();
    if let Some(field) = &problem.field {
        causes.push(format!("in `{field}` of the request"));
    }
    for counted in problem.reasons.iter().flatten() {
        causes.push(format!("{}: {} TaskManagers", counted.reason, counted.task_managers));
    }
    let hint = match problem.code {
        ProblemCode::UnknownJob => Some("`slotkeeper jobs list` shows the jobs"),
        ProblemCode::UnknownTaskManager => Some("`slotkeeper workers list` shows the workers"),
        ProblemCode::Unauthenticated => Some(
            "give a valid token with `--token-file` or SLOTKEEPER_TOKEN, or run `slotkeeper login`, with `--sso` if your cluster has single sign-on",
        ),
        ProblemCode::Forbidden if is_about_token(problem) => {
            Some("`slotkeeper tokens whoami` shows what the token may do")
        }
        ProblemCode::UnknownPool => Some("`slotkeeper pools list` shows the pools"),
        ProblemCode::UnknownQueue => Some("`slotkeeper queues list` shows the queues"),
        ProblemCode::UnknownMember => Some("`slotkeeper members list` shows the members"),
        ProblemCode::InsufficientResources => {
            Some("`--wait 30s` waits for slots, `--mode best-effort` takes what there is")
        }
        ProblemCode::IdempotencyKeyReused => Some("leave `--idempotency-key` out for a new request"),
        ProblemCode::StaleVersion | ProblemCode::VersionReused => {
            Some("without `--version` the next version is taken")
        }
        ProblemCode::QueueInUse => Some(
            "`slotkeeper jobs list --queue QUEUE` shows its jobs; an ended batch counts until its job is deleted",
        ),
        ProblemCode::JobHoldsSlots => Some("release its slots first"),
        _ => None,
    };
    Failure {
        exit,
        kind: FailureKind::Other,
        message: problem.to_string(),
        causes,
        hint: hint.map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_failed_has_not_refused() {
        let failed = Problem::new(ProblemCode::InternalError, "a lock is poisoned");
        assert_eq!(Failure::from(ClientError::Refused(Box::new(failed))).exit, Exit::Unavailable);
        let refused = Problem::new(ProblemCode::UnknownJob, "there is no job `j`");
        let failure = Failure::from(ClientError::Refused(Box::new(refused)));
        assert_eq!(
            (failure.exit, failure.message.as_str()),
            (Exit::Refused, "there is no job `j` (unknown_job)")
        );
    }

    #[test]
    fn an_unknown_outcome_names_the_key_to_find_out_with() {
        let last = TryFailure::Timeout { server: "http://a:1".to_owned() };
        let failure = Failure::from(ClientError::OutcomeUnknown { key: "k1".to_owned(), tries: 2, last });
        assert_eq!(failure.exit, Exit::Unavailable);
        assert!(failure.hint.unwrap().contains("--idempotency-key k1"));
        assert_eq!(failure.causes, ["`http://a:1` did not answer in time"]);
    }
}
