//! Request parser of the fast path.
//!
//! It accepts only complete, small HTTP/1.1 requests that hyper would read identically: no header that
//! changes its meaning, one content length, no transfer coding, no percent-encoding, and no query but that
//! of a heartbeat. It never rejects a request; anything else falls back to hyper.

use httparse::{Header, Status};
use slotkeeper_api::headers::{IDEMPOTENCY_KEY, PIPELINING};

use crate::options::HttpOptions;
use crate::request::trace::TraceId;

/// The largest request that the fast path accepts.
pub(super) const REQUEST_BYTES_MAX: usize = 8 * 1024;
const HEADERS_MAX: usize = 32;
/// Headers that hyper or the router act on, beside those that start with `slotkeeper-`. Both ignore all
/// others.
const ROUTER_HEADERS: [&str; 5] =
    ["transfer-encoding", "content-encoding", "expect", "origin", "sec-fetch-site"];

/// The route, with its raw path parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target<'a> {
    Allocate { job: &'a str },
    Release { job: &'a str },
    ReleaseOne { job: &'a str, allocation: &'a str },
    Heartbeat { task_manager: &'a str, omits_allocations: bool },
}

/// A request for the fast path.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request<'a> {
    pub(super) method: &'a str,
    pub(super) path: &'a str,
    pub(super) target: Target<'a>,
    pub(super) host: &'a [u8],
    /// The raw idempotency key.
    pub(super) key: Option<&'a [u8]>,
    pub(super) authorization: Option<&'a [u8]>,
    pub(super) trace: Option<TraceId>,
    pub(super) offers_pipelining: bool,
    pub(super) body: &'a [u8],
    /// Bytes of the whole request.
    pub(super) length: usize,
}

/// The result of parsing the start of a buffer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Parsed<'a> {
    Complete(Request<'a>),
    /// It may become a request for the fast path.
    Partial,
    NeedsHyper,
}

/// Parses the request at the start of `bytes`.
pub(super) fn parse<'a>(bytes: &'a [u8], options: &HttpOptions) -> Parsed<'a> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    match head.parse(bytes) {
        Ok(Status::Complete(head_bytes)) => {
            parse_after_head(&head, head_bytes, bytes, options).unwrap_or(Parsed::NeedsHyper)
        }
        Ok(Status::Partial) if is_possible_prefix(bytes) => Parsed::Partial,
        Ok(Status::Partial) | Err(_) => Parsed::NeedsHyper,
    }
}

/// Whether `bytes` can be the start of a fast-path request. Anything else goes to hyper at once.
fn is_possible_prefix(bytes: &[u8]) -> bool {
    let begins_like = |start: &[u8]| bytes.iter().zip(start).all(|(given, wanted)| given == wanted);
    bytes.len() < REQUEST_BYTES_MAX && (begins_like(b"POST /v1/") || begins_like(b"DELETE /v1/jobs/"))
}

/// `None` if the request needs hyper.
fn parse_after_head<'a>(
    head: &httparse::Request<'_, 'a>,
    head_bytes: usize,
    bytes: &'a [u8],
    options: &HttpOptions,
) -> Option<Parsed<'a>> {
    if head.version != Some(1) || head.headers.len() > options.headers_max {
        return None;
    }

    let method = head.method?;
    let (path, query) = split_query(head.path?);
    let target = Target::parse(method, path, query)?;
    let values = HeaderValues::parse(head.headers)?;
    let length = head_bytes.checked_add(values.body_bytes).filter(|length| *length <= REQUEST_BYTES_MAX)?;
    if values.body_bytes > options.body_bytes_max {
        return None;
    }

    let Some(body) = bytes.get(head_bytes..length) else { return Some(Parsed::Partial) };
    let HeaderValues { host, key, authorization, trace, offers_pipelining, .. } = values;
    Some(Parsed::Complete(Request {
        method,
        path,
        target,
        host,
        key,
        authorization,
        trace,
        offers_pipelining,
        body,
        length,
    }))
}

fn split_query(uri: &str) -> (&str, Option<&str>) {
    uri.split_once('?').map_or((uri, None), |(path, query)| (path, Some(query)))
}

impl Target<'_> {
    /// The pattern of the route, as metrics name it.
    pub(super) fn route(&self) -> &'static str {
        match self {
            Self::Allocate { .. } => "/v1/jobs/{job_id}/allocations",
            Self::Release { .. } => "/v1/jobs/{job_id}/release",
            Self::ReleaseOne { .. } => "/v1/jobs/{job_id}/allocations/{allocation_id}",
            Self::Heartbeat { .. } => "/v1/task-managers/{id}/heartbeat",
        }
    }

    /// The method, as metrics name it.
    pub(super) fn method(&self) -> &'static str {
        match self {
            Self::ReleaseOne { .. } => "DELETE",
            Self::Allocate { .. } | Self::Release { .. } | Self::Heartbeat { .. } => "POST",
        }
    }
}

