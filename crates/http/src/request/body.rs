//! Reads a request body under size and time limits.
//!
//! The body is read once, in full, before any decision. An oversized declared length or a content coding is
//! rejected before the body is read.

use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use slotkeeper_api::{Problem, ProblemCode};
use tokio::time::{Instant, timeout_at};

use crate::options::HttpOptions;
use crate::response::error::Refusal;
use crate::transfers;

/// The index of a pack is large.
const STORE_SIZE_FACTOR: usize = 4;
/// A transfer gets this multiple of the time for a body again after each `PROGRESS_BYTES`.
const TRANSFER_TIME_FACTOR: u32 = 6;
const PROGRESS_BYTES: usize = 16 << 10;

/// Reads the whole body.
///
/// # Errors
/// 413 beyond the limit, 408 after the time, 400 for a coding and if the client breaks off.
pub(crate) async fn read(head: &Parts, body: Body, options: &HttpOptions) -> Result<Bytes, Refusal> {
    let headers = &head.headers;
    refuse_codings(headers)?;
    let announced =
        headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    // Base64 makes input files a third longer.
    let path = head.uri.path();
    let is_upload = path.split('/').nth(4) == Some("inputs")
        || matches!(path, "/v1/jobs" | "/v1/job-checks" | "/v1/pipelines")
        || path.starts_with("/v1/schedules/");
    let mut segments = path.split('/');
    let is_for_store = segments.nth(2) == Some("store") || segments.nth(1) == Some("results");
    let factor = if is_for_store { STORE_SIZE_FACTOR } else { 1 + usize::from(is_upload) };
    let limit = options.body_bytes_max.saturating_mul(factor);
    let is_transfer = is_for_store || transfers::id_in(headers).is_some();
    if announced.is_some_and(|length| usize::try_from(length).map_or(true, |length| length > limit)) {
        return Err(too_large(limit, is_upload));
    }

    let timeout = options.body_timeout * if is_transfer { TRANSFER_TIME_FACTOR } else { 1 };
    let mut body = Limited::new(body, limit);
    let mut pieces = Vec::new();
    let mut deadline = Instant::now() + timeout;
    let mut new_bytes = 0;
    while let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(|_| too_slow(timeout))? {
        let piece = match frame {
            Ok(frame) => frame.into_data().unwrap_or_default(),
            Err(error) if error.is::<LengthLimitError>() => return Err(too_large(limit, is_upload)),
            Err(_) => return Err(Refusal::invalid("body", "it did not arrive whole")),
        };

        new_bytes += piece.len();
        if is_transfer && new_bytes >= PROGRESS_BYTES {
            (new_bytes, deadline) = (0, Instant::now() + timeout);
        }
        pieces.push(piece);
    }
    Ok(if let [only] = &pieces[..] { only.clone() } else { pieces.concat().into() })
}

/// Refuses compressed bodies, because a small one can expand to any size.
fn refuse_codings(headers: &HeaderMap) -> Result<(), Refusal> {
    let is_plain = |coding: &HeaderValue| coding.as_bytes().eq_ignore_ascii_case(b"identity");
    if headers.get_all(header::CONTENT_ENCODING).iter().all(is_plain) {
        return Ok(());
    }
    let problem = "bodies are not decompressed; send this one as it is, without the header";
    Err(Refusal::invalid("content-encoding", problem))
}

fn too_large(limit: usize, is_upload: bool) -> Refusal {
    let advice = if is_upload {
        ", for all stages together; put larger input into a folder in the store, or on shared storage"
    } else {
        ""
    };
    Refusal::new(ProblemCode::BodyTooLarge, format!("a body has at most {limit} bytes{advice}"))
}

fn too_slow(timeout: Duration) -> Refusal {
    let detail = format!("the body did not arrive within {} ms", timeout.as_millis());
    Problem::new(ProblemCode::RequestTimeout, detail).with_retry_after_ms(1_000).into()
}
