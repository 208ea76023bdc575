//! A queued submission and its reply channel.
//!
//! - A submission is either claimed by the loop and may take effect, or abandoned by its caller and never
//!   does.
//! - A claimed submission that is dropped unanswered resolves to `OutcomeUnknown`, so no code path can omit
//!   that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use slotkeeper_scheduler::{Explanation, Plan, StartQuestion};
use slotkeeper_state::{JobId, Outcome, Rejection, RequestKey};
use tokio::sync::oneshot;

use crate::intent::{AllocationRequest, Intent, SubmitError};

/// The result of a submission.
pub(crate) type Answer = Result<Outcome, SubmitError>;

/// The result of a dry run. The inner error is the planner's refusal.
pub(crate) type PlanAnswer = Result<Result<(Plan, Option<String>), Rejection>, SubmitError>;

const OPEN: u8 = 0;
const CLAIMED: u8 = 1;
const ABANDONED: u8 = 2;

/// Resolves the race between the round loop, which claims a submission, and its caller, which times out.
#[derive(Debug, Clone, Default)]
struct Claim(Arc<AtomicU8>);

impl Claim {
    /// Moves from `OPEN` to `state`. Returns false if the other side has won the race.
    fn try_set(&self, state: u8) -> bool {
        match self.0.compare_exchange(OPEN, state, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) => true,
            Err(current) => current == state,
        }
    }

    /// The error for a submission that the loop dropped without an answer.
    fn error_when_dropped(&self) -> SubmitError {
        match self.0.load(Ordering::Acquire) {
            CLAIMED => SubmitError::OutcomeUnknown,
            _ => SubmitError::LeadershipLost,
        }
    }
}

/// The round loop's end of the channel to a waiting caller.
#[derive(Debug)]
pub(crate) struct ReplyChannel {
    claim: Claim,
    answer: oneshot::Sender<Answer>,
}

impl ReplyChannel {
    /// Claims the submission for a round. Returns false if the caller has stopped waiting.
    pub(crate) fn claim(&self) -> bool {
        !self.answer.is_closed() && self.claim.try_set(CLAIMED)
    }

    /// Whether the caller has stopped waiting.
    pub(crate) fn has_gone(&self) -> bool {
        self.answer.is_closed() || self.claim.0.load(Ordering::Acquire) == ABANDONED
    }

    /// Sends the answer, which is dropped if the caller has stopped waiting.
    pub(crate) fn answer(self, answer: Answer) {
        let _ = self.answer.send(answer);
    }
}

/// The caller's end of the reply channel.
#[derive(Debug)]
pub(crate) struct Pending {
    claim: Claim,
    answer: oneshot::Receiver<Answer>,
}

impl Pending {
    /// Waits for the answer, for at most `timeout`.
    pub(crate) async fn wait(mut self, timeout: Duration) -> Answer {
        if let Ok(answer) = tokio::time::timeout(timeout, &mut self.answer).await {
            return answer.unwrap_or_else(|_| Err(self.claim.error_when_dropped()));
        }

        // An abandoned submission never takes effect, so the caller can safely retry.
        if self.claim.try_set(ABANDONED) {
            return Err(SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS });
        }
        Err(SubmitError::OutcomeUnknown)
    }

    /// Waits for the answer without a timeout.
    pub(crate) async fn answered(self) -> Answer {
        let Self { claim, answer } = self;
        answer.await.unwrap_or_else(|_| Err(claim.error_when_dropped()))
    }
}

/// The retry delay after a refusal for a full queue.
pub(crate) const RETRY_AFTER_MS: u64 = 500;

/// Creates both ends of a reply channel.
pub(crate) fn reply_to() -> (ReplyChannel, Pending) {
    let claim = Claim::default();
    let (sender, receiver) = oneshot::channel();
    (ReplyChannel { claim: claim.clone(), answer: sender }, Pending { claim, answer: receiver })
}

