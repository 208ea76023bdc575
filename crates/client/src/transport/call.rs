//! `Client` and the retry loop behind every call.
//!
//! - All attempts of a write carry the same idempotency key. The key is dropped only if the cluster's key
//!   table is full and repeating the write is harmless.
//! - A call ends by its deadline. A transfer goes on for as long as it makes progress.
//! - The error is `Unavailable` only if no attempt can have been executed, and `OutcomeUnknown` otherwise.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use slotkeeper_api::ProblemCode;
use tokio::sync::watch;

use super::attempt::{AttemptOutcome, RawResponse, RetryableFailure, Transport};
use super::keys::{KeySequences, TakenKey};
use super::leader::LeaderProbes;
use super::metadata::ResponseMetadata;
use super::request::{Method, Request};
use super::retries::RetryState;
use super::servers::{ServerIndex, Servers};
use crate::access::credentials::Credentials;
use crate::error::{ClientError, Failure};
use crate::options::{ClientDeps, ClientOptions, ServerAddressError, normalized_address};

/// The most redirects that one call follows; more indicate a loop.
const REDIRECTIONS_MAX: u32 = 3;

const AGENT_CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const AGENT_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// A client of one cluster. Cheap to clone; clones share connections and what was learned about the servers.
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<Shared>,
    options: Arc<ClientOptions>,
    key: Option<Arc<str>>,
    stale_reads: bool,
}

#[derive(Debug)]
struct Shared {
    transport: Transport,
    servers: Mutex<Servers>,
    /// The number of servers in the options, without those that redirects have added.
    configured: usize,
    deps: ClientDeps,
    revision: AtomicU64,
    keys: KeySequences,
    leader_probes: LeaderProbes,
    /// The members, as the leader last named them. `None` while it names none, or refuses the token.
    members: watch::Sender<Option<Vec<String>>>,
}

/// A successful response whose body is not parsed yet.
#[derive(Debug)]
pub(crate) struct RawAnswer {
    pub(crate) server: String,
    pub(crate) status: u16,
    pub(crate) body: Bytes,
    pub(crate) connection: Option<super::attempt::Upgraded>,
}

impl Client {
    /// Makes a client; nothing is sent yet.
    ///
    /// # Errors
    /// The list of servers is empty, or an address is invalid.
    pub fn new(options: ClientOptions, deps: ClientDeps) -> Result<Self, ServerAddressError> {
        Self::with_credentials(options, deps, Credentials::default())
    }

