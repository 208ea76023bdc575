//! Pipelined HTTP/1.1 connection, shared by any number of callers.
//!
//! - Requests are sent without waiting for earlier responses, which return in order.
//! - Requests that are ready together go out in one write.
//! - A connection error fails all callers. One caller's timeout does not affect the others.
//!
//! There are no retries and no leader discovery; ordinary programs use `Client`, which pipelines by itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use slotkeeper_api::access::tokens::Secret;
use slotkeeper_api::headers::{IDEMPOTENCY_KEY, PIPELINING};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::metadata::ResponseMetadata;
use crate::access::credentials::Credentials;
use crate::error::Failure;
use crate::options::normalized_address;

/// The longest head of an answer; the API's have a few hundred bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 32;
/// The largest answer that is read.
const BODY_BYTES_MAX: usize = 64 << 20;
/// Room for the next bytes of answers.
const READ_BYTES: usize = 16 << 10;
/// Requests that are taken at once to be sent.
const TAKEN_MAX: usize = 64;

/// One request. `target` is the path as it stands in the request line: it must be encoded already.
#[derive(Debug, Clone, Copy)]
pub struct PipelinedRequest<'a> {
    /// For example `POST`.
    pub method: &'a str,
    /// Path and query.
    pub target: &'a str,
    /// The idempotency key, if the answer is to be remembered. For a high rate, give each caller a random
    /// name and count its keys from 1 as `slotkeeper-seq:NAME:NUMBER`; the cluster keeps one answer per name.
    pub key: Option<&'a str>,
    /// The body, JSON or empty.
    pub body: &'a [u8],
}

/// A connection to one server. Clones share it; it is closed when the last one is gone.
#[derive(Debug, Clone)]
pub struct PipelinedConnection {
    server: Arc<str>,
    authority: Arc<str>,
    token: Option<Arc<Secret>>,
    asked: mpsc::UnboundedSender<Asked>,
}

/// An unparsed response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PipelinedAnswer {
    /// The status of HTTP.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
}

/// An outgoing request, and the channel for its response.
#[derive(Debug)]
struct Asked {
    bytes: Vec<u8>,
    answer: oneshot::Sender<(Head, Vec<u8>)>,
}

impl PipelinedConnection {
    /// Connects to `server`, an address as [`ClientOptions`](crate::ClientOptions) takes it.
    pub async fn open(server: &str, limit: Duration) -> Result<Self, Failure> {
        Self::open_with(server, &Credentials::default(), limit).await
    }

    /// Like [`Self::open`], for a secured cluster.
    pub async fn open_with(
        server: &str,
        credentials: &Credentials,
        limit: Duration,
    ) -> Result<Self, Failure> {
        let refused = |problem: String| Failure::Connect { server: server.to_owned(), problem };
        let address = normalized_address(&credentials.with_scheme(server))
            .map_err(|error| refused(error.to_string()))?;
        let (scheme, authority) = address.split_once("://").expect("a normalized address has a scheme");
        let tls = (scheme == "https").then(|| credentials.tls_config());
        let connect = async { Self::over(TcpStream::connect(authority).await?, &address, tls).await };

        let connected =
            tokio::time::timeout(limit, connect).await.map_err(|_| refused("it took too long".to_owned()))?;
        let connection = connected.map_err(|error| refused(error.to_string()))?;
        Ok(Self { token: credentials.token().map(Arc::new), ..connection })
    }

    /// Takes over a new connection to the normalized `address`.
    pub(crate) async fn over(
        stream: TcpStream,
        address: &str,
        tls: Option<rustls::ClientConfig>,
    ) -> std::io::Result<Self> {
        let (_, authority) = address.split_once("://").expect("a normalized address has a scheme");
        let (asked, waiting) = mpsc::unbounded_channel();
        stream.set_nodelay(true)?;

        tokio::spawn(match tls {
            Some(tls) => {
                let name = slotkeeper_base::tls::server_name(authority)?;
                let stream = tokio_rustls::TlsConnector::from(Arc::new(tls)).connect(name, stream).await?;
                carry(stream, waiting).boxed()
            }
            None => carry(stream, waiting).boxed(),
        });
        Ok(Self { server: address.into(), authority: authority.into(), token: None, asked })
    }

    /// Whether the connection has ended.
    pub fn has_ended(&self) -> bool {
        self.asked.is_closed()
    }

    /// Whether `other` is the same connection.
    pub fn is(&self, other: &Self) -> bool {
        self.asked.same_channel(&other.asked)
    }

    /// Sends `request` and gives its answer.
    ///
    /// # Errors
    /// [`Failure::Timeout`] or [`Failure::Broken`]: the request may have been carried out.
    pub async fn exchange(
        &self,
        request: PipelinedRequest<'_>,
        limit: Duration,
    ) -> Result<PipelinedAnswer, Failure> {
        let (head, body) = self.send(self.bytes_of(request, self.token.as_deref(), false), limit).await?;
        Ok(PipelinedAnswer { status: head.status, body })
    }

    pub(crate) async fn send(&self, bytes: Vec<u8>, limit: Duration) -> Result<(Head, Vec<u8>), Failure> {
        let (answer, answered) = oneshot::channel();
        // If the connection has ended, the response channel closes and reports that.
        let _ = self.asked.send(Asked { bytes, answer });
        match tokio::time::timeout(limit, answered).await {
            Err(_) => Err(Failure::Timeout { server: self.server.to_string() }),
            Ok(Err(_)) => {
                let problem = "the connection ended before the answer".to_owned();
                Err(Failure::Broken { server: self.server.to_string(), problem })
            }
            Ok(Ok(answer)) => Ok(answer),
        }
    }

