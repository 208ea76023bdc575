//! Chooses the connection of an attempt that is not pipelined.
//!
//! - A few short calls at a time use HTTP/1.1, which has the server's fast path. Further ones share HTTP/2.
//! - Heartbeats, long polls, streams and uploads never share a connection.
//! - A shared connection carries calls only after it has answered a probe. So a proxy without HTTP/2 leaves
//!   no outcome unknown.
//! - After a failure on a shared connection, all calls to that server use HTTP/1.1 for a while.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use slotkeeper_base::sync::locked;
use tokio::net::TcpStream;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::names::ServerNames;
use super::pipelined::PipelinedConnection;
use super::request::Request;

/// Short calls at a time that have a connection each.
const UNSHARED_CALLS_MAX: usize = 8;
/// Calls at a time on a shared connection. Servers and common proxies allow 100.
const STREAMS_MAX: usize = 64;
/// How long unused shared connections are kept, and how long a failure is remembered.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// Pings find a dead connection even if every caller gives up before its attempt times out.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// The connections of a client and its clones.
pub(crate) struct Connections {
    settings: Settings,
    pub(crate) unshared: reqwest::Client,
    /// A pool of its own, so that a heartbeat neither takes nor waits for the connection of another call.
    heartbeats: OnceLock<reqwest::Client>,
    probes: OnceLock<reqwest::Client>,
    unshared_calls: Semaphore,
    by_server: Mutex<BTreeMap<String, Sharing>>,
}

impl fmt::Debug for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connections").finish_non_exhaustive()
    }
}

pub(crate) struct Settings {
    pub(crate) names: Arc<ServerNames>,
    pub(crate) tls: rustls::ClientConfig,
    pub(crate) connect_timeout: Duration,
}

/// The shared connections to one server.
struct Sharing {
    /// `None` after a failure. Each call holds a clone of its connection's `Arc`.
    connections: Option<Vec<Arc<Shared>>>,
    kept_until: Instant,
}

/// reqwest keeps one HTTP/2 connection to a server, so each shared connection has a client of its own.
struct Shared {
    http: reqwest::Client,
    has_answered: OnceCell<bool>,
}

/// An attempt's place on a connection.
pub(crate) struct Place<'a> {
    connections: &'a Connections,
    pool: &'a reqwest::Client,
    shared: Option<Arc<Shared>>,
    _unshared: Option<SemaphorePermit<'a>>,
}

impl Place<'_> {
    pub(crate) fn http(&self) -> &reqwest::Client {
        self.shared.as_ref().map_or(self.pool, |shared| &shared.http)
    }

    /// Gives up the shared connections to `server`, if this place is on one. Calls under way go on.
    pub(crate) fn note_failure(&mut self, server: &str) {
        if self.shared.take().is_some() {
            let failed = Sharing { connections: None, kept_until: Instant::now() + KEPT_FOR };
            self.connections.by_server().insert(server.to_owned(), failed);
        }
    }
}

