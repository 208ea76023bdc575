//! Commit handling: answers the callers of a proposed round once its result is known.
//!
//! Outcomes come only from the applied result. The speculative state and the replica must reach the same
//! chain hash; otherwise this node stops.

use std::sync::Arc;
use std::time::Instant;

use slotkeeper_state::{Applied, Rejection};

use super::speculation::{Awaiting, Decided, Source};
use crate::context::Shared;
use crate::fault::{ChainText, LeaderFault};
use crate::intent::SubmitError;
use crate::log::ProposalError;
use crate::session::{Session, SessionEnd};

/// The result of a proposal.
pub(crate) type RoundResult = Result<Arc<Applied>, ProposalError>;

/// A round that is proposed and not answered.
#[derive(Debug)]
pub(crate) struct ProposedRound {
    pub(crate) decided: Decided,
    /// When the leader began to decide the round.
    pub(crate) started: Instant,
}

/// Verifies the result of the oldest round, updates the leases, and answers the round's callers.
///
/// # Errors
/// The reason why the session must end. Later rounds depend on this one, so they fail with it.
pub(crate) fn finish_round(
    shared: &Shared,
    session: &Session,
    round: ProposedRound,
    result: RoundResult,
) -> Result<(), SessionEnd> {
    let ProposedRound { decided, started } = round;
    let applied = match result {
        Ok(applied) => applied,
        Err(error) => {
            let end = SessionEnd::ProposalFailed(error.to_string());
            refuse_failed_proposal(shared, decided.awaiting, &error);
            return Err(end);
        }
    };

    if is_from_stale_session(&applied) {
        refuse_all(decided.awaiting, &SubmitError::LeadershipLost);
        return Err(SessionEnd::Superseded);
    }

    if (applied.revision, applied.chain) != (decided.revision, decided.chain) {
        let fault = LeaderFault::Divergence {
            decided: decided.revision,
            applied: applied.revision,
            expected: ChainText(decided.chain),
            found: ChainText(applied.chain),
        };
        shared.fault.send_replace(Some(fault));
        return Err(SessionEnd::Fault);
    }

    let now = shared.deps.clock.now();
    session.leases.follow(&decided.touched, now);
    session.elections.follow(&applied.events, now);

    shared.deps.metrics.rounds.duration_seconds.observe(now.saturating_duration_since(started).as_secs_f64());
    answer(decided.awaiting, &applied);
    Ok(())
}

/// Answers the callers of a round whose result arrived after its session had ended. The speculative state may
/// include a lost round, so the chain hashes are not compared.
pub(crate) fn finish_round_after_session(shared: &Shared, round: ProposedRound, result: RoundResult) {
    match result {
        Ok(applied) if is_from_stale_session(&applied) => {
            refuse_all(round.decided.awaiting, &SubmitError::LeadershipLost);
        }
        Ok(applied) => answer(round.decided.awaiting, &applied),
        Err(error) => refuse_failed_proposal(shared, round.decided.awaiting, &error),
    }
}

fn answer(awaiting: Vec<Awaiting>, applied: &Applied) {
    for Awaiting { source, reply_to } in awaiting {
        match source {
            Source::Known(outcome) => reply_to.answer(Ok(outcome)),
            Source::Command(position) => match applied.outcomes.get(position) {
                Some(outcome) => reply_to.answer(Ok(outcome.clone())),
                // A round has one outcome per command; the chain hash has proved it.
                None => reply_to.answer(Err(SubmitError::OutcomeUnknown)),
            },
        }
    }
}

fn is_from_stale_session(applied: &Applied) -> bool {
    applied.outcomes.iter().any(|outcome| matches!(&*outcome.result, Err(Rejection::StaleSession)))
}

fn refuse_failed_proposal(shared: &Shared, awaiting: Vec<Awaiting>, error: &ProposalError) {
    let submit_error = match error {
        ProposalError::NotTaken(_) => SubmitError::LeadershipLost,
        ProposalError::Unknown(_) => {
            shared.deps.metrics.rounds.outcome_unknown.inc();
            SubmitError::OutcomeUnknown
        }
    };
    refuse_all(awaiting, &submit_error);
}

fn refuse_all(awaiting: Vec<Awaiting>, error: &SubmitError) {
    for Awaiting { reply_to, .. } in awaiting {
        reply_to.answer(Err(error.clone()));
    }
}