    pub(crate) fn bytes_of(
        &self,
        request: PipelinedRequest<'_>,
        token: Option<&Secret>,
        wants_confirmation: bool,
    ) -> Vec<u8> {
        let PipelinedRequest { method, target, key, body } = request;
        let mut out = Vec::with_capacity(512 + body.len());
        let mut say = |parts: &[&str]| parts.iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
        say(&[method, " ", target, " HTTP/1.1\r\nhost: ", &self.authority]);
        say(&["\r\ncontent-length: ", itoa::Buffer::new().format(body.len())]);
        if let Some(key) = key {
            say(&["\r\n", IDEMPOTENCY_KEY, ": ", key]);
        }
        if wants_confirmation {
            say(&["\r\nconnection: ", PIPELINING]);
        }
        if let Some(token) = token {
            say(&["\r\nauthorization: Bearer ", token.expose()]);
        }
        if !body.is_empty() {
            say(&["\r\ncontent-type: application/json"]);
        }
        say(&["\r\n\r\n"]);
        out.extend_from_slice(body);
        out
    }
}

/// Sends requests and delivers responses until the connection breaks or all handles are dropped. Callers that
/// still wait then get an error.
async fn carry(stream: impl AsyncRead + AsyncWrite, mut waiting: mpsc::UnboundedReceiver<Asked>) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let (mut outgoing, mut incoming, mut unanswered) = (Vec::new(), Vec::new(), VecDeque::new());
    let (mut taken, mut sent, mut is_flushed) = (Vec::new(), 0, true);
    loop {
        incoming.reserve(READ_BYTES);
        tokio::select! {
            // Responses first: their callers send new requests, which then share one write.
            biased;
            read = reader.read_buf(&mut incoming) => {
                if !matches!(read, Ok(1..)) || hand_out(&mut incoming, &mut unanswered).is_none() {
                    return;
                }
            }
            // TLS holds back what its socket has not taken yet.
            written = async {
                if sent < outgoing.len() { writer.write(&outgoing[sent..]).await } else { writer.flush().await.map(|()| 0) }
            }, if sent < outgoing.len() || !is_flushed => match written {
                Ok(count) => (sent, is_flushed) = (sent + count, count == 0),
                Err(_) => return,
            },
            // Receive even while writes are blocked: only this branch detects that all handles are dropped.
            count = waiting.recv_many(&mut taken, TAKEN_MAX) => {
                if count == 0 {
                    return;
                }
                outgoing.drain(..sent);
                sent = 0;
                for Asked { bytes, answer } in taken.drain(..) {
                    outgoing.extend_from_slice(&bytes);
                    unanswered.push_back(answer);
                }
            }
        }
    }
}

/// Delivers each complete response to the oldest waiting caller. Returns `None` on unexpected input.
fn hand_out(
    incoming: &mut Vec<u8>,
    unanswered: &mut VecDeque<oneshot::Sender<(Head, Vec<u8>)>>,
) -> Option<()> {
    let mut taken = 0;
    while let Some(head) = read_head(&incoming[taken..]).ok()? {
        let body = taken + head.head_bytes;
        let Some(body) = incoming.get(body..body + head.body_bytes) else { break };
        // The caller may have stopped waiting.
        let _ = unanswered.pop_front()?.send((head, body.to_vec()));
        taken += head.head_bytes + head.body_bytes;
    }
    incoming.drain(..taken);
    Some(())
}

/// What the head of an answer says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) status: u16,
    pub(crate) metadata: ResponseMetadata,
    pub(crate) confirms_pipelining: bool,
    head_bytes: usize,
    body_bytes: usize,
}

/// The head at the beginning of `bytes`; `None` while it is not whole.
fn read_head(bytes: &[u8]) -> Result<Option<Head>, String> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut answer = httparse::Response::new(&mut headers);
    let head_bytes = match answer.parse(bytes) {
        Ok(httparse::Status::Complete(head_bytes)) => head_bytes,
        Ok(httparse::Status::Partial) if bytes.len() <= HEAD_BYTES_MAX => return Ok(None),
        Ok(httparse::Status::Partial) => return Err("the head of the answer is too long".to_owned()),
        Err(error) => return Err(format!("the answer can not be read: {error}")),
    };
    let status = answer.code.filter(|_| answer.version == Some(1)).ok_or("the answer is not HTTP/1.1")?;
    let value = |name: &str| {
        let header = answer.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(header.value).ok()
    };

    let metadata = ResponseMetadata::read(value);
    let confirms_pipelining = value("connection") == Some(PIPELINING);
    match value("content-length").and_then(|length| length.trim().parse().ok()) {
        Some(body_bytes) if body_bytes <= BODY_BYTES_MAX => {
            Ok(Some(Head { status, metadata, confirms_pipelining, head_bytes, body_bytes }))
        }
        Some(_) => Err(format!("the answer has more than {BODY_BYTES_MAX} bytes")),
        None => Err("the answer does not say how long it is".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_is_read_once_it_is_whole() {
        let answer = b"HTTP/1.1 201 Created\r\nContent-Length: 2\r\nx: y\r\n\r\n{}";
        for cut in 0..answer.len() - 2 {
            assert_eq!(read_head(&answer[..cut]), Ok(None), "after {cut} bytes");
        }
        let whole = Head { status: 201, head_bytes: answer.len() - 2, body_bytes: 2, ..Head::default() };
        assert_eq!(read_head(answer), Ok(Some(whole)));
    }

    #[test]
    fn what_is_not_an_answer_is_refused() {
        assert!(read_head(b"HTTP/1.0 200 OK\r\ncontent-length: 0\r\n\r\n").is_err());
        assert!(read_head(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").is_err());
        assert!(read_head(b"HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\n").is_err());
        assert!(read_head(&[b'a'; HEAD_BYTES_MAX + 1]).is_err());
    }
}