impl Connections {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            unshared: settings.unshared(),
            settings,
            heartbeats: OnceLock::new(),
            probes: OnceLock::new(),
            unshared_calls: Semaphore::new(UNSHARED_CALLS_MAX),
            by_server: Mutex::default(),
        }
    }

    /// Takes at most a quarter of the attempt's `timeout`.
    pub(crate) async fn place_for(&self, server: &str, request: &Request, timeout: Duration) -> Place<'_> {
        let mut place = Place { connections: self, pool: &self.unshared, shared: None, _unshared: None };
        if request.is_heartbeat {
            return Place { pool: self.heartbeats.get_or_init(|| self.settings.unshared()), ..place };
        }
        if !request.may_share_connection() {
            return place;
        }
        if let Ok(permit) = self.unshared_calls.try_acquire() {
            return Place { _unshared: Some(permit), ..place };
        }

        place.shared = self.shared_with_room(server);
        let limit = self.settings.connect_timeout.min(timeout / 4);
        if let Some(shared) = &place.shared
            && !shared.answers(server, limit).await
        {
            place.note_failure(server);
        }
        place
    }

    /// For the question whether a transfer goes on. On a saturated link, a handshake takes seconds.
    pub(crate) fn for_probes(&self) -> &reqwest::Client {
        self.probes.get_or_init(|| {
            let builder =
                self.settings.builder(self.settings.tls.clone()).connect_timeout(PROBE_CONNECT_TIMEOUT);
            builder.http1_only().build().expect("the client needs nothing that could be missing")
        })
    }

    /// Whether a further short call would have to share a connection.
    pub(crate) fn are_busy(&self) -> bool {
        self.unshared_calls.available_permits() == 0
    }

    /// Takes at most a quarter of `timeout`. After a failure, an ordinary attempt names the cause.
    pub(crate) async fn open_pipelined(
        &self,
        server: &str,
        timeout: Duration,
    ) -> Option<PipelinedConnection> {
        let Settings { names, tls, connect_timeout } = &self.settings;
        let open = async {
            let stream = TcpStream::connect(&names.addresses_of(server).await?[..]).await.ok()?;
            let tls = server.starts_with("https://").then(|| tls.clone());
            PipelinedConnection::over(stream, server, tls).await.ok()
        };
        tokio::time::timeout((timeout / 4).min(*connect_timeout), open).await.ok()?
    }

    fn shared_with_room(&self, server: &str) -> Option<Arc<Shared>> {
        let now = Instant::now();
        let mut by_server = self.by_server();
        by_server.retain(|_, sharing| now < sharing.kept_until);

        let unused = Sharing { connections: Some(Vec::new()), kept_until: now };
        let sharing = by_server.entry(server.to_owned()).or_insert(unused);
        let connections = sharing.connections.as_mut()?;
        sharing.kept_until = now + KEPT_FOR;
        if let Some(shared) = connections.iter().find(|&shared| Arc::strong_count(shared) <= STREAMS_MAX) {
            return Some(Arc::clone(shared));
        }

        connections.push(Arc::new(self.settings.shared().ok()?));
        connections.last().cloned()
    }

    fn by_server(&self) -> MutexGuard<'_, BTreeMap<String, Sharing>> {
        locked(&self.by_server)
    }
}

impl Shared {
    /// Whether the server speaks HTTP/2. Only the first caller asks, and any status counts.
    async fn answers(&self, server: &str, limit: Duration) -> bool {
        if let Some(known) = self.has_answered.get() {
            return *known;
        }

        let probe = || async move { self.http.get(format!("{server}/livez")).send().await.is_ok() };
        // Boxed, so that other calls need no memory for this future.
        let answered = Box::pin(tokio::time::timeout(limit, self.has_answered.get_or_init(probe))).await;
        matches!(answered, Ok(&true))
    }
}

impl Settings {
    fn builder(&self, tls: rustls::ClientConfig) -> reqwest::ClientBuilder {
        reqwest::Client::builder()
            .dns_resolver(self.names.clone())
            .tls_backend_preconfigured(tls)
            .connect_timeout(self.connect_timeout)
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .no_proxy()
            .tcp_nodelay(true)
    }

    fn unshared(&self) -> reqwest::Client {
        let built = self.builder(self.tls.clone()).http1_only().build();
        built.expect("the client needs nothing that could be missing")
    }

    fn shared(&self) -> reqwest::Result<Shared> {
        let mut tls = self.tls.clone();
        tls.alpn_protocols = vec![b"h2".to_vec()];

        let builder = self.builder(tls).http2_prior_knowledge();
        let builder =
            builder.http2_keep_alive_interval(PING_INTERVAL).http2_keep_alive_timeout(PING_INTERVAL);
        Ok(Shared { http: builder.build()?, has_answered: OnceCell::new() })
    }
}
