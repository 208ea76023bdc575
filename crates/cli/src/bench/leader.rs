//! Leader discovery in the background, outside the measured requests.
//!
//! A client that cannot reach the leader triggers a lookup, and concurrent triggers are coalesced. A lookup
//! also runs every few seconds, because a former leader forwards requests without any error.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use slotkeeper_client::{Client, ClientError, Credentials};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use crate::failure::Failure;

/// The interval of periodic lookups.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum pause between lookups.
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// The leader's address as it is known now.
#[derive(Debug, Clone)]
pub(super) struct LeaderView {
    address: watch::Receiver<String>,
    wanted: Arc<Notify>,
    pub(super) credentials: Credentials,
}

impl LeaderView {
    /// Where the leader is.
    pub(super) fn address(&mut self) -> String {
        self.address.borrow_and_update().clone()
    }

    /// Whether the leader has moved since [`LeaderView::address`] told it.
    pub(super) fn has_moved(&self) -> bool {
        self.address.has_changed().unwrap_or(false)
    }

    /// Triggers a lookup.
    pub(super) fn look(&self) {
        self.wanted.notify_one();
    }
}

/// Tracks the leader until dropped.
#[derive(Debug)]
pub(super) struct LeaderWatch {
    pub(super) view: LeaderView,
    _looking: JoinSet<()>,
}

impl LeaderWatch {
    /// Starts tracking the leader.
    ///
    /// # Errors
    /// The first lookup failed.
    pub(super) async fn start(client: Client) -> Result<Self, Failure> {
        let (leader_id, found) = leader(&client).await?;
        let (address, view) = watch::channel(found);
        let wanted = Arc::new(Notify::new());
        let credentials = client.credentials().clone();
        let mut looking = JoinSet::new();
        looking.spawn(look(client, (leader_id, address), Arc::clone(&wanted)).boxed());
        Ok(Self { view: LeaderView { address: view, wanted, credentials }, _looking: looking })
    }
}

async fn look(
    client: Client,
    (mut leader_id, address): (Option<u64>, watch::Sender<String>),
    wanted: Arc<Notify>,
) {
    let client = client.with_deadline_at_most(Duration::from_millis(500));
    loop {
        let is_wanted = tokio::time::timeout(LOOK_INTERVAL, wanted.notified()).await.is_ok();
        if !is_wanted && still_leads(&client, leader_id).await {
            continue;
        }
        if let Ok((leading, found)) = leader(&client).await {
            leader_id = leading;
            address.send_if_modified(|known| {
                let moved = *known != found;
                *known = found;
                moved
            });
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

/// Asks only one server. A cluster query makes every member hash its state, which would distort the results.
async fn still_leads(client: &Client, leader_id: Option<u64>) -> bool {
    client.readiness().await.is_ok_and(|told| told.ready && told.leader_id == leader_id)
}

/// The leader's id and address. Without a leader, the address of any member, which forwards requests.
async fn leader(client: &Client) -> Result<(Option<u64>, String), ClientError> {
    let cluster = client.cluster().await?;
    let leading = cluster.members.iter().find(|member| Some(member.node_id) == cluster.leader_id);
    let member = leading.or(cluster.members.first());
    Ok((
        leading.map(|leader| leader.node_id),
        member.map(|member| member.api_addr.clone()).unwrap_or_default(),
    ))
}
