//! Authentication, rate limits, authorization and audit.
//!
//! The server that executes a request decides about it, so a follower that lags refuses no new token. Both
//! the router and the fast path go through [`Visit::admit`]. `rules` says what each role may do.

mod audit;
mod deferred_token;
pub(crate) mod folders;
pub(crate) mod id_tokens;
pub(crate) mod names;
pub(crate) mod ownership;
mod rate_limit;
pub(crate) mod rules;
pub(crate) mod shares;
mod signatures;
pub(crate) mod token_watch;
mod visit;
mod work_tokens;

use std::sync::{Arc, PoisonError, RwLock};

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::access::tokens::Secret;
use slotkeeper_api::workload::jobs::DEFAULT_QUEUE;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::launchers::is_set_by_cluster;
use slotkeeper_base::sockets::{host_in, is_loopback};
use slotkeeper_base::tls::ServerTls;
use slotkeeper_state::election::ElectionName;
use slotkeeper_state::token::{Access, Token, TokenHash};
use slotkeeper_state::{JobId, LogicalTime, Name, Owner, QueueName, State};

pub use self::audit::AuditLog;
use self::rate_limit::RateLimits;
use self::rules::Rule;
pub(crate) use self::visit::{Denied, Visit, guarded};
use crate::App;
use crate::request::trace::TraceId;
use crate::response::error::Refusal;

/// Whether a server asks for tokens.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthMode {
    /// Tokens are ignored.
    #[default]
    Off,
    /// A token that is sent is checked. Requests without one are served and counted.
    Permissive,
    /// Every request needs a token.
    Required,
}

pub const CREDENTIAL_TTL: std::time::Duration = std::time::Duration::from_secs(90 * 86_400);
/// Stands for a value that the caller may not see.
pub(crate) const HIDDEN: &str = "<hidden>";

/// The security settings of one server. The default is an open server.
#[derive(Default)]
pub struct Security {
    pub auth: AuthMode,
    pub tls: Option<Arc<ServerTls>>,
    pub audit: Option<AuditLog>,
    /// Whether a port is bound beyond loopback.
    pub is_exposed: bool,
    /// The advertised API address of a server that serves loopback without tokens. Such a server refuses
    /// requests for other hosts.
    pub local_api_addr: Option<String>,
    /// Whether the server refuses the connections of other Unix users.
    pub serves_only_own_user: bool,
    /// The key of a CA that `--init` has made. The server then renews its own certificate.
    pub ca_key_pem: Option<String>,
    pub credential_ttl: Option<std::time::Duration>,
    /// The providers whose agents would refuse to start with a token, because they name no user for work.
    pub providers_without_work_user: std::sync::OnceLock<Vec<Name>>,
    admin_token: RwLock<Option<Arc<Token>>>,
    /// Why the admin token or the TLS files cannot be read again.
    unusable_file: RwLock<Option<String>>,
    rate_limits: RateLimits,
    job_locks: visit::JobLocks,
    owners_tokens: work_tokens::OwnersTokens,
    pub(crate) signing_keys: id_tokens::SigningKeys,
}

impl Security {
    pub fn new(auth: AuthMode, tls: Option<Arc<ServerTls>>) -> Self {
        Self { auth, tls, ..Self::default() }
    }

