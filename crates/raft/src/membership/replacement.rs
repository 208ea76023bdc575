//! Replacement of a lost voter by a new member, in one membership change.
//!
//! - The number of voters never changes, and no voter is added where none is missing.
//! - Of two candidates for one place, only one succeeds.
//! - A responsive member is never replaced.

use std::collections::BTreeSet;

use openraft::ChangeMembers;
use slotkeeper_base::logging;

use super::Membership;
use crate::errors::{MembershipConflict, MembershipError};
use crate::rpc::client::{CallError, Target};
use crate::rpc::messages::Refusal;
use crate::status::Member;
use crate::types::NodeAddress;

impl Membership {
    /// Promotes `node_id` and removes `old_id` in one change. If `old_id` is already removed, an even number
    /// of voters counts as a vacancy. A retry succeeds.
    pub(crate) async fn replace(&self, node_id: u64, old_id: u64) -> Result<Member, MembershipError> {
        let _changing = self.begin_change().await?;
        self.ensure_leader()?;
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let address = membership.get_node(&node_id).ok_or(MembershipError::UnknownMember(node_id))?;
        let old = membership.get_node(&old_id).cloned();
        // After a change that was interrupted, the voters that it was to end with.
        let mut voters = membership.get_joint_config().last().cloned().unwrap_or_default();
        self.check_place(&voters, (node_id, old_id), old.as_ref()).await?;
        if !voters.contains(&node_id) {
            self.wait_until_caught_up(node_id).await?;
            self.check_answers(node_id, address).await?;
        }
        voters.remove(&old_id);
        voters.insert(node_id);
        let _paused_store = self.prepare_store_for(&voters).await?;
        self.change(ChangeMembers::ReplaceAllVoters(voters), false).await?;
        logging::info!(node = node_id, old = old_id, "a member was replaced");
        if let Some(address) = old {
            self.give_notice(Target { node_id: old_id, address });
        }
        Ok(Member::new(node_id, address))
    }

    /// Checks that `old_id` may be replaced.
    async fn check_place(
        &self,
        voters: &BTreeSet<u64>,
        (node_id, old_id): (u64, u64),
        old: Option<&NodeAddress>,
    ) -> Result<(), MembershipError> {
        let refuse = |reason: String| Err(MembershipConflict::Place { old_id, reason }.into());
        if node_id == old_id {
            return refuse("it can not take its own place".to_owned());
        }
        let Some(address) = old else {
            return if voters.contains(&node_id) || voters.len().is_multiple_of(2) {
                Ok(())
            } else {
                refuse(format!(
                    "no member has this id, and the voters are {voters:?}; if one is missing all the same, give this one a vote by \
                     `members promote {node_id}`"
                ))
            };
        };
        if !voters.contains(&old_id) {
            return refuse("it has no vote that could be taken over; remove it instead".to_owned());
        }
        let target = Target { node_id: old_id, address: address.clone() };
        if old_id == *self.raft.node_id() || is_there(&self.greet(&target).await) {
            return refuse(
                "it answers; stop it first if it is to go, or name the one that is gone".to_owned(),
            );
        }
        Ok(())
    }
}

/// Whether the member itself answered, even if busy or starting. Another incarnation does not count.
fn is_there(answer: &Result<(), CallError>) -> bool {
    matches!(answer, Ok(_) | Err(CallError::Refused(Refusal::Busy | Refusal::NotReady)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_member_without_time_is_there_and_another_directory_at_its_address_is_not() {
        assert!(is_there(&Ok(())));
        assert!(is_there(&Err(CallError::Refused(Refusal::Busy))));
        assert!(!is_there(&Err(CallError::Refused(Refusal::WrongIncarnation))));
        assert!(!is_there(&Err(CallError::Timeout(Duration::from_secs(2)))));
    }
}
