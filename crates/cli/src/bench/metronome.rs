//! High-resolution timer that wakes open-loop clients when their requests are due.
//!
//! The runtime's timers round up to a millisecond twice, which would count as server latency.
//!
//! - A client never wakes early. On Linux it wakes at most 0.5 ms late, if the thread gets a core.
//! - The timer costs nothing while idle.
//! - Callers must pass non-decreasing times.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use slotkeeper_base::clock::{Clock as _, SystemClock};
use tokio::sync::{Notify, oneshot};

/// The minimum time between ticks. Each takes CPU time from servers on the same machine.
const BEAT: Duration = Duration::from_micros(500);

/// The waiting clients, earliest first.
#[derive(Debug, Default)]
pub(super) struct Metronome {
    waiting: RefCell<VecDeque<(Instant, oneshot::Sender<()>)>>,
    has_come: Notify,
}

impl Metronome {
    /// Waits until `due`, as long as [`Metronome::run`] goes on.
    pub(super) async fn wait_until(&self, due: Instant) {
        let (wake, woken) = oneshot::channel();
        if self.waiting.borrow().is_empty() {
            self.has_come.notify_one();
        }
        self.waiting.borrow_mut().push_back((due, wake));
        // The sender is never dropped without sending.
        let _ = woken.await;
    }

    /// Ticks until dropped. Returns only if the timer fails.
    pub(super) async fn run(&self) -> io::Error {
        let timer = match Timer::new() {
            Ok(timer) => timer,
            Err(error) => return error,
        };
        loop {
            let Some(until_next) = self.wake_who_is_due() else {
                self.has_come.notified().await;
                continue;
            };
            if let Err(error) = timer.sleep(until_next.max(BEAT)).await {
                return error;
            }
        }
    }

    /// Wakes the clients that are due, and returns the time until the next one, if any.
    fn wake_who_is_due(&self) -> Option<Duration> {
        let (now, mut waiting) = (SystemClock.now(), self.waiting.borrow_mut());
        while let Some((_, wake)) = waiting.pop_front_if(|(due, _)| *due <= now) {
            let _ = wake.send(());
        }
        waiting.front().map(|(due, _)| due.saturating_duration_since(now))
    }
}

#[cfg(target_os = "linux")]
struct Timer(tokio::io::unix::AsyncFd<std::os::fd::OwnedFd>);

#[cfg(target_os = "linux")]
impl Timer {
    fn new() -> io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        // This call is unsound only if the descriptor can change, which that of an `OwnedFd` cannot. Its
        // replacement is `unsafe`.
        #[allow(deprecated)]
        tokio::io::unix::AsyncFd::new(timer).map(Self)
    }

    async fn sleep(&self, duration: Duration) -> io::Result<()> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};
        let it_value = Timespec::try_from(duration).map_err(io::Error::other)?;
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        // Setting the timer clears earlier expirations.
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        self.0.readable().await?.clear_ready();
        Ok(())
    }
}

#[cfg(not(target_os = "linux"))]
struct Timer;

#[cfg(not(target_os = "linux"))]
impl Timer {
    fn new() -> io::Result<Self> {
        Ok(Self)
    }

    async fn sleep(&self, duration: Duration) -> io::Result<()> {
        tokio::time::sleep(duration).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn everybody_is_woken_and_nobody_before_the_time_also_after_nobody_has_waited() {
        let metronome = Metronome::default();
        let wait = async |due: Instant| {
            metronome.wait_until(due).await;
            assert!(SystemClock.now() >= due);
        };
        let twice = async {
            for _ in 0..2 {
                let begun = SystemClock.now();
                futures::future::join_all((0..20).map(|number| wait(begun + BEAT * number / 3))).await;
            }
        };
        tokio::select! {
            done = tokio::time::timeout(Duration::from_secs(60), twice) => done.unwrap(),
            error = metronome.run() => panic!("{error}"),
        }
    }
}
