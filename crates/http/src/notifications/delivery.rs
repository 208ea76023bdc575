//! Sends each notification until the receiver has taken it, and then removes it from the outbox.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slotkeeper_base::logging;
use slotkeeper_state::notifications::{Notification, NotificationCommand, Outbox};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{DeliveryError, Receiver, message};
use crate::App;

const IN_FLIGHT_MAX: usize = 8;
const POLL: Duration = Duration::from_millis(250);
/// Time for one attempt to deliver a notification.
const TIME_LIMIT: Duration = Duration::from_secs(30);
/// Also the least time between two attempts at a receiver that fails.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(900);

type Attempt = (u64, Result<(), DeliveryError>);

/// What one leader remembers of its attempts.
#[derive(Default)]
struct Attempts {
    in_flight: BTreeSet<u64>,
    retry_at: BTreeMap<u64, Instant>,
    /// Set after a failure, until any attempt succeeds.
    throttled_until: Option<Instant>,
}

pub(super) async fn run(app: &App, receiver: &Arc<dyn Receiver>) {
    let mut attempts = Attempts::default();
    let mut sending = JoinSet::new();
    loop {
        let outbox = app.state().outbox().clone();
        for (number, notification) in attempts.take_ready(&outbox, Instant::now()) {
            sending.spawn(attempt(app.clone(), Arc::clone(receiver), number, notification));
        }
        if attempts.retry_at.is_empty() {
            app.notifier.set_failure(None);
        }

        let (number, result) = tokio::select! {
            Some(Ok(ended)) = sending.join_next() => ended,
            () = sleep(POLL) => continue,
        };
        let Err(failure) = result else {
            attempts.note_success(number);
            continue;
        };

        let now = app.state().time_at(app.services.clock.wall_ms());
        let age_ms =
            outbox.pending.get(&number).map_or(0, |failed| now.0.saturating_sub(failed.created_at.0));
        if attempts.retry_at.is_empty() {
            logging::warn!(%failure, "the receiver of notifications fails, so they are retried");
        }
        attempts.note_failure(number, Duration::from_millis(age_ms), Instant::now());
        app.notifier.set_failure(Some(failure));
    }
}

impl Attempts {
    /// The notifications to send now. Those of one job go in their order.
    fn take_ready(&mut self, outbox: &Outbox, now: Instant) -> Vec<(u64, Arc<Notification>)> {
        let oldest = outbox.pending.keys().next().copied().unwrap_or(u64::MAX);
        self.retry_at = self.retry_at.split_off(&oldest);
        let allowed = match self.throttled_until {
            None => IN_FLIGHT_MAX,
            Some(until) if until <= now => 1,
            Some(_) => 0,
        };

        let mut jobs = BTreeSet::new();
        let first_of_each_job =
            outbox.pending.iter().filter(|(_, notification)| jobs.insert(&notification.job));
        let ready: Vec<_> = first_of_each_job
            .filter(|(number, _)| !self.in_flight.contains(number))
            .filter(|(number, _)| self.retry_at.get(number).is_none_or(|at| *at <= now))
            .take(allowed.saturating_sub(self.in_flight.len()))
            .map(|(number, notification)| (*number, Arc::clone(notification)))
            .collect();

        self.in_flight.extend(ready.iter().map(|(number, _)| number));
        ready
    }

    fn note_success(&mut self, number: u64) {
        self.in_flight.remove(&number);
        self.retry_at.remove(&number);
        self.throttled_until = None;
    }

    /// The backoff follows the age, so it does not start again under a new leader.
    fn note_failure(&mut self, number: u64, age: Duration, now: Instant) {
        self.in_flight.remove(&number);
        self.retry_at.insert(number, now + (age / 4).clamp(BACKOFF_MIN, BACKOFF_MAX));
        self.throttled_until = Some(now + BACKOFF_MIN);
    }
}

async fn attempt(
    app: App,
    receiver: Arc<dyn Receiver>,
    number: u64,
    notification: Arc<Notification>,
) -> Attempt {
    // A deposed leader must not send what its successor sends.
    while app.services.leader.read_barrier().await.is_err() {
        sleep(POLL).await;
    }

    let cluster = app.cluster_id();
    let row = message::failed_row(&app, &notification).await;
    let message = message::json_for(&app.state(), cluster, number, &notification, row);
    let too_slow =
        |_| Err(DeliveryError(format!("the receiver took longer than {} s", TIME_LIMIT.as_secs())));
    let result = timeout(TIME_LIMIT, receiver.deliver(&message)).await.unwrap_or_else(too_slow);

    // The end of the session ends this loop.
    while result.is_ok() && super::submit(&app, NotificationCommand::Delivered(number)).await.is_err() {
        sleep(POLL).await;
    }
    (number, result)
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::notifications::NotificationEvent;
    use slotkeeper_state::{JobId, LogicalTime, QueueName};

    use super::*;

    fn outbox_of(jobs: impl IntoIterator<Item = String>) -> Outbox {
        let mut outbox = Outbox::default();
        for (number, job) in (1..).zip(jobs) {
            let notification = Notification {
                event: NotificationEvent::End,
                job: JobId::new(&job).unwrap(),
                name: None,
                owner: None,
                queue: QueueName::new("default").unwrap(),
                mail_user: None,
                counts: None,
                detail: None,
                created_at: LogicalTime(0),
                is_of_skipped_run: false,
                subject: None,
                date_ms: 0,
            };
            outbox.pending.insert(number, Arc::new(notification));
        }
        outbox
    }

    fn numbers(ready: &[(u64, Arc<Notification>)]) -> Vec<u64> {
        ready.iter().map(|(number, _)| *number).collect()
    }

    #[test]
    fn a_failing_message_delays_only_those_of_its_own_job() {
        let mut outbox = outbox_of(["a", "a", "b"].map(String::from));
        let mut attempts = Attempts::default();
        let start = Instant::now();
        assert_eq!(numbers(&attempts.take_ready(&outbox, start)), [1, 3]);

        attempts.note_failure(1, Duration::from_secs(400), start);
        attempts.note_success(3);
        outbox = outbox_of(["a", "a", "b", "c"].map(String::from));
        outbox.pending.remove(&3);
        assert_eq!(numbers(&attempts.take_ready(&outbox, start)), [4]);
        assert_eq!(numbers(&attempts.take_ready(&outbox, start + Duration::from_secs(100))), [1]);
    }

    #[test]
    fn a_receiver_that_is_down_gets_one_attempt_a_second() {
        let outbox = outbox_of((0..1_000).map(|job| job.to_string()));
        let mut attempts = Attempts::default();
        let start = Instant::now();

        let mut count = 0;
        for step in 0..400 {
            let now = start + POLL * step;
            for (number, _) in attempts.take_ready(&outbox, now) {
                attempts.note_failure(number, now - start, now);
                count += 1;
            }
        }
        assert_eq!(count, IN_FLIGHT_MAX + 99);
    }
}
