//! HTTP transport: one attempt of a request against one server.
//!
//! Each attempt ends in one `AttemptOutcome`, which says whether the request may have been executed. `call`
//! decides about retries. Only this file, `transfer` and `connections` use the HTTP library.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
pub(crate) use reqwest::Upgraded;
use reqwest::header::HeaderMap;
use slotkeeper_api::workload::streams::STREAM_PROTOCOL;
use slotkeeper_api::{Problem, ProblemCode, headers};
use slotkeeper_base::dns::SystemResolver;
use slotkeeper_base::tls::http_client_config;

use super::connections::{Connections, Settings};
use super::metadata::ResponseMetadata;
use super::names::ServerNames;
use super::pipelined::PipelinedRequest;
use super::pipelining::{Call, Pipelines};
use super::request::{Method, Request};
use crate::access::credentials::Credentials;
use crate::error::Failure;

/// The largest response that the client reads. A larger one fails the attempt.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 << 20;

/// An unparsed response.
#[derive(Debug)]
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The result of one attempt.
#[derive(Debug)]
pub(crate) enum AttemptOutcome {
    /// The answer, and after an upgrade the connection.
    Answered { status: u16, body: Bytes, metadata: ResponseMetadata, connection: Option<Upgraded> },
    /// A refusal that a retry would not change.
    Refused { problem: Box<Problem>, metadata: ResponseMetadata },
    /// A retryable failure.
    Retry(RetryableFailure),
    /// A redirect to this address.
    Redirect { address: String },
    /// A response that does not come from the API.
    Unreadable(Failure),
}

/// A failure after which a retry may succeed.
#[derive(Debug)]
pub(crate) struct RetryableFailure {
    pub(crate) failure: Failure,
    /// How long the server asks to wait.
    pub(crate) retry_after: Option<Duration>,
    /// Whether the request may have been carried out.
    pub(crate) may_have_executed: bool,
    /// Whether the server or the network failed, so that another server can be tried at once.
    pub(crate) server_failed: bool,
}

impl RetryableFailure {
    /// A failure of the server or the network, after which the request is known to have had no effect.
    pub(crate) fn not_executed(failure: Failure) -> Self {
        Self { failure, retry_after: None, may_have_executed: false, server_failed: true }
    }

    /// A failure of the server or the network that leaves the request's outcome unknown.
    pub(crate) fn maybe_executed(failure: Failure) -> Self {
        Self { may_have_executed: true, ..Self::not_executed(failure) }
    }
}

/// The connections to all servers.
#[derive(Debug, Clone)]
pub(crate) struct Transport {
    pub(crate) connections: Arc<Connections>,
    pipelines: Arc<Pipelines>,
    pub(crate) credentials: Credentials,
}

impl Transport {
    pub(crate) fn new(connect_timeout: Duration, credentials: Credentials, servers: &[String]) -> Self {
        let uses_tls = servers.iter().any(|address| address.starts_with("https://"));
        // Reading the system's CAs takes time, so only a client that needs them does it.
        let tls = if uses_tls {
            credentials.tls_config()
        } else {
            http_client_config(Vec::new()).expect("there is no certificate to refuse")
        };

        let names = Arc::new(ServerNames::new(Arc::new(SystemResolver), servers));
        let connections = Arc::new(Connections::new(Settings { names, tls, connect_timeout }));
        Self { connections, pipelines: Arc::default(), credentials }
    }

    pub(crate) fn request(
        &self,
        http: &reqwest::Client,
        server: &str,
        request: &Request,
    ) -> reqwest::RequestBuilder {
        let builder = http.request(http_method(request.method), format!("{server}{}", request.target));
        match self.credentials.token() {
            Some(token) => builder.bearer_auth(token.expose()),
            None => builder,
        }
    }

    /// Sends `request` to `server`, waits at most `timeout` for the whole response, and classifies it.
    pub(crate) async fn attempt(
        &self,
        server: &str,
        request: &Request,
        key: Option<&str>,
        timeout: Duration,
    ) -> AttemptOutcome {
        // The HTTP library refuses a key that is no valid header.
        let has_plain_key = key.is_some_and(|key| key.bytes().all(|byte| byte.is_ascii_graphic()));
        if !(request.may_pipeline && has_plain_key) {
            // Boxed, so that pipelined calls need no memory for this future.
            return Box::pin(self.attempt_alone(server, request, key, timeout)).await;
        }

        let outcome = self.attempt_pipelined(server, request, key, timeout).await;
        if let AttemptOutcome::Refused { problem, .. } = &outcome
            && problem.code == ProblemCode::InsufficientResources
        {
            self.pipelines.pause(server);
        }
        outcome
    }

