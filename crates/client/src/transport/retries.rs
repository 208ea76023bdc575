//! Decides whether a call gets another attempt, and with which error it ends.

use std::time::{Duration, Instant};

use slotkeeper_api::ProblemCode;
use slotkeeper_base::backoff::Backoff;

use super::attempt::RetryableFailure;
use super::call::Client;
use super::request::Request;
use crate::error::{ClientError, Failure};

/// The least remaining time for another attempt. A shorter one would probably time out, and leave the
/// request's outcome unknown.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(20);
/// A proxy that cuts every long request must not keep a call going for ever.
const LONG_ATTEMPTS_MAX: u32 = 5;

/// The state of one call across its attempts.
pub(crate) struct RetryState<'client> {
    client: &'client Client,
    key: Option<String>,
    /// Whether the key was dropped, because the cluster's key table is full and the request is repeatable.
    is_key_dropped: bool,
    ends_at: Instant,
    try_timeout: Duration,
    backoff: Backoff,
    attempts: u32,
    /// How many more attempts may outlast their timeout without using up the deadline.
    long_attempts_left: u32,
    pub(crate) redirections: u32,
    /// Servers that failed in a row, before the first pause.
    failed_servers: usize,
    /// Whether any attempt may have been executed.
    may_have_executed: bool,
    /// The last problem document that a server returned.
    last_problem: Option<Failure>,
    bad_certificate: Option<Failure>,
    /// When the current attempt began.
    began_at: Instant,
    /// The least remaining time for another attempt.
    attempt_time_min: Duration,
}

impl<'client> RetryState<'client> {
    pub(crate) fn new(client: &'client Client, request: &Request, key: Option<String>) -> Self {
        let options = client.options();
        let now = client.now();
        Self {
            client,
            key,
            is_key_dropped: false,
            ends_at: now + request.wait + options.deadline,
            try_timeout: request.wait + options.try_timeout,
            backoff: Backoff::new(options.backoff_start, options.backoff_max),
            attempts: 0,
            long_attempts_left: if request.transfer.is_some() { LONG_ATTEMPTS_MAX } else { 0 },
            redirections: 0,
            failed_servers: 0,
            may_have_executed: false,
            last_problem: None,
            bad_certificate: None,
            began_at: now,
            attempt_time_min: ATTEMPT_TIME_MIN,
        }
    }

    pub(crate) fn key_to_send(&self) -> Option<&str> {
        if self.is_key_dropped { None } else { self.key.as_deref() }
    }

    /// Drops the key, once, if the cluster's key table is full. Returns true if the caller should retry now.
    pub(crate) fn drop_key_if_table_full(&mut self, retryable: &RetryableFailure) -> bool {
        let is_full = retryable.failure.code() == Some(ProblemCode::IdempotencyTableFull);
        if !is_full || self.is_key_dropped {
            return false;
        }

        self.is_key_dropped = true;
        true
    }

    /// Counts a new attempt, and returns its timeout.
    pub(crate) fn begin_attempt(&mut self) -> Duration {
        self.attempts += 1;
        self.began_at = self.client.now();
        self.try_timeout.min(self.remaining())
    }

    fn remaining(&self) -> Duration {
        self.ends_at.saturating_duration_since(self.client.now())
    }

    /// Records a failed attempt. Returns the pause before the next one, or the final error if time is up.
    pub(crate) fn pause_after(
        &mut self,
        retryable: RetryableFailure,
        random: u64,
    ) -> Result<Duration, ClientError> {
        // A transfer lasts so long only while it makes progress.
        let lasted = self.client.now().saturating_duration_since(self.began_at);
        if self.long_attempts_left > 0 && lasted > self.try_timeout + Duration::from_secs(1) {
            self.long_attempts_left -= 1;
            self.ends_at += lasted;
        }

        self.may_have_executed |= retryable.may_have_executed;
        self.failed_servers += usize::from(retryable.server_failed);
        if retryable.failure.code() == Some(ProblemCode::NoLeader) {
            // Servers wait for a leader before they send this refusal. A shorter attempt would time out, and
            // leave the outcome unknown for a write that no server accepted.
            self.attempt_time_min = self.attempt_time_min.max(lasted + ATTEMPT_TIME_MIN);
        }

        let has_untried_servers = self.failed_servers < self.client.servers().count();
        if retryable.failure.code().is_some() {
            self.last_problem = Some(retryable.failure.clone());
        } else if retryable.failure.is_about_certificate() {
            self.bad_certificate = Some(retryable.failure.clone());
        }

        let pause = if retryable.server_failed && has_untried_servers {
            Duration::ZERO
        } else {
            self.backoff.pause(random, retryable.retry_after)
        };

        let enough_time = pause + self.attempt_time_min < self.remaining();
        if enough_time { Ok(pause) } else { Err(self.final_error(retryable.failure)) }
    }

    /// The error after a response that no server of ours gives, such as a proxy's. If an earlier attempt may
    /// have been executed, the caller needs the key for a safe retry.
    pub(crate) fn unreadable(&mut self, last: Failure) -> ClientError {
        match self.key.take() {
            Some(key) if self.may_have_executed => {
                ClientError::OutcomeUnknown { key, tries: self.attempts, last }
            }
            _ => ClientError::Unreadable(last),
        }
    }

    /// The error of a call that has run out of time. Prefers a server's problem document, and then a bad
    /// certificate, because they say more than a failed connection or a timeout.
    fn final_error(&mut self, last: Failure) -> ClientError {
        let tries = self.attempts;
        let last = self.last_problem.take().or(self.bad_certificate.take()).unwrap_or(last);
        match self.key.take() {
            Some(key) if self.may_have_executed => ClientError::OutcomeUnknown { key, tries, last },
            _ => ClientError::Unavailable { tries, last },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::request::{Method, Target};
    use super::*;
    use crate::options::{ClientDeps, ClientOptions};

    #[test]
    fn a_later_timeout_does_not_hide_a_bad_certificate() {
        let options = ClientOptions::new(["http://a:1"]).with_deadline(Duration::from_secs(3_600));
        let client = Client::new(options, ClientDeps::new(Instant::now, || 0)).unwrap();
        let mut tries =
            RetryState::new(&client, &Request::new(Method::Get, Target::new(&["jobs"]).unwrap()), None);
        let retryable = |failure| RetryableFailure {
            failure,
            retry_after: None,
            may_have_executed: false,
            server_failed: true,
        };
        let problem = "invalid peer certificate: UnknownIssuer".to_owned();
        tries.pause_after(retryable(Failure::Connect { server: "a".to_owned(), problem }), 0).unwrap();
        tries.ends_at = client.now();
        let error = tries.pause_after(retryable(Failure::Timeout { server: "b".to_owned() }), 0).unwrap_err();
        assert!(error.cause().contains("UnknownIssuer"), "{error:?}");
    }
}
