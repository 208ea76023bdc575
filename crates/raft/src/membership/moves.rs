//! Members that run at new addresses with their old data directories.
//!
//! A moved server announces itself to its peers. Each peer uses the new address at once, so that an election
//! works although all servers have moved, and the leader writes it into the membership. Raft's safety does
//! not depend on addresses, because every message names the node and the data directory that it is meant for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::bootstrap::hello;
use super::{Changes, Membership, VOTER_WITHIN};
use crate::errors::StartError;
use crate::identity::LocalNode;
use crate::rpc::client::Target;
use crate::rpc::dialer::Dialer;
use crate::rpc::messages::{Endpoint, HelloReply, PeerStanding, Request};
use crate::types::{NodeAddress, StoredMembership};

const TRY_EVERY: Duration = Duration::from_millis(500);

/// What this node has learned of the addresses of members.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    /// Where to connect.
    current: Mutex<BTreeMap<u64, NodeAddress>>,
    /// Announcements that are not checked yet.
    announced: Mutex<BTreeMap<u64, NodeAddress>>,
    news: Notify,
}

impl AddressBook {
    /// The peer address of a member that has moved.
    pub(crate) fn peer_addr(&self, node_id: u64) -> Option<String> {
        locked(&self.current).get(&node_id).map(|address| address.peer_addr.clone())
    }

    pub(crate) fn insert(&self, node_id: u64, address: NodeAddress) {
        locked(&self.current).insert(node_id, address);
    }

    pub(crate) fn announce(&self, sender: Endpoint, address: NodeAddress) {
        if sender.incarnation == address.incarnation {
            locked(&self.announced).insert(sender.node_id, address);
            self.news.notify_one();
        }
    }
}

/// Whether the data directory also runs at `former`, which is not the address in `now`.
async fn still_runs(dialer: &Dialer, former: &NodeAddress, now: &NodeAddress, from: Endpoint) -> bool {
    former.peer_addr != now.peer_addr
        && hello(dialer, &former.peer_addr, from).await.is_ok_and(|reply| reply.address == *former)
}

/// Lets this node start at its new address, unless a copy of it runs at the former one.
pub(crate) async fn accept_own(local: &Arc<LocalNode>, dialer: &Dialer) -> Result<(), StartError> {
    let Some(standing) = local.standing() else { return Err(StartError::NothingToStart) };
    let (node_id, now) = (standing.node_id, local.address());
    let Some(former) = standing.members.get(&node_id).filter(|former| *former != now) else { return Ok(()) };
    if still_runs(dialer, former, now, local.endpoint()).await {
        return Err(StartError::OtherAddress { node_id, known: format!("{former}, where it still runs") });
    }
    logging::info!(node = node_id, %former, %now, "this server has moved");
    Ok(local.note_moved()?)
}

/// Starts the tasks of a running node. `hints` are peer addresses at which members may be.
pub(crate) fn start(
    membership: &Arc<Membership>,
    book: &Arc<AddressBook>,
    hints: Vec<String>,
    tasks: &mut JoinSet<()>,
) {
    tasks.spawn(announce_own(Arc::clone(membership), Arc::clone(book), hints).boxed());
    if membership.dialer.has_tls() {
        tasks.spawn(remind_of_own(Arc::clone(membership)).boxed());
    }
    tasks.spawn(follow_announcements(Arc::clone(membership), Arc::clone(book)).boxed());
    tasks.spawn(follow_membership(Arc::clone(membership), Arc::clone(book)).boxed());
}