/// A submission in the queue.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) key: Option<RequestKey>,
    pub(crate) request: Intent,
    pub(crate) reply_to: ReplyChannel,
    pub(crate) arrived: Instant,
    /// The revision at which an earlier wait began. The request keeps that wait's position.
    pub(crate) waiting_since: Option<slotkeeper_state::Revision>,
}

/// A queued dry run.
#[derive(Debug)]
pub(crate) struct PlanQuestion {
    pub(crate) request: AllocationRequest,
    pub(crate) answer: oneshot::Sender<PlanAnswer>,
}

/// A plan of moves, in the queue.
#[derive(Debug)]
pub(crate) struct Moving {
    pub(crate) key: Option<RequestKey>,
    pub(crate) plan: slotkeeper_scheduler::Rearrangement,
    pub(crate) reply_to: ReplyChannel,
}

/// An item in the round loop's queue.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all work is a submission, which a box would slow")]
pub(crate) enum Work {
    Submit(Queued),
    Move(Box<Moving>),
    Plan(PlanQuestion),
    Outlook(oneshot::Sender<Result<Box<slotkeeper_scheduler::Outlook>, SubmitError>>),
    Explain(JobId, oneshot::Sender<Result<Result<Explanation, Rejection>, SubmitError>>),
    /// A copy on which the starts of these jobs can be forecast.
    StartQuestion(BTreeSet<JobId>, oneshot::Sender<Result<Option<Box<StartQuestion>>, SubmitError>>),
    /// Whether a job would fit the empty fleet.
    FirstThatNeverFits(Vec<JobId>, oneshot::Sender<Result<Option<(JobId, String)>, SubmitError>>),
    /// Whether a run of the schedule with this name could start.
    WhyRunCannotStart(JobId, oneshot::Sender<Result<Option<String>, SubmitError>>),
}

impl Work {
    /// Answers the caller with `error`.
    pub(crate) fn refuse(self, error: SubmitError) {
        match self {
            Self::Submit(queued) => queued.reply_to.answer(Err(error)),
            Self::Move(moving) => moving.reply_to.answer(Err(error)),
            Self::Outlook(answer) => {
                let _ = answer.send(Err(error));
            }
            Self::Explain(_, answer) => {
                let _ = answer.send(Err(error));
            }
            Self::StartQuestion(_, answer) => {
                let _ = answer.send(Err(error));
            }
            Self::FirstThatNeverFits(_, answer) => {
                let _ = answer.send(Err(error));
            }
            Self::WhyRunCannotStart(_, answer) => {
                let _ = answer.send(Err(error));
            }
            Self::Plan(question) => {
                let _ = question.answer.send(Err(error));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_caller_that_gave_up_is_never_served() {
        let (reply_to, pending) = reply_to();
        let answer = pending.wait(Duration::from_millis(5)).await;
        assert!(matches!(answer, Err(SubmitError::Overloaded { .. })));
        assert!(!reply_to.claim());
    }

    #[tokio::test]
    async fn a_claimed_submission_ends_as_unknown_when_no_answer_comes() {
        let (reply_to, pending) = reply_to();
        assert!(reply_to.claim());
        assert_eq!(pending.wait(Duration::from_millis(5)).await, Err(SubmitError::OutcomeUnknown));
    }

    #[tokio::test]
    async fn what_the_loop_drops_is_unknown_only_if_it_was_claimed() {
        let (claimed, pending) = reply_to();
        assert!(claimed.claim());
        drop(claimed);
        assert_eq!(pending.answered().await, Err(SubmitError::OutcomeUnknown));
        let (open, pending) = reply_to();
        drop(open);
        assert_eq!(pending.answered().await, Err(SubmitError::LeadershipLost));
    }

    #[tokio::test]
    async fn a_caller_that_went_away_is_not_served() {
        let (reply_to, pending) = reply_to();
        drop(pending);
        assert!(reply_to.has_gone());
        assert!(!reply_to.claim());
    }
}
