//! Reads the idempotency key and binds it to a fingerprint of the request.
//!
//! Fingerprints match only if method, path and body are byte-identical. The replicated state stores the keys.

use axum::http::{HeaderMap, Method};
use slotkeeper_api::headers::IDEMPOTENCY_KEY;
use slotkeeper_state::{IdempotencyKey, RequestKey};

use crate::response::error::Refusal;

/// The key of a request, if it has one.
///
/// # Errors
/// A key that is not 1 to 128 visible ASCII characters, or more than one.
pub(crate) fn request_key(
    headers: &HeaderMap,
    method: &Method,
    path: &str,
    body: &[u8],
) -> Result<Option<RequestKey>, Refusal> {
    let mut given = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(value) = given.next() else { return Ok(None) };
    if given.next().is_some() {
        return Err(wrong());
    }
    parse_key(value.as_bytes(), method.as_str(), path, body).map(Some)
}

/// The key that stands in the header as `value`.
///
/// # Errors
/// As [`request_key`].
pub(crate) fn parse_key(value: &[u8], method: &str, path: &str, body: &[u8]) -> Result<RequestKey, Refusal> {
    let key = std::str::from_utf8(value).ok().and_then(IdempotencyKey::from_header).ok_or_else(wrong)?;
    Ok(RequestKey { key, fingerprint: fingerprint(method, path, body) })
}

fn wrong() -> Refusal {
    Refusal::invalid(IDEMPOTENCY_KEY, "one key of 1 to 128 visible ASCII characters")
}

fn fingerprint(method: &str, path: &str, body: &[u8]) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    for part in [method.as_bytes(), path.as_bytes()] {
        hasher.update(part);
        hasher.update(&[0]);
    }
    hasher.update(body);
    let mut fingerprint = [0; 16];
    hasher.finalize_xof().fill(&mut fingerprint);
    fingerprint
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn key(values: &[&'static str], body: &[u8]) -> Result<Option<RequestKey>, Refusal> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(IDEMPOTENCY_KEY, HeaderValue::from_static(value));
        }
        request_key(&headers, &Method::PUT, "/v1/jobs/a", body)
    }

    #[test]
    fn the_fingerprint_tells_requests_apart() {
        let one = key(&["k"], b"{}").unwrap().unwrap();
        assert_eq!(key(&["k"], b"{}").unwrap().unwrap(), one);
        assert_ne!(key(&["k"], b"{ }").unwrap().unwrap(), one);
        assert_ne!(fingerprint("PUT", "/a", b"b"), fingerprint("POST", "/a", b"b"));
        assert_ne!(fingerprint("PUT", "/a", b"b"), fingerprint("PUT", "/b", b"b"));
    }

    #[test]
    fn a_quoted_key_equals_the_bare_one() {
        for (quoted, bare) in [(r#""k-1""#, "k-1"), (r#""a\"b\\c""#, r#"a"b\c"#)] {
            assert_eq!(key(&[quoted], b"").unwrap(), key(&[bare], b"").unwrap());
        }
        assert!(key(&[r#""""#], b"").is_err());
    }

    #[test]
    fn a_key_that_is_no_key_is_refused_and_named() {
        for values in [&["a b"][..], &[""], &["a", "b"]] {
            assert_eq!(key(values, b"").unwrap_err().field(), Some(IDEMPOTENCY_KEY));
        }
        assert!(key(&[], b"").unwrap().is_none());
    }
}
