//! Detection of unreachable members on the leader, for the log, the metrics and the alarms.
//!
//! It only reports. A member's silence counts from its last answer, but not from before this node led it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use slotkeeper_http::CONTACT_AGE_MAX;
use slotkeeper_raft::Member;

/// The silence after which a member counts as unreachable. It outlasts a fail-over and a quick restart.
const SILENCE_MAX: Duration = CONTACT_AGE_MAX.saturating_mul(2);

/// The other members, as long as this node leads.
#[derive(Debug, Default)]
pub(super) struct MemberWatch(Mutex<BTreeMap<u64, Watched>>);

#[derive(Debug, Clone, Copy)]
struct Watched {
    since: Instant,
    is_unreachable: bool,
}

impl MemberWatch {
    /// Takes each other member with the age of its last answer, and logs every change once.
    pub(super) fn update(&self, contacts: &[(Member, Option<Duration>)], now: Instant) {
        let mut members = self.members();
        members.retain(|id, _| contacts.iter().any(|(member, _)| member.node_id == *id));
        for (member, age) in contacts {
            let watched =
                members.entry(member.node_id).or_insert(Watched { since: now, is_unreachable: false });
            let silence = now.saturating_duration_since(watched.since).min(age.unwrap_or(Duration::MAX));
            let is_unreachable = silence > SILENCE_MAX;
            let (node, api) = (member.node_id, &member.api_addr);
            match (std::mem::replace(&mut watched.is_unreachable, is_unreachable), is_unreachable) {
                (false, true) => {
                    logging::warn!(alarm = "member_unreachable", node, %api, "a member does not answer the leader")
                }
                (true, false) => {
                    logging::info!(alarm = "member_unreachable", node, %api, "the member answers again")
                }
                _ => {}
            }
        }
    }

    /// The ids of the unreachable members.
    pub(super) fn unreachable(&self) -> Vec<u64> {
        self.members().iter().filter(|(_, watched)| watched.is_unreachable).map(|(id, _)| *id).collect()
    }

    fn members(&self) -> MutexGuard<'_, BTreeMap<u64, Watched>> {
        locked(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_counts_from_the_last_answer_or_from_the_start_of_leadership() {
        let (watch, start) = (MemberWatch::default(), Instant::now());
        let after = |seconds, ages: &[Option<u64>]| {
            let member = |node_id| Member {
                node_id,
                api_addr: String::new(),
                peer_addr: String::new(),
                incarnation: uuid::Uuid::nil(),
            };
            let contacts: Vec<_> =
                (2..).zip(ages).map(|(id, age)| (member(id), age.map(Duration::from_secs))).collect();
            watch.update(&contacts, start + Duration::from_secs(seconds));
            watch.unreachable()
        };
        assert!(after(0, &[None, Some(60)]).is_empty(), "a new leader has not asked them yet");
        assert_eq!(after(4, &[None, Some(1)]), [2]);
        assert_eq!(after(8, &[Some(0), Some(5)]), [3]);
        assert!(after(9, &[]).is_empty(), "a follower reports no member");
    }
}