    /// If the pipeline is late or breaks, sends the request again on another connection, under the same key.
    async fn attempt_pipelined(
        &self,
        server: &str,
        request: &Request,
        key: Option<&str>,
        timeout: Duration,
    ) -> AttemptOutcome {
        let began = tokio::time::Instant::now();
        let method = http_method(request.method);
        let body = request.body.as_deref().unwrap_or_default();
        let pipelined = PipelinedRequest { method: method.as_str(), target: &request.target, key, body };
        let call = Call { server, request: pipelined, timeout };

        let answer = self.pipelines.send(&call, || self.credentials.token(), &self.connections).await;
        let was_sent = answer.is_some();
        if let Some(Ok((head, body))) = answer {
            if (200..300).contains(&head.status) {
                return AttemptOutcome::Answered {
                    status: head.status,
                    body: body.into(),
                    metadata: head.metadata,
                    connection: None,
                };
            }
            if let (400.., Ok(problem)) = (head.status, serde_json::from_slice(&body)) {
                return classify_problem(server, head.status, head.metadata, None, problem);
            }
        }

        // The pipelined request may have been executed, so no later failure proves that it was not.
        let remaining = timeout.saturating_sub(began.elapsed());
        match Box::pin(self.attempt_alone(server, request, key, remaining)).await {
            AttemptOutcome::Retry(failure) if was_sent => {
                AttemptOutcome::Retry(RetryableFailure { may_have_executed: true, ..failure })
            }
            AttemptOutcome::Unreadable(failure) if was_sent => {
                AttemptOutcome::Retry(RetryableFailure::maybe_executed(failure))
            }
            // The next attempt follows the redirect, and the caller knows by then that the outcome is open.
            AttemptOutcome::Redirect { address } if was_sent => {
                let failure = Failure::Redirection { server: server.to_owned(), location: address };
                AttemptOutcome::Retry(RetryableFailure::maybe_executed(failure))
            }
            outcome => outcome,
        }
    }

    async fn attempt_alone(
        &self,
        server: &str,
        request: &Request,
        key: Option<&str>,
        timeout: Duration,
    ) -> AttemptOutcome {
        if request.upgrades {
            // Boxed, so that other calls need no memory for this future.
            return Box::pin(self.upgrade(server, request, timeout)).await;
        }

        match self.exchange(server, request, key, timeout).await {
            Ok(RawResponse { status, headers, body }) => classify_response(server, status, &headers, body),
            Err(retryable) => AttemptOutcome::Retry(retryable),
        }
    }

    /// Sends `request` to `server` and waits at most `timeout` for the whole answer, whatever it is.
    pub(crate) async fn exchange(
        &self,
        server: &str,
        request: &Request,
        key: Option<&str>,
        timeout: Duration,
    ) -> Result<RawResponse, RetryableFailure> {
        if let Some(number) = request.transfer {
            // Boxed, so that other calls need no memory for this future.
            return Box::pin(self.transfer(server, request, number, timeout)).await;
        }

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
            let status = response.status().as_u16();
            let headers = response.headers().clone();
            let body = read_body(response).await?;
            Ok::<_, ExchangeError>(RawResponse { status, headers, body })
        };

