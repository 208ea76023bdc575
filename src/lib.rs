//! Slotkeeper: a highly available resource manager, replicated with Raft.
//!
//! Workers offer slots, jobs hold them, and three or five servers agree on the assignments through a log.
//! The code is in the crates below `crates/`, and `docs/design/architecture.md` follows four operations
//! through it.
//!
//! # Where each library is used
//!
//! | Library | Used for | Source |
//! |---|---|---|
//! | openraft | consensus | `crates/raft/src/adapter/` |
//! | sled | the Raft log | `crates/raft-log/src/log/sled/` |
//! | bincode, serde | log records and snapshots | `crates/state/src/codec/` |
//! | serde | the JSON types | `crates/api/src/` |
//! | axum | the HTTP API | `crates/http/src/router.rs` |
//! | tokio | the tasks of a server | `crates/server/src/node.rs` |
//! | tracing | the log of a process | `crates/telemetry/src/log.rs` |
//! | uuid | the ids of allocations and sessions | `crates/state/src/entities/ids.rs` |
//! | tempfile | the servers of the failover tests | `tests/kit/src/`, `tests/program/failover/` |
//!
//! # Where the parts of Flink's ResourceManager are
//!
//! | In Flink | What it does | Source |
//! |---|---|---|
//! | `SlotManager` | records who holds which slot | `crates/state/src/apply/` |
//! | | matches requirements with free slots | `crates/leader/src/scheduling/` |
//! | `ResourceAllocationStrategy` | chooses the worker for each slot | `crates/scheduler/src/` |
//! | `ResourceAllocator` | decides how many workers run | `crates/scheduler/src/autoscaler/` |
//! | `ResourceManagerDriver` | starts and stops workers | `crates/provider/src/` |
//! | `ResourceEventHandler` | learns that a worker has ended | `crates/server/src/autoscaling.rs` |
//! | `HeartbeatManager` | detects lost workers and jobs | `crates/leader/src/liveness/` |
//! | `ResourceManagerGateway` | takes the calls of workers and jobs | `crates/http/src/handlers/` |
//! | `HighAvailabilityServices` | elects the leader | `crates/raft/src/election/` |
//! | `TaskExecutor` | offers slots, and runs work in them | `crates/agent/src/` |
//!
//! # The Rust API
//!
//! This crate exports the names that the manual shows, and the types in their signatures. A program that
//! needs only [`api`] and [`client`] builds sooner with the crate `slotkeeper-client`.

#[doc(inline)]
pub use slotkeeper_client::api;

/// The worker's agent, which registers, sends heartbeats, and runs granted work in its slots.
pub mod agent {
    pub use slotkeeper_agent::{
        Agent, AgentBuilder, AgentConfig, AgentEnd, AgentHandle, AgentState, AgentView, CommandHooks,
        HookFailure, Hooks, LaunchConfig, LaunchSetupError, Launcher, NoHooks, SlotState, SlotView,
        StopReason, Surroundings, Work, new_session_id,
    };
}

/// The command line, for a program with its own strategies or providers.
pub mod cli {
    pub use slotkeeper_cli::{main, main_with};
}

/// The client of the HTTP API.
///
/// - A call returns the typed answer or one of three errors: refused, unavailable, or outcome unknown.
/// - Until its deadline, a call that fails through a leader change or a dead server is retried on another
///   server with the same idempotency key. A planned leadership transfer thus fails no call.
pub mod client {
    pub use slotkeeper_client::{
        AllocationFilter, BackupStream, Client, ClientDeps, ClientError, ClientOptions, ConnectError,
        Credentials, CredentialsError, EventFilter, EventStream, Failure, JobFilter, LogQuery, ProcessReader,
        ServerAddressError, TaskManagerFilter,
    };
}

/// The clock that an agent reads.
pub mod clock {
    pub use slotkeeper_base::clock::{Clock, SystemClock};
}

/// The types that strategies and agents see.
pub mod domain {
    pub use slotkeeper_state::capacity::Load;
    pub use slotkeeper_state::{
        Allocation, AllocationId, Device, DeviceDemand, DeviceRoom, DeviceShare, FencingToken, JobId, Labels,
        Name, NameError, Offer, ResourceProfile, StrategyName, TaskManagerId,
    };
}

/// Providers, which start, stop and list the workers of pools on an outside system.
pub mod provider {
    pub use slotkeeper_provider::{Factory, InstanceState, Kinds, Provider, ProviderError, WorkerSpec};
    /// A provider's keys in the configuration file.
    pub use toml::Table;
}

/// Placement strategies.
pub mod scheduler {
    pub use slotkeeper_scheduler::{BatchHint, Candidate, Order, PendingDemand, Registry, Strategy, View};
}

/// What a program adds to a server.
pub mod server {
    pub use slotkeeper_server::Extensions;
}
