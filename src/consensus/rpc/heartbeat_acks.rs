//! Heartbeat acknowledgements: when each peer last confirmed this node's leadership.
//!
//! openraft also counts responses to entries as proof of leadership. It dates them by the newest request that
//! ends at the same entry, even one that the peer has not seen. A delayed response could then confirm a
//! deposed leader.
//!
//! This table counts only heartbeats, each paired with its own response. A peer recorded at a time had seen
//! no later leader at that time.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;
use tokio::time::Instant;

/// The newest heartbeat that each peer has accepted, by when it was sent.
#[derive(Debug)]
pub(crate) struct HeartbeatAcks(watch::Sender<BTreeMap<u64, Instant>>);

impl Default for HeartbeatAcks {
    fn default() -> Self {
        Self(watch::Sender::new(BTreeMap::new()))
    }
}

impl HeartbeatAcks {
    /// `peer` has accepted a heartbeat that was sent at `sent_at`.
    pub(crate) fn note(&self, peer: u64, sent_at: Instant) {
        self.0.send_modify(|newest| {
            let known = newest.entry(peer).or_insert(sent_at);
            *known = sent_at.max(*known);
        });
    }

    /// Waits until a majority in each of these sets of voters has accepted a heartbeat that was sent after
    /// `since`. Node `own` follows itself.
    pub(crate) async fn by_majorities(&self, voters: &[BTreeSet<u64>], own: u64, since: Instant) {
        let is_proved = |newest: &BTreeMap<u64, Instant>| {
            let follows = |voter: &u64| *voter == own || newest.get(voter).is_some_and(|at| *at >= since);
            let has_majority = |voters: &BTreeSet<u64>| {
                voters.iter().filter(|voter| follows(voter)).count() * 2 > voters.len()
            };
            voters.iter().all(has_majority)
        };
        let mut newest = self.0.subscribe();
        newest.wait_for(is_proved).await.map(drop).expect("this holds the sender");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_heartbeats_that_were_sent_after_the_question_answer_it() {
        let (heartbeat_acks, now) = (HeartbeatAcks::default(), Instant::now());
        let question = now + Duration::from_millis(10);
        let voters = [BTreeSet::from([1, 2, 3])];
        let is_proved = || heartbeat_acks.by_majorities(&voters, 1, question).now_or_never().is_some();
        heartbeat_acks.note(2, now);
        heartbeat_acks.note(3, now);
        assert!(!is_proved(), "what was sent before proves nothing");
        heartbeat_acks.note(2, question);
        heartbeat_acks.note(2, now);
        assert!(is_proved(), "an older answer takes nothing back");
    }

    #[tokio::test]
    async fn while_the_voters_change_both_sets_have_to_follow() {
        let (heartbeat_acks, now) = (HeartbeatAcks::default(), Instant::now());
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        let is_proved = || heartbeat_acks.by_majorities(&voters, 1, now).now_or_never().is_some();
        heartbeat_acks.note(3, now);
        assert!(!is_proved());
        heartbeat_acks.note(4, now);
        assert!(is_proved());
        assert!(heartbeat_acks.by_majorities(&[BTreeSet::from([1])], 1, now).now_or_never().is_some());
    }
}
