//! In-memory lease table of one leadership session, on the monotonic clock.
//!
//! - A lease granted for a duration d expires no earlier than d after the holder's message arrived.
//! - A holder not yet heard in this session gets the full timeout plus grace.
//! - No lease expires while expiry is suspended for all holders.
//! - An expiry in flight is remembered until its result is known, so no heartbeat renews that lease
//!   meanwhile.
//! - Operations cost O(log n); listing the due holders costs O(log n + due).
//!
//! The caller passes in the time. `failure_detector.rs` limits how many leases expire at once.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::time::{Duration, Instant};

use slotkeeper_state::Epoch;

/// One lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The epoch of the holder's registration.
    pub(crate) epoch: Epoch,
    /// When the lease runs out.
    pub(crate) due: Instant,
    /// When the holder's last message of this session arrived.
    pub(crate) last_seen: Option<Instant>,
    /// Whether an expiry command for this lease is in flight.
    pub(crate) is_expiring: bool,
}

/// The result of a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The lease was extended.
    Renewed,
    /// An expiry is in flight, so the caller must wait for its result.
    Expiring,
}

/// The leases of one kind of holder.
#[derive(Debug)]
pub(crate) struct Leases<Holder> {
    /// Never iterated, so its order has no effect. A tree lookup would miss the CPU cache at each step.
    leases: HashMap<Holder, Lease>,
    /// The leases without an expiry in flight, by due time.
    by_due: BTreeSet<(Instant, Holder)>,
    /// No lease expires before this time.
    suspended_until: Option<Instant>,
    spans_epochs: bool,
}

impl<Holder: Ord + Hash + Clone> Leases<Holder> {
    pub(crate) fn new() -> Self {
        Self { leases: HashMap::new(), by_due: BTreeSet::new(), suspended_until: None, spans_epochs: false }
    }

    /// Leases that a new epoch never shortens. A TaskManager's new registration adopts work that still runs
    /// under the earlier lease, which is the longer one after the timeout was lowered.
    pub(crate) fn spanning_epochs() -> Self {
        Self { spans_epochs: true, ..Self::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(crate) fn get(&self, holder: &Holder) -> Option<&Lease> {
        self.leases.get(holder)
    }

    /// Starts the lease of `holder`, or replaces the one of another epoch. The lease of the same epoch stays
    /// as it is.
    pub(crate) fn start(&mut self, holder: &Holder, epoch: Epoch, due: Instant) {
        let due = match self.leases.get(holder) {
            Some(lease) if lease.epoch == epoch => return,
            Some(lease) if self.spans_epochs => due.max(lease.due),
            _ => due,
        };

        self.end(holder);
        self.by_due.insert((due, holder.clone()));
        self.leases.insert(holder.clone(), Lease { epoch, due, last_seen: None, is_expiring: false });
    }

    /// Replaces all leases. For a large fleet this is several times as fast as one start after another.
    pub(crate) fn start_all<'a>(&mut self, holders: impl Iterator<Item = (&'a Holder, Epoch, Instant)>)
    where
        Holder: 'a,
    {
        let holders: Vec<_> = holders.collect();
        let lease = |epoch, due| Lease { epoch, due, last_seen: None, is_expiring: false };
        self.by_due = holders.iter().map(|&(holder, _, due)| (due, holder.clone())).collect();
        self.leases =
            holders.into_iter().map(|(holder, epoch, due)| (holder.clone(), lease(epoch, due))).collect();
    }

    /// Extends the lease to at least `arrived + timeout`. Starts a lease if `holder` has none of `epoch`.
    pub(crate) fn renew(
        &mut self,
        holder: &Holder,
        epoch: Epoch,
        arrived: Instant,
        timeout: Duration,
    ) -> Renewal {
        self.start(holder, epoch, arrived + timeout);
        let lease = self.leases.get_mut(holder).expect("the lease was just started");
        if lease.is_expiring {
            return Renewal::Expiring;
        }

        lease.last_seen = lease.last_seen.max(Some(arrived));
        let due = lease.due.max(arrived + timeout);
        let previous_due = std::mem::replace(&mut lease.due, due);
        if previous_due != due {
            self.by_due.remove(&(previous_due, holder.clone()));
            self.by_due.insert((due, holder.clone()));
        }
        Renewal::Renewed
    }