    /// The life of the certificates and workers' tokens that this server issues.
    pub(crate) fn credential_ttl_ms(&self) -> u64 {
        u64::try_from(self.credential_ttl.unwrap_or(CREDENTIAL_TTL).as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn is_open_to_network(&self) -> bool {
        self.is_exposed && self.auth != AuthMode::Required
    }

    /// A web page can make its own name resolve to loopback. The browser then sends that name as the host.
    pub(crate) fn serves_host(&self, host: &[u8]) -> bool {
        let Some(own) = &self.local_api_addr else { return true };
        let is_local = |host| is_loopback(host) || host_in(host).eq_ignore_ascii_case(host_in(own));
        host == own.as_bytes() || str::from_utf8(host).is_ok_and(is_local)
    }

    /// HTTP/2 and proxies name the host in the URI, and not in the header.
    pub(crate) fn check_host(&self, request: &Request) -> Result<(), Refusal> {
        let in_uri = request.uri().authority().map(|authority| authority.as_str().as_bytes());
        let in_header = request.headers().get(header::HOST).map(HeaderValue::as_bytes);
        if in_uri.into_iter().chain(in_header).all(|host| self.serves_host(host)) {
            return Ok(());
        }

        let detail =
            "a server on loopback without tokens refuses other host names; use 127.0.0.1 or localhost";
        Err(Refusal::new(ProblemCode::CrossSiteRequest, detail))
    }

    /// Makes `secret` an admin token on this server, in the place of the former one.
    pub fn set_admin_token(&self, secret: &Secret) {
        let token = Token {
            hash: secret.hash(),
            name: Name::new("admin-token-file").expect("the name is valid"),
            access: Access::Admin,
            created_at: LogicalTime::default(),
            expires_at: None,
            rate_limit: None,
        };
        *self.admin_token.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(token));
    }

    pub(crate) fn admin_token(&self) -> Option<Arc<Token>> {
        self.admin_token.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_unusable_file(&self, problem: Option<String>) {
        *self.unusable_file.write().unwrap_or_else(PoisonError::into_inner) = problem;
    }

    /// The codes and texts of this server's alarms at `wall_ms`.
    ///
    /// - Alarm `no_authentication`: The server is open to the network, and [needs no
    ///   token](../operating/security.md#securing-a-running-cluster).
    /// - Alarm `no_tls`: The server is open to the network, and [accepts plain
    ///   text](../operating/security.md#securing-a-running-cluster).
    /// - Alarm `security_file_unusable`: The server cannot reload [a certificate, key or
    ///   token](../operating/security.md#tls), and would not start again.
    /// - Alarm `certificate_expires`: A certificate ends within seven days. [Renew
    ///   it](../operating/deploying.md#renewing-certificates).
    pub fn alarms(&self, wall_ms: u64) -> Vec<(&'static str, String)> {
        const DAY_SECONDS: i64 = 86_400;
        let mut alarms = Vec::new();

        if self.is_open_to_network() {
            let detail = "any client that reaches this server can delete jobs and start work; set `--auth required` (docs/operating/security.md)";
            alarms.push(("no_authentication", detail.to_owned()));
        }
        if self.is_exposed && !self.tls.as_ref().is_some_and(|tls| tls.is_required()) {
            let detail = "this server accepts plain text, so any host can read its traffic and act as a member; require TLS (docs/operating/security.md)";
            alarms.push(("no_tls", detail.to_owned()));
        }

        if let Some(problem) = &*self.unusable_file.read().unwrap_or_else(PoisonError::into_inner) {
            let detail =
                format!("{problem}; the former content stays in use, and this server would not start again");
            alarms.push(("security_file_unusable", detail));
        }

        let now = i64::try_from(wall_ms / 1_000).unwrap_or(i64::MAX);
        if let Some(days) = self.tls.as_ref().map(|tls| (tls.expires_at() - now) / DAY_SECONDS)
            && days < 7
            // A failed renewal raises the alarm above.
            && self.ca_key_pem.is_none()
        {
            alarms.push((
                "certificate_expires",
                format!("this server's certificate, or a CA above it, has {days} whole days left; replace its files"),
            ));
        }
        alarms
    }
}

/// What decides whether a request may be served.
#[derive(Clone, Copy)]
pub struct Credentials<'a> {
    pub(crate) method: &'static str,
    pub path: &'a str,
    /// The pattern of the path.
    pub(crate) route: &'a str,
    pub(crate) rule: Rule,
    /// The first parameter of the path, decoded.
    pub(crate) subject: &'a str,
    pub(crate) authorization: Option<&'a [u8]>,
    pub(crate) trace: Option<TraceId>,
    pub body: &'a [u8],
}

impl Credentials<'_> {
    fn is_read(&self) -> bool {
        crate::routes::is_read(self.method, self.route)
    }

    /// Whether the request is refused on every server, whatever its state.
    pub(crate) fn lacks_token(&self, app: &App) -> bool {
        let is_needed = match app.security.auth {
            AuthMode::Off => false,
            AuthMode::Permissive => self.rule == Rule::Tokens,
            AuthMode::Required => self.rule != Rule::Public,
        };
        is_needed && self.authorization.is_none()
    }
}

/// The hash of the token in a header `Authorization`.
fn bearer(header: &[u8]) -> Option<TokenHash> {
    let (scheme, token) = header.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| TokenHash::of(token.trim_ascii()))
}

/// The sender of a request: a token, or none where the server is open.
#[derive(Debug, Clone, Default)]
pub(crate) struct Actor(pub(crate) Option<Arc<Token>>);

impl Actor {
    /// The holder of the token with this hash, unless it is unknown or expired, or it belongs to work whose
    /// owner has lost the queue.
    fn with_token(app: &App, hash: &TokenHash) -> Option<Self> {
        let stored = app.state().tokens().find(hash).cloned();
        let stored =
            stored.filter(|token| token.expires_at.is_none_or(|end| app.services.clock.wall_ms() < end.0));
        let token = stored.or_else(|| app.security.admin_token().filter(|token| token.hash.matches(hash)))?;
        app.security.owners_tokens.allow(&app.state(), &token).then_some(Self(Some(token)))
    }

    /// Whether its token still works, with all its queues.
    pub(crate) fn is_valid(&self, app: &App) -> bool {
        self.valid_until_ms(app).is_some()
    }

