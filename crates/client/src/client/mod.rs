//! Typed client of the HTTP API, with retries and failover.
//!
//! - A call returns the typed answer or one of three errors: refused, unavailable, or outcome unknown.
//! - Until its deadline, a call that fails through a leader change or a dead server is retried on another
//!   server with the same idempotency key. A planned leadership transfer thus fails no call.
//! - [`Client::connect`] makes one. Tests inject the clock and randomness. The client logs only slow or
//!   failing DNS.
//!
//! `call` is the retry loop, built on `attempt`, `backoff`, `servers` and `leader`. Each API resource has its
//! own file.

mod allocations;
mod attempt;
mod backoff;
mod backup;
mod batches;
mod call;
pub mod chunks;
mod cluster;
mod connect;
mod connections;
pub mod contexts;
mod credentials;
mod defrag;
pub mod dev;
pub mod dir;
mod elections;
mod error;
mod events;
mod health;
mod images;
mod invitations;
mod jobs;
mod keys;
mod launchers;
mod leader;
mod lease;
mod listings;
mod local_address;
mod names;
mod options;
mod output;
mod overview;
mod pipelined;
mod pipelines;
mod plan;
mod pools;
mod queues;
mod request;
mod requirements;
mod retries;
pub mod saved;
mod schedules;
mod servers;
mod settings;
mod sso;
mod store;
pub mod stream;
mod task_managers;
#[cfg(test)]
mod tests;
mod tokens;
mod transfer;
mod tunnel;
mod usage;
mod users;
pub mod watch;

pub use allocations::AllocationFilter;
pub use backup::BackupStream;
pub use call::Client;
pub use connect::ConnectError;
pub use credentials::read_token;
pub use credentials::{Credentials, CredentialsError};
pub use error::{ClientError, Failure};
#[cfg(fuzzing)]
pub use events::event_stream_items;
pub use events::{EventFilter, EventStream};
pub use jobs::JobFilter;
pub use lease::HeartbeatKind;
pub use options::normalized_address;
pub use options::{ClientDeps, ClientOptions, ServerAddressError};
pub use output::{LogQuery, ProcessReader};
pub use pipelined::{PipelinedAnswer, PipelinedConnection, PipelinedRequest};
pub use task_managers::TaskManagerFilter;
