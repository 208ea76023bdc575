//! openraft's network traits, implemented over this node's peer connections.
//!
//! - Votes, pre-votes and leadership transfers are really sent; openraft's defaults would silently grant or
//!   drop them.
//! - openraft retries an unreachable or refusing peer at a short, constant interval. The adapter never
//!   retries.
//! - Traffic for one purpose never waits behind traffic for another.

use std::future::Future;
use std::time::Duration;

use futures::Stream;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes};

use super::append_stream::AppendStream;
use super::client::{CallError, Peers, Purpose, Target};
use super::messages::{AppendReply, Refusal, Reply, Request};
use crate::adapter::state_machine::SnapshotBody;
use crate::snapshot::sender;
use crate::types::{NodeAddress, Snapshot, TypeConfig, Vote};

/// A peer that has refused a snapshot would refuse it again; the next try finds the newest one, which may be
/// another.
const REFUSED_SNAPSHOT_AGAIN: Duration = Duration::from_secs(5);
/// A peer that was not ready, or to which the connection broke, may fail again at once.
const FAILED_SNAPSHOT_AGAIN: Duration = Duration::from_secs(1);
/// Interval between probes of an unreachable peer that needs a snapshot, in retry intervals.
const RETRIES_PER_LOOK: u32 = 5;
/// A voter syncs its vote before it answers. A late vote counts for as long as its term lasts.
const VOTE_TIMEOUT: Duration = Duration::from_secs(60);

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Makes openraft's clients for a peer.
pub(crate) struct NetworkFactory {
    peers: Peers,
}

impl NetworkFactory {
    pub(crate) fn new(peers: Peers) -> Self {
        Self { peers }
    }

    fn network(&self, node_id: u64, address: &NodeAddress, purpose: Purpose) -> Network {
        let target = Target { node_id, address: address.clone() };
        Network { peers: self.peers.clone(), target, purpose }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &NodeAddress) -> Network {
        self.network(target, node, Purpose::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &NodeAddress) -> Network {
        self.network(target, node, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &NodeAddress) -> Network {
        self.network(target, node, Purpose::Snapshot)
    }
}

/// openraft's client for one peer and one purpose.
pub(crate) struct Network {
    peers: Peers,
    target: Target,
    purpose: Purpose,
}

impl Network {
    async fn call(&self, request: &Request, within: Duration, action: RPCTypes) -> RpcResult<Reply> {
        let answered = self.peers.call(&self.target, request, within).await;
        answered.map_err(|error| self.rpc_error(&error, action))
    }

    /// Waits until the peer takes a connection.
    async fn until_reachable(&self) {
        loop {
            if let Ok((connection, _)) = self.peers.connection(&self.target, self.purpose).await {
                return self.peers.keep(&self.target, self.purpose, connection);
            }
            tokio::time::sleep(self.peers.timing().retry() * RETRIES_PER_LOOK).await;
        }
    }

    fn rpc_error(&self, error: &CallError, action: RPCTypes) -> RPCError<TypeConfig> {
        match error {
            CallError::Timeout(timeout) => {
                let (id, target) = (self.peers.node_id(), self.target.node_id);
                Timeout { action, id, target, timeout: *timeout }.into()
            }
            CallError::Connection(_) => NetworkError::new(error).into(),
            // A refusal does not go away by asking faster, so it backs off like a dead address.
            _ => Unreachable::new(error).into(),
        }
    }
}

impl NetBackoff<TypeConfig> for Network {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.peers.timing().retry())))
    }
}

impl NetVote<TypeConfig> for Network {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        match self.call(&Request::Vote(rpc.into()), VOTE_TIMEOUT, RPCTypes::Vote).await? {
            Reply::Vote(response) => Ok(response.into()),
            _ => Err(self.rpc_error(&CallError::Unexpected, RPCTypes::Vote)),
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let answered = self.peers.call_pre_vote(&self.target, &Request::PreVote(rpc.into())).await;
        match answered.map_err(|error| self.rpc_error(&error, RPCTypes::Vote))? {
            Reply::Vote(response) => Ok(response.into()),
            _ => Err(self.rpc_error(&CallError::Unexpected, RPCTypes::Vote)),
        }
    }
}

impl NetTransferLeader<TypeConfig> for Network {
    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let action = RPCTypes::TransferLeader;
        match self.call(&Request::TransferLeader(rpc.into()), option.soft_ttl(), action).await? {
            Reply::TransferLeader(reply) => Ok(reply.into()),
            _ => Err(self.rpc_error(&CallError::Unexpected, action)),
        }
    }
}

