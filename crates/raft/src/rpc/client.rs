//! RPC client: a pool of connections to peers, and single requests over them.
//!
//! - Once a peer has been reached, an election needs no new connection.
//! - Every request names its sender and its receiver.
//! - A refusal is typed, and logged once per peer and kind.
//! - A refusal which says that this node was removed is recorded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use thiserror::Error;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::connection::{Connection, ConnectionError, MESSAGE_BYTES_MAX, seal_request};
use super::dialer::Dialer;
use super::log_retention::LogRetention;
use super::match_index::MatchIndexes;
use super::messages::{Addresses, AppendReply, Endpoint, Refusal, Reply, Request};
use crate::membership::moves::AddressBook;
use crate::slowness::Slowness;
use crate::store::messages::{CopyError, StoreReply, StoreRequest};
use crate::timing::Timing;
use crate::types::NodeAddress;

/// Idle connections that are kept per peer and purpose.
const IDLE_MAX: usize = 2;
/// The pre-votes that may be in flight to one peer: more than the kept connections, which may be dead.
const PRE_VOTES_MAX: usize = IDLE_MAX + 2;
/// The requests of the store that may be under way to one peer. Their connections are all kept.
pub(crate) const STORE_CONNECTIONS_MAX: usize = 16;

/// What a connection is used for; each purpose has its own, so that none waits for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Entries.
    Log,
    /// Heartbeats and read barriers.
    Heartbeat,
    /// Votes and single requests.
    Control,
    /// Snapshots.
    Snapshot,
    /// The objects of the store.
    Store,
}

/// Why a request to a peer was not answered.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum CallError {
    /// No connection could be opened.
    #[error("{address} can not be reached: {reason}")]
    Unreachable {
        /// Where it was tried.
        address: String,
        /// The system's message.
        reason: String,
    },
    /// The connection ended before the answer.
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    /// The answer did not come in time.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// The peer did not look at the request.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The peer could not answer.
    #[error("the peer could not answer: {0}")]
    Failed(String),
    /// The peer has lost what it had acknowledged.
    #[error("the peer has lost entries that it had acknowledged")]
    Outdated,
    /// The answer does not belong to the request.
    #[error("the peer sent an unexpected answer")]
    Unexpected,
}

/// A peer, as the membership describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) node_id: u64,
    pub(crate) address: NodeAddress,
}

/// The connections of this node to all others. Clones share them.
#[derive(Clone)]
pub(crate) struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    dialer: Dialer,
    book: Arc<AddressBook>,
    cluster_id: Uuid,
    me: Endpoint,
    timing: Timing,
    slowness: Slowness,
    pre_votes: Mutex<BTreeMap<u64, Arc<Semaphore>>>,
    idle: Mutex<BTreeMap<(u64, Purpose), Vec<Connection>>>,
    logged_refusals: Mutex<BTreeSet<(u64, Refusal)>>,
    removed: watch::Sender<bool>,
    estranged: watch::Sender<Option<Target>>,
    acknowledged: Arc<MatchIndexes>,
    log_retention: LogRetention,
    logged_outdated: Mutex<BTreeSet<u64>>,
}

