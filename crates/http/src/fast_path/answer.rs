//! Response serialization on the fast path. Headers and their values match those sent through hyper.

use std::cell::Cell;
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use slotkeeper_api::headers::{LEADER, NODE, PIPELINING, REPLAYED, REVISION};
use slotkeeper_state::Revision;

use super::serving::Answered;
use crate::response::Rendered;
use crate::response::error;

/// Capacity reserved for a response head; few are longer.
const HEAD_BYTES: usize = 256;
/// `Thu, 01 Jan 1970 00:00:00 GMT`.
const DATE_BYTES: usize = 29;
/// The last second that an HTTP date can express. A faulty clock may exceed it.
const DATE_SECONDS_MAX: u64 = 253_402_300_799;

/// What this node adds to each answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeHeaders {
    pub(super) revision: Revision,
    pub(super) node_id: u64,
    pub(super) leader_id: Option<u64>,
    pub(super) wall_ms: u64,
    pub(super) confirms_pipelining: bool,
    /// Whether the connection ends after this answer.
    pub(super) is_last: bool,
}

/// Responses that are sent in one write.
#[derive(Debug)]
pub(super) struct ResponseBatch {
    pub(super) bytes: Vec<u8>,
    /// How many of the responses are overload refusals.
    pub(super) shed: u64,
    node: NodeHeaders,
    /// The values of the last overload refusal, and its range in `bytes`.
    last_refusal: Option<((u64, NodeHeaders), Range<usize>)>,
}

impl ResponseBatch {
    /// Creates an empty batch that reuses the buffer `bytes`.
    pub(super) fn new(mut bytes: Vec<u8>, node: NodeHeaders) -> Self {
        bytes.clear();
        Self { bytes, shed: 0, node, last_refusal: None }
    }

    /// Adds an answer; the connection ends after it if `is_last`.
    pub(super) fn add(&mut self, answered: &Answered, is_last: bool) {
        match answered {
            Answered::Shed { retry_after_ms } => self.add_refusal(*retry_after_ms, is_last),
            Answered::Routed { response, .. } => self.bytes.extend_from_slice(response),
            Answered::Served(served) => {
                // A later response must not report an older revision than this one.
                let revision = served.answer.facts.revision.unwrap_or_default();
                self.node.revision = self.node.revision.max(revision);
                write(&mut self.bytes, &served.answer, NodeHeaders { is_last, ..self.node });
            }
        }
    }

    /// Adds an overload refusal, by copying the last one if it is equal. Under overload there are nine
    /// refusals for each served request, and nearly all are equal.
    fn add_refusal(&mut self, retry_after_ms: u64, is_last: bool) {
        self.shed += 1;
        let node = NodeHeaders { is_last, ..self.node };
        if let Some((values, range)) = &self.last_refusal
            && *values == (retry_after_ms, node)
        {
            self.bytes.extend_from_within(range.clone());
            return;
        }

        let start = self.bytes.len();
        write(&mut self.bytes, &error::overloaded(retry_after_ms), node);
        self.last_refusal = Some(((retry_after_ms, node), start..self.bytes.len()));
    }
}

/// Appends `answer` to `out`.
fn write(out: &mut Vec<u8>, answer: &Rendered, facts: NodeHeaders) {
    let status = answer.status.as_u16();
    let reason = answer.status.canonical_reason().unwrap_or_default();
    let revision = answer.facts.revision.unwrap_or(facts.revision);

    // Reserve once: an empty buffer would grow in eight steps.
    out.reserve(HEAD_BYTES + answer.body.len());
    let mut head = Head(out);
    head.text("HTTP/1.1 ").number(status.into()).text(" ").text(reason);
    head.text("\r\ncontent-type: ").text(answer.content_type);
    head.text("\r\ncontent-length: ").number(answer.body.len() as u64);
    head.text("\r\n").text(REVISION).text(": ").number(revision.0);
    head.text("\r\n").text(NODE).text(": ").number(facts.node_id);
    head.text("\r\ndate: ").bytes(&date(facts.wall_ms / 1_000));

    if let Some(leader_id) = facts.leader_id {
        head.text("\r\n").text(LEADER).text(": ").number(leader_id);
    }
    if let Some(seconds) = answer.retry_after_seconds {
        head.text("\r\nretry-after: ").number(seconds);
    }
    if status == 401 {
        head.text("\r\nwww-authenticate: Bearer");
    }
    if answer.facts.replayed {
        head.text("\r\n").text(REPLAYED).text(": true");
    }
    if facts.is_last {
        head.text("\r\nconnection: close");
    } else if facts.confirms_pipelining {
        head.text("\r\nconnection: ").text(PIPELINING);
    }

    head.text("\r\n\r\n").bytes(&answer.body);
}