    /// Suspends all expiries until `until`.
    pub(crate) fn suspend_expiries(&mut self, until: Instant) {
        self.suspended_until = self.suspended_until.max(Some(until));
    }

    /// Forgets the lease of `holder`.
    pub(crate) fn end(&mut self, holder: &Holder) {
        if let Some(lease) = self.leases.remove(holder) {
            self.by_due.remove(&(lease.due, holder.clone()));
        }
    }

    /// The number of leases that are due by `until`, including those with an expiry in flight.
    pub(crate) fn due_until(&self, until: Instant) -> usize {
        let expiring = self.leases.len() - self.by_due.len();
        self.by_due.iter().take_while(|(due, _)| *due <= until).count() + expiring
    }

    /// The holders whose leases are due by `until`.
    pub(crate) fn running_out(&self, until: Instant) -> impl Iterator<Item = &Holder> {
        let is_suspended = self.suspended_until.is_some_and(|suspended_until| suspended_until > until);
        self.by_due
            .iter()
            .take_while(move |(due, _)| !is_suspended && *due <= until)
            .map(|(_, holder)| holder)
    }

    /// Whether a lease has run out at `now` and has no expiry in flight.
    pub(crate) fn is_any_due(&self, now: Instant) -> bool {
        self.suspended_until.is_none_or(|until| until <= now)
            && self.by_due.first().is_some_and(|(due, _)| *due <= now)
    }

    /// The earliest due time of a lease without an expiry in flight.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.by_due.first().map(|(due, _)| *due)
    }

    /// Marks the most overdue lease as expiring, and returns its holder. The caller submits the expiry.
    pub(crate) fn begin_next_expiry(&mut self, now: Instant) -> Option<(Holder, Epoch)> {
        if !self.is_any_due(now) {
            return None;
        }

        let (_, holder) = self.by_due.pop_first()?;
        let lease = self.leases.get_mut(&holder).expect("every entry of the order has a lease");
        lease.is_expiring = true;
        Some((holder, lease.epoch))
    }

    /// Like [`Leases::renew`], but first cancels a queued expiry. The caller must keep that expiry out of the
    /// log.
    pub(crate) fn revive(&mut self, holder: &Holder, epoch: Epoch, arrived: Instant, timeout: Duration) {
        self.cancel_expiry(holder, epoch);
        self.renew(holder, epoch, arrived, timeout);
    }

    /// Records that the expiry of `epoch` did not take effect. The lease remains, and is due at once.
    pub(crate) fn cancel_expiry(&mut self, holder: &Holder, epoch: Epoch) {
        if let Some(lease) = self.leases.get_mut(holder)
            && lease.epoch == epoch
            && lease.is_expiring
        {
            lease.is_expiring = false;
            self.by_due.insert((lease.due, holder.clone()));
        }
    }
}

/// A rate limit over a sliding window of one second.
#[derive(Debug, Default)]
pub(crate) struct RateLimit {
    last_second: std::collections::VecDeque<Instant>,
}

