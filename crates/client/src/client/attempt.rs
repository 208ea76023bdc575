//! HTTP transport: one attempt of a request against one server.
//!
//! Each attempt ends in one `Verdict`, which says whether the request may have been executed. `call` decides
//! about retries. Only this file and `connections` use the HTTP library.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
pub(super) use reqwest::Upgraded;
use reqwest::header::{HeaderMap, HeaderName};

use super::connections::{Connections, Settings};
use super::credentials::Credentials;
use super::error::Failure;
use super::names::ServerNames;
use super::request::{Method, Request};
use crate::dns::SystemResolver;
use crate::tls::http_client_config;

use crate::api::streams::STREAM_PROTOCOL;
use crate::api::{Problem, headers};

/// The largest answer that is read. Beyond it the try counts as broken.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The metadata in a response's headers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Told {
    pub(super) revision: Option<u64>,
    pub(super) leader: Option<u64>,
    pub(super) node: Option<u64>,
}

/// An unparsed response.
#[derive(Debug)]
pub(super) struct Exchanged {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// How a try ended.
#[derive(Debug)]
pub(super) enum Verdict {
    /// The answer, and after an upgrade the connection.
    Answered { status: u16, body: Bytes, told: Told, connection: Option<Upgraded> },
    /// A refusal that another try would not change.
    Refused { problem: Box<Problem>, told: Told },
    /// A retryable failure.
    Again(Trouble),
    /// A redirect to this address.
    Elsewhere { address: String },
    /// Not an answer of the API.
    Unreadable(Failure),
}

/// Why another try may help.
#[derive(Debug)]
pub(super) struct Trouble {
    pub(super) failure: Failure,
    /// How long the server asks to wait.
    pub(super) retry_after: Option<Duration>,
    /// Whether the request may have been carried out.
    pub(super) may_be_done: bool,
    /// Whether the server or the network failed, so that another server can be tried at once.
    pub(super) server_failed: bool,
}

/// The connections to all servers.
#[derive(Debug, Clone)]
pub(super) struct Transport {
    connections: Arc<Connections>,
    pub(super) credentials: Credentials,
}

impl Transport {
    pub(super) fn new(connect_timeout: Duration, credentials: Credentials, servers: &[String]) -> Self {
        let uses_tls = servers.iter().any(|address| address.starts_with("https://"));
        // Reading the system's CAs takes time, so only a client that needs them does it.
        let tls = if uses_tls {
            credentials.tls_config()
        } else {
            http_client_config(Vec::new()).expect("there is no certificate to refuse")
        };

        let names = Arc::new(ServerNames::new(Arc::new(SystemResolver), servers));
        let connections = Arc::new(Connections::new(Settings { names, tls, connect_timeout }));
        Self { connections, credentials }
    }

    fn request(&self, http: &reqwest::Client, server: &str, request: &Request) -> reqwest::RequestBuilder {
        let builder = http.request(method_of(request.method), format!("{server}{}", request.target));
        match self.credentials.token() {
            Some(token) => builder.bearer_auth(token.expose()),
            None => builder,
        }
    }

    /// Sends `request` to `server`, waits at most `timeout` for the whole answer, and judges it.
    pub(super) async fn attempt(
        &self,
        server: &str,
        request: &Request,
        key: Option<&str>,
        timeout: Duration,
    ) -> Verdict {
        if request.upgrades {
            // Boxed, so that other calls need no memory for this future.
            return Box::pin(self.upgrade(server, request, timeout)).await;
        }
        match self.exchange(server, request, key, timeout).await {
            Ok(Exchanged { status, headers, body }) => judge(server, status, &headers, body),
            Err(trouble) => Verdict::Again(trouble),
        }
    }

    /// Sends `request` to `server` and waits at most `timeout` for the whole answer, whatever it is.
    pub(super) async fn exchange(
        &self,
        server: &str,
        request: &Request,
        key: Option<&str>,
        timeout: Duration,
    ) -> Result<Exchanged, Trouble> {
        let began = tokio::time::Instant::now();
        let mut place = self.connections.place_for(server, request, timeout).await;

        let mut builder = self.request(place.http(), server, request);
        if let Some(key) = key {
            builder = builder.header(headers::IDEMPOTENCY_KEY, key);
        }
        if let Some(body) = &request.body {
            builder = builder.header("content-type", "application/json").body(body.clone());
        }
        let exchange = async {
            let response = builder.send().await?;
            let (status, headers) = (response.status().as_u16(), response.headers().clone());
            let body = read_body(response).await?;
            Ok::<_, ExchangeError>(Exchanged { status, headers, body })
        };

        let outcome = tokio::time::timeout(timeout.saturating_sub(began.elapsed()), exchange).await;
        if !matches!(outcome, Ok(Ok(_))) {
            place.note_failure(server);
        }
        match outcome {
            Err(_elapsed) => Err(trouble(Failure::Timeout { server: server.to_owned() }, true)),
            Ok(Err(error)) => Err(network_trouble(server, &error)),
            Ok(Ok(exchanged)) => Ok(exchanged),
        }
    }

