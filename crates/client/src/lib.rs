//! The client of Slotkeeper's HTTP API, for programs that do not need the server.
//!
//! This crate has the items of `slotkeeper::client`, and [`api`] is `slotkeeper::api`. Any release may change
//! its other items.

pub mod api;
/// The implementation. Only the items that the crate's root names are supported.
pub mod client;

pub use client::{
    AllocationFilter, BackupStream, Client, ClientDeps, ClientError, ClientOptions, ConnectError,
    Credentials, CredentialsError, EventFilter, EventStream, Failure, JobFilter, LogQuery, ProcessReader,
    ServerAddressError, TaskManagerFilter,
};
