//! Follows the list of allocations that the agent should hold.
//!
//! A long poll brings the changes, and also the leader's questions. Heartbeats bring the full list only while
//! that poll fails or lags.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotkeeper_api::capacity::assignments::{Gap, ReceivedAssignments};
use slotkeeper_api::workload::relay::Question;
use slotkeeper_base::logging::debug;
use slotkeeper_client::ClientError;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::contact::{Contact, RETRY_PAUSE};
use crate::message::{Message, Position};
use crate::slots::Registration;
use crate::work::Work;

/// How long one long poll waits for a change.
const POLL_WAIT: Duration = Duration::from_secs(30);
/// How long a poll may lag behind the heartbeats. A cancelled poll costs its connection.
const LAG_MAX: Duration = Duration::from_secs(2);

pub(crate) type QuestionSender = mpsc::UnboundedSender<BTreeMap<u64, Question>>;

#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Gap(#[from] Gap),
}

impl Contact {
    /// Passes each new generation of the list to the event loop.
    pub(crate) async fn follow_assignments(mut self, questions: QuestionSender) {
        let mut received = ReceivedAssignments::default();
        loop {
            let Ok(registration) = self.registered(|_| true).await else { return };
            let is_outdated = |position: &Position| position.registration != Some(registration);
            let answer = tokio::select! {
                answer = self.poll(&mut received, registration.generation, &questions) => answer,
                () = until_overtaken(self.position.clone(), registration) => continue,
            };
            self.polls.follows_changes.store(answer.is_ok(), Ordering::Relaxed);

            let message = match answer {
                Ok((version, _)) if version.generation == registration.generation => continue,
                Ok((version, work)) => Message::Assigned { version, work },
                Err(error) => {
                    // Retry even if the registration seems unknown, because a lagging replica may answer long
                    // polls. Only the leader's answers to heartbeats and reports end a registration.
                    debug!(%error, "the long poll failed");
                    self.sleep_with_jitter(RETRY_PAUSE).await;
                    continue;
                }
            };
            if !self.send_to_actor(message).await {
                return;
            }

            // If the event loop refuses the list, the next poll would return it again at once.
            let _ = timeout(RETRY_PAUSE, self.position.wait_for(is_outdated)).await;
        }
    }

    /// Also passes on the questions that come with the changes.
    async fn poll(
        &self,
        received: &mut ReceivedAssignments<Work>,
        generation: u64,
        questions: &QuestionSender,
    ) -> Result<(Registration, Vec<Work>), PollError> {
        let client = &self.surroundings.client;
        let since = received.version().map(|version| version.to_string());
        let after = Some(self.polls.last_question.load(Ordering::Relaxed));
        let mut changes = client
            .assignment_changes(self.id.as_str(), generation, since.as_deref(), after, POLL_WAIT)
            .await?;
        self.pass_questions(std::mem::take(&mut changes.questions), questions);

        let version = Registration { epoch: changes.epoch.0, generation: changes.generation.0 };
        let list = received.apply(changes, |allocation| Work::from(&allocation))?;
        Ok((version, list.cloned().collect()))
    }
}

/// Returns when the registration has ended, or some time after a heartbeat has brought a newer list.
async fn until_overtaken(mut position: watch::Receiver<Position>, polled: Registration) {
    let _the_agent_has_ended = position.wait_for(|now| now.registration != Some(polled)).await.is_err();
    tokio::select! {
        _ = position.wait_for(|now| now.epoch() != Some(polled.epoch)) => {}
        () = sleep(LAG_MAX) => {}
    }
}