    /// Sends `request`, and waits at most `timeout` for the upgrade of its connection. Judges other answers.
    async fn upgrade(&self, server: &str, request: &Request, timeout: Duration) -> Verdict {
        let open = async {
            let builder =
                self.request(&self.connections.unshared, server, request).header("connection", "upgrade");
            let builder =
                builder.header("upgrade", STREAM_PROTOCOL).header("content-type", "application/json");
            let response = builder.body(request.body.clone().unwrap_or_default()).send().await?;
            let (status, headers) = (response.status().as_u16(), response.headers().clone());
            if status == 101 {
                let connection = Some(response.upgrade().await?);
                return Ok(Verdict::Answered {
                    status,
                    body: Bytes::new(),
                    told: told_by(&headers),
                    connection,
                });
            }
            Ok::<_, ExchangeError>(judge(server, status, &headers, read_body(response).await?))
        };
        match tokio::time::timeout(timeout, open).await {
            Err(_elapsed) => Verdict::Again(trouble(Failure::Timeout { server: server.to_owned() }, false)),
            Ok(Err(error)) => Verdict::Again(network_trouble(server, &error)),
            Ok(Ok(verdict)) => verdict,
        }
    }

    /// Sends a read and waits at most `timeout` for the head of a stream of `wanted_type`. Judges any other
    /// answer.
    pub(super) async fn open_stream(
        &self,
        server: &str,
        request: &Request,
        wanted_type: &str,
        timeout: Duration,
    ) -> Result<Streaming, Verdict> {
        let open = async {
            let response = self.request(&self.connections.unshared, server, request).send().await?;
            let (status, headers) = (response.status().as_u16(), response.headers().clone());
            let media_type = headers.get("content-type").map_or(&[][..], |value| value.as_bytes());
            if status == 200 && media_type.starts_with(wanted_type.as_bytes()) {
                return Ok(Ok(Streaming(response)));
            }
            Ok::<_, ExchangeError>(Err(judge(server, status, &headers, read_body(response).await?)))
        };
        match tokio::time::timeout(timeout, open).await {
            Err(_elapsed) => {
                Err(Verdict::Again(trouble(Failure::Timeout { server: server.to_owned() }, false)))
            }
            Ok(Err(error)) => Err(Verdict::Again(network_trouble(server, &error))),
            Ok(Ok(opened)) => opened,
        }
    }
}

/// The body of an answer that is read as it arrives.
#[derive(Debug)]
pub(super) struct Streaming(reqwest::Response);

impl Streaming {
    #[cfg(fuzzing)]
    pub(super) fn of(body: &[u8]) -> Self {
        Self(::http::Response::new(body.to_vec()).into())
    }

    /// Waits at most `timeout` for more bytes. The end of the body is a failure too.
    pub(super) async fn next_chunk(&mut self, server: &str, timeout: Duration) -> Result<Bytes, Failure> {
        let ended = || Failure::Broken {
            server: server.to_owned(),
            problem: "the server ended the stream".to_owned(),
        };
        self.next_or_end(server, timeout).await?.ok_or_else(ended)
    }

