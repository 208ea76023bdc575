//! The agent's network tasks: registration and reports.
//!
//! A lease counts from a time read before its request was sent. Failed calls are retried with jitter for as
//! long as the agent runs. `actor` interprets the answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::capacity::task_managers::{self, StuckSlot, StuckSlots, TaskManagerRegistered};
use slotkeeper_api::ids::{Epoch, TaskManagerId};
use slotkeeper_base::logging::{debug, info, warn};
use slotkeeper_client::ClientError;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use crate::beat::Beat;
use crate::config::Surroundings;
use crate::message::{Message, Position};
use crate::slots::Registration;

/// The pause after a call that failed, before jitter.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The pause between registrations while another process has this TaskManager's id, before jitter.
const DISPLACED_PAUSE: Duration = Duration::from_secs(10);
/// The first and the longest timeout of one try to register. A dead server must not delay a restarted agent,
/// and a slow one must get its time.
const REGISTRATION_TRY_MIN: Duration = Duration::from_secs(1);
const REGISTRATION_TRY_MAX: Duration = Duration::from_secs(16);

/// The context that the network tasks share.
#[derive(Clone)]
pub(crate) struct Contact {
    pub(crate) surroundings: Surroundings,
    pub(crate) id: TaskManagerId,
    /// The registration request, which a configuration reload changes.
    pub(crate) registration: watch::Receiver<task_managers::RegisterTaskManager>,
    pub(crate) messages: mpsc::Sender<Message>,
    pub(crate) position: watch::Receiver<Position>,
    pub(crate) polls: Arc<Polls>,
}

/// What the heartbeats and the polls tell each other.
#[derive(Default)]
pub(crate) struct Polls {
    /// Whether the long poll for changes works, so that heartbeats need no list.
    pub(crate) follows_changes: AtomicBool,
    /// The number of the last question that has arrived.
    pub(crate) last_question: AtomicU64,
    /// Changes when a job may have been deleted. `None` before the first heartbeat's answer.
    pub(crate) jobs_version: watch::Sender<Option<u64>>,
}

impl Contact {
    fn id(&self) -> &str {
        self.id.as_str()
    }

    /// Sends a message to the event loop. Returns false if the loop has ended.
    pub(crate) async fn send_to_actor(&self, message: Message) -> bool {
        self.messages.send(message).await.is_ok()
    }

    /// Waits between half and all of `pause`.
    pub(crate) async fn sleep_with_jitter(&self, pause: Duration) {
        tokio::time::sleep(self.jittered(pause, 50)).await;
    }

    /// A random duration between `percent` percent and all of `duration`.
    pub(crate) fn jittered(&self, duration: Duration, percent: u32) -> Duration {
        let share = u32::try_from((self.surroundings.random)() % u64::from(101 - percent)).unwrap_or(0);
        duration * (percent + share) / 100
    }

    /// Registers, sends heartbeats, and registers again whenever the cluster asks. Ends with the event loop.
    pub(crate) async fn stay_registered(mut self) {
        let mut accepted = None;
        loop {
            let Some(answer) = self.register(&mut accepted).await else { return };
            let epoch = answer.epoch.0;
            let interval = Duration::from_millis(answer.heartbeat_interval_ms);
            let timeout = Duration::from_millis(answer.heartbeat_timeout_ms);

            let applied = self.position.wait_for(|position| position.epoch() == Some(epoch)).await.is_ok();
            if !applied || !self.send_heartbeats(epoch, Beat::new(interval, timeout)).await {
                return;
            }
            // Limits the rate of registrations if the cluster forgets each one at once.
            self.sleep_with_jitter(RETRY_PAUSE).await;
        }
    }

    /// Retries until the cluster accepts a registration. Returns `None` after a final refusal or when the
    /// event loop has ended. `accepted` is the last accepted request, and the fallback for an invalid reload.
    async fn register(
        &mut self,
        accepted: &mut Option<task_managers::RegisterTaskManager>,
    ) -> Option<TaskManagerRegistered> {
        let mut try_timeout = REGISTRATION_TRY_MIN;
        let mut outage = Outage::default();
        let mut is_displaced = false;
        let mut registration = self.registration.borrow_and_update().clone();
        registration.host = accepted.as_ref().and_then(|earlier| earlier.host.clone());

        loop {
            let client = self.surroundings.client.with_limits(try_timeout * 3, try_timeout);
            // The default address is the id, which need not be a name that other machines can resolve.
            if registration.host.is_none()
                && !registration.stop_graces.is_empty()
                && registration.address == self.id()
            {
                registration.host = client.local_address().await.map(|address| address.to_string());
            }

            let sent_at = self.surroundings.clock.now();
            match client.register(&registration).await {
                Ok(answer) => {
                    outage.note_recovery("registered again after an outage");
                    *accepted = Some(registration);
                    let message = Message::Registered { sent_at, answer: answer.clone() };
                    return if self.send_to_actor(message).await { Some(answer) } else { None };
                }
                Err(ClientError::Refused(problem)) if problem.code == ProblemCode::InvalidRequest => {
                    if let Some(earlier) = accepted.take().filter(|earlier| *earlier != registration) {
                        warn!(%problem, "the cluster refuses the reloaded configuration; registering as before");
                        registration = earlier;
                    } else {
                        self.send_to_actor(Message::RegistrationRefused(problem)).await;
                        return None;
                    }
                    continue;
                }
                Err(error) if error.code() == Some(ProblemCode::TaskManagerIdInUse) => {
                    if !is_displaced {
                        is_displaced = true;
                        warn!(
                            id = self.id(),
                            %error,
                            "another agent has registered with this id: all work here is stopped until that agent \
                             and its work are gone; give each agent its own `--id`"
                        );
                        self.send_to_actor(Message::Displaced).await;
                    }
                    self.sleep_with_jitter(DISPLACED_PAUSE).await;
                }
                Err(error) => {
                    outage.note_failure("registering fails", &error);
                    try_timeout = (try_timeout * 2).min(REGISTRATION_TRY_MAX);
                }
            }

            if self.messages.is_closed() {
                return None;
            }
            self.sleep_with_jitter(RETRY_PAUSE).await;
        }
    }

