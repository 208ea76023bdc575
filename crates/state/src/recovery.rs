//! Disaster recovery: the initial state of a new cluster, after a majority of disks was lost.
//!
//! - Nothing that the lost members may have issued is issued again. Every counter skips ahead, and fencing
//!   tokens continue in the next restore epoch, above all tokens of the old cluster.
//! - Two independent recoveries from the same state issue different numbers.
//! - Every TaskManager must register again, and so learns its assignments from the new cluster.
//! - Allocations are neither ended nor invented, because the lost changes are unknown.

use uuid::Uuid;

use crate::codec::FeatureLevel;
use crate::election::Term;
use crate::hash::ValueHasher;
use crate::ids::{AllocationId, ClusterId, Epoch, FencingToken, Generation, LogicalTime, Revision};
use crate::outcome::ChainHash;
use crate::state::State;

/// How far counters skip ahead: more than a cluster can issue or apply between two contacts of its members.
pub const RECOVERY_GAP: u64 = 1 << 32;
/// The bits of a fencing token below the restore epoch.
const TOKEN_BITS: u32 = 48;
/// How many tokens a cluster may give out in a millisecond, on the average, and stay below those of one that
/// is begun later.
const TOKENS_PER_MS: u64 = 32;
/// The last moment that makes a difference, in the year 2109. It leaves half of the tokens of its restore
/// epoch.
const LAST_MOMENT_MS: u64 = (1 << 42) - 1;
/// The prefix of the second half of a successor cluster's id. It starts with the bits 01. A founded cluster
/// has a random version 4 UUID, which has 10 there.
const SUCCESSOR: u64 = 0x5107;

/// Why a state can not begin anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryRefused {
    /// Nothing was ever applied to it.
    #[error("nothing was ever applied; found a new cluster instead")]
    Empty,
    /// A counter has no room for the jump.
    #[error("a counter is exhausted")]
    Exhausted,
}

impl ClusterId {
    /// The id of the cluster that takes the place of this one in this restore epoch. It keeps the half that
    /// allocation ids carry, so that old ones stay valid, and has random bits in the other one.
    fn succeeded_in(self, restore_epoch: u64, fresh: u64) -> Self {
        let (kept, _) = self.0.as_u64_pair();
        let own = (SUCCESSOR << 48) | (restore_epoch << 32) | (fresh & u64::from(u32::MAX));
        Self(Uuid::from_u64_pair(kept, own))
    }

    /// The restore epoch in which the cluster was begun; 0 if it was founded.
    #[must_use]
    pub fn restore_epoch(self) -> u64 {
        let (_, own) = self.0.as_u64_pair();
        if own >> 48 == SUCCESSOR { (own >> 32) & u64::from(u16::MAX) } else { 0 }
    }

    /// Whether `other` was begun from the same logs in a later restore epoch, and has so taken the place of
    /// this one.
    #[must_use]
    pub fn is_succeeded_by(self, other: Self) -> bool {
        self.0.as_u64_pair().0 == other.0.as_u64_pair().0 && self.restore_epoch() < other.restore_epoch()
    }

    /// Whether this cluster made the grant, and not another cluster or the one that it was restored from.
    pub fn has_granted(self, allocation: AllocationId, token: FencingToken) -> bool {
        allocation.counter_in(self).is_some() && token.0 >> TOKEN_BITS == self.restore_epoch()
    }
}

/// The token from which the new cluster counts. The restore epoch puts it above all tokens of former
/// clusters. The start time puts it above those of an earlier, independent recovery in the same epoch.
fn last_token_before(restore_epoch: u64, begun_at: LogicalTime) -> u64 {
    (restore_epoch << TOKEN_BITS) + begun_at.0.min(LAST_MOMENT_MS) * TOKENS_PER_MS
}

impl State {
    /// How often the cluster was restored or recovered before it gave out its last token.
    pub fn restore_epoch(&self) -> u64 {
        self.counters.fencing_token.0 >> TOKEN_BITS
    }

    /// The state for the cluster that takes this one's place, under an id with `fresh` bits, so that the old
    /// members stay out. Up to `used_epoch` there are clusters that were begun from the same state before; 0
    /// if there is none.
    pub fn recovered(
        mut self,
        fresh: u64,
        used_epoch: u64,
        begun_at: LogicalTime,
    ) -> Result<Self, RecoveryRefused> {
        let former = self.cluster.ok_or(RecoveryRefused::Empty)?;
        let before = self.restore_epoch();
        let epoch = before.max(used_epoch).checked_add(1);
        let epoch = epoch.filter(|epoch| *epoch < 1 << (u64::BITS - TOKEN_BITS));
        let epoch = epoch.ok_or(RecoveryRefused::Exhausted)?;
        let cluster = former.succeeded_in(epoch, fresh);
        let token = last_token_before(epoch, begun_at);
        let gap = (epoch - before).checked_mul(RECOVERY_GAP);
        let jump =
            |counter: u64| gap.and_then(|gap| counter.checked_add(gap)).ok_or(RecoveryRefused::Exhausted);
        self.cluster = Some(cluster);
        self.revision = Revision(jump(self.revision.0)?);
        self.counters.fencing_token = FencingToken(token);
        self.counters.allocation = jump(self.counters.allocation)?.max(token);
        self.counters.epoch = Epoch(jump(self.counters.epoch.0)?.max(token));
        self.counters.node_id = jump(self.counters.node_id)?;
        if self.feature_level() >= FeatureLevel::TWO {
            let floor = Term(jump(self.elections().last_term.0)?.max(token));
            self.elections.restart_above(floor, self.revision);
        }
        if self.pools().mark.is_some() {
            self.pools.last_worker = jump(self.pools().last_worker)?;
        }
        if let crate::ClusterStore::Recorded { knows_jobs_since, .. } = &mut self.store {
            *knows_jobs_since = begun_at.max(self.now);
        }
        self.register_anew();
        let mut hasher = ValueHasher::default();
        hasher.write(&(self.chain, "recovered", cluster, self.revision));
        self.chain = ChainHash(hasher.finish());
        self.rebuild_indexes();
        Ok(self)
    }

