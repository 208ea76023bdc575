//! Reverse proxy to the leader.
//!
//! A request travels one hop, unchanged and with the same idempotency key. A failure says whether the request
//! may have reached the leader. `dispatch.rs` decides about retries.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, vec};

use axum::body::Body;
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::{Method, Request, Response, Uri, request};
use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use slotkeeper_api::headers::{FORWARDED_BY, FORWARDED_IN};
use slotkeeper_base::tls::ServerTls;
use slotkeeper_leader::{LeaderAddress, Leadership};
use slotkeeper_raft::{NameCache, Resolver};
use slotkeeper_state::ClusterId;
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::options::HttpOptions;
use crate::relay::streams::Upgrade;

/// Marks a response between replicas: the node does not lead, so the request had no effect. Clients never see
/// this header.
pub(crate) const UNDECIDED: HeaderName = HeaderName::from_static("slotkeeper-undecided");

/// How long this node still waits for the response of a leader that has been replaced.
const REPLACED_LEADER_GRACE: Duration = Duration::from_millis(250);

/// The route that the old leader answers after it is replaced.
pub(super) const TRANSFER_LEADERSHIP_PATH: &str = "/v1/cluster/transfer-leadership";

/// Hop-by-hop headers, which are not forwarded.
const HOP_HEADERS: [HeaderName; 10] = [
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::EXPECT,
    header::CONNECTION,
    header::HOST,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::CONTENT_LENGTH,
];

/// The outcome of forwarding a request.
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

/// A request to forward.
pub(crate) struct Outgoing<'a> {
    pub(crate) head: &'a request::Parts,
    pub(crate) body: Bytes,
    /// The id of the forwarding node.
    pub(crate) node_id: u64,
    /// The cluster of the forwarding node.
    pub(crate) cluster_id: Option<ClusterId>,
    /// How long the answer may take.
    pub(crate) timeout: Duration,
}

/// Resolves the leader's name from a cache, so that forwarding survives slow or failing DNS.
#[derive(Debug, Clone)]
struct CachedDns(NameCache);

impl tower::Service<Name> for CachedDns {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let names = self.0.clone();
        // The pool keeps a connection under the name, so a current address is worth a short wait.
        Box::pin(async move { names.current(name.as_str()).await.map(Vec::into_iter) })
    }
}

/// Connects with the certificates that the server has at that moment.
#[derive(Debug, Clone)]
struct Connector {
    plain: HttpConnector<CachedDns>,
    tls: Option<Arc<ServerTls>>,
}

impl tower::Service<Uri> for Connector {
    type Response = MaybeHttpsStream<TokioIo<TcpStream>>;
    type Error = tower::BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        match &self.tls {
            Some(tls) => HttpsConnector::from((self.plain.clone(), tls.client_config())).call(uri),
            None => Box::pin(self.plain.call(uri).map_ok(MaybeHttpsStream::Http).err_into()),
        }
    }
}

/// A pool of connections to the other replicas.
#[derive(Debug, Clone)]
pub struct Forwarder {
    client: Client<Connector, Full<Bytes>>,
    connector: Connector,
}

impl Forwarder {
    /// A pool without connections.
    pub(crate) fn new(options: &HttpOptions, resolver: Arc<dyn Resolver>) -> Self {
        let mut plain = HttpConnector::new_with_resolver(CachedDns(NameCache::new(resolver)));
        plain.set_nodelay(true);
        plain.enforce_http(false);
        plain.set_connect_timeout(Some(options.connect_timeout));
        Self::with_connector(options, Connector { plain, tls: None })
    }

    /// Enables TLS, if the server connects with it.
    pub(crate) fn with_tls(self, options: &HttpOptions, tls: Option<Arc<ServerTls>>) -> Self {
        Self::with_connector(
            options,
            Connector { tls: tls.filter(|tls| tls.connects_securely()), ..self.connector },
        )
    }

    fn with_connector(options: &HttpOptions, connector: Connector) -> Self {
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            // Below the idle timeout of the other side, so that a pooled connection is rarely a closed one.
            .pool_idle_timeout(options.idle_timeout / 2)
            .build(connector.clone());
        Self { client, connector }
    }

    /// The scheme under which this server reaches the others.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.connector.tls.is_some() { "https" } else { "http" }
    }

    /// Sends the request to `leader` and waits for the response's head. Gives up early if another node
    /// becomes the leader, unless the request is a leadership transfer.
    pub(crate) async fn send(
        &self,
        leader: &LeaderAddress,
        outgoing: Outgoing<'_>,
        leadership: &mut watch::Receiver<Leadership>,
    ) -> Forwarded {
        let request = match upstream_request(self.scheme(), leader, &outgoing) {
            Ok(request) => request,
            Err(error) => return Forwarded::NotSent(error.to_string()),
        };

        let is_transfer = outgoing.head.uri.path() == TRANSFER_LEADERSHIP_PATH;
        tokio::select! {
            answer = self.client.request(request) => match answer {
                Ok(response) if response.headers().contains_key(&UNDECIDED) => Forwarded::Undecided,
                Ok(response) => Forwarded::Answered(downstream_response(&outgoing, response)),
                Err(error) if error.is_connect() => Forwarded::NotSent(error.to_string()),
                Err(error) => Forwarded::Lost(error.to_string()),
            },
            () = wait_until_replaced(leader.node_id, leadership), if !is_transfer => {
                Forwarded::Lost("the leader was replaced".to_owned())
            }
            () = tokio::time::sleep(outgoing.timeout) => Forwarded::Lost("no answer came in time".to_owned()),
        }
    }
}

