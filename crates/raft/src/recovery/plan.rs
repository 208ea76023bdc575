//! The inputs of `slotkeeper recover`.

use std::path::PathBuf;
use std::sync::Arc;

use slotkeeper_state::LogicalTime;

/// The parameters of a recovery.
#[derive(Debug, Clone)]
pub struct RecoveryPlan {
    /// The data directories that are left.
    pub from: Vec<PathBuf>,
    /// Where the new server's files go: the workspace of a `NewDataDir`.
    pub into: PathBuf,
    /// Where clients will reach the new server.
    pub api_addr: String,
    /// Where other servers will reach it.
    pub peer_addr: String,
    /// Go on although a quorum is left.
    pub although_quorum: bool,
    /// Go on although the log that can be had may lack what was acknowledged.
    pub although_incomplete: bool,
    /// Go on although a new cluster was begun from these logs before, and lose what that one has
    /// acknowledged.
    pub although_recovered: bool,
    /// The wall clock of this moment.
    pub begun_at: LogicalTime,
}

/// 64 random bits at each call.
pub type RandomSource = Arc<dyn Fn() -> u64 + Send + Sync>;

#[cfg(test)]
impl RecoveryPlan {
    /// A plan that overrides no check.
    pub(crate) fn strict(from: &[&std::path::Path], into: PathBuf) -> Self {
        let address = || "127.0.0.1:1".to_owned();
        Self {
            from: from.iter().map(|path| path.to_path_buf()).collect(),
            into,
            api_addr: address(),
            peer_addr: address(),
            although_quorum: false,
            although_incomplete: false,
            although_recovered: false,
            begun_at: LogicalTime(2_000),
        }
    }
}
