//! The agent's heartbeats.
//!
//! - A lease counts from a time read before its request was sent.
//! - The agent waits for a late answer, so that an overloaded leader gets no new connections.
//! - Beside a late heartbeat it sends one backup, in case only the connection or the route has failed.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use slotkeeper_api::capacity::task_managers::Heartbeat;
use slotkeeper_api::capacity::task_managers::HeartbeatAnswer;
use slotkeeper_api::ids::{AllocationId, Epoch, Generation};
use slotkeeper_base::logging::info;
use slotkeeper_client::{ClientError, HeartbeatKind};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::beat::Beat;
use crate::contact::{Contact, Outage, RETRY_PAUSE, is_registration_lost};
use crate::message::{Message, Position};
use crate::slots::Registration;

/// Short tasks often leave an agent idle, and each heartbeat costs a round trip between the servers.
const HEARTBEAT_GAP_MIN: Duration = Duration::from_millis(100);

/// The outcome of one heartbeat.
struct Sent {
    registration: Registration,
    sent_at: Instant,
    /// `None` if the next heartbeat must ask for the list.
    answer: Result<Option<HeartbeatAnswer>, ClientError>,
}

/// The state of the heartbeats of one registration.
struct Heartbeats {
    beat: Beat,
    outage: Outage,
    /// The value of `Position::heartbeat_requests` at the last heartbeat. `None` makes the next one due.
    served_requests: Option<u64>,
    last_generation: Option<u64>,
    needs_list: bool,
    /// At most one. It goes on after the heartbeat beside it, because its answer grants a later deadline.
    backup: JoinSet<Sent>,
}

impl Contact {
    /// Sends heartbeats until the registration is gone (true) or the event loop has ended (false).
    pub(crate) async fn send_heartbeats(&mut self, epoch: u64, beat: Beat) -> bool {
        let mut state = Heartbeats {
            beat,
            outage: Outage::default(),
            served_requests: None,
            last_generation: None,
            needs_list: false,
            backup: JoinSet::new(),
        };

        while self.wait_for_turn(epoch, &state).await {
            let position = self.position.borrow().clone();
            state.served_requests = Some(position.heartbeat_requests);
            let Some(registration) = position.registration.filter(|now| now.epoch == epoch) else {
                return true;
            };

            let sent = self.send_with_backup(&mut state, registration, &position).await;
            match &sent.answer {
                Err(error) if is_registration_lost(error) => {
                    info!(epoch, %error, "the cluster asks for a new registration");
                    break;
                }
                Err(error) => {
                    state.outage.note_failure("heartbeats are not answered", error);
                    state.beat.failed();
                }
                Ok(None) => {
                    state.needs_list = true;
                    state.served_requests = None;
                }
                Ok(Some(answer)) => {
                    state.beat.answered(answer, self.age_of(&sent), state.outage.is_ongoing);
                    state.outage.note_recovery("heartbeats are answered again");
                }
            }
            self.pass_answer(sent).await;
        }
        self.send_to_actor(Message::RegistrationLost { epoch }).await
    }

    /// Returns false after a reload of the configuration, or if the event loop has ended.
    async fn wait_for_turn(&mut self, epoch: u64, state: &Heartbeats) -> bool {
        let (longest, least_percent) = state.beat.pause();
        let pause = self.jittered(longest, least_percent);
        let gap = if state.served_requests.is_some() { HEARTBEAT_GAP_MIN } else { Duration::ZERO };
        let gap = gap.min(state.beat.interval());
        sleep(gap).await;

        // The agent skips the pause before the first heartbeat, and after a stop that the cluster waits for.
        let is_due = |position: &Position| {
            position.epoch() != Some(epoch) || state.served_requests != Some(position.heartbeat_requests)
        };
        tokio::select! {
            biased;
            // This also catches a reload that happened while the registration was in flight.
            Ok(()) = self.registration.changed() => false,
            due = timeout(pause.saturating_sub(gap), self.position.wait_for(is_due)) => !matches!(due, Ok(Err(_))),
        }
    }

    /// Returns the heartbeat's outcome, or that of a backup which has overtaken it.
    async fn send_with_backup(
        &self,
        state: &mut Heartbeats,
        registration: Registration,
        position: &Position,
    ) -> Sent {
        // An idle agent's list is empty, so leaving it out would save nothing.
        let last_generation = state.last_generation.replace(registration.generation);
        let has_new_list = last_generation.is_some_and(|last| last != registration.generation);
        let is_busy = has_new_list || !position.held.is_empty();
        let omits_list = is_busy && !std::mem::take(&mut state.needs_list);
        let kind = if omits_list && self.polls.follows_changes.load(Ordering::Relaxed) {
            HeartbeatKind::WithoutList
        } else {
            HeartbeatKind::Plain
        };

        let lease = state.beat.lease();
        let backup_after = lease * 3 / 10;
        let began = self.surroundings.clock.now();
        let mut first = pin!(self.clone().send(registration, position.held.clone(), kind, lease));
        loop {
            tokio::select! {
                biased;
                Some(Ok(backup)) = state.backup.join_next() => {
                    let is_prompt = backup.answer.is_ok() && self.age_of(&backup) < backup_after;
                    if is_prompt && backup.sent_at > began {
                        self.surroundings.client.abandon_silent_server();
                        return backup;
                    }
                    self.pass_answer(backup).await;
                }
                sent = &mut first => return sent,
                () = sleep(backup_after), if state.backup.is_empty() => {
                    let backup = self.clone().send(registration, Vec::new(), HeartbeatKind::Backup, lease);
                    state.backup.spawn(backup.boxed());
                }
            }
        }
    }

    async fn send(
        mut self,
        registration: Registration,
        held: Vec<uuid::Uuid>,
        kind: HeartbeatKind,
        lease: Duration,
    ) -> Sent {
        // A backup names no generation. So it gets the full list, and the leader draws no conclusion from
        // `held`, which could arrive out of order.
        let generation = if kind == HeartbeatKind::Backup { 0 } else { registration.generation };
        let heartbeat = Heartbeat {
            epoch: Epoch(registration.epoch),
            generation: Generation(generation),
            held: Some(held.into_iter().map(AllocationId).collect()),
        };

        let sent_at = self.surroundings.clock.now();
        let answered = self.surroundings.client.renew_lease(self.id.as_str(), &heartbeat, kind, lease).await;
        let answer = match answered {
            Ok(answer) if kind == HeartbeatKind::WithoutList => {
                Ok(self.has_list_soon(answer.generation.0, lease).await.then_some(answer))
            }
            answered => answered.map(Some),
        };
        Sent { registration, sent_at, answer }
    }

    /// A new lease must not cover work that the cluster has withdrawn. So an answer without the list counts
    /// only once the long poll has brought its generation.
    async fn has_list_soon(&mut self, generation: u64, lease: Duration) -> bool {
        let has_list =
            |position: &Position| position.registration.is_some_and(|own| own.generation >= generation);
        timeout(RETRY_PAUSE.min(lease / 20), self.position.wait_for(has_list)).await.is_ok()
    }

    fn age_of(&self, sent: &Sent) -> Duration {
        self.surroundings.clock.now().saturating_duration_since(sent.sent_at)
    }

    /// Passes an answer to the event loop and to the tasks that it spares a poll.
    async fn pass_answer(&self, Sent { registration, sent_at, answer }: Sent) {
        let Ok(Some(answer)) = answer else { return };
        let version = answer.jobs_version;
        self.polls.jobs_version.send_if_modified(|known| std::mem::replace(known, version) != version);
        self.send_to_actor(Message::HeartbeatAnswered { registration, sent_at, answer }).await;
    }
}
