//! Startup server: serves liveness, readiness and metrics until the node belongs to a cluster.
//!
//! Bootstrap can wait hours for peers, and probes get the reason meanwhile. Requests during a short startup
//! wait for it to finish instead. No cluster data is served.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use slotkeeper_api::cluster::Readiness;
use slotkeeper_base::logging;
use slotkeeper_state::Revision;
use slotkeeper_telemetry::Metrics;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::socket;
use crate::HttpOptions;
use crate::access::{AuthMode, Security};
use crate::handlers::monitoring::health;
use crate::response::error::Refusal;
use crate::response::{Answer, NODE};

/// Requests wait this long for the startup, because refused clients would only retry.
const PATIENCE: Duration = Duration::from_secs(1);
/// Connections at once; each has one request. Beyond it: the oldest one is closed.
const CONNECTIONS_MAX: usize = 256;

/// Answers on `listener` until it is dropped; `reason` is a sentence for the operator, as it is at that
/// moment.
pub async fn serve_startup(
    listener: &TcpListener,
    metrics: &Metrics,
    reason: watch::Receiver<String>,
    options: &HttpOptions,
) -> Infallible {
    serve_startup_with(listener, metrics, reason, (options, &Arc::default())).await
}

/// Like [`serve_startup`], with TLS. No token can be checked yet, so a server that requires one shows no
/// metrics.
pub async fn serve_startup_with(
    listener: &TcpListener,
    metrics: &Metrics,
    reason: watch::Receiver<String>,
    (options, security): (&HttpOptions, &Arc<Security>),
) -> Infallible {
    tokio::time::sleep(PATIENCE).await;
    let router = router((security.auth != AuthMode::Required).then(|| metrics.clone()), reason);
    let (mut connections, mut oldest_first) = (JoinSet::new(), VecDeque::<AbortHandle>::new());
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                while connections.try_join_next().is_some() {}
                if oldest_first.len() == CONNECTIONS_MAX
                    && let Some(oldest) = oldest_first.pop_front()
                {
                    oldest.abort();
                }
                let served = tokio::time::timeout(
                    options.header_timeout,
                    serve_once(stream, Arc::clone(security), router.clone()),
                );
                oldest_first.push_back(connections.spawn(served));
            }
            Err(error) => {
                logging::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(PATIENCE).await;
            }
        }
    }
}

async fn serve_once(stream: TcpStream, security: Arc<Security>, router: Router) {
    let Ok(stream) = socket::open(stream, &security).await else { return };
    let check_host =
        move |request: Request| std::future::ready(security.check_host(&request).map(|()| request));
    let router = router.layer(axum::middleware::map_request(check_host));

    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).keep_alive(false);
    let connection = builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    if let Err(error) = connection.await {
        logging::debug!(%error, "a connection failed");
    }
}

fn router(metrics: Option<Metrics>, reason: watch::Receiver<String>) -> Router {
    let close_level = reason.clone();
    let ready = move || std::future::ready(not_ready(close_level.borrow().clone()));
    let mut router = Router::new();
    if let Some(metrics) = metrics {
        let headers = [(header::CONTENT_TYPE, Metrics::media_type())];
        router = router.route(
            "/metrics",
            get(move || std::future::ready((headers, Body::from(metrics.encode())).into_response())),
        );
    }
    router
        .route("/livez", get(health::livez))
        .route("/readyz", get(ready))
        .fallback(move || std::future::ready(Refusal::no_leader(reason.borrow().clone())))
        .layer(axum::middleware::map_response(with_node))
}

fn not_ready(reason: String) -> Answer<Readiness> {
    let revision = Revision::default();
    let readiness = Readiness { ready: false, reasons: vec![reason], node_id: 0, leader_id: None, revision };
    Answer::local(StatusCode::SERVICE_UNAVAILABLE, readiness)
}

/// A server without a cluster has no id.
async fn with_node(mut response: Response) -> Response {
    response.headers_mut().insert(NODE, 0.into());
    response
}
