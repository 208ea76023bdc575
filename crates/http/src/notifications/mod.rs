//! The leader delivers the replicated outbox to the operator's receiver.
//!
//! `delivery` sends the messages that `message` writes. `obstacles` finds the batches that cannot start.

mod delivery;
mod message;
mod obstacles;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_base::sync::locked;
use slotkeeper_leader::Intent;
use slotkeeper_state::Command;
use slotkeeper_state::notifications::NotificationCommand;

use crate::App;
use crate::response::error::Refusal;

const LEADERSHIP_POLL: Duration = Duration::from_millis(250);
/// A receiver that only restarts raises no alarm.
const AGE_BEFORE_ALARM_MS: u64 = 10_000;
const DROP_ALARM_LASTS_MS: u64 = 86_400_000;

/// Why the receiver has not taken a message. Every role can read it in an alarm.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct DeliveryError(pub String);

/// The operator's webhook or command.
#[async_trait]
pub trait Receiver: Send + Sync {
    /// The caller limits the time of the call, and may drop it at any point.
    async fn deliver(&self, message: &serde_json::Value) -> Result<(), DeliveryError>;
}

/// A server's receiver, if it has one.
#[derive(Default)]
pub struct Notifier {
    receiver: Option<Arc<dyn Receiver>>,
    /// The latest failure, while any message waits for a retry.
    failure: Mutex<Option<DeliveryError>>,
}

impl Notifier {
    pub fn new(receiver: Option<Arc<dyn Receiver>>) -> Self {
        Self { receiver, failure: Mutex::default() }
    }

    fn set_failure(&self, failure: Option<DeliveryError>) {
        *locked(&self.failure) = failure;
    }
}

pub(crate) fn has_receiver(app: &App) -> bool {
    app.notifier.receiver.is_some()
}

/// Works whenever this server leads.
pub(crate) async fn run(app: App) {
    let Some(receiver) = &app.notifier.receiver else { return };
    loop {
        if let Some(session_end) = app.services.leader.session_end() {
            tokio::select! {
                () = session_end.cancelled() => {}
                () = delivery::run(&app, receiver) => {}
                () = obstacles::run(&app) => {}
            }
            app.notifier.set_failure(None);
        }
        tokio::time::sleep(LEADERSHIP_POLL).await;
    }
}

async fn submit(app: &App, command: NotificationCommand) -> Result<(), Refusal> {
    app.submit(None, Intent::Command(Command::Notification(command))).await.map(drop)
}

/// For the leader.
///
/// - Alarm `notifications_failing`: Notifications [wait for the
///   receiver](../guides/notifications.md#delivery-and-retries).
/// - Alarm `notifications_dropped`: Notifications [were
///   dropped](../guides/notifications.md#delivery-and-retries), because they were too old or too many.
pub(crate) fn alarms(app: &App) -> Vec<Alarm> {
    let outbox = app.state().outbox().clone();
    let now = app.state().time_at(app.services.clock.wall_ms());
    let mut alarms = Vec::new();

    // Many Slurm scripts ask for mail, and must also run on a cluster that has never had a receiver.
    if !has_receiver(app) && !outbox.has_delivered() {
        return alarms;
    }

    let cause = match &app.notifier.receiver {
        Some(_) => locked(&app.notifier.failure).clone(),
        None => Some(DeliveryError("the leader has no `notify_url` or `notify_command`".to_owned())),
    };
    let oldest = outbox.pending.values().next();
    let is_late = oldest.is_some_and(|oldest| oldest.created_at.after(AGE_BEFORE_ALARM_MS) <= now);
    if is_late && let Some(cause) = cause {
        let detail = format!("notifications that wait for the receiver: {}; {cause}", outbox.pending.len());
        alarms.push(Alarm { code: "notifications_failing".to_owned(), detail });
    }

    if outbox.dropped_at.is_some_and(|at| now < at.after(DROP_ALARM_LASTS_MS)) {
        let detail = format!(
            "notifications were dropped, because they were three days old or too many waited: {} in all",
            outbox.dropped
        );
        alarms.push(Alarm { code: "notifications_dropped".to_owned(), detail });
    }
    alarms
}
