//! Connection limiter: total and per-address limits, with eviction of idle connections.
//!
//! - A connection past its timeout is closed promptly.
//! - At a limit, the longest-idle connections are evicted, so idle clients cannot lock out heartbeats.
//! - A connection with a request in progress is never evicted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use slotkeeper_base::sync::locked;

use super::connection::Activity;
use crate::options::HttpOptions;

/// How often the timeouts of all connections are checked.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Overdue connections are closed in batches. Those that opened together expire together, and closing ten
/// thousand takes most of a CPU second.
const CLOSED_AT_ONCE: usize = 100;
const CLOSE_INTERVAL: Duration = Duration::from_millis(50);
/// A connection that was used more recently than this is in use.
const IDLE_FOR: Duration = Duration::from_secs(1);
/// Idle connections evicted at once, because finding them scans all connections.
const MAKE_ROOM: usize = 128;
/// The pause after a scan that found no idle connection.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// All connections.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectionLimiter(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    next: u64,
    all: BTreeMap<u64, Entry>,
    /// Connections that were told to close and are still open. They do not count towards the limit.
    leaving: usize,
    by_address: BTreeMap<IpAddr, usize>,
    look_again_at: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    address: IpAddr,
    activity: Arc<Activity>,
    is_leaving: bool,
}

/// Whether a connection is let in.
#[derive(Debug)]
pub(crate) enum Admitted {
    /// Admitted.
    Welcome(ConnectionPermit),
    /// Admitted after evicting this many idle connections.
    InPlaceOf(ConnectionPermit, usize),
    /// Refused, because no connection is idle.
    Full,
}

impl ConnectionLimiter {
    /// Counts a connection in until the guard is dropped.
    pub(crate) fn admit(
        &self,
        address: IpAddr,
        activity: &Arc<Activity>,
        (now, options): (Instant, &HttpOptions),
    ) -> Admitted {
        let mut book = self.book();
        if book.has_room(address, options) {
            return Admitted::Welcome(self.enter(&mut book, address, activity));
        }
        let told_to_go = book.make_room(address, (now, options));
        if !book.has_room(address, options) {
            return Admitted::Full;
        }
        Admitted::InPlaceOf(self.enter(&mut book, address, activity), told_to_go)
    }

    /// Closes overdue connections until dropped. One scan costs less than a timer for each.
    pub(crate) async fn close_the_overdue(&self, options: &HttpOptions) {
        loop {
            let is_done = self.close_some_overdue(options) < CLOSED_AT_ONCE;
            tokio::time::sleep(if is_done { LOOK_INTERVAL } else { CLOSE_INTERVAL }).await;
        }
    }

    /// Closes one batch of overdue connections and returns their number.
    fn close_some_overdue(&self, options: &HttpOptions) -> usize {
        let book = self.book();
        let closed = book.all.values().filter(|entry| entry.activity.close_if_overdue(options));
        closed.take(CLOSED_AT_ONCE).count()
    }

    /// Tells all connections to close, at shutdown.
    pub(crate) fn tell_all_to_go(&self) {
        self.book().all.values().for_each(|entry| entry.activity.tell_to_go());
    }

    fn enter(&self, book: &mut Table, address: IpAddr, activity: &Arc<Activity>) -> ConnectionPermit {
        let number = book.next;
        book.next += 1;
        book.all.insert(number, Entry { address, activity: Arc::clone(activity), is_leaving: false });
        *book.by_address.entry(address).or_default() += 1;
        ConnectionPermit { limiter: self.clone(), number }
    }

    fn book(&self) -> MutexGuard<'_, Table> {
        locked(&self.0)
    }
}

impl Table {
    fn has_room(&self, address: IpAddr, options: &HttpOptions) -> bool {
        self.all.len() - self.leaving < options.connections_max && !self.is_full(address, options)
    }

    fn is_full(&self, address: IpAddr, options: &HttpOptions) -> bool {
        self.by_address.get(&address).is_some_and(|here| *here >= options.connections_per_address_max)
    }

    /// Evicts the longest-idle connections; only those of `address` if it is at its own limit.
    fn make_room(&mut self, address: IpAddr, (now, options): (Instant, &HttpOptions)) -> usize {
        if self.look_again_at.is_some_and(|at| now < at) {
            return 0;
        }
        let only_here = self.is_full(address, options);
        let is_candidate = |entry: &Entry| !entry.is_leaving && (!only_here || entry.address == address);
        let candidates = self.all.iter().filter(|(_, entry)| is_candidate(entry));
        let idle = candidates.filter_map(|(number, entry)| Some((entry.activity.idle_for()?, *number)));
        let mut idle: Vec<_> = idle.filter(|(idle_for, _)| *idle_for >= IDLE_FOR).collect();
        idle.sort_unstable_by(|one, other| other.cmp(one));
        idle.truncate(MAKE_ROOM);
        self.look_again_at = idle.is_empty().then(|| now + LOOK_AGAIN_AFTER);
        for (_, number) in &idle {
            let entry = self.all.get_mut(number).expect("it was just looked at");
            entry.is_leaving = true;
            entry.activity.tell_to_go();
            self.leaving += 1;
            let address = entry.address;
            self.count_out(address);
        }
        idle.len()
    }

