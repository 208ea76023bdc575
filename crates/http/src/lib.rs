//! The HTTP API, served with axum.
//!
//! - Any replica accepts any request, and serves it or forwards it once to the leader.
//! - Invalid input is rejected before it reaches the log.
//! - Every wait and buffer is bounded (`options`).
//!
//! `server` accepts connections and `router` collects the `routes` that the handlers declare. A request
//! passes `middleware` and `access`, is parsed by `request`, executed by `handlers` and rendered by
//! `response`. `fast_path` bypasses hyper and the router for four high-volume endpoints. The
//! dashboard is in `../ui`.
//!
//! This crate may use `api`, `base`, `leader`, `raft`, `scheduler`, `state`, `store` and `telemetry`. It is
//! internal, so any release may change it.

mod access;
mod api_probe;
mod app;
mod cluster_view;
mod fast_path;
mod handlers;
pub(crate) mod history;
pub mod local_proxy;
mod middleware;
pub mod notifications;
mod openapi;
mod options;
mod relay;
mod request;
mod response;
mod router;
mod routes;
mod server;
mod store;
mod transfers;

/// Synchronization primitives. `tests/concurrency` includes `server/close_signal.rs` and replaces these with
/// its own scheduler's.
mod sync {
    pub(crate) use std::sync::atomic::AtomicU8;
    pub(crate) use std::sync::{Mutex, MutexGuard};

    pub(crate) use futures::task::AtomicWaker;
}

pub use access::AuthMode;
pub use access::CREDENTIAL_TTL;
pub use api_probe::ApiProbe;
pub use app::{App, Services};
pub use cluster_view::{
    BarrierFailure, CONTACT_AGE_MAX, ClusterFigures, ClusterMember, ClusterPicture, ClusterView,
    MemberReport, MembershipFailure,
};
#[cfg(fuzzing)]
pub use fast_path::is_fast_request;
pub use middleware::panics::{Panicked, contain, is_contained};
pub use options::HttpOptions;
#[cfg(fuzzing)]
pub use request::extract::read_body;
pub use router::openapi_json;
pub use server::startup::serve_startup;
pub use {
    access::{AuditLog, Security},
    app::JobFiles,
    relay::Relay,
    server::{listener::serve_with, startup::serve_startup_with},
};
