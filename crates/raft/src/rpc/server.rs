//! RPC server: validates the sender of each peer request and dispatches it.
//!
//! - No message for another cluster, node or incarnation reaches openraft. Claims are checked against the
//!   membership.
//! - The bootstrap requests (hello and adopt) are answered before the node belongs to a cluster.
//! - Connections are limited, and the first message on each has a deadline.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::OptionFuture;
use openraft::async_runtime::WatchReceiver;
use slotkeeper_base::logging;
use slotkeeper_base::tls::{PeerCertificate, ServerTls};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::append_receiver;
use super::connection::{Connection, ConnectionError, seal_reply};
use super::counters::RequestCounters;
use super::handshake_limit::{HandshakeLimit, PendingHandshake};
use super::heartbeat_receiver::{self, Unanswered};
use super::match_index::MatchIndexes;
use super::messages::{Addresses, AppendReply, AppliedChain, Envelope, Refusal, Release, Reply, Request};
use super::peer_streams::PeerStreams;
use super::receiver_context::ReceiverContext;
use super::tls::{self, warn_rarely};
use super::transport::{BoxedStream, PeerListener};
use super::wire::AppendRequest;
use crate::election::timer::ElectionTimer;
use crate::engine_state;
use crate::fitness::reports::Reports;
use crate::identity::LocalNode;
use crate::membership::moves::AddressBook;
use crate::peer_status::PeerStatus;
use crate::replica::Replica;
use crate::snapshot::receiver;
use crate::store::local::LocalCopy;
use crate::types::{LogId, Raft};
use slotkeeper_base::background;
use slotkeeper_raft_log::SpaceState;

/// Limit of open peer connections. At the limit, the oldest one not identified as a member is closed.
pub const PEER_CONNECTIONS_MAX: usize = 512;
/// A connection whose first message does not come is closed.
const FIRST_MESSAGE_WITHIN: Duration = Duration::from_secs(10);

/// The server on the peer port.
pub(crate) struct Server {
    local: Arc<LocalNode>,
    context: Arc<ReceiverContext>,
    reports: PeerStatus,
    raft: OnceLock<Raft>,
    timer: OnceLock<ElectionTimer>,
    peer_streams: PeerStreams,
    removed: watch::Sender<bool>,
    suspicions: watch::Sender<Option<u64>>,
    acknowledged: Arc<MatchIndexes>,
    tls: Option<Arc<ServerTls>>,
    book: Arc<AddressBook>,
    /// What this node answers to [`Request::Alarms`].
    pub(crate) alarms: watch::Sender<Vec<(String, String)>>,
    pub(crate) fitness: Arc<Reports>,
    pub(crate) store: OnceLock<Arc<LocalCopy>>,
}

