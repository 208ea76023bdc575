//! A retryable request: method, path and body are the same in every attempt.
//!
//! Path segments and query values are percent-encoded, so a name cannot change the path.

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use crate::error::ClientError;

/// A larger body would delay the other calls on a shared connection.
const SHARED_BODY_BYTES_MAX: usize = 8 << 10;
const PIPELINED_BODY_BYTES_MAX: usize = 1 << 10;

/// The method of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Get,
    Post,
    Put,
    Patch,
    Delete,
}

impl Method {
    /// Whether the request changes something and therefore carries an idempotency key.
    pub(crate) fn writes(self) -> bool {
        self != Self::Get
    }
}

/// One request.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) method: Method,
    /// Path and query.
    pub(crate) target: String,
    pub(crate) body: Option<Bytes>,
    /// How long the server may take on purpose before it answers.
    pub(crate) wait: Duration,
    /// Whether the answer is remembered under a key; false for reads and heartbeats.
    pub(crate) keyed: bool,
    /// Whether executing it twice is harmless, so that it can drop its key when the key table is full.
    pub(crate) repeatable: bool,
    /// Whether its connection becomes a stream.
    pub(crate) upgrades: bool,
    /// Whether the leader answers it on the fast path within one round, so that it delays no other.
    pub(crate) may_pipeline: bool,
    /// Whether it uses a connection that only heartbeats use, and so stays on the fast path.
    pub(crate) is_heartbeat: bool,
    /// How long a try that is under way may go on after the call's deadline.
    pub(crate) patience: Duration,
    /// The address of the first try, in place of the preferred server.
    pub(crate) first_server: Option<String>,
    /// The number of a request that may move many bytes, and so times out only on silence.
    pub(crate) transfer: Option<u64>,
}

impl Request {
    /// A request without a body.
    pub(crate) fn new(method: Method, target: Target) -> Self {
        Self {
            method,
            target: target.text,
            body: None,
            wait: Duration::ZERO,
            keyed: method.writes(),
            repeatable: matches!(method, Method::Put | Method::Patch),
            upgrades: false,
            may_pipeline: false,
            is_heartbeat: false,
            patience: Duration::ZERO,
            first_server: None,
            transfer: None,
        }
    }

    /// Whether this is a short read or a short write with a key. Heartbeats and uploads have no key.
    pub(crate) fn may_share_connection(&self) -> bool {
        let is_small = self.body.as_ref().is_none_or(|body| body.len() <= SHARED_BODY_BYTES_MAX);
        is_small && self.wait.is_zero() && (self.keyed || !self.method.writes())
    }

    /// Sets a JSON body.
    pub(crate) fn with_body(mut self, body: &impl Serialize) -> Result<Self, ClientError> {
        let bytes = serde_json::to_vec(body).map_err(|error| ClientError::Unsendable(error.to_string()))?;
        self.body = Some(Bytes::from(bytes));
        Ok(self)
    }

    /// Sets how long the server may wait before it responds.
    pub(crate) fn waiting(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Lets a complete request for a route of the fast path be pipelined, if it is small and plain.
    pub(crate) fn pipelined(mut self) -> Self {
        let is_small = self.body.as_ref().is_none_or(|body| body.len() <= PIPELINED_BODY_BYTES_MAX);
        self.may_pipeline = is_small && self.wait.is_zero() && !self.target.contains(['?', '%', '~']);
        self
    }

    /// Makes it a transfer with this number.
    pub(crate) fn transferring(mut self, number: u64) -> Self {
        self.transfer = Some(number);
        self
    }

    /// Marks the request as safe to execute twice.
    pub(crate) fn repeatable(mut self) -> Self {
        self.repeatable = true;
        self
    }

    /// Sends no idempotency key, so the write may be executed twice.
    pub(crate) fn unkeyed(mut self) -> Self {
        self.keyed = false;
        self
    }
}

/// A path and its query, built up piece by piece.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    text: String,
    has_query: bool,
}

impl Target {
    /// The path of these segments, each encoded.
    ///
    /// # Errors
    /// If a segment is empty or consists of dots only: it would name another path.
    pub(crate) fn new(segments: &[&str]) -> Result<Self, ClientError> {
        let mut text = String::new();
        for segment in segments {
            if segment.is_empty() || *segment == "." || *segment == ".." {
                return Err(ClientError::Unsendable(format!("`{segment}` can not be part of a path")));
            }
            text.push('/');
            encode_onto(&mut text, segment);
        }
        Ok(Self { text, has_query: false })
    }

    /// Adds a query parameter.
    #[must_use]
    pub(crate) fn query(mut self, name: &str, value: &str) -> Self {
        self.text.push(if self.has_query { '&' } else { '?' });
        self.has_query = true;
        encode_onto(&mut self.text, name);
        self.text.push('=');
        encode_onto(&mut self.text, value);
        self
    }

    /// Adds a query parameter if there is a value for it.
    #[must_use]
    pub(crate) fn query_if(self, name: &str, value: Option<&str>) -> Self {
        match value {
            Some(value) => self.query(name, value),
            None => self,
        }
    }
}

/// A colon stays, so that the heartbeats of a TaskManager with one in its id take the server's fast path.
fn encode_onto(text: &mut String, part: &str) {
    for byte in part.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~' | b':') {
            text.push(char::from(byte));
        } else {
            write!(text, "%{byte:02X}").expect("writing to a text never fails");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_long_polls_and_uploads_share_no_connection() {
        let request = |method| Request::new(method, Target::new(&["v1"]).unwrap());
        assert!(request(Method::Get).may_share_connection() && request(Method::Post).may_share_connection());

        let heartbeat = request(Method::Post).unkeyed();
        let long_poll = request(Method::Get).waiting(Duration::from_secs(1));
        let upload = request(Method::Put).with_body(&"x".repeat(SHARED_BODY_BYTES_MAX)).unwrap();
        assert!(![heartbeat, long_poll, upload].iter().any(Request::may_share_connection));
    }

    #[test]
    fn a_name_can_not_reach_another_path() {
        let target = Target::new(&["v1", "jobs", "a/b?c#d e"]).unwrap();
        assert_eq!(target.text, "/v1/jobs/a%2Fb%3Fc%23d%20e");
        for segment in ["", ".", ".."] {
            assert!(Target::new(&["v1", segment]).is_err(), "`{segment}`");
        }
    }

    #[test]
    fn query_values_are_encoded_and_joined() {
        let target = Target::new(&["v1", "jobs"]).unwrap().query("label", "a=b&c").query_if("queue", None);
        assert_eq!(target.query("limit", "5").text, "/v1/jobs?label=a%3Db%26c&limit=5");
    }
}
