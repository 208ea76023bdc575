//! The server side of the HTTP API.
//!
//! What it promises: any replica takes any request and either serves it or sends it on to the leader, once; bad input is
//! refused before it becomes an entry of the log; every wait and every buffer is bounded (`options.rs`). What it must
//! not do: decide anything about slots; it turns requests into intents and outcomes into answers.
//!
//! `router.rs` collects the routes that the handlers declare. `middleware/dispatch.rs` decides where a request is served; one file
//! per resource holds its handlers; `express` is the shorter way to four of them. Tested in `tests/http` against real connections.

mod app;
mod cluster_view;
mod fast_path;
mod handlers;
mod middleware;
mod openapi;
mod options;
mod request;
mod response;
mod router;
mod routes;
mod server;

/// What threads meet with. `tests/concurrency` includes `server/close_signal.rs` with a scheduler of its own in this place.
mod sync {
    pub(super) use std::sync::atomic::AtomicU8;
    pub(super) use std::sync::{Mutex, MutexGuard};

    pub(super) use futures::task::AtomicWaker;
}

pub use app::{App, Services};
pub use cluster_view::{
    BarrierFailure, CONTACT_AGE_MAX, ClusterFigures, ClusterMember, ClusterPicture, ClusterView,
    MemberReport, MembershipFailure,
};
pub use middleware::panics::{Panicked, contain, is_contained};
pub use options::HttpOptions;
#[cfg(fuzzing)]
pub use request::extract::read_body;
pub use router::openapi_json;
pub use server::listener::serve;
pub use server::startup::serve_startup;

// Names of the first release.
#[doc(hidden)]
pub use self::serve_startup as serve_unsettled;
