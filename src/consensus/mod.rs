//! The Raft engine behind one handle: the only asynchronous gate to the log.
//!
//! The way through the room: [`Consensus`] is what everyone else holds (`handle.rs`, `start.rs`); proposals, barriers,
//! membership and status are its parts. Below it the engine sees our log (`adapter/log_store.rs`), our replica
//! (`adapter/state_machine.rs`) and our network: `rpc/network.rs` and `rpc/append_stream.rs` send over the connections of `rpc/client.rs`,
//! `rpc/server.rs` and its receivers answer, `rpc/messages.rs` says what goes over the wire. `membership/bootstrap.rs` founds a cluster
//! or joins one, `membership/removal_probe.rs` asks on for who was left out; `election/fast_failover.rs` makes fail-over fast; `recovery/mod.rs` begins anew when a
//! majority of the disks is lost, and `membership/superseded_guard.rs` ends what comes back of the old cluster.
//!
//! What it promises: what is acknowledged is on the disks of a majority and applied; order is kept; leadership is
//! proved, never assumed; a node takes part only under the id and the data directory that it joined with. What it must
//! not do: look into what is proposed. This is the only room that names the engine's crate. Tested in
//! `tests/consensus`.

mod adapter;
mod election;
mod engine_state;
mod errors;
mod handle;
mod identity;
mod membership;
mod newcomer;
mod options;
mod peer_status;
mod proposals;
mod read_index;
mod recovery;
mod rpc;
mod snapshot;
mod start;
mod status;
mod timing;
mod types;

pub use adapter::log_store::LogAdapter;
pub use adapter::state_machine::StateMachine;
pub use errors::{
    BarrierError, MembershipConflict, MembershipError, ProposeError, RecoveryError, StartError, StopReason,
};
pub use handle::Consensus;
pub use membership::NodeIdMinter;
pub use membership::bootstrap::{Bootstrap, FIRST_MEMBERS_MAX, RequestMembership};
pub use options::{ConsensusOptions, SNAPSHOT_INTERVAL_ENTRIES};
pub use proposals::RECORD_BYTES_MAX;
pub use recovery::preflight::{Probe, ProbeResult};
pub use recovery::source_dir::RecoverySource;
pub use recovery::{RandomSource, Recovery, RecoveryPlan, recover};
#[cfg(fuzzing)]
pub use rpc::connection::is_peer_message;
pub use rpc::counters::ReceivedCounts;
pub use rpc::messages::{AppliedChain, PeerReport, Refusal};
pub use rpc::server::PEER_CONNECTIONS_MAX;
pub use rpc::transport::{BoxedStream, ByteStream, PeerListener, TcpTransport, Transport};
pub use status::{Member, MemberRole, Role, Status};
pub use timing::{Timing, TimingError};
pub use types::TypeConfig;

// Names of the first release.
#[doc(hidden)]
pub use self::{
    Probe as WhoAnswers, ProbeResult as Answering, RandomSource as FreshBits, RecoverySource as Survivor,
};
