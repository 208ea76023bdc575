//! Injectable clock: the only place that reads the system time.
//!
//! Modules take an `Arc<dyn Clock>`, so tests and the simulation control time. The monotonic reading follows
//! tokio's clock: under a paused runtime it advances with the timers.

mod cluster;

use std::fmt;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::sync::locked;

pub use cluster::ClusterClock;

/// Where the time comes from.
pub trait Clock: Send + Sync + fmt::Debug {
    /// The monotonic clock: for durations and deadlines inside this process.
    fn now(&self) -> Instant;

    /// The wall clock, in milliseconds since the Unix epoch: for stamps that people or other processes see.
    /// It may step in both directions.
    fn wall_ms(&self) -> u64;
}

/// The clocks of the machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn wall_ms(&self) -> u64 {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
    }
}

/// System clock whose monotonic reading includes suspended time, for leases that other machines track. Timers
/// stop during a suspend, so the caller must poll.
#[derive(Debug, Clone, Copy)]
pub struct WakingClock {
    started: Instant,
    booted_for: Duration,
}

impl WakingClock {
    /// The clock as of now.
    #[must_use]
    pub fn new() -> Self {
        Self { started: SystemClock.now(), booted_for: since_boot() }
    }
}

impl Default for WakingClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for WakingClock {
    fn now(&self) -> Instant {
        self.started + since_boot().saturating_sub(self.booted_for)
    }

    fn wall_ms(&self) -> u64 {
        SystemClock.wall_ms()
    }
}

/// Time for which this thread has had a processor.
#[cfg(target_os = "linux")]
pub fn thread_time() -> Duration {
    reading_of(rustix::time::ClockId::ThreadCPUTime)
}

/// Fallback: elapsed time since this thread's first call.
#[cfg(not(target_os = "linux"))]
pub fn thread_time() -> Duration {
    thread_local!(static FIRST: Instant = SystemClock.now());
    SystemClock.now().saturating_duration_since(FIRST.with(|first| *first))
}

/// Time since the machine was booted, suspended or not.
#[cfg(target_os = "linux")]
fn since_boot() -> Duration {
    reading_of(rustix::time::ClockId::Boottime)
}

#[cfg(target_os = "linux")]
fn reading_of(clock: rustix::time::ClockId) -> Duration {
    let time = rustix::time::clock_gettime(clock);
    let (seconds, nanoseconds) = (u64::try_from(time.tv_sec), u32::try_from(time.tv_nsec));
    Duration::new(seconds.unwrap_or(0), nanoseconds.unwrap_or(0))
}

/// Time of the monotonic clock, which is all that there is here.
#[cfg(not(target_os = "linux"))]
fn since_boot() -> Duration {
    static FIRST: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    SystemClock.now().saturating_duration_since(*FIRST.get_or_init(|| SystemClock.now()))
}

/// A clock that moves only when it is told to.
#[derive(Debug)]
pub struct ManualClock {
    start: Instant,
    reading: Mutex<Reading>,
}

#[derive(Debug, Clone, Copy)]
struct Reading {
    elapsed: Duration,
    wall_ms: u64,
}

impl ManualClock {
    /// A clock whose wall reading is `wall_ms`.
    pub fn new(wall_ms: u64) -> Self {
        let start = SystemClock.now();
        Self { start, reading: Mutex::new(Reading { elapsed: Duration::ZERO, wall_ms }) }
    }

    /// Moves both clocks forward.
    pub fn advance(&self, by: Duration) {
        self.change(|reading| {
            reading.elapsed += by;
            reading.wall_ms =
                reading.wall_ms.saturating_add(u64::try_from(by.as_millis()).unwrap_or(u64::MAX));
        });
    }

    /// Sets the wall clock alone, as an operator or a time service would.
    pub fn set_wall_ms(&self, wall_ms: u64) {
        self.change(|reading| reading.wall_ms = wall_ms);
    }

    fn change(&self, change: impl FnOnce(&mut Reading)) {
        change(&mut locked(&self.reading));
    }

    fn reading(&self) -> Reading {
        *locked(&self.reading)
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        self.start + self.reading().elapsed
    }

    fn wall_ms(&self) -> u64 {
        self.reading().wall_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manual_clock_moves_only_when_told() {
        let clock = ManualClock::new(1_000);
        let start = clock.now();
        assert_eq!(clock.now(), start);
        clock.advance(Duration::from_millis(250));
        assert_eq!(clock.now() - start, Duration::from_millis(250));
        assert_eq!(clock.wall_ms(), 1_250);
    }

    #[test]
    fn a_step_of_the_wall_clock_does_not_move_the_monotonic_clock() {
        let clock = ManualClock::new(1_000);
        let start = clock.now();
        clock.set_wall_ms(10);
        assert_eq!(clock.wall_ms(), 10);
        assert_eq!(clock.now(), start);
    }

    #[test]
    fn the_clock_of_leases_goes_on_and_is_not_ahead_while_the_machine_runs() {
        let clock = WakingClock::new();
        let first = clock.now();
        while clock.now() == first {
            std::hint::spin_loop();
        }
        let shown = clock.now();
        assert!(shown > first && shown <= SystemClock.now());
    }

    #[test]
    fn the_time_of_a_thread_goes_on_while_it_works() {
        let first = thread_time();
        while thread_time() == first {
            std::hint::spin_loop();
        }
        assert!(thread_time() > first);
    }

    #[test]
    fn the_system_clock_never_runs_backwards() {
        let first = SystemClock.now();
        assert!(SystemClock.now() >= first);
        assert!(SystemClock.wall_ms() > 1_700_000_000_000);
    }
}
