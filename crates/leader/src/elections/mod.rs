//! Campaigns: winning an election, waiting for it, and renewing its lease.
//!
//! - A campaign is answered only after this node has proved, later than the campaign arrived, that it leads.
//! - A candidate is told that it holds the election only after its lease was renewed in `leases`.
//! - Renewals and lost campaigns stay out of the log.

pub(crate) mod expiry;
pub(crate) mod leases;

use std::pin::pin;

use slotkeeper_state::election::{Candidacy, ElectionName};
use slotkeeper_state::{Command, ElectionAction, ElectionCommand, Rejection};

use self::leases::{Standing, Step};
use crate::handle::{HeartbeatError, Leader};
use crate::intent::{Intent, Submission, SubmitError};

impl Leader {
    /// Makes `candidacy` the holder of the election or renews its lease. If another process has the lease,
    /// waits for its end until `give_up` resolves.
    ///
    /// # Errors
    /// The candidacy is refused, or this node can not tell.
    pub async fn campaign(
        &self,
        name: &ElectionName,
        candidacy: &Candidacy,
        give_up: impl Future<Output = ()>,
    ) -> Result<Standing, HeartbeatError> {
        let session = self.shared.session()?;
        session.barriers.pass().await?;
        let mut give_up = pin!(give_up);
        let (mut has_given_up, mut has_proposed) = (false, false);
        loop {
            let deposed =
                if has_proposed { SubmitError::OutcomeUnknown } else { SubmitError::LeadershipLost };
            let mut changed = pin!(session.elections.changed.notified());
            changed.as_mut().enable();
            match session.elections.step(name, candidacy, self.shared.deps.clock.now())? {
                Step::Renewed(standing) => return Ok(standing),
                Step::Lost(standing) if has_given_up => return lost(standing, candidacy),
                Step::Superseded => return Err(deposed.into()),
                Step::Propose if !session.end.is_cancelled() => {
                    self.propose_campaign(name, candidacy).await.map_err(|error| match error {
                        HeartbeatError::Unavailable(_) if has_proposed => SubmitError::OutcomeUnknown.into(),
                        error => error,
                    })?;
                    has_proposed = true;
                    continue;
                }
                Step::Propose | Step::Lost(_) | Step::AwaitExpiry => {}
            }
            tokio::select! {
                biased;
                () = session.end.cancelled() => return Err(deposed.into()),
                () = &mut give_up, if !has_given_up => has_given_up = true,
                () = changed => {}
            }
        }
    }

    async fn propose_campaign(
        &self,
        name: &ElectionName,
        candidacy: &Candidacy,
    ) -> Result<(), HeartbeatError> {
        let action = ElectionAction::Campaign(candidacy.clone());
        let command = Command::Election(ElectionCommand { name: name.clone(), action });
        let outcome = self.submit(Submission::unkeyed(Intent::Command(command))).await?;
        match &*outcome.result {
            Ok(_) => Ok(()),
            Err(rejection) => Err(rejection.clone().into()),
        }
    }
}

/// The answer to a candidate that lost. It must not name the candidate as the holder.
fn lost(standing: Standing, candidacy: &Candidacy) -> Result<Standing, HeartbeatError> {
    if standing.holder.as_ref().is_none_or(|holder| holder.candidate != candidacy.candidate) {
        return Ok(standing);
    }
    let problem = "it holds the election from another allocation; give each process its own candidate";
    Err(Rejection::InvalidCommand { field: "candidate".to_owned(), problem: problem.to_owned() }.into())
}
