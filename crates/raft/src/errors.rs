//! Errors of the consensus API. Each says whether the call may have taken effect, and none exposes openraft
//! types.

use std::path::PathBuf;

use slotkeeper_state::RecoveryRefused;
use thiserror::Error;
use uuid::Uuid;

use crate::rpc::messages::Refusal;
use crate::status::Member;
use crate::timing::TimingError;
use slotkeeper_raft_log::StorageError;

/// Advice for undoing the mistaken recovery of a healthy cluster.
const WAY_BACK: &str = "If that recovery was a mistake, keep this directory: stop the new server, remove the file `succeeded` from the directories of \
    the old servers, and start them again";

/// Why a proposal has no result.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This node does not lead. Nothing was proposed.
    #[error("this node does not lead; nothing was proposed")]
    NotLeader {
        /// The leader, if known.
        leader: Option<Member>,
    },
    /// This node leads but a quorum has not answered it recently, or too much is under way. Nothing was
    /// proposed.
    #[error("a quorum of the nodes does not answer; nothing was proposed")]
    NoQuorum,
    /// The record is larger than what is sent in one piece. Nothing was proposed.
    #[error("a record of {bytes} bytes is more than the {limit_bytes} bytes that are sent in one piece")]
    TooLarge {
        /// Its length.
        bytes: usize,
        /// What is allowed.
        limit_bytes: usize,
    },
    /// The record was proposed and may or may not take effect.
    #[error("the outcome is not known; it may still take effect")]
    Unknown,
    /// This node is stopping. Nothing was proposed.
    #[error("the node is stopping; nothing was proposed")]
    Stopped,
}

/// Why leadership was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BarrierError {
    /// This node does not lead.
    #[error("this node does not lead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<Member>,
    },
    /// This node may lead but a quorum did not confirm it in time.
    #[error("a quorum of the nodes did not answer in time")]
    NoQuorum,
    /// This node is stopping.
    #[error("the node is stopping")]
    Stopped,
}

/// Why a change of the membership or of the leader was not made.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MembershipError {
    /// Only the leader changes the membership. Nothing was changed.
    #[error("this node does not lead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<Member>,
    },
    /// This node leads but a quorum has not answered it recently. Nothing was changed.
    #[error("a quorum of the nodes does not answer; nothing was changed")]
    NoQuorum,
    /// No member has this id.
    #[error("no member has the id {0}")]
    UnknownMember(u64),
    /// The cluster as it is does not allow it. Nothing was changed.
    #[error(transparent)]
    Conflict(#[from] MembershipConflict),
    /// A quorum did not confirm the change in time, or the leader changed meanwhile: it may or may not take
    /// effect.
    #[error("the outcome is not known; look at the members before trying again")]
    Unknown,
    /// This node is stopping.
    #[error("the node is stopping")]
    Stopped,
}

/// Why the cluster's state forbids a change of the membership or of the leader.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MembershipConflict {
    /// Another change is under way.
    #[error("another change of the membership is under way; try again when it is done")]
    InProgress,
    /// The change would remove the last voter.
    #[error("member {0} is the last voter; a cluster is never without one")]
    LastVoter(u64),
    /// The member has too much of the log to receive before it may vote.
    #[error("member {node_id} is {entries_behind} entries behind; promote it when it has caught up")]
    NotCaughtUp {
        /// The lagging member.
        node_id: u64,
        /// Its lag in log entries.
        entries_behind: u64,
    },
    /// A member that does not answer gets no vote.
    #[error("member {0} does not answer; promote it when it does")]
    Silent(u64),
    /// The voters that answer would be no quorum of the voters that are left.
    #[error(
        "of the {voters_after} voters after this change, only {live_after} answer and {quorum_after} are needed; \
         bring the others back first"
    )]
    WouldLoseQuorum {
        /// Voters after the change.
        voters_after: usize,
        /// Those of them that answer.
        live_after: usize,
        /// Those needed.
        quorum_after: usize,
    },
    /// The new node can not be reached or can not become a member.
    #[error("the node at {address} can not be added: {reason}")]
    NewNode {
        /// Its peer address.
        address: String,
        /// What is wrong.
        reason: String,
    },
    /// The member cannot be replaced.
    #[error("member {old_id} is not replaced: {reason}")]
    Place {
        /// The member to replace.
        old_id: u64,
        /// The reason for the refusal.
        reason: String,
    },
    /// No one else can take over.
    #[error("no other voter can take over: {0}")]
    NoSuccessor(String),
    /// No id could be minted for the new node.
    #[error("no id could be given to the new node: {0}")]
    Mint(String),
}

