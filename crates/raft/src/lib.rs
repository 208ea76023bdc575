//! Raft consensus, built on openraft. No other crate uses that library.
//!
//! - An acknowledged proposal is durable on a majority and applied.
//! - Proposals keep their order, and their content is opaque.
//! - Leadership is proved with a quorum, never assumed.
//! - A node takes part only with the id and data directory that it joined with.
//!
//! `Consensus` (`handle`, `start`) is the entry point, for `proposals`, `read_index` and `status`. `adapter`
//! connects openraft to the log and to the `replica`, which is this node's copy of the state. `rpc` connects
//! openraft to the network. `snapshot`, `election` and `membership` cover those parts of Raft. `recovery`
//! rebuilds a cluster that lost a majority of its disks. `fitness` replaces a leader that is alive but cannot
//! serve. `store` replicates objects beside the log. `slowness` measures the disk, the links and the
//! processor, and the timeouts follow it.
//!
//! This crate may use `base`, `raft-log` and `state`. It is internal, so any release may change it.

mod adapter;
mod election;
mod engine_state;
mod errors;
mod fitness;
mod handle;
mod identity;
mod membership;
mod options;
mod peer_status;
mod proposals;
mod read_index;
mod recovery;
pub mod replica;
mod rpc;
mod slowness;
mod snapshot;
mod start;
mod status;
mod stop;
pub mod store;
mod timing;
mod types;

pub use adapter::log_store::LogAdapter;
pub use adapter::state_machine::StateMachine;
pub use errors::{
    BarrierError, MembershipConflict, MembershipError, OutdatedMember, ProposeError, RecoveryError,
    StartError, StopReason,
};
pub use fitness::report::{Check, ProbeError};
pub use fitness::{Fitness, FitnessProbes};
pub use handle::Consensus;
pub use membership::NodeIdMinter;
pub use membership::bootstrap::{Bootstrap, FIRST_MEMBERS_MAX, RequestMembership};
pub use options::StartExtras;
pub use options::{ConsensusOptions, SNAPSHOT_INTERVAL_ENTRIES};
pub use proposals::RECORD_BYTES_MAX;
pub use recovery::new_data_dir::NewDataDir;
pub use recovery::plan::{RandomSource, RecoveryPlan};
pub use recovery::preflight::{Probe, ProbeResult};
pub use recovery::restore::{read_directory, restore};
pub use recovery::source_dir::RecoverySource;
pub use recovery::{Recovery, recover};
#[cfg(fuzzing)]
pub use rpc::connection::is_peer_message;
pub use rpc::counters::ReceivedCounts;
pub use rpc::dialer::Dialer;
pub use rpc::messages::{AppliedChain, PeerReport, Refusal, Release};
pub use rpc::server::PEER_CONNECTIONS_MAX;
pub use rpc::transport::{BoxedStream, ByteStream, PeerListener, TcpTransport, Transport};
pub use slotkeeper_base::dns::Resolver;
pub use slotkeeper_base::dns::{NameCache, SystemResolver};
pub use slowness::SlownessReport;
pub use status::{Member, MemberRole, Role, Status};
pub use timing::{Timing, TimingError};
pub use types::TypeConfig;
