//! Limits of a request's head, equal on the leader and through a follower.
//!
//! A follower adds headers when it forwards. The HTTP parser therefore accepts a little more than the limits,
//! and the first replica that a request reaches enforces them here.

use axum::extract::Request;
use slotkeeper_api::headers::FORWARDED_BY;

use crate::options::HttpOptions;

/// Headers that forwarding adds at most: `host`, `content-length`, and the follower's node and cluster.
pub(crate) const FORWARDING_HEADERS: usize = 4;
/// Bytes of those headers and of the request line's fixed parts.
pub(crate) const FORWARDING_BYTES: usize = 1_024;

/// Whether a client's request has too many headers, or too long a head.
pub(crate) fn is_exceeded(request: &Request, options: &HttpOptions) -> bool {
    let headers = request.headers();
    if headers.contains_key(FORWARDED_BY) {
        return false;
    }
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let lines = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    headers.len() > options.headers_max || target + lines.sum::<usize>() > options.head_bytes_max
}
