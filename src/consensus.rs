//! Raft consensus, built on openraft. No other module uses that crate.

pub use slotkeeper_raft::consensus::{
    AppliedChain, BarrierError, Bootstrap, BoxedStream, ByteStream, Consensus, ConsensusOptions,
    FIRST_MEMBERS_MAX, LogAdapter, Member, MemberRole, MembershipConflict, MembershipError, NodeIdMinter,
    PEER_CONNECTIONS_MAX, PeerListener, PeerReport, Probe, ProbeResult, ProposeError, RECORD_BYTES_MAX,
    RandomSource, ReceivedCounts, Recovery, RecoveryError, RecoveryPlan, RecoverySource, Refusal, Release,
    RequestMembership, Resolver, Role, SNAPSHOT_INTERVAL_ENTRIES, StartError, StateMachine, Status,
    StopReason, TcpTransport, Timing, TimingError, Transport, TypeConfig, recover,
};

// Names of an earlier release.
#[doc(hidden)]
pub use slotkeeper_raft::consensus::{Answering, FreshBits, Survivor, WhoAnswers};
