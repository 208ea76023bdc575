//! Has the router answer one request, while the connection stays on the fast path.
//!
//! An agent keeps the connection of its heartbeats for as long as it runs. After a failover, it often opens
//! that connection before the server is ready to lead. If hyper took the connection over then, every later
//! heartbeat would take the costly path.

use axum::Router;
use axum::body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use slotkeeper_base::logging;
use tower::ServiceExt as _;

use super::serving::Answered;

/// `request` is one complete request. hyper reads it from memory, and writes its response to memory.
pub(super) async fn route(router: Router, request: Vec<u8>) -> Answered {
    let service =
        service_fn(move |request: hyper::Request<Incoming>| router.clone().oneshot(request.map(Body::new)));
    let mut response = Vec::new();
    let memory = TokioIo::new(tokio::io::join(request.as_slice(), &mut response));

    // Without `half_close`, hyper would take the end of the request for a client that has left.
    let served = http1::Builder::new().half_close(true).serve_connection(memory, service).await;
    if let Err(error) = &served {
        logging::debug!(%error, "a connection failed");
    }
    Answered::Routed { response, has_failed: served.is_err() }
}
