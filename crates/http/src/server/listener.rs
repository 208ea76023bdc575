//! The accept loop, with graceful shutdown.
//!
//! Connections are limited (`connection_limits.rs`) and timed (`connection.rs`). A failed accept is retried.
//! On shutdown the loop stops accepting and drains in-flight requests for a bounded time.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use slotkeeper_base::logging;
use slotkeeper_store::service;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::activity_stream::ActivityStream;
use super::close_signal::CloseLevel;
use super::connection::Activity;
use super::connection_limits::{Admitted, ConnectionLimiter};
use super::socket::{self, Socket};
use super::write_tracking::Answer;
use crate::access::{AuditLog, Security, token_watch};
use crate::middleware::head_limits::{FORWARDING_BYTES, FORWARDING_HEADERS};
use crate::notifications::{self, Notifier};
use crate::options::HttpOptions;
use crate::{App, JobFiles, Services, fast_path, router};

/// How long to wait after the listener failed, for example for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves the API on `listener` until `stopping` is cancelled, then ends gracefully.
/// Boxed, so that this crate compiles the server, and not each crate that awaits this.
pub fn serve_with(
    listener: TcpListener,
    services: Services,
    settings: (HttpOptions, Arc<Security>),
    files: JobFiles,
    notifier: Notifier,
    stopping: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(serve_until_stopped(listener, services, settings, files, notifier, stopping))
}

async fn serve_until_stopped(
    listener: TcpListener,
    services: Services,
    (options, security): (HttpOptions, Arc<Security>),
    files: JobFiles,
    notifier: Notifier,
    stopping: CancellationToken,
) {
    let app = App::with_security(services, options, security, files, notifier, stopping.clone());
    let server = Server { router: router::router(app.clone()), app, limiter: ConnectionLimiter::default() };

    // Dropping this set aborts the background tasks.
    let mut upkeep = JoinSet::new();
    upkeep.spawn(server.app.long_polls.clone().follow(server.app.services.replica.clone()).boxed());
    upkeep.spawn(token_watch::run(server.app.clone()).boxed());
    upkeep.spawn(crate::handlers::monitoring::alarms::exchange(server.app.clone()).boxed());
    upkeep.spawn(crate::handlers::monitoring::waiting::share(server.app.clone()).boxed());
    upkeep.spawn(crate::history::upkeep::run(server.app.clone()).boxed());
    upkeep.spawn(notifications::run(server.app.clone()).boxed());
    if let Some(store) = &server.app.store {
        let host = Arc::new(server.app.clone());
        upkeep.spawn(service::check::run(Arc::clone(store), host.clone()).boxed());
        upkeep.spawn(service::missing::run(Arc::clone(store), host.clone()).boxed());
        upkeep.spawn(service::upkeep::clean(Arc::clone(store), host).boxed());
    }
    let limiter = server.limiter.clone();
    let options = server.app.options.clone();
    upkeep.spawn(async move { limiter.close_the_overdue(&options).await }.boxed());

    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = stopping.cancelled() => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => server.admit(stream, peer.ip(), &mut connections),
                Err(error) => {
                    logging::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }

    // Refuse new connections, and give the open ones time to finish their requests.
    drop(listener);
    server.limiter.tell_all_to_go();
    let grace = server.app.options.shutdown_grace;
    let ended = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(grace, ended).await.is_err() {
        logging::info!("connections are cut because their requests did not end in time");
        connections.shutdown().await;
    }

    // Flush the audit log last, because each request adds its line when it ends.
    let app = server.app.clone();
    // Only a panic of the writer fails here.
    let _ = tokio::task::spawn_blocking(move || app.security.audit.as_ref().map(AuditLog::flush)).await;
}

/// What all connections share.
struct Server {
    app: App,
    router: Router,
    limiter: ConnectionLimiter,
}

impl Server {
    /// Serves a connection in a task of its own, or closes it at a limit.
    fn admit(&self, stream: TcpStream, address: IpAddr, connections: &mut JoinSet<()>) {
        let metrics = &self.app.services.metrics.http;
        let clock = &self.app.services.clock;
        let activity = Activity::new(Arc::clone(clock));
        let permit = match self.limiter.admit(address, &activity, (clock.now(), &self.app.options)) {
            Admitted::Welcome(permit) => permit,
            Admitted::InPlaceOf(permit, told_to_go) => {
                metrics.connections_told_to_go.inc_by(told_to_go as u64);
                permit
            }
            Admitted::Full => {
                metrics.connections_refused.inc();
                return;
            }
        };

        // Responses are small and complete, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let app = self.app.clone();
        let router = self.router.clone();
        connections.spawn(async move {
            app.services.metrics.http.connections.inc();
            serve_connection(&app, router, stream, activity).await;
            app.services.metrics.http.connections.dec();
            drop(permit);
        });
    }
}

async fn serve_connection(app: &App, router: Router, stream: TcpStream, activity: Arc<Activity>) {
    // A client that sends nothing takes no more memory than this.
    let opening = async {
        app.turns.take().await;
        socket::open(stream, &app.security).await
    };
    let opened = tokio::select! {
        biased;
        opened = opening => opened,
        _ = activity.close_level_above(CloseLevel::None) => return,
    };
    let stream = match opened {
        Ok(socket) => ActivityStream::new(socket, Arc::clone(&activity)),
        Err(error) => return logging::debug!(%error, "a connection failed"),
    };

    // Both futures are boxed, so that a connection needs memory only for the path that it uses.
    if let Some(stream) = Box::pin(fast_path::serve(app, &router, stream, &activity)).await {
        Box::pin(serve_ordinarily(app, router, stream, activity)).await;
    }
}

async fn serve_ordinarily(
    app: &App,
    router: Router,
    stream: ActivityStream<Socket>,
    activity: Arc<Activity>,
) {
    let service = service_fn(|request: hyper::Request<Incoming>| {
        let router = router.clone();
        let serving = activity.serve();
        let activity = Arc::clone(&activity);
        async move {
            let answered = router.oneshot(request.map(Body::new)).await;
            let answered = answered.map(|answer| answer.map(|body| Answer::new(body, activity)));
            // Drop only once the response is tracked, or the connection could look idle and be closed without
            // it.
            drop(serving);
            answered
        }
    });

    let builder = builder(&app.options);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);

    // A busy connection that is told to close may finish its requests, unless it is aborted.
    let mut known = CloseLevel::None;
    loop {
        tokio::select! {
            biased;
            ended = connection.as_mut() => {
                if let Err(error) = ended {
                    logging::debug!(%error, "a connection failed");
                }
                return;
            }
            close_level = activity.close_level_above(known) => {
                if close_level == CloseLevel::Abort || activity.is_idle() {
                    return;
                }
                connection.as_mut().graceful_shutdown();
                known = close_level;
            }
        }
    }
}

/// HTTP/1.1 and HTTP/2 under the limits. The timeouts of heads and of silence are `server/connection.rs`'s.
fn builder(options: &HttpOptions) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    let head_bytes_max = options.head_bytes_max.max(8 * 1024);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        .max_headers(options.headers_max + FORWARDING_HEADERS)
        .max_buf_size(head_bytes_max + FORWARDING_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(options.streams_max)
        .max_header_list_size(u32::try_from(head_bytes_max).unwrap_or(u32::MAX))
        .keep_alive_interval(options.idle_timeout / 3)
        .keep_alive_timeout(options.idle_timeout / 3);
    builder
}
