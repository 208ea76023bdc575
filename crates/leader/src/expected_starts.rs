//! Forecasts the starts of waiting jobs. The round loop only hands out a copy of what it knows.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_base::background;
use slotkeeper_scheduler::ExpectedStart;
use slotkeeper_state::JobId;

use crate::handle::Leader;
use crate::intent::SubmitError;
use crate::round::submission::{RETRY_AFTER_MS, Work};

impl Leader {
    /// The expected start of each of `jobs` that waits for other work to end.
    ///
    /// # Errors
    /// This node does not lead, or has too many other forecasts to make.
    pub async fn expected_starts(
        &self,
        jobs: BTreeSet<JobId>,
    ) -> Result<BTreeMap<JobId, ExpectedStart>, SubmitError> {
        self.read_barrier().await?;
        let turn = self.shared.session()?.forecast_turn.clone().lock_owned();
        let turn = tokio::time::timeout(self.shared.options.submission_deadline, turn).await;
        let turn = turn.map_err(|_| SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS })?;

        let Some(question) = self.ask_at_once(|answer| Work::StartQuestion(jobs, answer)).await? else {
            return Ok(BTreeMap::new());
        };

        // The work keeps the turn, because it goes on if the caller gives up.
        let forecasting = background::run(move || {
            let starts = question.answer();
            drop(turn);
            starts
        });
        forecasting.await.map_err(|_| SubmitError::Stopped)
    }
}
