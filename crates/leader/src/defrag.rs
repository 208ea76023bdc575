//! The leader's calls for `defrag`: planning off the round loop, and moving within one round.

use std::time::Duration;

use slotkeeper_scheduler::solver::TimedSolver;
use slotkeeper_scheduler::{DefragGoal, Defragmentation, Rearrangement, defragment};
use slotkeeper_state::{Outcome, Rejection, RequestKey, State};

use crate::handle::Leader;
use crate::intent::SubmitError;
use crate::round::submission::{Moving, RETRY_AFTER_MS, Work, reply_to};
use slotkeeper_base::background;

impl Leader {
    /// Plans moves on the applied state, and returns that state with them. Nothing is moved.
    ///
    /// # Errors
    /// This node does not lead, or is planning other moves.
    pub async fn plan_moves(
        &self,
        goal: DefragGoal,
        moves_max: u32,
        time_limit: Duration,
    ) -> Result<(State, Result<Defragmentation, Rejection>), SubmitError> {
        self.read_barrier().await?;
        let busy = |_| SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS };
        let turn = self.shared.session()?.defrag_turn.clone().try_lock_owned().map_err(busy)?;
        let (replica, blocklist) = (self.shared.deps.replica.clone(), self.avoidance());
        let planning = background::run(move || {
            let state = replica.read().clone();
            let found = defragment((&state, &blocklist), &goal, moves_max, &TimedSolver::new(time_limit));
            drop(turn);
            (state, found)
        });
        planning.await.map_err(|_| SubmitError::Stopped)
    }

    /// Carries out a whole plan in one log entry, or refuses it whole.
    ///
    /// # Errors
    /// As [`Leader::submit`].
    pub async fn rearrange(
        &self,
        key: Option<RequestKey>,
        plan: Rearrangement,
    ) -> Result<Outcome, SubmitError> {
        let is_release = false;
        self.check_accepts_write(is_release)?;
        let (reply_to, pending) = reply_to();
        self.enqueue(Work::Move(Box::new(Moving { key, plan, reply_to })))?;
        pending.wait(self.shared.options.submission_deadline).await
    }
}
