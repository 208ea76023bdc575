//! Follows the list of allocations that the agent should hold.
//!
//! A long poll brings the changes. Heartbeats bring the full list only while that poll fails or lags.

use std::sync::atomic::Ordering;
use std::time::Duration;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::assignments::{Gap, ReceivedAssignments};
use slotkeeper_api::task_managers::{Heartbeat, HeartbeatAnswer};
use slotkeeper_base::logging::debug;
use slotkeeper_client::client::{Client, ClientError};
use tokio::time::{Instant, timeout};

use super::contact::{Contact, RETRY_PAUSE};
use super::message::{Message, Position};
use super::slots::Registration;
use super::work::Work;

/// How long one long poll waits for a change.
const POLL_WAIT: Duration = Duration::from_secs(30);
/// How long the agent asks for full lists after an older server has refused to send changes.
const FULL_LISTS_FOR: Duration = Duration::from_secs(60);

#[derive(Default)]
struct PollState {
    received: ReceivedAssignments<Work>,
    refused_at: Option<Instant>,
}

#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Gap(#[from] Gap),
}

impl Contact {
    /// Passes each new generation of the list to the event loop.
    pub(super) async fn follow_assignments(mut self) {
        let mut state = PollState::default();
        loop {
            let Ok(registration) = self.registered(|_| true).await else { return };
            let is_outdated = |position: &Position| position.registration != Some(registration);
            let mut changes = self.position.clone();
            let answer = tokio::select! {
                answer = self.poll(&mut state, registration.generation) => answer,
                // A heartbeat brought the change, or the registration ended.
                _ = changes.wait_for(is_outdated) => continue,
            };
            self.follows_changes.store(answer.is_ok() && state.refused_at.is_none(), Ordering::Relaxed);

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

    async fn poll(
        &self,
        state: &mut PollState,
        generation: u64,
    ) -> Result<(Registration, Vec<Work>), PollError> {
        let client = &self.surroundings.client;
        let id = self.id.as_str();
        state.refused_at.take_if(|at| at.elapsed() >= FULL_LISTS_FOR);

        if state.refused_at.is_none() {
            let since = state.received.version().map(|version| version.to_string());
            match client.assignment_changes(id, generation, since.as_deref(), POLL_WAIT).await {
                Err(error) if is_unsupported(&error) => state.refused_at = Some(Instant::now()),
                answer => {
                    let changes = answer?;
                    let version = Registration { epoch: changes.epoch.0, generation: changes.generation.0 };
                    let list = state.received.apply(changes, |allocation| Work::from(&allocation))?;
                    return Ok((version, list.cloned().collect()));
                }
            }
        }

        let full = client.assigned_allocations(id, generation, POLL_WAIT).await?;
        let version = Registration { epoch: full.epoch.0, generation: full.generation.0 };
        Ok((version, full.allocations.iter().map(Work::from).collect()))
    }

    /// Returns `None` if the caller must send another heartbeat, and ask for the list.
    ///
    /// A new lease must not cover work that the cluster has withdrawn. So an answer without the list counts
    /// only once the long poll has brought its generation.
    pub(super) async fn send_heartbeat(
        &mut self,
        client: &Client,
        heartbeat: &Heartbeat,
        omits_list: bool,
        interval: Duration,
    ) -> Result<Option<HeartbeatAnswer>, ClientError> {
        if !(omits_list && self.follows_changes.load(Ordering::Relaxed)) {
            return client.heartbeat(self.id.as_str(), heartbeat).await.map(Some);
        }

        let answer = match client.heartbeat_without_list(self.id.as_str(), heartbeat).await {
            Err(error) if is_unsupported(&error) => return Ok(None),
            answer => answer?,
        };
        let has_list = |position: &Position| {
            position.registration.is_some_and(|own| own.generation >= answer.generation.0)
        };
        let waited = timeout(RETRY_PAUSE.min(interval / 4), self.position.wait_for(has_list)).await;
        Ok(waited.is_ok().then_some(answer))
    }
}

/// Whether a server of release 0.5 or earlier, or a proxy, does not know the request.
fn is_unsupported(error: &ClientError) -> bool {
    matches!(error, ClientError::Unreadable(_))
        || matches!(
            error.code(),
            Some(ProblemCode::NotFound | ProblemCode::InvalidRequest | ProblemCode::Forbidden)
        )
}