impl<'a> Target<'a> {
    fn parse(method: &str, path: &'a str, query: Option<&str>) -> Option<Self> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._:".contains(&byte);
        let below = path.strip_prefix("/v1/").filter(|below| below.bytes().all(is_plain))?;
        let mut parts = below.split('/');
        let kind = parts.next()?;
        let id = parts.next().filter(|id| !id.is_empty())?;

        match (method, kind, parts.next()?, parts.next(), parts.next()) {
            ("POST", "task-managers", "heartbeat", None, None) => {
                let omits_allocations = match query {
                    None => false,
                    Some("omit_allocations=true") => true,
                    Some(_) => return None,
                };
                Some(Self::Heartbeat { task_manager: id, omits_allocations })
            }
            _ if query.is_some() => None,
            ("POST", "jobs", "allocations", None, None) => Some(Self::Allocate { job: id }),
            ("POST", "jobs", "release", None, None) => Some(Self::Release { job: id }),
            ("DELETE", "jobs", "allocations", Some(allocation), None) if !allocation.is_empty() => {
                Some(Self::ReleaseOne { job: id, allocation })
            }
            _ => None,
        }
    }
}

/// The values of the headers that the fast path uses.
struct HeaderValues<'a> {
    host: &'a [u8],
    body_bytes: usize,
    key: Option<&'a [u8]>,
    authorization: Option<&'a [u8]>,
    trace: Option<TraceId>,
    offers_pipelining: bool,
}

impl<'a> HeaderValues<'a> {
    /// `None` if a header needs the router, is wrongly repeated, or is required and missing.
    fn parse(headers: &[Header<'a>]) -> Option<Self> {
        let mut length = None;
        let mut key = None;
        let mut authorization = None;
        let mut trace = None;
        let mut offers_pipelining = false;
        let mut host = None;

        for Header { name, value } in headers {
            let is = |known: &str| name.eq_ignore_ascii_case(known);
            if is("host") {
                if host.replace(*value).is_some() {
                    return None;
                }
            } else if is("content-length") {
                if length.replace(parse_content_length(value)?).is_some() {
                    return None;
                }
            } else if is(IDEMPOTENCY_KEY) {
                if key.replace(*value).is_some() {
                    return None;
                }
            } else if is("authorization") {
                if authorization.replace(*value).is_some() {
                    return None;
                }
            } else if is("traceparent") {
                trace = TraceId::from_traceparent(value);
            } else if is("connection") && *value == PIPELINING.as_bytes() {
                offers_pipelining = true;
            } else if is("connection") {
                // Java's client offers an upgrade to HTTP/2, which hyper also declines.
                let is_ignored = |option: &[u8]| {
                    ["keep-alive", "upgrade", "http2-settings"]
                        .iter()
                        .any(|known| option.trim_ascii().eq_ignore_ascii_case(known.as_bytes()))
                };
                if !value.split(|byte| *byte == b',').all(is_ignored) {
                    return None;
                }
            } else if ROUTER_HEADERS.into_iter().any(is)
                || name.get(..11).is_some_and(|start| start.eq_ignore_ascii_case("slotkeeper-"))
            {
                return None;
            }
        }

        Some(Self {
            host: host?,
            body_bytes: length.unwrap_or(0),
            key,
            authorization,
            trace,
            offers_pipelining,
        })
    }
}

/// Parses a content length of one to five digits, without a sign or spaces.
fn parse_content_length(value: &[u8]) -> Option<usize> {
    let is_number = (1..=5).contains(&value.len()) && value.iter().all(u8::is_ascii_digit);
    if !is_number {
        return None;
    }
    str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun(text: &str) -> Parsed<'_> {
        parse(text.as_bytes(), &HttpOptions::default())
    }