    /// Gives every TaskManager an epoch that it does not know yet.
    fn register_anew(&mut self) {
        let ids: Vec<_> = self.task_managers.keys().cloned().collect();
        for id in ids {
            self.counters.epoch = self.counters.epoch.next();
            let known = self.task_managers.get_mut(&id).expect("the id was just listed");
            let task_manager = std::sync::Arc::make_mut(known);
            task_manager.epoch = self.counters.epoch;
            task_manager.generation = Generation(self.revision.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Record, Round, SessionStart, Step};

    /// When recoveries begin here.
    const NOW: LogicalTime = LogicalTime(1_800_000_000_000);

    fn begun() -> State {
        let mut state = State::new();
        let cluster = ClusterId(Uuid::from_u64_pair(7, 1));
        state.apply(&Record::Begin(SessionStart { cluster, node_id: 1, at: LogicalTime(1_000) }));
        state
    }

    #[test]
    fn every_number_that_the_lost_members_may_have_given_out_is_jumped_over() {
        let before = begun();
        let after = before.clone().recovered(2, 0, NOW).unwrap();
        assert_eq!(after.violations(), []);
        assert!(after.counters.allocation >= before.counters.allocation + RECOVERY_GAP);
        assert!(after.counters.epoch.0 >= before.counters.epoch.0 + RECOVERY_GAP);
        assert_eq!(after.revision.0, before.revision.0 + RECOVERY_GAP);
        assert_eq!((before.restore_epoch(), after.restore_epoch()), (0, 1));
        assert_eq!(after.clone().recovered(3, 0, NOW).unwrap().restore_epoch(), 2);
        let again = before.clone().recovered(4, after.restore_epoch(), NOW).unwrap();
        assert_eq!(again.restore_epoch(), 2, "the same state gives out nothing twice");
        assert!(again.counters.allocation >= after.counters.allocation + RECOVERY_GAP);
    }

    #[test]
    fn of_two_recoveries_that_know_nothing_of_each_other_the_later_one_counts_above_the_earlier() {
        let at = |later_ms: u64| begun().recovered(2, 0, LogicalTime(NOW.0 + later_ms)).unwrap();
        let (first, second) = (at(0).counters, at(1_000).counters);
        assert_eq!(at(0).restore_epoch(), at(1_000).restore_epoch());
        assert!(second.fencing_token.0 >= first.fencing_token.0 + 1_000 * TOKENS_PER_MS);
        assert!(second.allocation >= first.allocation + 1_000 * TOKENS_PER_MS);
        assert!(second.epoch.0 >= first.epoch.0 + 1_000 * TOKENS_PER_MS);
        // A clock that is wrong by far does not take tokens from the next restore epoch.
        assert_eq!(begun().recovered(2, 0, LogicalTime(u64::MAX)).unwrap().restore_epoch(), 1);
    }

    #[test]
    fn a_cluster_is_succeeded_by_what_was_begun_later_from_its_logs_and_by_nothing_else() {
        let founded = ClusterId(Uuid::from_u128(0x6f1c_0a4e_98d3_4b7a_9c55_27e1_30bd_f402));
        let (first, second) = (founded.succeeded_in(1, u64::MAX), founded.succeeded_in(2, 7));
        assert_eq!([founded, first, second].map(ClusterId::restore_epoch), [0, 1, 2]);
        assert!(founded.is_succeeded_by(first) && founded.is_succeeded_by(second));
        assert!(first.is_succeeded_by(second) && !second.is_succeeded_by(first));
        assert!(!first.is_succeeded_by(founded) && !first.is_succeeded_by(founded.succeeded_in(1, 7)));
        let stranger = ClusterId(Uuid::from_u128(1 << 64)).succeeded_in(3, 7);
        assert!(!founded.is_succeeded_by(stranger));
    }

    #[test]
    fn a_round_and_a_member_of_the_former_cluster_are_refused() {
        let before = begun();
        let mut after = before.clone().recovered(2, 0, NOW).unwrap();
        let former = before.cluster().unwrap();
        let begin = SessionStart { cluster: former, node_id: 1, at: LogicalTime(2_000) };
        let applied = after.apply(&Record::Begin(begin));
        assert!(applied.outcomes[0].result.is_err());
        let start = SessionStart { cluster: after.cluster().unwrap(), node_id: 1, at: LogicalTime(2_000) };
        assert!(after.apply(&Record::Begin(start)).outcomes[0].result.is_ok());
        let commands = vec![Step::new(None, Command::ExpireDue)];
        let late = Round { session: before.session(), at: LogicalTime(2_000), steps: commands };
        assert!(after.apply(&Record::Round(late)).outcomes[0].result.is_err());
    }

    #[test]
    fn a_state_that_never_began_and_one_without_room_are_refused() {
        assert_eq!(State::new().recovered(1, 0, NOW).unwrap_err(), RecoveryRefused::Empty);
        let mut last = begun();
        last.counters.fencing_token = FencingToken(u64::MAX);
        assert_eq!(last.recovered(1, 0, NOW).unwrap_err(), RecoveryRefused::Exhausted);
    }
}