    fn leave(&mut self, number: u64) {
        match self.all.remove(&number) {
            Some(Entry { is_leaving: true, .. }) => self.leaving -= 1,
            Some(entry) => self.count_out(entry.address),
            None => {}
        }
    }

    fn count_out(&mut self, address: IpAddr) {
        if let Some(here) = self.by_address.get_mut(&address) {
            *here -= 1;
            if *here == 0 {
                self.by_address.remove(&address);
            }
        }
    }
}

/// Counts one connection towards the limits, until it is told to close.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    limiter: ConnectionLimiter,
    number: u64,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limiter.book().leave(self.number);
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_base::clock::{Clock, ManualClock};

    use super::*;
    use crate::server::close_signal::CloseLevel;

    struct House {
        clock: Arc<ManualClock>,
        limiter: ConnectionLimiter,
        options: HttpOptions,
    }

    impl House {
        fn new(connections_max: usize, connections_per_address_max: usize) -> Self {
            let options =
                HttpOptions { connections_max, connections_per_address_max, ..HttpOptions::default() };
            Self { clock: Arc::new(ManualClock::new(0)), limiter: ConnectionLimiter::default(), options }
        }

        fn enter(&self, address: u8) -> (Arc<Activity>, Option<ConnectionPermit>) {
            let activity = Activity::new(Arc::clone(&self.clock) as Arc<dyn Clock>);
            let admitted =
                self.limiter.admit([127, 0, 0, address].into(), &activity, (self.clock.now(), &self.options));
            let permit = match admitted {
                Admitted::Welcome(permit) | Admitted::InPlaceOf(permit, _) => Some(permit),
                Admitted::Full => None,
            };
            (activity, permit)
        }
    }

    #[test]
    fn connections_are_bounded_in_all_and_per_address() {
        let house = House::new(3, 2);
        let (_, first) = house.enter(1);
        let (_, second) = house.enter(1);
        assert!(house.enter(1).1.is_none(), "a third connection of one address");
        let (_, third) = house.enter(2);
        assert!(house.enter(2).1.is_none(), "a fourth connection in all");
        drop(first);
        assert!(house.enter(1).1.is_some());
        drop((second, third));
        let book = house.limiter.book();
        assert!(book.all.is_empty() && book.by_address.is_empty());
    }

    #[test]
    fn the_connection_on_which_nothing_was_asked_for_longest_makes_room_and_a_busy_one_never_does() {
        let house = House::new(2, 2);
        let (busy, _busy_guest) = house.enter(1);
        let _request = busy.serve();
        let (idle, idle_guest) = house.enter(1);
        assert!(house.enter(2).1.is_none(), "everybody was here just now");
        house.clock.advance(IDLE_FOR);
        let (_, newcomer) = house.enter(2);
        assert!(newcomer.is_some());
        assert_eq!((idle.close_level(), busy.close_level()), (CloseLevel::Drain, CloseLevel::None));
        assert_eq!(house.limiter.book().leaving, 1);
        drop(idle_guest);
        let book = house.limiter.book();
        assert_eq!((book.all.len(), book.leaving), (2, 0));
    }

    #[test]
    fn only_an_overdue_connection_is_closed_with_what_is_on_it() {
        let house = House::new(2, 2);
        let (overdue, _overdue_guest) = house.enter(1);
        let (busy, _busy_guest) = house.enter(1);
        let _request = busy.serve();
        house.clock.advance(2 * house.options.idle_timeout);
        overdue.close_if_overdue(&house.options);
        busy.close_if_overdue(&house.options);
        assert_eq!((overdue.close_level(), busy.close_level()), (CloseLevel::Abort, CloseLevel::None));
    }

    #[test]
    fn a_crowd_that_is_overdue_at_one_moment_is_closed_in_parts() {
        let house = House::new(1_000, 1_000);
        let crowd: Vec<_> = (0..CLOSED_AT_ONCE + 1).map(|_| house.enter(1)).collect();
        house.clock.advance(2 * house.options.header_timeout);
        let closed: Vec<usize> = (0..3).map(|_| house.limiter.close_some_overdue(&house.options)).collect();
        assert_eq!(closed, [CLOSED_AT_ONCE, 1, 0]);
        assert!(crowd.iter().all(|(activity, _)| activity.close_level() == CloseLevel::Abort));
    }

    #[test]
    fn where_both_bounds_are_reached_nobody_else_has_to_go_for_an_address_that_has_its_share() {
        let house = House::new(2, 1);
        let (here, _here) = house.enter(1);
        let _request = here.serve();
        let (there, _there) = house.enter(2);
        house.clock.advance(IDLE_FOR);
        assert!(house.enter(1).1.is_none());
        assert_eq!(there.close_level(), CloseLevel::None);
    }

    #[test]
    fn an_address_that_is_full_makes_room_for_itself_alone() {
        let house = House::new(3, 1);
        let (here, _here) = house.enter(1);
        let (there, _there) = house.enter(2);
        house.clock.advance(IDLE_FOR);
        assert!(house.enter(1).1.is_some());
        assert_eq!((here.close_level(), there.close_level()), (CloseLevel::Drain, CloseLevel::None));
    }
}
