//! Slotkeeper: a highly available resource manager, replicated with Raft.
//!
//! Workers offer slots, jobs hold them, and three or five servers agree on the assignments through a log.
//! The code is in the internal crates below `crates/`, which `docs/architecture.md` describes. This crate
//! names each item that programs may use.
//!
//! | Part | Source |
//! |---|---|
//! | Raft, with openraft | `crates/raft/src/consensus/adapter/` |
//! | The log, in sled | `crates/raft/src/storage/log/sled/` |
//! | The encoding, with bincode | `crates/model/src/codec/plain.rs` |
//! | The HTTP API, with axum | `crates/http/src/http/router.rs` |
//! | The state machine | `crates/model/src/domain/apply/` |
//! | The failover tests | `tests/failover/` |
//!
//! The supported API is [`api`], [`client`] and [`agent`], and for a program with its own placement or
//! providers [`scheduler::Strategy`], [`provider::Provider`], [`server::Extensions`] and [`cli::main_with`].
//! The hidden modules are internal. Their released items keep compiling, but they get no new ones for outside
//! use. A program that needs only [`api`] and [`client`] builds sooner with the crate `slotkeeper-client`.

pub mod agent;
#[doc(hidden)]
pub mod autoscaler;
pub mod cli;
pub mod client;
pub mod clock;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod consensus;
pub mod domain;
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod leader;
pub mod provider;
#[doc(hidden)]
pub mod replica;
pub mod scheduler;
pub mod server;
#[doc(hidden)]
pub mod sim;
#[doc(hidden)]
pub mod solver;
#[doc(hidden)]
pub mod storage;
#[doc(hidden)]
pub mod telemetry;
#[doc(hidden)]
pub mod testing;
pub mod tls;

#[doc(inline)]
pub use slotkeeper_client::api;

// A dependency only for its features, which Cargo would report as unused.
use unicode_ident as _;
