//! Admission control: an adaptive concurrency limit that sheds writes under overload.
//!
//! Bounded queues alone do not bound latency, because a request can wait anywhere, even after the leader has
//! answered it. So the limit covers all writes between arrival and response. By Little's law it is the
//! completion rate times the target latency, `HttpOptions::in_progress_target`.
//!
//! - Nothing is shed while requests finish within the target.
//! - Shed requests get staggered retry delays, so that their clients do not return together.
//! - Releases, heartbeats and administrative requests are counted but never shed.

use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use slotkeeper_base::clock::Clock;

use crate::sync::{Mutex, MutexGuard};

/// How often the limit adapts to the completion rate.
pub(crate) const WINDOW: Duration = Duration::from_millis(100);
/// The limit of writes in progress while none is shed.
pub(crate) const LIMIT_AT_FIRST: u64 = 1_024;
const LIMIT_MAX: u64 = 1 << 20;
/// After this long without a write, the measured completion rate is out of date.
const SILENCE: Duration = Duration::from_secs(1);
/// Floor of the assumed completion rate. If network latency alone exceeds the target, a lower limit lowers
/// the rate, which would lower the limit again.
pub(crate) const ENDED_PER_SECOND_MIN: u64 = 8_000;
/// Retries are spaced to one for this many completed writes. Shedding a write costs about a quarter as much
/// as serving it.
const ENDED_PER_TURNED_AWAY: u64 = 8;
/// After this multiple of the target latency, a write that may wait for capacity is assumed to do so.
pub(crate) const WAITS_AFTER_TARGETS: u32 = 4;
pub(crate) const RETRY_AFTER_MIN: Duration = Duration::from_millis(500);
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);

/// The adaptive limit of concurrent writes.
#[derive(Debug)]
pub(crate) struct Admission {
    clock: Arc<dyn Clock>,
    target: Duration,
    counts: Mutex<Counts>,
}

#[derive(Debug)]
struct Counts {
    in_progress: u64,
    limit: u64,
    window_began: Instant,
    ended: u64,
    turned_away: u64,
    /// The retry time given to the last shed write.
    next_return: Instant,
    /// The interval between the retry times of shed writes.
    return_spacing: Duration,
}

/// A write in progress, counted until it is dropped.
#[derive(Debug)]
pub(crate) struct InProgress<'a>(&'a Admission);

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        let now = self.0.clock.now();
        let mut counts = self.0.counts();
        counts.in_progress = counts.in_progress.saturating_sub(1);
        counts.ended += 1;
        counts.follow(now, self.0.target);
    }
}

impl Admission {
    /// Starts with the default limit.
    pub(crate) fn new(clock: Arc<dyn Clock>, target: Duration) -> Self {
        Self::with_limit(clock, target, LIMIT_AT_FIRST)
    }

    /// Starts with `limit`, which holds until the completion rate is measured.
    pub(crate) fn with_limit(clock: Arc<dyn Clock>, target: Duration, limit: u64) -> Self {
        let now = clock.now();
        let counts = Counts {
            in_progress: 0,
            limit,
            window_began: now,
            ended: 0,
            turned_away: 0,
            next_return: now,
            return_spacing: spacing(ENDED_PER_SECOND_MIN, Duration::from_secs(1)),
        };
        Self { clock, target, counts: Mutex::new(counts) }
    }

    /// Counts a write that is never shed.
    pub(crate) fn enter(&self) -> InProgress<'_> {
        self.counts().in_progress += 1;
        InProgress(self)
    }

    /// Counts a write, or returns its retry delay if the limit is reached.
    pub(crate) fn admit(&self) -> Result<InProgress<'_>, Duration> {
        let now = self.clock.now();
        let mut counts = self.counts();
        counts.room(now, self.target)?;
        counts.in_progress += 1;
        Ok(InProgress(self))
    }

    /// Returns a retry delay if the limit is reached at `now`, so that the caller can shed a write unparsed.
    pub(crate) fn shed(&self, now: Instant) -> Option<Duration> {
        self.counts().room(now, self.target).err()
    }

    /// Awaits `write`. After several target latencies it is assumed to wait for capacity, and no longer
    /// counts.
    pub(crate) async fn count<T>(&self, in_progress: InProgress<'_>, write: impl Future<Output = T>) -> T {
        let mut write = pin!(write);
        if let Ok(done) = tokio::time::timeout(WAITS_AFTER_TARGETS * self.target, &mut write).await {
            return done;
        }
        drop(in_progress);
        write.await
    }

    #[cfg(test)]
    pub(crate) fn in_progress(&self) -> u64 {
        self.counts().in_progress
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counts {
    /// Fails with a retry delay if the limit is reached.
    fn room(&mut self, now: Instant, target: Duration) -> Result<(), Duration> {
        // Reset after a quiet period: gradual growth would be too slow for the next burst.
        if self.in_progress == 0 && now.saturating_duration_since(self.window_began) >= SILENCE {
            self.limit = self.limit.max(LIMIT_AT_FIRST);
        }
        self.follow(now, target);
        if self.in_progress < self.limit { Ok(()) } else { Err(self.shed(now)) }
    }

    /// Adapts the limit at the end of a window. If writes were shed, it becomes the number that complete
    /// within the target. Otherwise it grows back. It also grows if under half of it is in use: a burst is
    /// over, and the completions measured the demand and not the capacity.
    fn follow(&mut self, now: Instant, target: Duration) {
        let elapsed = now.saturating_duration_since(self.window_began);
        if elapsed < WINDOW {
            return;
        }

        if self.turned_away == 0 || self.in_progress < self.limit / 2 {
            self.limit = self.limit.max((self.limit + self.limit / 8).min(LIMIT_AT_FIRST));
        } else {
            let ended_min = completions_in(ENDED_PER_SECOND_MIN, target, Duration::from_secs(1));
            self.limit = completions_in(self.ended, target, elapsed).clamp(ended_min, LIMIT_MAX);
            self.return_spacing = spacing(self.limit, target);
        }

        self.window_began = now;
        self.ended = 0;
        self.turned_away = 0;
    }

    fn shed(&mut self, now: Instant) -> Duration {
        self.turned_away += 1;
        let earliest = now + RETRY_AFTER_MIN;
        let at = (self.next_return + self.return_spacing).clamp(earliest, now + RETRY_AFTER_MAX);
        self.next_return = at;
        at.saturating_duration_since(now)
    }
}

/// Scales `ended` completions in the period `whole` to the period `part`.
pub(crate) fn completions_in(ended: u64, part: Duration, whole: Duration) -> u64 {
    let share = u128::from(ended) * part.as_micros() / whole.as_micros().max(1);
    u64::try_from(share).unwrap_or(LIMIT_MAX)
}

/// The interval between retries, if `ended` writes complete in `elapsed`.
fn spacing(ended: u64, elapsed: Duration) -> Duration {
    let per_refusal = elapsed.as_nanos() * u128::from(ENDED_PER_TURNED_AWAY) / u128::from(ended.max(1));
    Duration::from_nanos(u64::try_from(per_refusal).unwrap_or(u64::MAX))
}