/// Builds the request for `leader`.
fn upstream_request(
    scheme: &str,
    leader: &LeaderAddress,
    outgoing: &Outgoing<'_>,
) -> Result<Request<Full<Bytes>>, axum::http::Error> {
    let path = outgoing.head.uri.path_and_query().map_or("/", |path| path.as_str());
    let uri: Uri = format!("{scheme}://{}{path}", leader.api_addr).parse()?;
    let mut request = Request::builder()
        .method(outgoing.head.method.clone())
        .uri(uri)
        .body(Full::new(outgoing.body.clone()))?;

    let headers = request.headers_mut();
    copy_headers(&outgoing.head.headers, headers);
    // This node has checked `Origin` against its own host; it would not match the leader's.
    headers.remove(header::ORIGIN);
    if Upgrade::requested_by(outgoing.head).is_some() {
        Upgrade::add_headers(headers);
    }

    headers.insert(FORWARDED_BY, HeaderValue::from(outgoing.node_id));
    if let Some(cluster_id) = outgoing.cluster_id {
        headers.insert(FORWARDED_IN, HeaderValue::try_from(cluster_id.to_string())?);
    }
    Ok(request)
}

/// Builds the response for the client from the leader's response.
fn downstream_response(outgoing: &Outgoing<'_>, response: Response<hyper::body::Incoming>) -> Response<Body> {
    let (head, body) = response.into_parts();
    let mut downstream = Response::new(Body::new(body));
    *downstream.status_mut() = head.status;
    copy_headers(&head.headers, downstream.headers_mut());
    downstream.headers_mut().insert(FORWARDED_BY, HeaderValue::from(outgoing.node_id));
    // The extensions carry the upgraded connection of a stream.
    *downstream.extensions_mut() = head.extensions;

    // A response without a body has its length only in this header.
    if let Some(length) = head.headers.get(header::CONTENT_LENGTH)
        && outgoing.head.method == Method::HEAD
    {
        downstream.headers_mut().insert(header::CONTENT_LENGTH, length.clone());
    }
    downstream
}

/// Copies all but the hop-by-hop headers, which include those that `Connection` names (RFC 9110, section
/// 7.6.1).
fn copy_headers(from: &HeaderMap, to: &mut HeaderMap) {
    let options =
        from.get_all(header::CONNECTION).iter().flat_map(|list| list.as_bytes().split(|byte| *byte == b','));
    let named: Vec<&[u8]> = options.map(<[u8]>::trim_ascii).collect();

    for (name, value) in from {
        let is_named = named.iter().any(|option| option.eq_ignore_ascii_case(name.as_ref()));
        if !is_named && !HOP_HEADERS.contains(name) {
            to.append(name.clone(), value.clone());
        }
    }
}

/// Resolves `REPLACED_LEADER_GRACE` after another node has replaced `leader`.
async fn wait_until_replaced(leader: u64, leadership: &mut watch::Receiver<Leadership>) {
    let has_other_leader =
        |leadership: &Leadership| leadership.leader.as_ref().is_some_and(|other| other.node_id != leader);
    if leadership.wait_for(has_other_leader).await.is_err() {
        // The leadership channel is closed, so leave the outcome to the caller's other branches.
        std::future::pending::<()>().await;
    }

    tokio::time::sleep(REPLACED_LEADER_GRACE).await;
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers the first lookup with the loopback address and fails all later ones.
    #[derive(Debug, Default)]
    struct AnswersOnce(AtomicBool);

    #[async_trait::async_trait]
    impl Resolver for AnswersOnce {
        async fn lookup(&self, _host: &str) -> io::Result<Vec<SocketAddr>> {
            if self.0.swap(true, Ordering::SeqCst) {
                return Err(io::Error::other("SERVFAIL"));
            }
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], 0))])
        }
    }

    #[tokio::test]
    async fn new_connections_reach_the_leader_while_dns_fails() {
        let leader = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://leader.test:{}/", leader.local_addr().unwrap().port());
        tokio::spawn(async move {
            for _ in 0..2 {
                let mut lines = BufReader::new(leader.accept().await.unwrap().0).lines();
                while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
                lines
                    .get_mut()
                    .write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
                    .await
                    .unwrap();
            }
        });
        let forwarder = Forwarder::new(&HttpOptions::default(), Arc::new(AnswersOnce::default()));
        for _ in 0..2 {
            let request = Request::get(&uri).body(Full::default()).unwrap();
            assert_eq!(forwarder.client.request(request).await.unwrap().status(), 204);
            // Ages the cached answer.
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(60)).await;
            tokio::time::resume();
        }
    }
}
