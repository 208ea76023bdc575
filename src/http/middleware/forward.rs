//! Reverse proxy to the leader.
//!
//! A request travels one hop, unchanged and with the same idempotency key. A failure says whether the request
//! may have reached the leader. `dispatch.rs` decides about retries.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::{Method, Request, Response, Uri, request};
use bytes::Bytes;
use http_body_util::Full;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::sync::watch;

use crate::api::headers::{FORWARDED_BY, FORWARDED_IN};
use crate::domain::ClusterId;
use crate::http::options::HttpOptions;
use crate::leader::{LeaderAddress, Leadership};

/// In answers between replicas: nothing was decided because the asked node does not lead. Never reaches a client.
pub(crate) const UNDECIDED: HeaderName = HeaderName::from_static("slotkeeper-undecided");

/// How long a leader that has been replaced may still answer what was sent to it.
const REPLACED_LEADER_GRACE: Duration = Duration::from_millis(250);

/// What is answered by the leader that it replaces.
const HAND_OVER: &str = "/v1/cluster/transfer-leadership";

/// Headers that belong to one connection and are not sent on.
const HOP_HEADERS: [HeaderName; 7] = [
    header::CONNECTION,
    header::HOST,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::CONTENT_LENGTH,
];

/// What came of sending a request on.
pub(crate) enum Forwarded {
    /// The other node answered.
    Answered(Response<Body>),
    /// The other node answered that it does not lead and decided nothing.
    Undecided,
    /// The request did not leave this node.
    NotSent(String),
    /// The request may have reached the other node, and no answer came.
    Lost(String),
}

/// What is sent on.
pub(crate) struct Outgoing<'a> {
    pub(crate) head: &'a request::Parts,
    pub(crate) body: Bytes,
    /// This node.
    pub(crate) node_id: u64,
    /// Its cluster.
    pub(crate) cluster_id: Option<ClusterId>,
    /// How long the answer may take.
    pub(crate) timeout: Duration,
}

/// A pool of connections to the other replicas.
#[derive(Debug, Clone)]
pub struct Forwarder {
    client: Client<HttpConnector, Full<Bytes>>,
}

impl Forwarder {
    /// A pool without connections.
    pub(crate) fn new(options: &HttpOptions) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(options.connect_timeout));
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            // Below the idle timeout of the other side, so that a pooled connection is rarely a closed one.
            .pool_idle_timeout(options.idle_timeout / 2)
            .build(connector);
        Self { client }
    }

    /// Sends the request to `leader` and waits for the head of its answer. Gives up early if `leadership` shows that
    /// another node leads, unless that is what was asked for.
    pub(crate) async fn send(
        &self,
        leader: &LeaderAddress,
        outgoing: Outgoing<'_>,
        leadership: &mut watch::Receiver<Leadership>,
    ) -> Forwarded {
        let request = match rebuilt(leader, &outgoing) {
            Ok(request) => request,
            Err(error) => return Forwarded::NotSent(error.to_string()),
        };
        let hands_over = outgoing.head.uri.path() == HAND_OVER;
        tokio::select! {
            answer = self.client.request(request) => match answer {
                Ok(response) if response.headers().contains_key(&UNDECIDED) => Forwarded::Undecided,
                Ok(response) => Forwarded::Answered(passed_back(&outgoing.head.method, response)),
                Err(error) if error.is_connect() => Forwarded::NotSent(error.to_string()),
                Err(error) => Forwarded::Lost(error.to_string()),
            },
            () = replaced(leader.node_id, leadership), if !hands_over => Forwarded::Lost("the leader was replaced".to_owned()),
            () = tokio::time::sleep(outgoing.timeout) => Forwarded::Lost("no answer came in time".to_owned()),
        }
    }
}

/// The request as it goes to `leader`.
fn rebuilt(
    leader: &LeaderAddress,
    outgoing: &Outgoing<'_>,
) -> Result<Request<Full<Bytes>>, axum::http::Error> {
    let path = outgoing.head.uri.path_and_query().map_or("/", |path| path.as_str());
    let uri: Uri = format!("http://{}{path}", leader.api_addr).parse()?;
    let mut request = Request::builder()
        .method(outgoing.head.method.clone())
        .uri(uri)
        .body(Full::new(outgoing.body.clone()))?;
    let headers = request.headers_mut();
    copy_headers(&outgoing.head.headers, headers);
    // It was held against the host that the client asked, which is not the leader's.
    headers.remove(header::ORIGIN);
    headers.insert(FORWARDED_BY, HeaderValue::from(outgoing.node_id));
    if let Some(cluster_id) = outgoing.cluster_id {
        headers.insert(FORWARDED_IN, HeaderValue::try_from(cluster_id.to_string())?);
    }
    Ok(request)
}

fn passed_back(method: &Method, response: Response<hyper::body::Incoming>) -> Response<Body> {
    let (head, body) = response.into_parts();
    let mut passed = Response::new(Body::new(body));
    *passed.status_mut() = head.status;
    copy_headers(&head.headers, passed.headers_mut());
    // Without a body nothing else says how long it would be.
    if let Some(length) = head.headers.get(header::CONTENT_LENGTH).filter(|_| method == Method::HEAD) {
        passed.headers_mut().insert(header::CONTENT_LENGTH, length.clone());
    }
    passed
}

fn copy_headers(from: &HeaderMap, to: &mut HeaderMap) {
    for (name, value) in from {
        let is_kept =
            !HOP_HEADERS.contains(name) && name.as_str() != "keep-alive" && name.as_str() != "expect";
        if is_kept {
            to.append(name.clone(), value.clone());
        }
    }
}

/// Resolves some time after another node than `leader` leads.
async fn replaced(leader: u64, leadership: &mut watch::Receiver<Leadership>) {
    let is_other =
        |leadership: &Leadership| leadership.leader.as_ref().is_some_and(|other| other.node_id != leader);
    if leadership.wait_for(is_other).await.is_err() {
        // Nobody tells any more who leads; the other branches decide.
        std::future::pending::<()>().await;
    }
    tokio::time::sleep(REPLACED_LEADER_GRACE).await;
}
