//! Waits for a condition. Each wait has a deadline, at which it fails the test and names the condition.

use std::time::{Duration, Instant};

/// Long enough for a loaded machine; a test that waits this long has failed.
pub const DEADLINE: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The deadline and the pauses of one polling loop. Use it directly where the failure should show a value.
pub struct Polling {
    began: Instant,
    limit: Duration,
    try_began: Instant,
}

impl Polling {
    pub fn begin() -> Self {
        Self::within(DEADLINE)
    }

    pub fn within(limit: Duration) -> Self {
        Self { began: Instant::now(), limit, try_began: Instant::now() }
    }

    /// Pauses before the next try. After the deadline it panics with `failure`.
    pub async fn pause(&mut self, failure: impl FnOnce() -> String) {
        tokio::time::sleep(self.next_pause(failure)).await;
        self.try_began = Instant::now();
    }

    /// Like [`Self::pause`], outside a runtime.
    pub fn pause_blocking(&mut self, failure: impl FnOnce() -> String) {
        std::thread::sleep(self.next_pause(failure));
        self.try_began = Instant::now();
    }

    /// A costly or long-awaited condition is tried less often, which leaves the processors to the servers.
    fn next_pause(&self, failure: impl FnOnce() -> String) -> Duration {
        assert!(self.began.elapsed() < self.limit, "{}", failure());
        (self.try_began.elapsed() * 5).max(self.began.elapsed() / 20).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// Blocks the thread until `holds`.
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let mut polling = Polling::begin();
    while !holds() {
        polling.pause_blocking(|| format!("waited in vain until {what}"));
    }
}

/// Like [`until`], in an asynchronous test.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    until_some(what, async || holds().await.then_some(())).await;
}

/// The first value that `find` gives.
pub async fn until_some<T>(what: &str, mut find: impl AsyncFnMut() -> Option<T>) -> T {
    let mut polling = Polling::begin();
    loop {
        if let Some(found) = find().await {
            return found;
        }
        polling.pause(|| format!("waited in vain until {what}")).await;
    }
}