impl RateLimit {
    /// Counts one event at `now`, unless `per_second_max` were counted within the second before.
    pub(crate) fn admits(&mut self, now: Instant, per_second_max: u32) -> bool {
        while self.last_second.front().is_some_and(|at| now.duration_since(*at) >= Duration::from_secs(1)) {
            self.last_second.pop_front();
        }

        let admitted = self.last_second.len() < per_second_max as usize;
        if admitted {
            self.last_second.push_back(now);
        }
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn epoch(number: u64) -> Epoch {
        Epoch(number)
    }

    fn after(start: Instant, ms: u64) -> Instant {
        start + Duration::from_millis(ms)
    }

    #[test]
    fn a_lease_is_due_a_full_timeout_after_its_last_message_arrived() {
        let start = Instant::now();
        let mut leases = Leases::new();
        leases.start(&"a", epoch(1), after(start, 5_000));
        assert_eq!(leases.renew(&"a", epoch(1), after(start, 1_000), TIMEOUT), Renewal::Renewed);
        assert_eq!(leases.begin_next_expiry(after(start, 5_999)), None);
        assert_eq!(leases.begin_next_expiry(after(start, 6_000)), Some(("a", epoch(1))));
    }

    #[test]
    fn a_message_never_shortens_a_lease() {
        let start = Instant::now();
        let mut leases = Leases::new();
        leases.start(&"a", epoch(1), after(start, 10_000));
        leases.renew(&"a", epoch(1), after(start, 1_000), TIMEOUT);
        assert_eq!(leases.begin_next_expiry(after(start, 9_999)), None);
    }

    #[test]
    fn nobody_is_judged_while_all_are_spared() {
        let start = Instant::now();
        let mut leases = Leases::new();
        leases.start(&"a", epoch(1), start);
        leases.suspend_expiries(after(start, 7_000));
        leases.suspend_expiries(after(start, 1_000));
        assert_eq!(leases.begin_next_expiry(after(start, 6_999)), None);
        assert_eq!(leases.begin_next_expiry(after(start, 7_000)), Some(("a", epoch(1))));
    }

    #[test]
    fn a_judged_lease_is_not_renewed_until_the_verdict_is_known() {
        let start = Instant::now();
        let mut leases = Leases::new();
        leases.start(&"a", epoch(1), start);
        assert!(leases.begin_next_expiry(start).is_some());
        assert_eq!(leases.renew(&"a", epoch(1), start, TIMEOUT), Renewal::Expiring);
        assert_eq!(leases.begin_next_expiry(start), None);
        leases.cancel_expiry(&"a", epoch(1));
        assert_eq!(leases.renew(&"a", epoch(1), start, TIMEOUT), Renewal::Renewed);
    }

    #[test]
    fn a_new_registration_replaces_the_lease_of_the_old_one() {
        let start = Instant::now();
        let mut leases = Leases::new();
        leases.start(&"a", epoch(1), start);
        leases.begin_next_expiry(start);
        leases.start(&"a", epoch(2), after(start, 5_000));
        leases.cancel_expiry(&"a", epoch(1));
        assert_eq!(leases.begin_next_expiry(after(start, 4_999)), None);
        assert_eq!(leases.begin_next_expiry(after(start, 5_000)), Some(("a", epoch(2))));
    }

    #[test]
    fn those_that_are_due_are_counted_with_those_that_are_judged() {
        let start = Instant::now();
        let mut leases = Leases::new();
        for (holder, due) in [("a", 0), ("b", 10), ("c", 2_000)] {
            leases.start(&holder, epoch(1), after(start, due));
        }
        leases.begin_next_expiry(after(start, 10));
        assert_eq!(leases.due_until(after(start, 100)), 2);
        assert_eq!(leases.len(), 3);
        leases.end(&"a");
        assert_eq!(leases.due_until(after(start, 100)), 1);
    }

    #[test]
    fn no_second_has_more_events_than_the_limit() {
        let start = Instant::now();
        let mut limit = RateLimit::default();
        let admitted =
            |limit: &mut RateLimit, ms| (0..50).filter(|_| limit.admits(after(start, ms), 10)).count();
        assert_eq!(admitted(&mut limit, 0), 10);
        assert_eq!(admitted(&mut limit, 999), 0);
        assert_eq!(admitted(&mut limit, 1_000), 10);
    }
}
