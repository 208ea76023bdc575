//! Log retention for members that are catching up from a snapshot.
//!
//! On a slow link the leader may take newer snapshots during the transfer. The log after the transferred
//! snapshot is retained, so one transfer is enough. Nothing is retained for a member that is down; it gets a
//! newer snapshot.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use slotkeeper_base::sync::locked;

/// Per member that is catching up: its last entry, counting the snapshot in transit.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogRetention(Arc<Mutex<BTreeMap<u64, u64>>>);

impl LogRetention {
    /// A snapshot that ends with entry `index` is on its way to `node_id`.
    pub(crate) fn begins(&self, node_id: u64, index: u64) {
        locked(&self.0).insert(node_id, index);
    }

    /// Stops retaining the log for `node_id` after a failed transfer.
    pub(crate) fn failed(&self, node_id: u64) {
        locked(&self.0).remove(&node_id);
    }

    /// The highest purgeable index, at most `wanted`. `matched` has each follower's match index. Followers
    /// that are absent from it or have reached `wanted` need no retention.
    pub(crate) fn purgeable(&self, wanted: u64, matched: &BTreeMap<u64, Option<u64>>) -> u64 {
        let mut members = locked(&self.0);
        members.retain(|node_id, index| {
            let Some(matched) = matched.get(node_id) else { return false };
            *index = matched.unwrap_or(0).max(*index);
            matched.is_none_or(|matched| matched < wanted)
        });
        members.values().copied().fold(wanted, u64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_behind_a_snapshot_stays_until_its_receiver_has_come_further() {
        let members = LogRetention::default();
        let purgeable = |wanted, matched: &[(u64, Option<u64>)]| {
            members.purgeable(wanted, &matched.iter().copied().collect())
        };
        assert_eq!(
            purgeable(50, &[(2, Some(9)), (3, None)]),
            50,
            "who was sent nothing is waited for by nobody"
        );
        members.begins(3, 40);
        assert_eq!(purgeable(40, &[(2, Some(9)), (3, None)]), 40);
        assert_eq!(purgeable(50, &[(2, Some(9)), (3, Some(7))]), 40);
        assert_eq!(purgeable(70, &[(2, Some(9)), (3, Some(60))]), 60);
        assert_eq!(purgeable(90, &[(2, Some(9)), (3, Some(95))]), 90);
        assert_eq!(purgeable(120, &[(2, Some(9)), (3, Some(95))]), 120, "it keeps up like everybody else");
    }

    #[test]
    fn nothing_is_kept_for_who_did_not_get_its_snapshot_or_is_no_member_any_more() {
        let members = LogRetention::default();
        members.begins(3, 40);
        members.failed(3);
        assert_eq!(members.purgeable(50, &BTreeMap::from([(3, None)])), 50);
        members.begins(3, 40);
        assert_eq!(members.purgeable(50, &BTreeMap::from([(2, None)])), 50);
        assert_eq!(members.purgeable(50, &BTreeMap::from([(3, None)])), 50);
    }
}
