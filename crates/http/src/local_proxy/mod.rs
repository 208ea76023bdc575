//! The HTTP proxy that `slotkeeper flink ui` runs on the user's machine. It is no part of a server.
//!
//! The proxy's key is in the path, because a browser would send a cookie to every port of `127.0.0.1`.

mod admission;

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header, request};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::DuplexStream;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use self::admission::{Admission, Verdict};

/// Only these pass. Browsers share cookies among all ports of a host, and `Referer` contains the key.
const REQUEST_HEADERS: [&str; 5] = ["accept", "accept-encoding", "content-length", "content-type", "host"];
const RESPONSE_HEADERS: [&str; 4] =
    ["content-disposition", "content-encoding", "content-length", "content-type"];
const OWN_HEADERS: [(&str, &str); 4] = [
    // The port may later serve another program.
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-frame-options", "DENY"),
];
const GET_ATTEMPTS: usize = 3;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Opens a connection to the web UI. The browser shows the text of an error.
pub type Connect = Arc<dyn Fn() -> BoxFuture<'static, io::Result<DuplexStream>> + Send + Sync>;

#[derive(Debug, thiserror::Error)]
enum ProxyError {
    #[error("{0}")]
    Unreachable(#[from] io::Error),
    #[error("the connection to the JobManager has broken: {0}")]
    Broken(#[from] hyper::Error),
}

pub struct LocalProxy {
    listener: TcpListener,
    pub address: SocketAddr,
    /// The secret first segment of the path.
    key: String,
}

impl LocalProxy {
    /// Listens on the loopback address. Port 0 takes a free one.
    pub async fn bind(port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        Ok(Self { address: listener.local_addr()?, listener, key: hex::encode(rand::random::<[u8; 16]>()) })
    }

    pub fn url(&self) -> String {
        format!("http://{}/{}/", self.address, self.key)
    }

    pub fn serve(self, connect: Connect) -> BoxFuture<'static, Infallible> {
        Box::pin(async move {
            loop {
                let Ok((connection, peer)) = self.listener.accept().await else {
                    // Connections that close make room for new ones.
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                let admission = Admission { key: self.key.clone(), address: self.address, peer };
                let session = Session { admission, connect: Arc::clone(&connect), idle: Mutex::default() };
                tokio::spawn(Arc::new(session).serve(connection).boxed());
            }
        })
    }
}

/// One connection of a browser.
struct Session {
    admission: Admission,
    connect: Connect,
    /// The last request's connection to the web UI.
    idle: Mutex<Option<SendRequest<Body>>>,
}

impl Session {
    async fn serve(self: Arc<Self>, connection: TcpStream) {
        let _it_has_closed = connection.set_nodelay(true);
        let service =
            service_fn(move |request| Arc::clone(&self).answer(request).map(Ok::<_, Infallible>).boxed());
        // With a timer, hyper closes a connection that sends no request for 30 s.
        let served =
            Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(connection), service);
        let _the_browser_has_left = served.await;
    }

    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Response {
        let (mut head, body) = request.into_parts();
        let mut response = match self.admission.check(&head) {
            Verdict::Refuse => {
                (StatusCode::FORBIDDEN, "Open the address that `slotkeeper flink ui` has printed.\n")
                    .into_response()
            }
            Verdict::Redirect(path) => {
                (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, path)]).into_response()
            }
            Verdict::Pass(target) => {
                head.uri = target;
                head.headers = only(&head.headers, &REQUEST_HEADERS);
                self.forward(head, body).await.unwrap_or_else(|error| {
                    (StatusCode::BAD_GATEWAY, [(header::REFRESH, "3")], format!("{error}\n")).into_response()
                })
            }
        };

        for (name, value) in OWN_HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }

    /// Repeats only a GET. Other requests take a new connection, because an idle one may just have broken.
    async fn forward(&self, mut head: request::Parts, body: Incoming) -> Result<Response, ProxyError> {
        if head.method != Method::GET {
            return self.send(None, Request::from_parts(head, Body::new(body))).await;
        }

        head.headers.remove(header::CONTENT_LENGTH);
        let mut idle = self.idle.lock().await.take();
        let mut attempts = 1;
        loop {
            match self.send(idle.take(), Request::from_parts(head.clone(), Body::empty())).await {
                Err(ProxyError::Broken(_)) if attempts < GET_ATTEMPTS => attempts += 1,
                outcome => return outcome,
            }
        }
    }

    async fn send(
        &self,
        idle: Option<SendRequest<Body>>,
        request: Request<Body>,
    ) -> Result<Response, ProxyError> {
        let mut sender = match idle {
            Some(sender) => sender,
            None => {
                let (sender, connection) = handshake(TokioIo::new((self.connect)().await?)).await?;
                tokio::spawn(connection.boxed());
                sender
            }
        };

        sender.ready().await?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        *self.idle.lock().await = Some(sender);
        Ok((head.status, only(&head.headers, &RESPONSE_HEADERS), Body::new(body)).into_response())
    }
}

fn only(headers: &HeaderMap, names: &[&str]) -> HeaderMap {
    let kept = headers.iter().filter(|(name, _)| names.contains(&name.as_str()));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}