/// Writes without `fmt`, which costs more than all else here.
struct Head<'a>(&'a mut Vec<u8>);

impl Head<'_> {
    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn text(&mut self, text: &str) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.text(itoa::Buffer::new().format(number))
    }
}

/// The value of the `date` header, cached for each second.
fn date(seconds: u64) -> [u8; DATE_BYTES] {
    thread_local! {
        static CACHE: Cell<(u64, [u8; DATE_BYTES])> = const { Cell::new((u64::MAX, [0; DATE_BYTES])) };
    }
    let (cached_seconds, cached) = CACHE.get();
    if cached_seconds == seconds {
        return cached;
    }

    let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds.min(DATE_SECONDS_MAX)));
    let formatted = text.as_bytes().try_into().expect("a date of HTTP has a fixed length");
    CACHE.set((seconds, formatted));
    formatted
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;
    use crate::response::AnswerFacts;

    #[test]
    fn an_answer_has_all_its_headers_and_then_its_body() {
        let facts = AnswerFacts { revision: Some(Revision(7)), replayed: true };
        let answer = Rendered {
            status: StatusCode::TOO_MANY_REQUESTS,
            content_type: "text/plain",
            retry_after_seconds: Some(2),
            facts,
            undecided: false,
            body: b"later".to_vec(),
        };
        let node = NodeHeaders {
            revision: Revision(9),
            node_id: 3,
            leader_id: Some(3),
            wall_ms: 784_111_777_999,
            confirms_pipelining: false,
            is_last: true,
        };
        let mut out = b"earlier ".to_vec();
        write(&mut out, &answer, node);
        let expected = "earlier HTTP/1.1 429 Too Many Requests\r\ncontent-type: text/plain\r\ncontent-length: 5\r\n\
            slotkeeper-revision: 7\r\nslotkeeper-node: 3\r\ndate: Sun, 06 Nov 1994 08:49:37 GMT\r\nslotkeeper-leader: 3\r\n\
            retry-after: 2\r\nslotkeeper-replayed: true\r\nconnection: close\r\n\r\nlater";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn refusals_in_one_piece_are_those_that_each_would_get_alone() {
        let node = NodeHeaders {
            revision: Revision(9),
            node_id: 3,
            leader_id: None,
            wall_ms: 784_111_777_999,
            confirms_pipelining: false,
            is_last: false,
        };
        let refused = [(10_000, false), (10_000, false), (9_999, false), (9_999, false), (9_999, true)];
        let (mut batch, mut alone) = (ResponseBatch::new(b"earlier".to_vec(), node), Vec::new());
        for (retry_after_ms, is_last) in refused {
            batch.add(&Answered::Shed { retry_after_ms }, is_last);
            write(&mut alone, &error::overloaded(retry_after_ms), NodeHeaders { is_last, ..node });
        }
        assert_eq!(String::from_utf8(batch.bytes).unwrap(), String::from_utf8(alone).unwrap());
        assert_eq!(batch.shed, 5);
    }

    #[test]
    fn a_clock_that_is_far_off_still_gives_a_date() {
        assert_eq!(&date(u64::MAX - 1), b"Fri, 31 Dec 9999 23:59:59 GMT");
        assert_eq!(&date(0), b"Thu, 01 Jan 1970 00:00:00 GMT");
    }
}