impl Peers {
    pub(crate) fn new(
        dialer: Dialer,
        (cluster_id, me): (Uuid, Endpoint),
        timing: Timing,
        acknowledged: Arc<MatchIndexes>,
        book: Arc<AddressBook>,
    ) -> Self {
        let shared = Shared {
            dialer,
            book,
            cluster_id,
            me,
            timing,
            slowness: Slowness::new(timing),
            pre_votes: Mutex::default(),
            idle: Mutex::default(),
            logged_refusals: Mutex::default(),
            removed: watch::Sender::new(false),
            estranged: watch::Sender::new(None),
            acknowledged,
            log_retention: LogRetention::default(),
            logged_outdated: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Becomes true when a peer has said that this node is no longer a member.
    pub(crate) fn removed(&self) -> watch::Receiver<bool> {
        self.shared.removed.subscribe()
    }

    /// The last member whose address answered with `WrongCluster`. Updated at each such refusal.
    pub(crate) fn estranged(&self) -> watch::Receiver<Option<Target>> {
        self.shared.estranged.subscribe()
    }

    pub(crate) fn node_id(&self) -> u64 {
        self.shared.me.node_id
    }

    pub(crate) fn timing(&self) -> &Timing {
        &self.shared.timing
    }

    pub(crate) fn slowness(&self) -> &Slowness {
        &self.shared.slowness
    }

    pub(crate) fn addresses_to(&self, target: &Target) -> Addresses {
        let to = Endpoint { node_id: target.node_id, incarnation: target.address.incarnation };
        Addresses { cluster_id: self.shared.cluster_id, from: self.shared.me, to }
    }

    /// A pooled or new connection, and whether it was pooled.
    pub(crate) async fn connection(
        &self,
        target: &Target,
        purpose: Purpose,
    ) -> Result<(Connection, bool), CallError> {
        while let Some(mut connection) = self.take_idle(target, purpose) {
            if connection.is_usable() {
                return Ok((connection, true));
            }
        }
        let address = self.peer_addr(target);
        Ok((self.connect_hedged(&address).await?, false))
    }

    /// Starts a further attempt after each connect timeout, because the network may have lost the earlier
    /// ones. Those go on, because the link may only be slow.
    async fn connect_hedged(&self, address: &str) -> Result<Connection, CallError> {
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.push(connect(&self.shared.dialer, address, self.timing().answer_timeout()));
            tokio::select! {
                biased;
                Some(opened) = attempts.next() => return opened,
                () = sleep(self.timing().connect_timeout()) => {}
            }
        }
    }

    /// Keeps a connection on which nothing is under way, for the next use.
    pub(crate) fn keep(&self, target: &Target, purpose: Purpose, connection: Connection) {
        let mut idle = self.idle();
        let kept = idle.entry((target.node_id, purpose)).or_default();
        let idle_max = if purpose == Purpose::Store { STORE_CONNECTIONS_MAX } else { IDLE_MAX };
        if kept.len() < idle_max {
            kept.push(connection);
        }
    }

    /// Closes the connections that are kept for a peer.
    pub(crate) fn forget(&self, node_id: u64) {
        self.idle().retain(|(kept_for, _), _| *kept_for != node_id);
    }

    /// Whether the peer's machine refuses connections to its port, which shows that its process has ended.
    /// Uses no DNS answer from before `since`. Waits one heartbeat interval longer than a round trip.
    pub(crate) async fn has_ended(&self, target: &Target, since: Instant) -> bool {
        let address = self.peer_addr(target);
        let refused = self.shared.dialer.is_refused(&address, since);
        let within = self.timing().heartbeat() + self.slowness().round_trip_to(target.node_id);
        timeout(within, refused).await == Ok(true)
    }

    /// Sends one request and waits for its answer. A kept connection that turns out to be dead is replaced
    /// once.
    pub(crate) async fn call(
        &self,
        target: &Target,
        request: &Request,
        within: Duration,
    ) -> Result<Reply, CallError> {
        let answered = timeout(within, self.exchange(target, request)).await;
        let reply = answered.unwrap_or(Err(CallError::Timeout(within)))?;
        self.checked(target, reply)
    }

    /// As [`Self::call`], for a pre-vote. A candidate repeats those quickly, and the answers may be slow.
    pub(crate) async fn call_pre_vote(&self, target: &Target, request: &Request) -> Result<Reply, CallError> {
        let permits = {
            let mut pre_votes = locked(&self.shared.pre_votes);
            let new_permits = || Arc::new(Semaphore::new(PRE_VOTES_MAX));
            Arc::clone(pre_votes.entry(target.node_id).or_insert_with(new_permits))
        };
        let Ok(_permit) = permits.try_acquire() else {
            return Err(CallError::Failed("it has not answered the earlier pre-votes".to_owned()));
        };
        self.call(target, request, self.timing().answer_timeout()).await
    }

    pub(crate) async fn call_store(
        &self,
        target: &Target,
        request: StoreRequest,
        within: Duration,
    ) -> Result<Result<StoreReply, CopyError>, CallError> {
        match self.call(target, &Request::Store(request), within).await? {
            Reply::Store(reply) => Ok(reply),
            _ => Err(CallError::Unexpected),
        }
    }

    async fn exchange(&self, target: &Target, request: &Request) -> Result<Reply, CallError> {
        let message = seal_request(self.addresses_to(target), request);
        let purpose = if matches!(request, Request::Store(_)) { Purpose::Store } else { Purpose::Control };
        loop {
            let (mut connection, was_kept) = self.connection(target, purpose).await?;
            if purpose == Purpose::Store && !was_kept {
                let opening = seal_request(self.addresses_to(target), &Request::AllowObjects);
                self.checked(target, ask(&mut connection, opening).await?)?;
                connection.allow_objects();
            }

            let sent_at = Instant::now();
            match ask(&mut connection, message.clone()).await {
                Ok(reply) => {
                    if matches!(request, Request::PreVote(_) | Request::Fitness(_)) {
                        self.slowness().note_round_trip(target.node_id, sent_at.elapsed());
                    }
                    // The receiver keeps a buffer of the size of the largest message.
                    if !matches!(reply, Reply::Refused(_)) && message.len() <= MESSAGE_BYTES_MAX {
                        self.keep(target, purpose, connection);
                    }
                    return Ok(reply);
                }
                Err(_) if was_kept => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Turns a refusal or a failure into an error, and takes notice of it.
    pub(crate) fn checked(&self, target: &Target, reply: Reply) -> Result<Reply, CallError> {
        match reply {
            Reply::Refused(refusal) => {
                self.note_refusal(target, refusal);
                Err(CallError::Refused(refusal))
            }
            Reply::Failed(reason) => Err(CallError::Failed(reason)),
            reply => Ok(reply),
        }
    }

    /// The members that were sent a snapshot.
    pub(crate) fn log_retention(&self) -> &LogRetention {
        &self.shared.log_retention
    }

    /// Records a response to the leader of `term`. Fails if the peer has lost acknowledged entries.
    pub(crate) fn acknowledged(
        &self,
        target: &Target,
        term: u64,
        answer: &AppendReply,
    ) -> Result<(), CallError> {
        if self.shared.acknowledged.agrees_with(target.node_id, term, answer) {
            return Ok(());
        }
        let mut logged = locked(&self.shared.logged_outdated);
        if logged.insert(target.node_id) {
            logging::error!(
                peer = target.node_id,
                address = %target.address,
                "a member has lost entries that it had acknowledged: an older copy of its data directory was brought back. It gets \
                 nothing more from this node; replace it"
            );
        }
        Err(CallError::Outdated)
    }

    fn note_refusal(&self, target: &Target, refusal: Refusal) {
        if refusal == Refusal::RemovedSender {
            self.shared.removed.send_replace(true);
        }
        if refusal == Refusal::WrongCluster {
            self.shared.estranged.send_replace(Some(target.clone()));
        }
        let mut logged = locked(&self.shared.logged_refusals);
        if !logged.insert((target.node_id, refusal)) {
            return;
        }
        let (peer, address) = (target.node_id, &target.address);
        if refusal == Refusal::NotReady {
            // Normal during bootstrap or a restart. The peer's `/readyz` says what it waits for.
            logging::info!(peer, %address, "a peer is still starting");
        } else {
            logging::warn!(peer, %address, %refusal, "a peer refuses this node");
        }
    }

    /// openraft keeps a `Target` for as long as it replicates to it, also after the member has moved.
    fn peer_addr(&self, target: &Target) -> String {
        self.shared.book.peer_addr(target.node_id).unwrap_or_else(|| target.address.peer_addr.clone())
    }

    fn take_idle(&self, target: &Target, purpose: Purpose) -> Option<Connection> {
        self.idle().get_mut(&(target.node_id, purpose))?.pop()
    }

    fn idle(&self) -> MutexGuard<'_, BTreeMap<(u64, Purpose), Vec<Connection>>> {
        locked(&self.shared.idle)
    }
}

async fn ask(connection: &mut Connection, message: bytes::Bytes) -> Result<Reply, ConnectionError> {
    connection.send(message).await?;
    connection.next_reply().await
}

async fn connect(dialer: &Dialer, address: &str, within: Duration) -> Result<Connection, CallError> {
    let unreachable = |reason: String| CallError::Unreachable { address: address.to_owned(), reason };
    match timeout(within, dialer.connect(address)).await {
        Ok(Ok(stream)) => Ok(Connection::new(stream)),
        Ok(Err(error)) => Err(unreachable(error.to_string())),
        Err(_) => Err(unreachable(format!("no connection within {within:?}"))),
    }
}

/// Asks a node that is known by its address only, over a connection of its own. `within` starts after the DNS
/// lookup.
pub(crate) async fn ask_address(
    dialer: &Dialer,
    address: &str,
    (addresses, request): (Addresses, &Request),
    within: Duration,
) -> Result<Reply, CallError> {
    let resolved = dialer.resolve(address).await;
    resolved
        .map_err(|error| CallError::Unreachable { address: address.to_owned(), reason: error.to_string() })?;
    let conversation = async {
        let mut connection = connect(dialer, address, within).await?;
        Ok(ask(&mut connection, seal_request(addresses, request)).await?)
    };
    match timeout(within, conversation).await.unwrap_or(Err(CallError::Timeout(within)))? {
        Reply::Refused(refusal) => Err(CallError::Refused(refusal)),
        Reply::Failed(reason) => Err(CallError::Failed(reason)),
        reply => Ok(reply),
    }
}
