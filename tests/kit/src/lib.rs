//! Internal to Slotkeeper: the fixtures and checks that the tests of several crates share.
//!
//! It uses only the lowest layers, so the scheduler's tests compile nothing above them.

mod batches;
pub mod draw;
pub mod level_2;
pub mod level_3;
pub mod pools;
pub mod scripted_server;
pub mod sharing_rules;
pub mod start_rules;
pub mod support;
pub mod tokens;

/// A builder of HTTP/1.1 clients that trust only the CAs that the test adds.
pub fn http_client() -> reqwest::ClientBuilder {
    let _installed_already =
        std::sync::Arc::unwrap_or_clone(slotkeeper_base::tls::provider()).install_default();
    reqwest::Client::builder().http1_only().tls_certs_only([])
}

/// How many interleavings each test with shuttle tries: `SLOTKEEPER_SCHEDULES`, or 500.
pub fn schedules() -> usize {
    std::env::var("SLOTKEEPER_SCHEDULES").ok().and_then(|count| count.parse().ok()).unwrap_or(500)
}