impl Server {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        replica: Replica,
        acknowledged: Arc<MatchIndexes>,
        tls: Option<Arc<ServerTls>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local,
            reports: PeerStatus::new(replica.clone()),
            context: Arc::new(ReceiverContext::new(replica)),
            raft: OnceLock::new(),
            timer: OnceLock::new(),
            peer_streams: PeerStreams::default(),
            removed: watch::Sender::new(false),
            suspicions: watch::Sender::new(None),
            acknowledged,
            tls,
            book: Arc::default(),
            alarms: watch::Sender::new(Vec::new()),
            fitness: Arc::default(),
            store: OnceLock::new(),
        })
    }

    pub(crate) fn book(&self) -> &Arc<AddressBook> {
        &self.book
    }

    /// From now on openraft answers.
    pub(crate) fn attach(&self, raft: Raft, timer: ElectionTimer) {
        assert!(self.timer.set(timer).is_ok() && self.raft.set(raft).is_ok(), "a server serves one engine");
    }

    pub(crate) fn peer_streams(&self) -> &PeerStreams {
        &self.peer_streams
    }

    pub(crate) fn received(&self) -> &RequestCounters {
        &self.context.received
    }

    pub(crate) fn reports(&self) -> &PeerStatus {
        &self.reports
    }

    /// The refusals that were given, one per sender and kind.
    pub(crate) fn refusals(&self) -> Vec<(u64, Refusal)> {
        self.context.refusals()
    }

    /// Becomes true when the leader has said that this node is no longer a member.
    pub(crate) fn removed(&self) -> watch::Receiver<bool> {
        self.removed.subscribe()
    }

    /// The sender of the last heartbeat that named an entry missing from the log.
    pub(crate) fn suspicions(&self) -> watch::Receiver<Option<u64>> {
        self.suspicions.subscribe()
    }

    /// Accepts connections until the listener fails, which ends the node. Dropping the future closes them
    /// all.
    pub(crate) async fn run(self: Arc<Self>, mut listener: Box<dyn PeerListener>) -> std::io::Error {
        let _thread = background::reserve_thread();

        let (mut connections, mut handshakes) = (JoinSet::new(), HandshakeLimit::default());
        loop {
            tokio::select! {
                Some(_) = connections.join_next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, remote)) => {
                        let has_room = connections.len() < PEER_CONNECTIONS_MAX || handshakes.close_oldest();
                        let handshake = has_room.then(PendingHandshake::default);
                        let watched = handshake.as_ref().map(PendingHandshake::watch);
                        let connection = connections.spawn(Arc::clone(&self).serve(stream, remote, handshake));
                        if let Some(watched) = watched {
                            handshakes.enter(watched, connection);
                        }
                    }
                    Err(error) if is_about_one_connection(&error) => {
                        logging::warn!(%error, "a connection could not be accepted");
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                    Err(error) => return error,
                },
            }
        }
    }

    /// Serves one connection. Refuses it if `handshake` is `None`, which means that the limit is reached.
    async fn serve(
        self: Arc<Self>,
        stream: BoxedStream,
        remote: String,
        handshake: Option<PendingHandshake>,
    ) {
        let (stream, certificate) = match &self.tls {
            None => (stream, None),
            Some(_) if handshake.is_none() => return,
            Some(tls) => match timeout(FIRST_MESSAGE_WITHIN, tls::accept(tls, stream)).await {
                Ok(Ok(accepted)) => accepted,
                // A probe of the port ends before its first byte.
                Ok(Err(error)) if error.kind() != std::io::ErrorKind::UnexpectedEof => {
                    return warn_rarely(&remote, &error);
                }
                _ => return,
            },
        };
        let mut connection = Connection::new(stream);
        let ended = match handshake {
            Some(handshake) => self.converse(connection, handshake, certificate).await,
            None => connection.send(seal_reply(&Reply::Refused(Refusal::Busy))).await,
        };
        if let Err(error) = ended {
            logging::debug!(%remote, %error, "a peer connection ended");
        }
    }

    /// Answers single requests, one after the other, until the connection becomes a stream or ends.
    async fn converse(
        self: Arc<Self>,
        mut connection: Connection,
        handshake: PendingHandshake,
        certificate: Option<PeerCertificate>,
    ) -> Result<(), ConnectionError> {
        let mut is_first = true;
        let mut handshake = Some(handshake);
        // The leader counts as connected while its heartbeat connection is open.
        let mut peer_stream = None;
        loop {
            let next = if is_first {
                timeout(FIRST_MESSAGE_WITHIN, connection.next_request()).await.unwrap_or(Ok(None))
            } else {
                connection.next_request().await
            };
            is_first = false;
            let Some(Envelope { addresses, body }) = next? else { return Ok(()) };
            self.context.received.count(&body);
            self.check_certificate(certificate.as_ref(), addresses.from.node_id, &body)?;
            let raft = match self.admit(&addresses, &body) {
                Ok(raft) => raft,
                Err(refusal) => {
                    self.note_refusal(&addresses, refusal);
                    return connection.send(seal_reply(&Reply::Refused(refusal))).await;
                }
            };
            handshake = handshake.filter(|_| raft.is_none());
            let reply = match (body, raft) {
                (Request::Append(first), Some(raft)) => {
                    let peer_stream = self.peer_streams.enter(addresses.from.node_id);
                    append_receiver::serve(&self.context, &raft, connection, (addresses, first)).await?;
                    drop(peer_stream);
                    return Ok(());
                }
                (Request::SnapshotBegin(begin), Some(raft)) => {
                    receiver::receive(&self.context, &raft, &mut connection, (addresses, begin)).await?
                }
                (Request::Heartbeat(heartbeat), Some(raft)) => {
                    peer_stream.get_or_insert_with(|| self.peer_streams.enter(addresses.from.node_id));
                    self.answer_heartbeat(&raft, &addresses, heartbeat).await
                }
                (Request::Moved(address), Some(_)) => {
                    self.book.announce(addresses.from, address);
                    Reply::Done
                }
                (Request::Fitness(report), Some(_)) => {
                    self.fitness.receive(addresses.from.node_id, report);
                    self.fitness
                        .to_send()
                        .map_or_else(|| Reply::Failed("it is starting".to_owned()), Reply::Fitness)
                }
                (Request::AllowObjects, Some(_)) => return self.serve_store(connection, addresses).await,
                (Request::Acknowledged, Some(_)) => {
                    Reply::Acknowledged(self.acknowledged.by(addresses.from.node_id))
                }
                (request, raft) => self.answer(request, raft.as_ref()).await,
            };
            connection.send(seal_reply(&reply)).await?;
        }
    }

    /// Answers the requests of the store from the peer that has been admitted with `admitted`.
    async fn serve_store(
        self: Arc<Self>,
        mut connection: Connection,
        admitted: Addresses,
    ) -> Result<(), ConnectionError> {
        connection.allow_objects();
        connection.send(seal_reply(&Reply::Done)).await?;

        while let Some(Envelope { addresses, body: Request::Store(request) }) =
            connection.next_request().await?
            && addresses == admitted
        {
            let reply = match self.store.get() {
                Some(copy) => Reply::Store(Arc::clone(copy).answer(request).await),
                None => Reply::Failed("it is starting".to_owned()),
            };
            connection.send(seal_reply(&reply)).await?;
        }
        Ok(())
    }

    /// A member's certificate must be valid for its peer address. A sender that is not known here yet has
    /// only the cluster checked.
    fn check_certificate(
        &self,
        certificate: Option<&PeerCertificate>,
        sender: u64,
        request: &Request,
    ) -> Result<(), ConnectionError> {
        let Some(certificate) = certificate else { return Ok(()) };
        let address = match request {
            Request::Hello | Request::Release => None,
            Request::Moved(address) => Some(address.peer_addr.clone()),
            _ => self.book.peer_addr(sender).or_else(|| {
                let metrics = self.raft.get()?.server_metrics();
                let metrics = metrics.borrow_watched();
                Some(metrics.membership_config.membership().get_node(&sender)?.peer_addr.clone())
            }),
        };
        let Some(address) = address.filter(|address| !certificate.is_valid_for(address)) else {
            return Ok(());
        };
        let problem = format!(
            "the sender claims to be node {sender}, and its certificate is not valid for that address"
        );
        warn_rarely(&address, &problem);
        Err(ConnectionError::Broken(problem))
    }

    async fn answer_heartbeat(&self, raft: &Raft, addresses: &Addresses, heartbeat: AppendRequest) -> Reply {
        let term = heartbeat.vote.term;
        match heartbeat_receiver::answer(raft, heartbeat).await {
            Ok(reply) => {
                if let (AppendReply::Matched(_), Some(timer)) = (&reply, self.timer.get()) {
                    timer.note_heartbeat(term);
                }
                Reply::Append(reply)
            }
            Err(error) => {
                if matches!(error, Unanswered::Missing(_)) {
                    self.suspicions.send_replace(Some(addresses.from.node_id));
                }
                Reply::Failed(error.to_string())
            }
        }
    }

    /// See [`ElectionTimer::check_lease`].
    async fn check_lease(&self) -> bool {
        OptionFuture::from(self.timer.get().map(ElectionTimer::check_lease)).await == Some(true)
    }

    /// Whether the request is meant for this node and comes from where it says. Gives openraft for those that
    /// need it.
    fn admit(&self, addresses: &Addresses, request: &Request) -> Result<Option<Raft>, Refusal> {
        let me = self.local.endpoint();
        match request {
            Request::Hello | Request::Release => return Ok(None),
            Request::Adopt(_) if addresses.to.incarnation == me.incarnation => return Ok(None),
            Request::Adopt(_) => return Err(Refusal::WrongIncarnation),
            _ => {}
        }
        let cluster_id = self.local.standing().ok_or(Refusal::NotReady)?.cluster_id;
        if addresses.cluster_id != cluster_id {
            return Err(Refusal::WrongCluster);
        }
        if addresses.to.node_id != me.node_id {
            return Err(Refusal::WrongNode);
        }
        if addresses.to.incarnation != me.incarnation {
            return Err(Refusal::WrongIncarnation);
        }
        let raft = self.raft.get().ok_or(Refusal::NotReady)?;
        check_sender(raft, addresses, request)?;
        Ok(Some(raft.clone()))
    }

    async fn answer(&self, request: Request, raft: Option<&Raft>) -> Reply {
        let failed = |error: &dyn std::fmt::Display| Reply::Failed(error.to_string());
        match (request, raft) {
            (Request::Hello, _) => Reply::Hello(self.local.hello()),
            (Request::Release, _) => Reply::Release(Release::own(), self.local.endpoint().incarnation),
            (Request::Adopt(adoption), _) => {
                let local = Arc::clone(&self.local);
                match background::run(move || local.adopt(&adoption)).await {
                    Ok(Ok(Ok(()))) => Reply::Done,
                    Ok(Ok(Err(refusal))) => Reply::Refused(refusal),
                    Ok(Err(error)) => failed(&error),
                    Err(error) => failed(&error),
                }
            }
            (Request::Vote(vote), Some(raft)) => {
                let own = match vote.leadership_transfer {
                    true => engine_state::look(raft, |state| *state.vote_ref()).await,
                    false => {
                        self.check_lease().await;
                        None
                    }
                };
                let response = raft.vote(vote.into_raft(own)).await;
                response.map_or_else(|error| failed(&error), |vote| Reply::Vote(vote.into()))
            }
            (Request::PreVote(vote), Some(raft)) => {
                // Once openraft's lease has been ended, it stays so for the rest of the term.
                let has_live_leader = self.check_lease().await;
                match raft.pre_vote(vote.into_raft(None)).await {
                    Ok(mut response) => {
                        response.vote_granted &= !has_live_leader;
                        Reply::Vote(response.into())
                    }
                    Err(error) => failed(&error),
                }
            }
            (Request::TransferLeader(request), Some(raft)) => {
                match raft.handle_transfer_leader(request.into()).await {
                    Ok(result) => Reply::TransferLeader(result.into()),
                    Err(error) => failed(&error),
                }
            }
            (Request::Report, Some(raft)) => match self.reports.report(raft).await {
                Ok(report) => Reply::Report(report),
                Err(error) => failed(&error),
            },
            (Request::Chain(up_to), Some(_)) => {
                let applied = self.context.replica.chain_up_to(up_to);
                Reply::Chain(applied.map(|(revision, chain)| AppliedChain { revision, chain }))
            }
            (Request::Alarms, Some(_)) => Reply::Alarms(self.alarms.borrow().clone()),
            (Request::Waiting(requests), Some(_)) => {
                self.context.replica.note_waiting_requests(requests);
                Reply::Done
            }
            (Request::Room, Some(_)) => Reply::Room(self.has_room().await),
            (Request::Removed, Some(_)) => {
                self.removed.send_replace(true);
                Reply::Done
            }
            _ => Reply::Failed("this message has no place here".to_owned()),
        }
    }

    /// Whether the disk has space for new writes; false if it cannot be measured.
    async fn has_room(&self) -> bool {
        let directory = self.local.directory().clone();
        let measured = background::run(move || directory.space_state()).await;
        matches!(measured, Ok(Ok(space)) if space != SpaceState::Full)
    }

    fn note_refusal(&self, addresses: &Addresses, refusal: Refusal) {
        let is_worth_it = !matches!(refusal, Refusal::NotReady | Refusal::Busy);
        if is_worth_it && self.context.record_refusal(addresses.from.node_id, refusal) {
            logging::warn!(from = %addresses.from, to = %addresses.to, %refusal, "a peer's request was refused");
        }
    }
}

