//! Notices a change of leader, and measures it from the last contact with the previous leader.

use std::time::{Duration, Instant};

use slotkeeper_api::cluster::Failover;
use slotkeeper_api::units::Timestamp;

#[derive(Debug, Default)]
pub(super) struct Failovers {
    /// The last leader that this node was in contact with, and when.
    contact: Option<(u64, Instant)>,
    last: Option<Failover>,
}

impl Failovers {
    /// Notes who leads, and returns the failover if that is another node than before.
    pub(super) fn note_leader(&mut self, leader_id: u64, now: Instant, date: Timestamp) -> Option<Failover> {
        let (previous_id, heard_at) = self.contact.filter(|(previous_id, _)| *previous_id != leader_id)?;
        let duration_ms = u64::try_from(now.saturating_duration_since(heard_at).as_millis()).ok()?;

        self.contact = Some((leader_id, now));
        self.last = Some(Failover::new(date, previous_id, leader_id, duration_ms));
        self.last
    }

    /// Notes that the leader was heard `age` ago. A contact never moves back to one with an earlier leader.
    pub(super) fn note_contact(&mut self, leader_id: u64, now: Instant, age: Duration) {
        let known = self.contact.map(|(_, heard_at)| heard_at);
        self.contact = now.checked_sub(age).max(known).map(|heard_at| (leader_id, heard_at));
    }

    pub(super) fn last(&self) -> Option<Failover> {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_failover_counts_from_the_last_contact_and_the_first_leader_is_none() {
        let (mut failovers, start, date) = (Failovers::default(), Instant::now(), Timestamp::default());
        assert_eq!(failovers.note_leader(1, start, date), None);
        failovers.note_contact(1, start + 500 * MS, 400 * MS);
        assert_eq!(failovers.note_leader(1, start + 600 * MS, date), None);

        let expected = Some(Failover::new(date, 1, 2, 600));
        assert_eq!(failovers.note_leader(2, start + 700 * MS, date), expected);
        assert_eq!(failovers.note_leader(2, start + 800 * MS, date), None);
        assert_eq!(failovers.last(), expected);
    }
}
