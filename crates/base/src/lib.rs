//! What several layers need from the operating system: clocks, names, files, threads and certificates.
//!
//! - Nothing here knows about slots, jobs or Raft.
//! - Time and name resolution are behind traits, so that a simulation can replace them.
//! - The macros in `logging` give each log line the target that the manual shows.
//!
//! This crate may use no other crate of Slotkeeper. It is internal, so any release may change it.

pub mod background;
pub mod backoff;
pub mod clock;
pub mod dns;
pub mod erased;
pub mod files;
#[cfg(fuzzing)]
pub mod fuzzing;
pub mod logging;
pub mod oidc;
pub mod procfs;
pub mod shell;
pub mod sockets;
pub mod sync;
pub mod terminal;
pub mod tls;
