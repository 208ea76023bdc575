//! Which release each member runs, and so which feature level the cluster may use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotkeeper_state::FeatureLevel;
use tokio::sync::OwnedMutexGuard;

use super::{Membership, Result};
use crate::Consensus;
use crate::errors::{MembershipError, OutdatedMember};
use crate::rpc::client::{CallError, Target};
use crate::rpc::messages::{Refusal, Release, Reply, Request};

/// A health check waits this long for a stopped member.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

impl Release {
    pub(crate) fn own() -> Self {
        Self { version: env!("CARGO_PKG_VERSION").to_owned(), feature_level_max: FeatureLevel::NEWEST }
    }
}

impl Membership {
    pub(crate) async fn release_of(
        &self,
        target: &Target,
        within: Duration,
    ) -> std::result::Result<Release, CallError> {
        if target.node_id == *self.raft.node_id() {
            return Ok(Release::own());
        }
        match self.peers.call(target, &Request::Release, within).await {
            Ok(Reply::Release(release, incarnation)) if incarnation == target.address.incarnation => {
                Ok(release)
            }
            Ok(_) => Err(CallError::Refused(Refusal::WrongIncarnation)),
            Err(error) => Err(error),
        }
    }

    async fn releases(&self, within: Duration) -> BTreeMap<u64, Option<Release>> {
        let metrics = self.metrics();
        let asked = metrics.membership_config.membership().nodes().map(|(node_id, address)| async move {
            let target = Target { node_id: *node_id, address: address.clone() };
            (*node_id, self.release_of(&target, within).await.ok())
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Refuses a new node that does not support the cluster's level. Call it after a write of this change has
    /// been applied: only then does the replica show every finalization that came before.
    pub(super) async fn check_supports_level(&self, target: &Target) -> Result<()> {
        let level = self.replica.read().feature_level().max(FeatureLevel::OLDEST_SERVED);
        let reason = match self.release_of(target, super::NEW_NODE_WITHIN).await {
            Ok(release) if release.feature_level_max >= level => return Ok(()),
            Ok(Release { version, feature_level_max }) => format!(
                "it runs release {version}, which supports feature level {feature_level_max}, and the cluster is at \
 level {level}; upgrade it"
            ),
            Err(error) => error.to_string(),
        };
        Err(self.new_node(&target.address, &reason))
    }
}

impl Consensus {
    /// Asks every member, learners too, for its release; `None` for a member that does not answer in time.
    pub async fn releases(&self) -> BTreeMap<u64, Option<Release>> {
        self.shared.membership.releases(ANSWER_WITHIN).await
    }

    /// The highest level that every member supports. One that does not answer may run the previous release.
    ///
    /// # Errors
    /// A member supports no level that this release serves.
    pub async fn common_feature_level(&self) -> std::result::Result<FeatureLevel, OutdatedMember> {
        let membership = &self.shared.membership;
        let mut common = FeatureLevel::NEWEST;
        for (node_id, release) in membership.releases(membership.timing.answer_timeout()).await {
            match release {
                Some(release) if release.feature_level_max < FeatureLevel::OLDEST_SERVED => {
                    return Err(OutdatedMember { node_id, version: release.version });
                }
                Some(release) => common = common.min(release.feature_level_max),
                None => common = common.min(FeatureLevel::OLDEST_SERVED),
            }
        }
        Ok(common)
    }

    /// Keeps this leader from changing the membership until the guard is dropped.
    ///
    /// # Errors
    /// This node does not lead, or a change is under way.
    pub async fn lock_membership(&self) -> std::result::Result<OwnedMutexGuard<()>, MembershipError> {
        let membership: &Arc<Membership> = &self.shared.membership;
        let lock = membership.begin_change().await?;
        membership.ensure_leader()?;
        Ok(lock)
    }
}