    fn target_of(line: &str) -> Option<Target<'_>> {
        let (method, uri) = line.split_once(' ').unwrap();
        let (path, query) = split_query(uri);
        Target::parse(method, path, query)
    }

    #[test]
    fn the_requests_that_come_by_the_thousand_are_known() {
        let known = |line| target_of(line).unwrap();
        assert_eq!(known("POST /v1/jobs/a.b/allocations"), Target::Allocate { job: "a.b" });
        assert_eq!(known("POST /v1/jobs/a/release"), Target::Release { job: "a" });
        let one = Target::ReleaseOne { job: "a", allocation: "0-1" };
        assert_eq!(known("DELETE /v1/jobs/a/allocations/0-1"), one);
        let heartbeat =
            |task_manager, omits_allocations| Target::Heartbeat { task_manager, omits_allocations };
        assert_eq!(known("POST /v1/task-managers/t:1/heartbeat"), heartbeat("t:1", false));
        assert_eq!(known("POST /v1/task-managers/t/heartbeat?omit_allocations=true"), heartbeat("t", true));
    }

    #[test]
    fn every_other_path_goes_the_ordinary_way() {
        for line in [
            "GET /v1/jobs/a/allocations",
            "POST /v1/jobs/a/allocations/",
            "POST /v1/jobs//allocations",
            "POST //v1/jobs/a/allocations",
            "POST /v1/jobs/a/allocations?wait=1",
            "POST /v1/jobs/a/allocations?omit_allocations=true",
            "POST /v1/task-managers/t/heartbeat?",
            "POST /v1/task-managers/t/heartbeat?omit_allocations=true&omit_allocations=true",
            "POST /v1/jobs/a%62/allocations",
            "POST /v1/jobs/a/heartbeat",
            "POST /v1/task-managers/t/confirm",
            "DELETE /v1/jobs/a/allocations/",
            "DELETE /v1/jobs/a/allocations/0/1",
            "post /v1/jobs/a/allocations",
            "POST http://a/v1/jobs/a/allocations",
        ] {
            assert_eq!(target_of(line), None, "{line}");
        }
    }

    #[test]
    fn a_whole_request_is_read_with_its_key_and_its_body_and_not_a_byte_more() {
        let text = "POST /v1/jobs/a/allocations HTTP/1.1\r\nHost: x\r\nConnection: Keep-Alive\r\nIdempotency-Key: k 1\r\ncontent-length: 11\r\n\r\n{\"slots\":1}DELETE";
        let Parsed::Complete(request) = begun(text) else { panic!("{:?}", begun(text)) };
        assert_eq!((request.key, request.body), (Some(&b"k 1"[..]), &b"{\"slots\":1}"[..]));
        assert_eq!(&text[request.length..], "DELETE");
        for cut in 0..request.length {
            assert_eq!(begun(&text[..cut]), Parsed::Partial, "after {cut} bytes");
        }
    }

    #[test]
    fn what_another_reader_may_understand_in_another_way_goes_the_ordinary_way() {
        for headers in [
            "content-length: 1\r\ncontent-length: 1\r\n",
            "content-length: +1\r\n",
            "content-length: 1, 1\r\n",
            "content-length: \r\n",
            "content-length: 99999\r\n",
            "transfer-encoding: chunked\r\n",
            "content-length: 1\r\ntransfer-encoding: chunked\r\n",
            "connection: close\r\n",
            "connection: keep-alive, x-hop\r\n",
            "expect: 100-continue\r\n",
            "content-encoding: gzip\r\n",
            "origin: http://x\r\n",
            "sec-fetch-site: cross-site\r\n",
            "slotkeeper-forward: never\r\n",
            "slotkeeper-forwarded-by: 2\r\n",
            "idempotency-key: a\r\nidempotency-key: a\r\n",
            "authorization: a\r\nauthorization: a\r\n",
            "host: y\r\n",
        ] {
            let text = format!("POST /v1/jobs/a/allocations HTTP/1.1\r\nhost: x\r\n{headers}\r\n0");
            assert_eq!(begun(&text), Parsed::NeedsHyper, "{headers}");
        }
        assert_eq!(begun("POST /v1/jobs/a/allocations HTTP/1.0\r\nhost: x\r\n\r\n"), Parsed::NeedsHyper);
        assert_eq!(begun("POST /v1/jobs/a/allocations HTTP/1.1\r\n\r\n"), Parsed::NeedsHyper);
        assert_eq!(begun("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), Parsed::NeedsHyper);
        assert_eq!(begun("GET /livez"), Parsed::NeedsHyper);
    }

    #[test]
    fn a_request_that_is_large_or_beyond_the_limits_of_the_server_goes_the_ordinary_way() {
        let long = format!("POST /v1/jobs/a/allocations HTTP/1.1\r\nhost: {}", "x".repeat(REQUEST_BYTES_MAX));
        assert_eq!(begun(&long), Parsed::NeedsHyper);
        let text = "POST /v1/jobs/a/allocations HTTP/1.1\r\nhost: x\r\ncontent-length: 5\r\n\r\n12345";
        let small = HttpOptions { body_bytes_max: 4, ..HttpOptions::default() };
        let few = HttpOptions { headers_max: 1, ..HttpOptions::default() };
        assert!(matches!(begun(text), Parsed::Complete(_)));
        assert_eq!(parse(text.as_bytes(), &small), Parsed::NeedsHyper);
        assert_eq!(parse(text.as_bytes(), &few), Parsed::NeedsHyper);
    }
}
