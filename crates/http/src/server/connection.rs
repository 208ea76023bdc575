//! Activity tracking and timeouts of one connection.
//!
//! Time spent serving a request never counts as inactivity. A connection is closed when:
//! - A request head takes too long or never starts.
//! - It is idle for too long.
//! - The client accepts no response bytes for too long, because its socket is full (`activity_stream.rs`) or
//!   its HTTP/2 window is closed (`write_tracking.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use slotkeeper_base::clock::Clock;
use slotkeeper_base::logging;

use super::close_signal::{CloseLevel, CloseSignal};
use super::write_tracking::WriteTracker;
use crate::options::HttpOptions;

/// A moment as milliseconds since the connection began, plus one; zero is never.
#[derive(Debug, Default)]
struct Moment(AtomicU64);

impl Moment {
    fn set(&self, now_ms: u64) {
        self.0.store(now_ms + 1, Ordering::Relaxed);
    }

    fn set_if_never(&self, now_ms: u64) {
        let _ = self.0.compare_exchange(0, now_ms + 1, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed) != 0
    }

    fn clear(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    fn is_older_than(&self, age: Duration, now_ms: u64) -> bool {
        self.is_set() && self.age(now_ms) > age
    }

    fn age(&self, now_ms: u64) -> Duration {
        Duration::from_millis((now_ms + 1).saturating_sub(self.0.load(Ordering::Relaxed)))
    }
}

/// What a connection is doing.
#[derive(Debug)]
pub(crate) struct Activity {
    clock: Arc<dyn Clock>,
    began: Instant,
    /// Requests that are being served.
    in_flight: AtomicU32,
    /// Whether frames may come without a request: HTTP/2 after the first request.
    is_framed: AtomicBool,
    has_served: AtomicBool,
    /// When an incomplete request head began to arrive.
    head_began: Moment,
    /// When a byte moved or a request ended.
    last_moved: Moment,
    /// When the connection began or a request ended.
    last_served: Moment,
    /// Since when writes to the socket have been blocked.
    write_blocked: Moment,
    /// The responses that are not fully written.
    write_tracker: WriteTracker,
    signal: CloseSignal,
}

impl Activity {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let activity = Self {
            began: clock.now(),
            clock,
            in_flight: AtomicU32::new(0),
            is_framed: AtomicBool::new(false),
            has_served: AtomicBool::new(false),
            head_began: Moment::default(),
            last_moved: Moment::default(),
            last_served: Moment::default(),
            write_blocked: Moment::default(),
            write_tracker: WriteTracker::default(),
            signal: CloseSignal::default(),
        };
        // The header timeout also covers a client that never sends a byte.
        activity.head_began.set(0);
        activity.last_moved.set(0);
        activity.last_served.set(0);
        Arc::new(activity)
    }

    /// Milliseconds since the connection began.
    pub(crate) fn now_ms(&self) -> u64 {
        let since = self.clock.now().saturating_duration_since(self.began);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX - 1)
    }

    pub(crate) fn read(&self, bytes: &[u8]) {
        let now_ms = self.now_ms();
        self.last_moved.set(now_ms);
        if bytes.starts_with(b"PRI * HTTP/2.0") {
            self.is_framed.store(true, Ordering::Relaxed);
        }
        let waits_for_head = self.in_flight.load(Ordering::Relaxed) == 0
            && !(self.is_framed.load(Ordering::Relaxed) && self.has_served.load(Ordering::Relaxed));
        if waits_for_head {
            self.head_began.set_if_never(now_ms);
        }
    }

    pub(crate) fn wrote(&self) {
        self.write_blocked.clear();
        self.last_moved.set(self.now_ms());
    }

    pub(crate) fn could_not_write(&self) {
        self.write_blocked.set_if_never(self.now_ms());
    }

    /// The responses that are not fully written.
    pub(crate) fn write_tracker(&self) -> &WriteTracker {
        &self.write_tracker
    }

    /// A head is whole and its request is being served until the guard is dropped.
    pub(crate) fn serve(self: &Arc<Self>) -> Serving {
        self.head_began.clear();
        self.has_served.store(true, Ordering::Relaxed);
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        Serving(Arc::clone(self))
    }

    /// The time since the last request; `None` while a request or response is pending. Partial requests and
    /// pings do not reset it.
    pub(crate) fn idle_for(&self) -> Option<Duration> {
        self.is_idle().then(|| self.last_served.age(self.now_ms()))
    }

    /// Whether no request is being served and no answer waits to be taken.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) == 0
            && !self.write_blocked.is_set()
            && self.write_tracker.is_empty()
    }

    /// Tells the connection to close once no request is in flight.
    pub(crate) fn tell_to_go(&self) {
        self.signal.raise(CloseLevel::Drain);
    }

    /// The current close level.
    pub(crate) fn close_level(&self) -> CloseLevel {
        self.signal.close_level()
    }

    /// Resolves when the close level exceeds `known`. Only the connection's task may wait for this.
    pub(crate) async fn close_level_above(&self, known: CloseLevel) -> CloseLevel {
        self.signal.more_than(known).await
    }

    /// Closes the connection if it is overdue and was not closed before; says whether it did.
    pub(crate) fn close_if_overdue(&self, options: &HttpOptions) -> bool {
        let reason = self.overdue(options).filter(|_| self.close_level() < CloseLevel::Abort);
        let Some(reason) = reason else { return false };
        logging::debug!(reason, "a connection is closed");
        self.signal.raise(CloseLevel::Abort);
        true
    }

    /// Why the connection is to be closed now, if it is.
    fn overdue(&self, options: &HttpOptions) -> Option<&'static str> {
        let now_ms = self.now_ms();
        let stalled_for = self.write_tracker.stalled_for(now_ms);
        if self.write_blocked.is_older_than(options.write_timeout, now_ms)
            || stalled_for > options.write_timeout
        {
            return Some("the client takes no answer");
        }
        if self.in_flight.load(Ordering::Relaxed) > 0 {
            return None;
        }
        if self.head_began.is_older_than(options.header_timeout, now_ms) {
            return Some("the head of a request takes too long");
        }
        self.last_moved.is_older_than(options.idle_timeout, now_ms).then_some("nothing is asked")
    }
}

