//! HTTP responses: a body and the common headers.
//!
//! `slotkeeper-revision` is the revision that the body reflects, read under the same lock or taken from the
//! write's outcome. A response is rendered once, for hyper and the fast path alike.
//!
//! `events` converts events, and `error` errors.

pub(crate) mod counted;
pub mod error;
pub(crate) mod events;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use slotkeeper_api::headers;
use slotkeeper_state::Revision;

pub(crate) const REVISION: HeaderName = HeaderName::from_static(headers::REVISION);
pub(crate) const LEADER: HeaderName = HeaderName::from_static(headers::LEADER);
pub(crate) const NODE: HeaderName = HeaderName::from_static(headers::NODE);
pub(crate) const REPLAYED: HeaderName = HeaderName::from_static(headers::REPLAYED);

/// The metadata of a response.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AnswerFacts {
    /// The revision that the body reflects.
    pub(crate) revision: Option<Revision>,
    /// Whether this replays the stored response of an idempotency key.
    pub(crate) replayed: bool,
}

/// Marks a response for which nothing was decided, because this node is not the leader. The request may be
/// repeated on another node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Undecided;

/// A serialized response, for hyper or the fast path.
#[derive(Debug)]
pub(crate) struct Rendered {
    pub(crate) status: StatusCode,
    pub(crate) content_type: &'static str,
    pub(crate) retry_after_seconds: Option<u64>,
    pub(crate) facts: AnswerFacts,
    /// See [`Undecided`].
    pub(crate) undecided: bool,
    pub(crate) body: Vec<u8>,
}

impl Rendered {
    /// An answer whose `body` is JSON.
    pub(crate) fn json(status: StatusCode, facts: AnswerFacts, body: Vec<u8>) -> Self {
        Self {
            status,
            content_type: "application/json",
            retry_after_seconds: None,
            facts,
            undecided: false,
            body,
        }
    }
}

impl IntoResponse for Rendered {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.body));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        if let Some(seconds) = self.retry_after_seconds {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(revision) = self.facts.revision {
            headers.insert(REVISION, HeaderValue::from(revision.0));
        }
        if self.facts.replayed {
            headers.insert(REPLAYED, HeaderValue::from_static("true"));
        }
        if self.undecided {
            response.extensions_mut().insert(Undecided);
        }
        response
    }
}

/// A buffer size that fits most JSON bodies.
const BODY_BYTES: usize = 128;

/// A JSON answer.
#[derive(Debug)]
pub struct Answer<T> {
    status: StatusCode,
    facts: AnswerFacts,
    body: T,
}

impl<T> Answer<T> {
    /// A read of the state at `revision`.
    pub(crate) fn read(revision: Revision, body: T) -> Self {
        Self {
            status: StatusCode::OK,
            facts: AnswerFacts { revision: Some(revision), replayed: false },
            body,
        }
    }

    /// The outcome of a write.
    pub(crate) fn written(revision: Revision, replayed: bool, body: T) -> Self {
        let facts = AnswerFacts { revision: Some(revision), replayed };
        Self { status: StatusCode::OK, facts, body }
    }

    /// An answer about this node rather than about the state.
    pub(crate) fn local(status: StatusCode, body: T) -> Self {
        Self { status, facts: AnswerFacts::default(), body }
    }

    /// Whether it was given before, under the same idempotency key.
    pub(crate) fn is_replayed(&self) -> bool {
        self.facts.replayed
    }

    /// The response body.
    pub(crate) fn body(&self) -> &T {
        &self.body
    }

    /// This answer with 201 if something was created.
    #[must_use]
    pub(crate) fn created(mut self, created: bool) -> Self {
        if created {
            self.status = StatusCode::CREATED;
        }
        self
    }
}

impl<T: Serialize> From<Answer<T>> for Rendered {
    fn from(answer: Answer<T>) -> Self {
        let mut body = Vec::with_capacity(BODY_BYTES);
        serde_json::to_writer(&mut body, &answer.body).expect("an answer is plain data");
        Self::json(answer.status, answer.facts, body)
    }
}

impl<T: Serialize> IntoResponse for Answer<T> {
    fn into_response(self) -> Response {
        Rendered::from(self).into_response()
    }
}