    /// Like [`Self::new`], for a secured cluster.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn with_credentials(
        options: ClientOptions,
        deps: ClientDeps,
        credentials: Credentials,
    ) -> Result<Self, ServerAddressError> {
        if options.servers.is_empty() {
            return Err(ServerAddressError {
                address: String::new(),
                problem: "at least one server is needed",
            });
        }

        let addresses: Vec<String> = options
            .servers
            .iter()
            .map(|text| normalized_address(&credentials.with_scheme(text)))
            .collect::<Result<_, _>>()?;

        let shared = Shared {
            transport: Transport::new(options.connect_timeout, credentials, &addresses),
            configured: addresses.len(),
            servers: Mutex::new(Servers::new(addresses, (deps.random)())),
            deps,
            revision: AtomicU64::new(0),
            keys: KeySequences::default(),
            leader_probes: LeaderProbes::default(),
            members: watch::Sender::new(None),
        };
        Ok(Self { shared: Arc::new(shared), options: Arc::new(options), key: None, stale_reads: false })
    }

    /// Returns a clone with another deadline for each call (beyond the wait that a call asks for).
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        let options = ClientOptions::clone(&self.options).with_deadline(deadline);
        Self { options: Arc::new(options), ..self.clone() }
    }

    /// Returns a clone whose deadline is at most `limit`.
    #[must_use]
    pub fn with_deadline_at_most(&self, limit: Duration) -> Self {
        self.with_deadline(self.options.deadline.min(limit))
    }

    /// Returns a clone with other limits for each call as a whole and for each of its tries.
    #[must_use]
    pub fn with_limits(&self, deadline: Duration, try_timeout: Duration) -> Self {
        let mut options = ClientOptions::clone(&self.options).with_deadline(deadline);
        options.try_timeout = try_timeout.min(deadline);
        Self { options: Arc::new(options), ..self.clone() }
    }

    /// Returns a client of the same servers for an agent, without shared connections. A whole fleet connects
    /// at once after a failover, so it waits long for a handshake and backs off further.
    #[doc(hidden)] // Internal.
    #[must_use]
    pub fn for_agent(&self) -> Self {
        let options = ClientOptions {
            connect_timeout: AGENT_CONNECT_TIMEOUT,
            backoff_max: AGENT_BACKOFF_MAX,
            ..ClientOptions::clone(&self.options)
        };
        let client = Self::with_credentials(options, self.shared.deps.clone(), self.credentials().clone());
        let client = client.expect("this client has the same addresses");
        client.servers().prefer(&self.preferred_address(), None);
        client
    }

    /// Returns a clone with this idempotency key for its writes, in place of a new one for each. For
    /// repeating one call whose outcome was not known; a second, different write under it is refused.
    #[must_use]
    pub fn with_idempotency_key(&self, key: &str) -> Self {
        Self { key: Some(Arc::from(key)), ..self.clone() }
    }

    /// Returns a clone that reads the answering replica's applied state, which may be stale.
    #[must_use]
    pub fn with_stale_reads(&self) -> Self {
        Self { stale_reads: true, ..self.clone() }
    }

    /// The client's token and CA certificates.
    pub fn credentials(&self) -> &Credentials {
        &self.shared.transport.credentials
    }

    /// The highest state revision that any answer to this client or its clones reflected.
    pub fn observed_revision(&self) -> u64 {
        self.shared.revision.load(Ordering::Relaxed)
    }

    /// Sends the request with retries, and parses the response as `T`.
    pub(crate) async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T, ClientError> {
        let answer = self.raw_call(request).await?;
        serde_json::from_slice(&answer.body).map_err(|error| {
            let (server, status, problem) = (answer.server, answer.status, error.to_string());
            ClientError::Unreadable(Failure::Foreign { server, status, problem })
        })
    }

    /// Sends the request with retries, and returns the unparsed response.
    pub(crate) async fn raw_call(&self, mut request: Request) -> Result<RawAnswer, ClientError> {
        if self.stale_reads && request.method == Method::Get {
            request.target.push(if request.target.contains('?') { '&' } else { '?' });
            request.target.push_str("consistency=stale");
        }

        let (mut generated_key, caller_key) = match (request.keyed, self.key.as_deref()) {
            (false, _) => (None, None),
            (true, Some(key)) => (None, Some(key.to_owned())),
            (true, None) => (Some(self.shared.keys.take(|| self.random())), None),
        };

        let answer = self.retry(&request, generated_key.as_ref().map(TakenKey::text).or(caller_key)).await;
        if let Some(generated_key) = &mut generated_key
            && let Err(error) = &answer
        {
            generated_key.note_failure(error);
        }
        answer
    }

    /// Sends `request` until it has a final answer or its deadline has passed.
    async fn retry(&self, request: &Request, key: Option<String>) -> Result<RawAnswer, ClientError> {
        let mut tries = RetryState::new(self, request, key);
        let mut server = self.servers().first(request.first_server.as_deref());
        loop {
            let address = self.servers().address(server).to_owned();
            let limit = tries.begin_attempt() + request.patience;
            let outcome = tokio::select! {
                biased;
                outcome = self.shared.transport.attempt(&address, request, tries.key_to_send(), limit) => outcome,
                () = self.until_abandoned(&address, request.wait) => {
                    let failure = Failure::Timeout { server: address.clone() };
                    AttemptOutcome::Retry(RetryableFailure::maybe_executed(failure))
                }
            };

            match outcome {
                AttemptOutcome::Answered { status, body, metadata, connection } => {
                    self.record_metadata(server, metadata);
                    return Ok(RawAnswer { server: address, status, body, connection });
                }
                AttemptOutcome::Refused { problem, metadata } => {
                    self.record_metadata(server, metadata);
                    if problem.code == ProblemCode::Unauthenticated {
                        self.note_members(None);
                    }
                    return Err(ClientError::Refused(problem));
                }
                AttemptOutcome::Unreadable(failure) => return Err(tries.unreadable(failure)),
                AttemptOutcome::Redirect { address: location } => {
                    server = self.follow_redirect(&mut tries, &address, location)?;
                }
                // The next attempt goes to the same server at once, without the key.
                AttemptOutcome::Retry(retryable)
                    if request.repeatable && tries.drop_key_if_table_full(&retryable) => {}
                AttemptOutcome::Retry(retryable) => {
                    self.servers().failed(server);
                    let pause = tries.pause_after(retryable, (self.shared.deps.random)())?;
                    tokio::time::sleep(pause).await;
                    server = self.servers().after(server);
                }
            }
        }
    }

    /// Makes one attempt at the preferred server. Returns its address and its response, whatever the status.
    pub(crate) async fn single_exchange(
        &self,
        request: &Request,
    ) -> (String, Result<RawResponse, RetryableFailure>) {
        let address = self.preferred_address();
        let limit = self.options.try_timeout.min(self.options.deadline);
        let exchanged = self.shared.transport.exchange(&address, request, None, limit).await;
        (address, exchanged)
    }

    fn follow_redirect(
        &self,
        tries: &mut RetryState,
        from: &str,
        to: String,
    ) -> Result<ServerIndex, ClientError> {
        tries.redirections += 1;
        let known =
            if self.may_learn(&to) { self.servers().redirected(&to, self.shared.configured) } else { None };
        match known {
            Some(server) if tries.redirections <= REDIRECTIONS_MAX => Ok(server),
            _ => Err(tries.unreadable(Failure::Redirection { server: from.to_owned(), location: to })),
        }
    }

    /// Whether the client may use a normalized address that a server has named. A server on loopback must not
    /// send the token across the network in plain text, unless the user has written `http://`.
    pub(crate) fn may_learn(&self, address: &str) -> bool {
        let Some(plain) = address.strip_prefix("http://") else { return true };
        !self.credentials().needs_tls(plain)
            || self.options.servers.iter().any(|server| server.trim_start().starts_with("http://"))
    }

    fn record_metadata(&self, server: ServerIndex, metadata: ResponseMetadata) {
        self.servers().answered(server, metadata.forwarded_by.or(metadata.node), metadata.leader);

        // A follower has forwarded the request, so later calls are faster at the leader's own address.
        if metadata.forwarded_by.is_some()
            && let Some(leader) = metadata.leader
            && self.servers().preferred() == server
        {
            self.search_leader(leader);
        }

        if let Some(revision) = metadata.revision {
            self.shared.revision.fetch_max(revision, Ordering::Relaxed);
        }
    }

    /// Replaces the servers of this client and its clones. An empty or invalid list is ignored.
    pub(crate) fn use_servers(&self, servers: &[String]) {
        let addresses = servers.iter().map(|text| normalized_address(&self.credentials().with_scheme(text)));
        self.servers().replace(addresses.collect::<Result<_, _>>().unwrap_or_default());
    }

    /// Replaces `list` with the current servers, if it still names those that the client was created with.
    #[doc(hidden)] // Internal.
    pub fn update_server_list(&self, list: &mut String) {
        let given = self.options.servers.join(",");
        let servers = self.servers();
        let has_changed = || {
            let first = self.options.servers.iter().flat_map(|text| normalized_address(text));
            !first.eq(servers.addresses().iter().cloned())
        };

        if *list == given && has_changed() {
            *list = servers.addresses().join(",");
        }
    }

    /// The current servers, in the format of `SLOTKEEPER_SERVERS`.
    #[doc(hidden)] // Internal.
    pub fn server_list(&self) -> String {
        self.servers().addresses().join(",")
    }

    pub(crate) fn preferred_address(&self) -> String {
        let servers = self.servers();
        servers.address(servers.preferred()).to_owned()
    }

    pub(crate) fn leader_probes(&self) -> &LeaderProbes {
        &self.shared.leader_probes
    }

    pub(crate) fn members(&self) -> &watch::Sender<Option<Vec<String>>> {
        &self.shared.members
    }

    pub(crate) fn is_last_clone(&self) -> bool {
        Arc::strong_count(&self.shared) == 1
    }

    pub(crate) fn options(&self) -> &ClientOptions {
        &self.options
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.shared.transport
    }

    pub(crate) fn random(&self) -> u64 {
        (self.shared.deps.random)()
    }

    pub(crate) fn servers(&self) -> MutexGuard<'_, Servers> {
        self.shared.servers.lock().expect("nothing panics while it holds this lock")
    }

    pub(crate) fn now(&self) -> Instant {
        (self.shared.deps.now)()
    }
}