/// Why a node could not be started.
#[derive(Debug, Error)]
pub enum StartError {
    /// The timing makes no sense.
    #[error(transparent)]
    Timing(#[from] TimingError),
    /// The data directory can not be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The list of initial members can not be used.
    #[error("the list of initial members can not be used: {0}")]
    InitialCluster(String),
    /// The directory is of a member that is known elsewhere: it was copied, or its server has moved.
    #[error(
        "the data directory is that of node {node_id}, which its cluster knows at {known}: start it with that address. If the \
         server has moved and runs nowhere else, add --moved. A copied directory is no new node: a new one joins with an empty directory (--join)"
    )]
    OtherAddress {
        /// The member's id.
        node_id: u64,
        /// Its peer address and that of its API.
        known: String,
    },
    /// The directory is older than what its node has acknowledged.
    #[error(
        "the data directory of node {node_id} was found to be older than what the node had acknowledged, and takes no part any \
         more; replace the node (an invitation or --join and --replace {node_id}, with an empty directory)"
    )]
    Outdated {
        /// The member's id.
        node_id: u64,
    },
    /// The node's applied records have diverged from its cluster's.
    #[error(
        "node {node_id} was found to have applied other records than its cluster, and takes no part any more; replace it (an invitation or --join and \
         --replace {node_id}, with an empty directory), or recover from its directory if the others are the damaged ones"
    )]
    Differing {
        /// The member's id.
        node_id: u64,
    },
    /// A recovery has superseded the directory's cluster.
    #[error(
        "a new cluster was begun in place of that of node {node_id}, and continues with its state: no server of the old one may serve \
         beside it. {WAY_BACK}"
    )]
    Succeeded {
        /// The member's id.
        node_id: u64,
    },
    /// The data directory is empty, and no bootstrap mode was given.
    #[error(
        "the data directory is empty; found a cluster with --init or --initial-cluster, or join one with --invite-file or --join"
    )]
    NothingToStart,
    /// A listed peer is already a member of a cluster.
    #[error(
        "{peer} already belongs to cluster {cluster_id}: this node's empty directory can not come back under an \
         old id; start it with an invitation or --join HOST:PORT (the API of a member) and --replace with the id that it had"
    )]
    ClusterExists {
        /// The peer that said so.
        peer: String,
        /// Its cluster.
        cluster_id: Uuid,
    },
    /// A peer does not take part in founding the cluster.
    #[error("{peer} does not take part in founding the cluster: {refusal}")]
    PeerRefuses {
        /// The peer's address.
        peer: String,
        /// The peer's reason.
        refusal: Refusal,
    },
    /// openraft did not start.
    #[error("Raft did not start: {0}")]
    Engine(String),
}