    /// The date at which its token expires, or `None` if the token is already invalid.
    fn valid_until_ms(&self, app: &App) -> Option<u64> {
        let Some(earlier) = &self.0 else { return Some(u64::MAX) };
        let present = Self::with_token(app, &earlier.hash)?.0?;

        let has_its_queues = match (&earlier.access, &present.access) {
            (Access::Tenant(earlier), Access::Tenant(present)) => earlier.is_subset(present),
            _ => true,
        };
        has_its_queues.then(|| present.expires_at.map_or(u64::MAX, |end| end.0))
    }

    pub(crate) fn person(&self, state: &State) -> Option<Name> {
        state.person_behind(self.0.as_ref()?)
    }

    /// The queue of a job that names none.
    pub(crate) fn default_queue(&self, state: &State) -> QueueName {
        let own = self.0.as_ref().and_then(|token| state.default_queue_of(token));
        own.unwrap_or_else(|| QueueName::new(DEFAULT_QUEUE).expect("the default queue has a valid name"))
    }

    pub(crate) fn access(&self) -> &Access {
        self.0.as_ref().map_or(&Access::Admin, |token| &token.access)
    }

    pub(crate) fn is_tenant(&self) -> bool {
        matches!(self.access(), Access::Tenant(_))
    }

    /// The queue whose share a tenant's keys, streams and waits count towards.
    pub(crate) fn tenant(&self) -> Option<&QueueName> {
        let Access::Tenant(own) = self.access() else { return None };
        own.first()
    }

    pub(crate) fn sees_queue(&self, state: &State, queue: &QueueName) -> bool {
        let Access::Tenant(own) = self.access() else { return true };
        own.contains(queue) || state.queue_path(queue).any(|(ancestor, _)| own.contains(ancestor))
    }

    /// As [`Self::sees_queue`], for a queue that no longer has a place in the tree.
    pub(crate) fn names_queue(&self, queue: &QueueName) -> bool {
        let Access::Tenant(own) = self.access() else { return true };
        own.contains(queue)
    }

    pub(crate) fn owns(&self, state: &State, job: &JobId) -> bool {
        self.is_owner(state, state.owner_of(job))
    }

    pub(crate) fn is_owner(&self, state: &State, owner: Option<Owner>) -> bool {
        owner.is_some() && owner == self.0.as_ref().and_then(|token| state.owner_behind(token))
    }

    /// Whether it may see the private variables of all jobs.
    pub(crate) fn sees_private(&self) -> bool {
        !matches!(self.access(), Access::Tenant(_) | Access::Viewer)
    }

    pub(crate) fn sees_variables(&self, state: &State, job: &JobId) -> bool {
        self.sees_private() || !state.has_private_env(job) || self.owns(state, job)
    }

    /// Hides what this actor may not see in the launch of `job`: the values of private variables, and the
    /// names of other queues and of their jobs.
    pub(crate) fn hide_private(&self, state: &State, job: &JobId, launch: Option<&mut Launch>) {
        let Some(launch) = launch else { return };
        if self.is_tenant() {
            let shown = |id: &JobId| self.shown_job(state, id, self.unknown_jobs_in(state, job));
            launch.terms_mut().hide_input_sources(&shown);
            launch.terms_mut().hide_queues(&|queue| self.knows_queue(state, queue));
        }
        if !self.sees_variables(state, job) {
            hide_variables(launch);
        }
    }

    pub(crate) fn sees_job(&self, state: &State, job: &JobId) -> bool {
        !self.is_tenant() || state.origin_of(job).is_some_and(|(queue, _)| self.sees_queue(state, queue))
    }

    /// Whether it sees what happened to a job at `time`. Before the job was created, its id may have been
    /// another tenant's.
    pub(crate) fn sees_past_of(&self, state: &State, job: &JobId, time: LogicalTime) -> bool {
        !self.is_tenant()
            || (self.sees_job(state, job)
                && state.origin_of(job).is_some_and(|(_, created_at)| created_at <= time))
    }

    pub(crate) fn sees_election(&self, state: &State, name: &ElectionName) -> bool {
        let owners = state.tokens().owner_of(name);
        !self.is_tenant()
            || owners.is_some_and(|queues| queues.iter().any(|queue| self.sees_queue(state, queue)))
    }
}

pub(crate) fn hide_variables(launch: &mut Launch) {
    for (_, value) in launch.env.iter_mut().filter(|(name, _)| !is_set_by_cluster(name)) {
        HIDDEN.clone_into(value);
    }
}

impl FromRequestParts<App> for Actor {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _app: &App) -> Result<Self, Refusal> {
        let unchecked = || Refusal::new(ProblemCode::InternalError, "the request was not authenticated");
        parts.extensions.get::<Self>().cloned().ok_or_else(unchecked)
    }
}