    /// Like `next_chunk`, but returns `None` at the end of the body.
    pub(super) async fn next_or_end(
        &mut self,
        server: &str,
        timeout: Duration,
    ) -> Result<Option<Bytes>, Failure> {
        let chunk = tokio::time::timeout(timeout, self.0.chunk())
            .await
            .map_err(|_| Failure::Timeout { server: server.to_owned() })?;
        chunk.map_err(|error| Failure::Broken { server: server.to_owned(), problem: innermost(&error) })
    }
}

#[derive(Debug, thiserror::Error)]
enum ExchangeError {
    #[error(transparent)]
    Network(#[from] reqwest::Error),
    #[error("the answer has more than {ANSWER_BYTES_MAX} bytes")]
    TooLarge,
}

async fn read_body(mut response: reqwest::Response) -> Result<Bytes, ExchangeError> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > ANSWER_BYTES_MAX {
            return Err(ExchangeError::TooLarge);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

fn method_of(method: Method) -> reqwest::Method {
    match method {
        Method::Get => reqwest::Method::GET,
        Method::Post => reqwest::Method::POST,
        Method::Put => reqwest::Method::PUT,
        Method::Patch => reqwest::Method::PATCH,
        Method::Delete => reqwest::Method::DELETE,
    }
}

fn trouble(failure: Failure, may_be_done: bool) -> Trouble {
    Trouble { failure, retry_after: None, may_be_done, server_failed: true }
}

/// An error of the network. Only a connection that was never made rules out that the request was carried out.
fn network_trouble(server: &str, error: &ExchangeError) -> Trouble {
    let (server, problem) = (server.to_owned(), innermost(error));
    match error {
        ExchangeError::Network(error) if error.is_connect() => {
            trouble(Failure::Connect { server, problem }, false)
        }
        ExchangeError::Network(error) if error.is_timeout() => trouble(Failure::Timeout { server }, true),
        _ => trouble(Failure::Broken { server, problem }, true),
    }
}

/// The message at the end of the chain: the one that names the cause rather than the layer.
fn innermost(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

fn judge(server: &str, status: u16, headers: &HeaderMap, body: Bytes) -> Verdict {
    let told = told_by(headers);
    match status {
        200..=299 => Verdict::Answered { status, body, told, connection: None },
        307 | 308 => redirected(server, headers),
        _ => match serde_json::from_slice::<Problem>(&body) {
            Ok(problem) => named_problem(server, status, headers, problem),
            Err(_) => foreign_answer(server, status, headers, &body),
        },
    }
}

fn named_problem(server: &str, status: u16, headers: &HeaderMap, problem: Problem) -> Verdict {
    let problem = Box::new(problem);
    // A retryable conflict (too few slots, a membership change under way) is the caller's to repeat: a retry
    // with the same key might only replay the stored refusal.
    if !problem.retryable || !matches!(status, 408 | 429 | 500..) {
        return Verdict::Refused { problem, told: told_by(headers) };
    }
    let retry_after = problem.retry_after_ms.map(Duration::from_millis).or_else(|| retry_after_of(headers));
    Verdict::Again(Trouble {
        retry_after,
        // These statuses mean that the request was not executed. After any other, it may have been.
        may_be_done: !matches!(status, 408 | 429 | 503),
        server_failed: false,
        failure: Failure::Problem { server: server.to_owned(), problem },
    })
}

/// An answer without a problem document: something between the client and the cluster gave it.
fn foreign_answer(server: &str, status: u16, headers: &HeaderMap, body: &[u8]) -> Verdict {
    let text: String = String::from_utf8_lossy(body).chars().take(200).collect();
    let failure = Failure::Foreign { server: server.to_owned(), status, problem: text };
    if matches!(status, 408 | 429 | 500..) {
        let retry_after = retry_after_of(headers);
        return Verdict::Again(Trouble {
            failure,
            retry_after,
            may_be_done: status != 429,
            server_failed: true,
        });
    }
    Verdict::Unreadable(failure)
}

fn redirected(server: &str, headers: &HeaderMap) -> Verdict {
    let location = headers.get("location").and_then(|value| value.to_str().ok()).unwrap_or_default();
    // Another scheme could take the token out of TLS.
    let scheme = if server.starts_with("https://") { "https://" } else { "http://" };
    let authority =
        location.strip_prefix(scheme).map(|rest| rest.split(['/', '?', '#']).next().unwrap_or(rest));
    match authority.map(|authority| super::options::normalized_address(&format!("{scheme}{authority}"))) {
        Some(Ok(address)) => Verdict::Elsewhere { address },
        _ => Verdict::Unreadable(Failure::Redirection {
            server: server.to_owned(),
            location: location.to_owned(),
        }),
    }
}

fn told_by(received: &HeaderMap) -> Told {
    let number = |name: &'static str| {
        received.get(HeaderName::from_static(name)).and_then(|value| value.to_str().ok()?.parse().ok())
    };
    Told { revision: number(headers::REVISION), leader: number(headers::LEADER), node: number(headers::NODE) }
}

/// `Retry-After` in seconds; the form with a date is not used by the API.
fn retry_after_of(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get("retry-after")?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}
