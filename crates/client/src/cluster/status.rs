//! Client calls for cluster status, membership changes and leadership transfer.

use std::time::Duration;

use slotkeeper_api::cluster::{
    AddMember, Cluster, ClusterAuthorities, LeadershipTransferred, MemberChanged, PromoteMember,
    TransferLeadership, UpgradeFinalized,
};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

/// Slightly longer than the leader waits for a learner to catch up. An earlier retry would conflict with the
/// first attempt.
const PROMOTION_WAIT: Duration = Duration::from_secs(13);

impl Client {
    /// The CAs that a pool's workers trust.
    #[doc(hidden)] // Internal.
    pub async fn authorities(&self) -> Result<ClusterAuthorities, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "cluster", "authorities"])?)).await
    }

    /// The cluster as the answering node sees it.
    pub async fn cluster(&self) -> Result<Cluster, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "cluster"])?)).await
    }

    /// Adds a node as a learner; the node must run and be reachable.
    pub async fn add_member(&self, member: &AddMember) -> Result<MemberChanged, ClientError> {
        let target = Target::new(&["v1", "cluster", "members"])?;
        self.call(Request::new(Method::Post, target).with_body(member)?).await
    }

    /// Makes a learner a voter.
    pub async fn promote_member(&self, node_id: u64) -> Result<MemberChanged, ClientError> {
        self.promote(node_id, PromoteMember::default()).await
    }

    /// Makes a learner a voter in the place of member `old_id`, which does not answer and is removed forever.
    pub async fn replace_member(&self, node_id: u64, old_id: u64) -> Result<MemberChanged, ClientError> {
        self.promote(node_id, PromoteMember { replace: Some(old_id) }).await
    }

    async fn promote(&self, node_id: u64, request: PromoteMember) -> Result<MemberChanged, ClientError> {
        let target = Target::new(&["v1", "cluster", "members", &node_id.to_string(), "promote"])?;
        self.call(Request::new(Method::Post, target).with_body(&request)?.waiting(PROMOTION_WAIT)).await
    }

    /// Removes a member; its id is never used again.
    pub async fn remove_member(&self, node_id: u64) -> Result<MemberChanged, ClientError> {
        let target = Target::new(&["v1", "cluster", "members", &node_id.to_string()])?;
        self.call(Request::new(Method::Delete, target)).await
    }

    /// Hands leadership over, to node `to` or to the most up-to-date voter; answers when the new leader
    /// serves.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<LeadershipTransferred, ClientError> {
        let target = Target::new(&["v1", "cluster", "transfer-leadership"])?;
        self.call(Request::new(Method::Post, target).with_body(&TransferLeadership { to })?).await
    }

    /// Raises the feature level to the newest one; no server can go back to the earlier release afterwards.
    ///
    /// # Errors
    /// See [`ClientError`]; `upgrade_blocked` names the members that are older or do not answer.
    pub async fn finalize_upgrade(&self) -> Result<UpgradeFinalized, ClientError> {
        let target = Target::new(&["v1", "cluster", "finalize-upgrade"])?;
        self.call(Request::new(Method::Post, target).repeatable()).await
    }
}