/// Announces this node to the members and to `hints`, until a committed membership has its address.
async fn announce_own(membership: Arc<Membership>, book: Arc<AddressBook>, hints: Vec<String>) {
    let (me, own) = (membership.local.endpoint(), membership.local.address().clone());
    let Some(cluster) = membership.local.standing().map(|standing| standing.cluster_id) else { return };
    let is_at =
        |stored: &StoredMembership| stored.membership().get_node(&me.node_id).map(|known| *known == own);
    // Raft publishes an empty membership until its task has run once.
    let mut published = membership.raft.server_metrics();
    while published.borrow_watched().membership_config.membership().nodes().next().is_none() {
        if published.changed().await.is_err() {
            return;
        }
    }
    if is_at(&published.borrow_watched().membership_config) != Some(false) {
        return;
    }
    loop {
        let metrics = membership.metrics();
        if is_at(&metrics.committed_membership_config) == Some(true) {
            return;
        }
        let members = metrics.membership_config.membership().nodes().map(|(_, member)| &member.peer_addr);
        let tell = async |address: &String| {
            let Ok(HelloReply { address, standing: PeerStanding::Member { cluster_id, node_id } }) =
                hello(&membership.dialer, address, me).await
            else {
                return;
            };
            if cluster_id == cluster && node_id != me.node_id {
                book.announce(Endpoint { node_id, incarnation: address.incarnation }, address.clone());
                // A failed call is repeated in the next turn.
                let request = Request::Moved(own.clone());
                let _ = membership.peers.call(&Target { node_id, address }, &request, VOTER_WITHIN).await;
            }
        };
        let calls: Vec<_> = members.chain(&hints).map(tell).collect();
        join_all(calls).await;
        book.announce(me, own.clone());
        sleep(TRY_EVERY).await;
    }
}

/// Tells this node's address to members that may have missed its move. They would refuse its certificate, and
/// so never get the log entry with the move. Each member is told once, and by the leader while it lags.
async fn remind_of_own(membership: Arc<Membership>) {
    let (me, own) = (membership.local.endpoint().node_id, membership.local.address().clone());
    let mut told = BTreeSet::new();
    loop {
        sleep(TRY_EVERY).await;
        let metrics = membership.metrics();
        let stored = &metrics.membership_config;
        if stored.membership().get_node(&me) != Some(&own) {
            continue;
        }
        let mut calls = Vec::new();
        for (node_id, address) in stored.membership().nodes() {
            let matched = metrics.replication.as_ref().and_then(|all| all.get(node_id));
            let lags = matched.is_some_and(|matched| matched < stored.log_id());
            if *node_id != me && (lags || !told.contains(node_id)) {
                let target = Target { node_id: *node_id, address: address.clone() };
                let (peers, request) = (&membership.peers, Request::Moved(own.clone()));
                calls.push(async move {
                    peers.call(&target, &request, VOTER_WITHIN).await.ok().map(|_| target.node_id)
                });
            }
        }
        told.extend(join_all(calls).await.into_iter().flatten());
    }
}

/// Takes announcements into the book. The leader also writes them into the membership.
async fn follow_announcements(membership: Arc<Membership>, book: Arc<AddressBook>) {
    loop {
        book.news.notified().await;
        let announced = std::mem::take(&mut *locked(&book.announced));
        for (node_id, now) in announced {
            let metrics = membership.metrics();
            let members = metrics.membership_config.membership();
            let Some(former) =
                members.get_node(&node_id).filter(|former| former.incarnation == now.incarnation)
            else {
                continue;
            };
            let is_known = locked(&book.current).get(&node_id) == Some(&now);
            if !is_known && still_runs(&membership.dialer, former, &now, membership.local.endpoint()).await {
                logging::error!(node = node_id, %former, %now, "a member runs at two addresses; stop the copy");
                continue;
            }
            book.insert(node_id, now.clone());
            if *former != now
                && membership.ensure_leader().is_ok()
                && let Ok(_changing) = membership.begin_change().await
                && membership.change(Changes::SetNodes([(node_id, now.clone())].into()), true).await.is_ok()
            {
                logging::info!(node = node_id, %former, %now, "a member has moved");
            }
        }
    }
}

/// Keeps the book up to date with moves that this node learns from the log.
async fn follow_membership(membership: Arc<Membership>, book: Arc<AddressBook>) {
    let mut metrics = membership.raft.server_metrics();
    let mut before = Arc::clone(&metrics.borrow_watched().membership_config);
    while metrics.changed().await.is_ok() {
        let now = Arc::clone(&metrics.borrow_watched().membership_config);
        for (node_id, address) in now.membership().nodes() {
            if before.membership().get_node(node_id).is_some_and(|former| former != address) {
                book.insert(*node_id, address.clone());
            }
        }
        before = now;
    }
}