/// A request that is being served.
#[derive(Debug)]
pub(crate) struct Serving(Arc<Activity>);

impl Drop for Serving {
    fn drop(&mut self) {
        let now_ms = self.0.now_ms();
        self.0.last_moved.set(now_ms);
        self.0.last_served.set(now_ms);
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_base::clock::ManualClock;

    use super::*;

    fn activity() -> (Arc<ManualClock>, Arc<Activity>, HttpOptions) {
        let clock = Arc::new(ManualClock::new(0));
        let activity = Activity::new(Arc::clone(&clock) as Arc<dyn Clock>);
        (clock, activity, HttpOptions::default())
    }

    #[test]
    fn a_client_that_drips_a_head_is_cut() {
        let (clock, activity, options) = activity();
        for _ in 0..5 {
            activity.read(b"G");
            clock.advance(Duration::from_millis(1_000));
        }
        assert_eq!(activity.overdue(&options), None);
        clock.advance(Duration::from_millis(500));
        assert!(activity.overdue(&options).is_some());
    }

    #[test]
    fn a_client_that_never_says_anything_is_cut() {
        let (clock, activity, options) = activity();
        clock.advance(options.header_timeout + Duration::from_millis(1));
        assert!(activity.overdue(&options).is_some());
    }

    #[test]
    fn a_request_that_is_served_is_no_silence_and_an_idle_connection_is() {
        let (clock, activity, options) = activity();
        activity.read(b"GET / HTTP/1.1\r\n\r\n");
        let serving = activity.serve();
        clock.advance(Duration::from_secs(600));
        assert_eq!(activity.overdue(&options), None);
        drop(serving);
        clock.advance(options.idle_timeout);
        assert_eq!(activity.overdue(&options), None);
        clock.advance(Duration::from_millis(1));
        assert!(activity.overdue(&options).is_some());
    }

    #[test]
    fn a_client_that_takes_no_answer_is_cut() {
        let (clock, activity, options) = activity();
        let _serving = activity.serve();
        activity.could_not_write();
        clock.advance(options.write_timeout + Duration::from_millis(1));
        assert!(activity.overdue(&options).is_some());
        activity.wrote();
        assert_eq!(activity.overdue(&options), None);
    }

    #[test]
    fn a_connection_is_idle_from_its_last_request_whatever_drips_in_and_not_before_its_answer_is_taken() {
        let (clock, activity, _) = activity();
        activity.read(b"GET / HTTP/1.1\r\n\r\n");
        let serving = activity.serve();
        assert_eq!(activity.idle_for(), None);
        activity.could_not_write();
        drop(serving);
        assert_eq!(activity.idle_for(), None, "the answer is not taken yet");
        activity.wrote();
        clock.advance(Duration::from_secs(2));
        activity.read(b"G");
        assert_eq!(activity.idle_for(), Some(Duration::from_secs(2)));
    }

    #[tokio::test]
    async fn what_a_connection_is_told_wakes_it_and_is_never_taken_back() {
        let (_, activity, _) = activity();
        let waker = tokio::spawn({
            let activity = Arc::clone(&activity);
            async move {
                let first = activity.close_level_above(CloseLevel::None).await;
                (first, activity.close_level_above(first).await)
            }
        });
        tokio::task::yield_now().await;
        activity.tell_to_go();
        tokio::task::yield_now().await;
        activity.signal.raise(CloseLevel::Abort);
        assert_eq!(waker.await.unwrap(), (CloseLevel::Drain, CloseLevel::Abort));
        activity.tell_to_go();
        assert_eq!(activity.close_level(), CloseLevel::Abort);
    }

    #[test]
    fn pings_of_an_idle_http2_connection_are_no_slow_head() {
        let (clock, activity, options) = activity();
        activity.read(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        drop(activity.serve());
        activity.read(b"ping");
        clock.advance(options.header_timeout + Duration::from_secs(1));
        assert_eq!(activity.overdue(&options), None);
    }
}