impl NetStreamAppend<TypeConfig> for Network {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let opened = self.peers.connection(&self.target, self.purpose).await;
            let (connection, _) = opened.map_err(|error| self.rpc_error(&error, RPCTypes::AppendEntries))?;
            let stream =
                AppendStream::new(self.peers.clone(), self.target.clone(), self.purpose, connection, input);
            let this = &*self;
            let answers = futures::StreamExt::map(stream, move |answer| {
                answer.map_err(|error| this.rpc_error(&error, RPCTypes::AppendEntries))
            });
            Ok(Box::pin(answers) as BoxStream<'s, _>)
        })
    }
}

impl NetSnapshot<TypeConfig> for Network {
    type SnapshotData = SnapshotBody;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let within = option.soft_ttl().max(self.peers.timing().answer_timeout());
        let Snapshot { meta, snapshot } = snapshot;
        let last = meta.last_log_id;
        let (term, holds) = (vote.leader_id.term, AppendReply::Matched(last.map(Into::into)));
        let log_retention = self.peers.log_retention().clone();
        log_retention.begins(self.target.node_id, last.map_or(0, |last| last.index));
        // openraft tries again, with the one that is the newest then.
        let body = snapshot.read(&meta).await.map_err(|error| {
            log_retention.failed(self.target.node_id);
            RPCError::from(NetworkError::new(&error))
        })?;
        let sending = async {
            let sent = sender::send(&self.peers, &self.target, (vote, meta, body), within).await;
            if sent.is_err() {
                log_retention.failed(self.target.node_id);
            }
            // The whole snapshot is read again for each try.
            match &sent {
                Ok(_) => {}
                Err(CallError::Refused(Refusal::UnsoundSnapshot | Refusal::LaterRelease | Refusal::Busy)) => {
                    tokio::time::sleep(REFUSED_SNAPSHOT_AGAIN).await;
                }
                Err(CallError::Unreachable { .. }) => self.until_reachable().await,
                Err(_) => {
                    tokio::time::sleep(FAILED_SNAPSHOT_AGAIN).await;
                    self.until_reachable().await;
                }
            }
            sent
        };
        tokio::select! {
            sent = sending => match sent {
                Ok(answered) => {
                    if answered == vote {
                        self.peers.acknowledged(&self.target, term, &holds)
                            .map_err(|error| self.rpc_error(&error, RPCTypes::InstallSnapshot))?;
                    }
                    Ok(SnapshotResponse::new(answered))
                }
                Err(error) => Err(self.rpc_error(&error, RPCTypes::InstallSnapshot).into()),
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use async_trait::async_trait;
    use uuid::Uuid;

    use super::super::connection::{Connection, seal_reply};
    use super::super::dialer::Dialer;
    use super::super::messages::Endpoint;
    use super::super::transport::{BoxedStream, PeerListener, Transport};
    use super::*;
    use crate::timing::Timing;

    /// The way to a voter that says yes after so long.
    #[derive(Debug)]
    struct ToSlowVoter(Duration);

    #[async_trait]
    impl Transport for ToSlowVoter {
        async fn connect(&self, _address: &str) -> io::Result<BoxedStream> {
            let (near, far) = tokio::io::duplex(1 << 16);
            let (mut voter, late) = (Connection::new(Box::new(far)), self.0);
            tokio::spawn(async move {
                let vote: VoteRequest<TypeConfig> = match voter.next_request().await.unwrap().unwrap().body {
                    Request::Vote(vote) | Request::PreVote(vote) => vote.into_raft(None),
                    other => panic!("{other:?}"),
                };
                tokio::time::sleep(late).await;
                let granted =
                    Reply::Vote(VoteResponse::<TypeConfig>::new(vote.vote, vote.last_log_id, true).into());
                // The candidate may have timed out.
                let _ = voter.send(seal_reply(&granted)).await;
            });
            Ok(Box::new(near))
        }

        async fn listen(&self, address: &str) -> io::Result<Box<dyn PeerListener>> {
            panic!("nobody listens at {address}")
        }
    }

    #[tokio::test(start_paused = true)]
    async fn votes_and_pre_votes_count_long_after_the_election_timeout() {
        let time = Duration::from_millis(Timing::LAN.election_min_ms);
        let transport = Arc::new(ToSlowVoter(time * 10));
        let names = (Uuid::nil(), Endpoint { node_id: 1, incarnation: Uuid::nil() });
        let peers = Peers::new(Dialer::new(transport), names, Timing::LAN, Arc::default(), Arc::default());
        let address =
            NodeAddress { api_addr: "a:1".into(), peer_addr: "a:2".into(), incarnation: Uuid::nil() };
        let mut network = NetworkFactory::new(peers).new_client(2, &address).await;
        let request: VoteRequest<TypeConfig> = VoteRequest::new(Vote::new(5, 1), None);
        assert!(network.pre_vote(request.clone(), RPCOption::new(time)).await.unwrap().vote_granted);
        assert!(network.vote(request, RPCOption::new(time)).await.unwrap().vote_granted);
    }
}