        let outcome = tokio::time::timeout(timeout.saturating_sub(began.elapsed()), exchange).await;
        if !matches!(outcome, Ok(Ok(_))) {
            place.note_failure(server);
        }
        match outcome {
            Err(_elapsed) => {
                Err(RetryableFailure::maybe_executed(Failure::Timeout { server: server.to_owned() }))
            }
            Ok(Err(error)) => Err(network_failure(server, &error)),
            Ok(Ok(exchanged)) => Ok(exchanged),
        }
    }

    /// Sends `request`, and waits at most `timeout` for the connection's upgrade. Classifies any other
    /// response.
    async fn upgrade(&self, server: &str, request: &Request, timeout: Duration) -> AttemptOutcome {
        let open = async {
            let builder = self
                .request(&self.connections.unshared, server, request)
                .header("connection", "upgrade")
                .header("upgrade", STREAM_PROTOCOL)
                .header("content-type", "application/json");
            let response = builder.body(request.body.clone().unwrap_or_default()).send().await?;
            let status = response.status().as_u16();
            let headers = response.headers().clone();

            if status == 101 {
                let connection = Some(response.upgrade().await?);
                return Ok(AttemptOutcome::Answered {
                    status,
                    body: Bytes::new(),
                    metadata: read_metadata(&headers),
                    connection,
                });
            }
            Ok::<_, ExchangeError>(classify_response(server, status, &headers, read_body(response).await?))
        };

        match tokio::time::timeout(timeout, open).await {
            Err(_elapsed) => {
                let failure = Failure::Timeout { server: server.to_owned() };
                AttemptOutcome::Retry(RetryableFailure::not_executed(failure))
            }
            Ok(Err(error)) => AttemptOutcome::Retry(network_failure(server, &error)),
            Ok(Ok(outcome)) => outcome,
        }
    }

    /// Sends a read, and waits at most `timeout` for the head of a stream of `wanted_type`. Classifies any
    /// other response.
    #[expect(clippy::result_large_err, reason = "a stream is opened once for many reads")]
    pub(crate) async fn open_stream(
        &self,
        server: &str,
        request: &Request,
        wanted_type: &str,
        timeout: Duration,
    ) -> Result<Streaming, AttemptOutcome> {
        let open = async {
            let response = self.request(&self.connections.unshared, server, request).send().await?;
            let status = response.status().as_u16();
            let headers = response.headers().clone();

            let media_type = headers.get("content-type").map_or(&[][..], |value| value.as_bytes());
            if status == 200 && media_type.starts_with(wanted_type.as_bytes()) {
                return Ok(Ok(Streaming(response)));
            }
            let body = read_body(response).await?;
            Ok::<_, ExchangeError>(Err(classify_response(server, status, &headers, body)))
        };

        match tokio::time::timeout(timeout, open).await {
            Err(_elapsed) => {
                let failure = Failure::Timeout { server: server.to_owned() };
                Err(AttemptOutcome::Retry(RetryableFailure::not_executed(failure)))
            }
            Ok(Err(error)) => Err(AttemptOutcome::Retry(network_failure(server, &error))),
            Ok(Ok(opened)) => opened,
        }
    }
}

/// The body of an answer that is read as it arrives.
#[derive(Debug)]
pub(crate) struct Streaming(reqwest::Response);

impl Streaming {
    #[cfg(fuzzing)]
    pub(crate) fn from_body(body: &[u8]) -> Self {
        Self(::http::Response::new(body.to_vec()).into())
    }

    /// Waits at most `timeout` for more bytes. The end of the body is a failure too.
    pub(crate) async fn next_chunk(&mut self, server: &str, timeout: Duration) -> Result<Bytes, Failure> {
        let ended = || Failure::Broken {
            server: server.to_owned(),
            problem: "the server ended the stream".to_owned(),
        };
        self.next_or_end(server, timeout).await?.ok_or_else(ended)
    }