/// Why nothing was recovered.
#[derive(Debug, Error)]
pub enum RecoveryError {
    /// A directory can not be used.
    #[error("{}: {error}", path.display())]
    Directory {
        /// The directory's path.
        path: PathBuf,
        /// The storage error.
        error: StorageError,
    },
    /// A directory holds no member of a cluster.
    #[error("{}: there is no data of a member of a cluster; check the path", .0.display())]
    NoMember(PathBuf),
    /// A new cluster was already recovered from these logs.
    #[error(
        "{}: a new cluster was begun in place of this one before (restore epoch {restore_epoch}). What that has acknowledged since is in none of \
         the old logs, and would be lost: go on with it, or recover from its own directories", path.display()
    )]
    Succeeded {
        /// The directory that says so.
        path: PathBuf,
        /// The restore epoch of that recovery.
        restore_epoch: u64,
    },
    /// The directories are of several clusters.
    #[error("{} is of cluster {found}, the first directory of {first}", path.display())]
    OtherCluster {
        /// The directory's path.
        path: PathBuf,
        /// Its cluster.
        found: Uuid,
        /// The cluster of the first one.
        first: Uuid,
    },
    /// Enough members are left to go on without loss.
    #[error(
        "{left} of {voters} voters are left, which is a quorum: start them instead, nothing is lost then"
    )]
    QuorumIsLeft {
        /// Voters whose directories were named.
        left: usize,
        /// The total number of voters.
        voters: usize,
    },
    /// The longest log that is left may lack what its node had acknowledged.
    #[error(
        "{}: its log ends at {last_index}, node {node_id} may have acknowledged more ({damage}), and no other directory that was \
         named reaches further. Allocations, releases, jobs, requirements and settings that were acknowledged after that are missing", path.display()
    )]
    Incomplete {
        /// The directory's path.
        path: PathBuf,
        /// Its node.
        node_id: u64,
        /// The last entry of its log.
        last_index: u64,
        /// The damage that may have removed later entries.
        damage: String,
    },
    /// An entry is damaged or missing in every given directory.
    #[error(
        "a log goes on to {last_index}, but entry {missing_index} is whole in no directory that was named: allocations, releases, jobs, \
         requirements and settings that were acknowledged from there on are missing"
    )]
    Gap {
        /// The entry that is nowhere.
        missing_index: u64,
        /// How far a log went on.
        last_index: u64,
    },
    /// A former member may still run.
    #[error(
        "member {node_id} still answers at {api_addr}: stop it permanently first, or two clusters give out the same slots"
    )]
    StillRuns {
        /// The member's id.
        node_id: u64,
        /// Its API address.
        api_addr: String,
    },
    /// A server of another cluster is where a former member was.
    #[error(
        "a server of cluster {found} answers at {api_addr}, where member {node_id} was. If that cluster was begun in place of this one, \
         what it has acknowledged would be lost, and both would give out the same slots: go on with it, or stop it permanently first"
    )]
    OtherAnswers {
        /// Its cluster.
        found: Uuid,
        /// The former member at that address.
        node_id: u64,
        /// The API address.
        api_addr: String,
    },
    /// The target is a file, or a directory with files.
    #[error("{} is not an empty directory; name an empty one, or a new one", .0.display())]
    Taken(PathBuf),
    /// The current user may not fill the target, or could not leave its files to the target's owner.
    #[error("permission denied: {} belongs to user {owner}, and this command runs as user {user}; run it as the server's user with write access, or as root", path.display())]
    Forbidden {
        /// The target, or the nearest directory above it that exists.
        path: PathBuf,
        /// The id of its owner.
        owner: u32,
        /// The id of the current user.
        user: u32,
    },
    /// The target cannot be written.
    #[error("the new data directory cannot be written: {0}")]
    Target(StorageError),
    /// The log can not be read or applied.
    #[error("the log that is left can not be applied: {reason}")]
    Log {
        /// The read or apply error.
        reason: String,
    },
    /// The state cannot start a new restore epoch.
    #[error("the state cannot be used for a new cluster: {0}")]
    State(#[from] RecoveryRefused),
}

/// Why a node stopped taking part. The process must end.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum StopReason {
    /// It was asked to.
    #[error("the node was asked to stop")]
    Shutdown,
    /// Its disk failed.
    #[error("storage failed: {0}")]
    Storage(StorageError),
    /// openraft failed.
    #[error("Raft failed: {0}")]
    Engine(String),
    /// It is no longer a member; its data directory has no further use.
    #[error(
        "the node was removed from the cluster; move its data directory away and join again under a new id"
    )]
    Removed,
    /// Its data directory lacks acknowledged entries, because an old copy was restored.
    #[error(
        "the log ends at {last_index}, but this node had acknowledged entries up to {acknowledged_index}: its data directory is an \
         older copy. Replace the node (an invitation or --join and --replace, with an empty directory)"
    )]
    Outdated {
        /// The last entry of the log; 0 also for none.
        last_index: u64,
        /// The last entry that the leader has an acknowledgement for.
        acknowledged_index: u64,
    },
    /// A recovery has superseded its cluster.
    #[error(
        "a new cluster, {cluster_id}, was begun in place of this one by `slotkeeper recover`, and answers at {peer_addr}: no server of the old one may \
         serve beside it, so this one stops permanently. {WAY_BACK}. Otherwise start this one with an invitation or --join and an empty directory, to have it in the new cluster"
    )]
    Succeeded {
        /// The id of the new cluster.
        cluster_id: Uuid,
        /// Where it was found.
        peer_addr: String,
    },
    /// Its peer port failed.
    #[error("the peer port failed: {0}")]
    PeerPort(String),
}

/// A member that could not follow a leader of this release.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("member {node_id} runs release {version}, which is older than 0.7.0; upgrade or stop that member")]
pub struct OutdatedMember {
    pub node_id: u64,
    pub version: String,
}
