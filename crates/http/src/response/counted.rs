//! Answers that count against a limit until the connection has taken their bytes, so that slow readers
//! cannot pile them up.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;

pub(crate) const BINARY: &str = "application/octet-stream";

struct Counted<Permit> {
    bytes: Bytes,
    _permit: Permit,
}

impl<Permit> AsRef<[u8]> for Counted<Permit> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// No browser interprets these bytes.
pub(crate) fn counted(media_type: &'static str, bytes: Bytes, permit: impl Send + 'static) -> Response {
    let headers = [(header::CONTENT_TYPE, media_type), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (headers, Bytes::from_owner(Counted { bytes, _permit: permit })).into_response()
}

pub(crate) fn counted_json(body: &impl serde::Serialize, permit: impl Send + 'static) -> Response {
    counted("application/json", serde_json::to_vec(body).expect("an answer is plain data").into(), permit)
}
