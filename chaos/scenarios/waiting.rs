//! The time limits of the scenarios, and waits that end at them.
//!
//! The limits tell a slow machine from a cluster that stands still. The product's own times are much shorter,
//! and `failover-time` measures them.

use std::time::{Duration, Instant};

/// How long a cluster, an agent or launched work may take to start.
pub const START_SECONDS: u64 = 60;
/// How long a fault may take to show its effect.
pub const EFFECT_SECONDS: u64 = 10;
/// How long a healed cluster may take to be whole again.
pub const HEAL_SECONDS: u64 = 60;
/// How long a server may take to end after SIGTERM.
pub const TERMINATE_SECONDS: u64 = 20;

/// Whether `holds` becomes true in time.
pub async fn within(seconds: u64, mut holds: impl AsyncFnMut() -> bool) -> bool {
    find_within(seconds, async || holds().await.then_some(())).await.is_some()
}

/// The first value that `find` gives in time.
pub async fn find_within<T>(seconds: u64, mut find: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        let found = find().await;
        if found.is_some() || began.elapsed().as_secs() >= seconds {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Like `within`, for code that cannot await.
pub fn within_blocking(seconds: u64, mut holds: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !holds() {
        if began.elapsed().as_secs() >= seconds {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    true
}

/// Whether `holds` is true for each item. It asks for one after the other.
pub async fn all<T>(items: impl IntoIterator<Item = T>, holds: impl AsyncFn(T) -> bool) -> bool {
    for item in items {
        if !holds(item).await {
            return false;
        }
    }
    true
}

pub async fn pause(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}
