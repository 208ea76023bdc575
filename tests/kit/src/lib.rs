//! Internal to Slotkeeper: the harness of all Rust tests and of `slotkeeper-chaos`.
//!
//! It links only the lowest layers, and reaches a cluster through the program and its own HTTP client. So
//! the scheduler's tests compile nothing above them, and a bug in the product's client cannot hide here.

#[cfg(not(target_os = "linux"))]
compile_error!(
    "The tests need Linux. Run them in a container or a virtual machine; `cargo run -- dev` works here."
);

// Clusters and processes.
pub mod cluster;
pub mod dev;
pub mod drill;
pub mod launch_site;
pub mod process;
pub mod program;
pub mod scripted_server;
pub mod tap;
pub mod wait;

// The verifying workload and its checks.
pub mod history;
pub mod http;
pub mod processes;
pub mod task_managers;
pub mod verdict;
pub mod workload;

// Fault injection.
pub mod control_group;
pub mod directories;
pub mod faketime;
pub mod strace;

// Pages of the manual, run as tests.
pub mod runbook;
pub mod tutorial;

// Seeds and counts.
pub mod commit;
pub mod counts;
pub mod draw;
pub mod repeat;

// Fixtures and rules of the replicated state.
mod batches;
mod commands;
pub mod level_2;
pub mod level_3;
pub mod pools;
pub mod schedules;
pub mod services;
pub mod sharing_rules;
pub mod start_rules;
pub mod support;
pub mod tokens;

/// A pool may open a connection that it then does not need, and a server closes that after 5 s. A request
/// that takes it at that moment fails, so the client drops it first.
const POOL_IDLE_MAX: std::time::Duration = std::time::Duration::from_secs(2);

/// A builder of HTTP/1.1 clients that trust only the CAs that the test adds.
pub fn http_client() -> reqwest::ClientBuilder {
    let _installed_already =
        std::sync::Arc::unwrap_or_clone(slotkeeper_base::tls::provider()).install_default();
    reqwest::Client::builder().http1_only().tls_certs_only([]).no_proxy().pool_idle_timeout(POOL_IDLE_MAX)
}

/// How many interleavings each test with shuttle tries.
pub fn schedules() -> usize {
    counts::count_from("SLOTKEEPER_SCHEDULES", 100, 500)
}