    /// Like `next_chunk`, but returns `None` at the end of the body.
    pub(crate) async fn next_or_end(
        &mut self,
        server: &str,
        timeout: Duration,
    ) -> Result<Option<Bytes>, Failure> {
        let chunk = tokio::time::timeout(timeout, self.0.chunk())
            .await
            .map_err(|_| Failure::Timeout { server: server.to_owned() })?;
        chunk.map_err(|error| Failure::Broken { server: server.to_owned(), problem: root_cause(&error) })
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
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

fn http_method(method: Method) -> reqwest::Method {
    match method {
        Method::Get => reqwest::Method::GET,
        Method::Post => reqwest::Method::POST,
        Method::Put => reqwest::Method::PUT,
        Method::Patch => reqwest::Method::PATCH,
        Method::Delete => reqwest::Method::DELETE,
    }
}

/// Classifies a network error. Only a failure to connect proves that the request was not executed.
pub(crate) fn network_failure(server: &str, error: &ExchangeError) -> RetryableFailure {
    let server = server.to_owned();
    let problem = root_cause(error);
    match error {
        ExchangeError::Network(error) if error.is_connect() => {
            RetryableFailure::not_executed(Failure::Connect { server, problem: explained(problem) })
        }
        ExchangeError::Network(error) if error.is_timeout() => {
            RetryableFailure::maybe_executed(Failure::Timeout { server })
        }
        _ => RetryableFailure::maybe_executed(Failure::Broken { server, problem }),
    }
}

/// Adds the likely cause to the words of the TLS library. It is part of the error, so that logs have it too.
fn explained(problem: String) -> String {
    if problem.contains("UnknownIssuer") {
        format!(
            "{problem}; this client does not know the server's CA, so name it with `--tls-ca` or SLOTKEEPER_TLS_CA"
        )
    } else if problem.contains("corrupt message") {
        format!(
            "{problem}; the server seems to have no TLS, so write `http://` if a token may travel in plain text"
        )
    } else {
        problem
    }
}

/// The message of the innermost error, which names the cause rather than the layer.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

fn classify_response(server: &str, status: u16, headers: &HeaderMap, body: Bytes) -> AttemptOutcome {
    let metadata = read_metadata(headers);
    match status {
        200..=299 => AttemptOutcome::Answered { status, body, metadata, connection: None },
        307 | 308 => classify_redirect(server, headers),
        _ => match serde_json::from_slice::<Problem>(&body) {
            Ok(problem) => classify_problem(server, status, metadata, read_retry_after(headers), problem),
            Err(_) => classify_foreign_response(server, status, headers, &body),
        },
    }
}

fn classify_problem(
    server: &str,
    status: u16,
    metadata: ResponseMetadata,
    retry_after: Option<Duration>,
    problem: Problem,
) -> AttemptOutcome {
    let problem = Box::new(problem);
    // A retryable conflict (too few slots, a membership change under way) is the caller's to repeat: a retry
    // with the same key might only replay the stored refusal.
    if !problem.retryable || !matches!(status, 408 | 429 | 500..) {
        return AttemptOutcome::Refused { problem, metadata };
    }

    let retry_after = problem.retry_after_ms.map(Duration::from_millis).or(retry_after);
    AttemptOutcome::Retry(RetryableFailure {
        retry_after,
        // These statuses mean that the request was not executed. After any other, it may have been.
        may_have_executed: !matches!(status, 408 | 429 | 503),
        server_failed: false,
        failure: Failure::Problem { server: server.to_owned(), problem },
    })
}

/// Classifies an error response without a problem document, such as that of a proxy.
fn classify_foreign_response(server: &str, status: u16, headers: &HeaderMap, body: &[u8]) -> AttemptOutcome {
    let text: String = String::from_utf8_lossy(body).chars().take(200).collect();
    let failure = Failure::Foreign { server: server.to_owned(), status, problem: text };
    if matches!(status, 408 | 429 | 500..) {
        let retry_after = read_retry_after(headers);
        return AttemptOutcome::Retry(RetryableFailure {
            failure,
            retry_after,
            may_have_executed: status != 429,
            server_failed: true,
        });
    }
    AttemptOutcome::Unreadable(failure)
}

fn classify_redirect(server: &str, headers: &HeaderMap) -> AttemptOutcome {
    let location = headers.get("location").and_then(|value| value.to_str().ok()).unwrap_or_default();
    // Another scheme could take the token out of TLS.
    let scheme = if server.starts_with("https://") { "https://" } else { "http://" };
    let authority =
        location.strip_prefix(scheme).map(|rest| rest.split(['/', '?', '#']).next().unwrap_or(rest));

    match authority.map(|authority| crate::options::normalized_address(&format!("{scheme}{authority}"))) {
        Some(Ok(address)) => AttemptOutcome::Redirect { address },
        _ => AttemptOutcome::Unreadable(Failure::Redirection {
            server: server.to_owned(),
            location: location.to_owned(),
        }),
    }
}

pub(crate) fn read_metadata(received: &HeaderMap) -> ResponseMetadata {
    ResponseMetadata::read(|name| received.get(name)?.to_str().ok())
}

/// `Retry-After` in seconds; the form with a date is not used by the API.
fn read_retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get("retry-after")?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}
