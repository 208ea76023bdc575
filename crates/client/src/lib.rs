//! The client of Slotkeeper's HTTP API, for programs that do not need the server.
//!
//! - A call returns the typed answer or one of three errors: refused, unavailable, or outcome unknown.
//! - Until its deadline, a call that fails through a leader change or a dead server is retried on another
//!   server with the same idempotency key. A planned leadership transfer thus fails no call.
//! - [`Client::connect`] makes a client. Tests inject the clock and randomness. The client logs only slow or
//!   failing DNS.
//!
//! The items on this page are those of `slotkeeper::client`, and [`api`] is `slotkeeper::api`. In the source,
//! `transport` has the retries and connections, and each resource has its own file in the folder of its
//! subject.
//!
//! This crate may use `api` and `base`.

pub mod api;
mod capacity;
mod connect;
mod error;
mod framework;
mod monitoring;
mod options;
#[cfg(test)]
mod tests;
mod transport;

pub use access::credentials::{Credentials, CredentialsError};
pub use capacity::task_managers::TaskManagerFilter;
pub use cluster::backup::BackupStream;
pub use connect::ConnectError;
pub use error::{ClientError, Failure};
pub use framework::allocations::AllocationFilter;
pub use monitoring::events::{EventFilter, EventStream};
pub use options::{ClientDeps, ClientOptions, ServerAddressError};
pub use transport::call::Client;
pub use workload::jobs::JobFilter;
pub use workload::output::{LogQuery, ProcessReader};

// The hidden items serve Slotkeeper's other crates, and any release may change them.
#[doc(hidden)]
pub mod access;
#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod dev;
#[doc(hidden)]
pub mod workload;

#[cfg(fuzzing)]
pub use monitoring::events::event_stream_items;
#[doc(hidden)]
pub use {
    access::credentials::read_token,
    capacity::lease::HeartbeatKind,
    options::normalized_address,
    transport::pipelined::{PipelinedAnswer, PipelinedConnection, PipelinedRequest},
};