/// A sender that the membership knows must have the data directory that joined, and one that was removed must
/// learn it.
fn check_sender(raft: &Raft, addresses: &Addresses, request: &Request) -> Result<(), Refusal> {
    let from = addresses.from;
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    if let Some(known) = metrics.membership_config.membership().get_node(&from.node_id)
        && known.incarnation != from.incarnation
    {
        return Err(Refusal::ReplacedSender);
    }
    let last_log_id: Option<LogId> = match request {
        Request::Vote(vote) | Request::PreVote(vote) => vote.last_log_id.map(Into::into),
        _ => return Ok(()),
    };
    // A voter added after the commit known here has the entry that added it, so its last log id is later. A
    // non-member with an earlier log id was therefore removed. Compare term and index, because a deposed
    // leader's log may be longer than the committed one.
    let committed = &metrics.committed_membership_config;
    let is_member = committed.membership().get_node(&from.node_id).is_some();
    let known: Option<LogId> = metrics.local_committed.max(*committed.log_id());
    let decided_later = known > last_log_id;
    if !is_member && decided_later { Err(Refusal::RemovedSender) } else { Ok(()) }
}

fn is_about_one_connection(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted, WouldBlock};
    // 23 and 24: too many open files; 12 and 105: no memory for another one. Waiting is all that can be done.
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted | WouldBlock)
        || matches!(error.raw_os_error(), Some(12 | 23 | 24 | 105))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_be_there_for_the_next_connection_does_not_end_the_node() {
        let passes = |errno| is_about_one_connection(&std::io::Error::from_raw_os_error(errno));
        // ENOMEM, ENFILE, EMFILE, ECONNABORTED, ENOBUFS; then EBADF and EINVAL, after which the port is gone.
        assert_eq!([12, 23, 24, 103, 105].map(passes), [true; 5]);
        assert_eq!([9, 22].map(passes), [false; 2]);
    }
}