    /// Reports started, failed and ended work to the cluster whenever it changes.
    pub(crate) async fn send_reports(mut self) {
        let mut stuck = StuckReport::default();
        loop {
            if self.registered(|position| position.has_news() || stuck.is_due(position)).await.is_err() {
                return;
            }

            self.gather_news(&stuck).await;

            let position = self.position.borrow().clone();
            let Some(registration) = position.registration else { continue };
            let epoch = registration.epoch;
            let report = &position.report;
            let message = match self.report(epoch, &position, &mut stuck).await {
                Ok(()) if !position.has_news() => continue,
                Ok(()) => Message::Reported { epoch, report: report.clone(), ends: position.ends.clone() },
                Err(error) if is_registration_lost(&error) => Message::RegistrationLost { epoch },
                Err(error) => {
                    warn!(%error, cause = error.cause(), "a report is not taken");
                    self.sleep_with_jitter(RETRY_PAUSE * 4).await;
                    continue;
                }
            };
            if !self.send_to_actor(message).await {
                return;
            }

            // Let the event loop take the acknowledgement, so that the same report is not sent again.
            let applied = self.position.wait_for(|now| {
                now.report != *report || now.ends != position.ends || now.registration != Some(registration)
            });
            let _ = tokio::time::timeout(RETRY_PAUSE, applied).await;
        }
    }

    /// Waits briefly for more news, so that one report carries all of it.
    async fn gather_news(&mut self, stuck: &StuckReport) {
        let began = Instant::now();
        let mut first_end_at = None;
        loop {
            let deadline = {
                let position = self.position.borrow_and_update();
                if stuck.is_due(&position) {
                    return;
                }
                let has_ends = !position.report.exited.is_empty();
                let since = if has_ends { *first_end_at.get_or_insert_with(Instant::now) } else { began };
                since + position.report_delay
            };

            if deadline <= Instant::now()
                || !matches!(timeout_at(deadline, self.position.changed()).await, Ok(Ok(())))
            {
                return;
            }
        }
    }

    /// Sends the stuck slots and then the status. In the other order, the cluster could place failed work in
    /// the same stuck slot again.
    async fn report(
        &self,
        epoch: u64,
        position: &Position,
        stuck: &mut StuckReport,
    ) -> Result<(), ClientError> {
        let client = &self.surroundings.client;
        if stuck.is_due(position) {
            let slots = position.stuck.clone();
            let request = StuckSlots { epoch: Epoch(epoch), slots: slots.clone() };
            *stuck = StuckReport { slots, registrations: position.registrations, is_in_doubt: true };
            match client.report_stuck_slots(self.id(), &request).await {
                Ok(_) => {}
                Err(error) if is_registration_lost(&error) => return Err(error),
                // A repetition would be refused too, and would hold back all reports.
                Err(ClientError::Refused(problem)) if problem.status < 500 => {
                    warn!(%problem, "the cluster refuses the list of stuck slots");
                }
                Err(error) => return Err(error),
            }
            stuck.is_in_doubt = false;
        }

        if !position.has_news() {
            return Ok(());
        }
        client.report_status(self.id(), &position.report.request(epoch, &position.ends)).await.map(drop)
    }

    /// Waits until there is a registration and `ready` holds.
    pub(crate) async fn registered(
        &mut self,
        ready: impl Fn(&Position) -> bool,
    ) -> Result<Registration, watch::error::RecvError> {
        let position =
            self.position.wait_for(|position| position.registration.is_some() && ready(position)).await?;
        Ok(position.registration.expect("it was waited for"))
    }
}

/// The last list of stuck slots that the agent sent.
#[derive(Default)]
struct StuckReport {
    slots: Vec<StuckSlot>,
    /// The agent's count of registrations when it sent the list.
    registrations: u64,
    /// Whether the call has failed, and may have taken effect.
    is_in_doubt: bool,
}

impl StuckReport {
    fn is_due(&self, position: &Position) -> bool {
        let is_repeated = self.registrations != position.registrations && !self.slots.is_empty();
        self.is_in_doubt || self.slots != position.stuck || is_repeated
    }
}

/// Whether the answer asks for a new registration.
pub(crate) fn is_registration_lost(error: &ClientError) -> bool {
    matches!(
        error.code(),
        Some(ProblemCode::UnknownTaskManager | ProblemCode::StaleEpoch | ProblemCode::TaskManagerIdInUse)
    )
}

/// Logs only the first failure of an outage, and the recovery.
#[derive(Default)]
pub(crate) struct Outage {
    pub(crate) is_ongoing: bool,
}

impl Outage {
    pub(crate) fn note_failure(&mut self, what: &str, error: &ClientError) {
        let cause = error.cause();
        if self.is_ongoing {
            debug!(%error, cause, "{what}");
        } else {
            warn!(%error, cause, "{what}");
        }
        self.is_ongoing = true;
    }

    pub(crate) fn note_recovery(&mut self, what: &str) {
        if std::mem::take(&mut self.is_ongoing) {
            info!("{what}");
        }
    }
}
