//! `slotkeeper recover`: builds a new data directory from the surviving directories of a cluster.
//!
//! No node of the cluster may be running. Every address is checked before any directory is opened. The only
//! network traffic is the probe for former members, and the new server is not started.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::config::ConfigError;
use super::former_member;
use super::run::system_deps;
use super::values::host_and_port;
use crate::consensus::{self, RecoveryPlan};
use crate::domain::LogicalTime;

pub use crate::consensus::{Recovery, RecoveryError, RecoverySource};

// The name of the first release.
#[doc(hidden)]
pub use self::RecoverySource as Survivor;

/// Make a new cluster from the disks that are left, when a majority is lost for good
///
/// Takes the longest log among the directories that are left, fills what damage has taken from it out of the others, and writes a new data directory with a new cluster id,
/// one voter and a higher restore epoch for fencing tokens. Nothing may run in the directories meanwhile.
#[derive(Debug, Clone, clap::Args)]
pub struct RecoverOptions {
    /// A data directory that is left; repeat it for each
    #[arg(long, value_name = "DIR", required = true)]
    pub from: Vec<PathBuf>,
    /// The data directory to make; it must not exist
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Where clients will reach the new server
    #[arg(long, value_name = "HOST:PORT")]
    pub api_addr: String,
    /// Where other servers will reach the new server
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_addr: String,
    /// Go on although a quorum is left, which could be started instead without any loss
    #[arg(long = "force-quorum", alias = "although-quorum")]
    pub although_quorum: bool,
    /// Go on although the log that can be had may lack what was acknowledged last: it is an older copy, or damage has taken it everywhere
    #[arg(long = "force-incomplete", alias = "although-incomplete")]
    pub although_incomplete: bool,
    /// Go on although a server answers at the address of a former member, or something there takes connections and says nothing
    #[arg(long = "force-running", alias = "although-running")]
    pub although_running: bool,
    /// Go on although a new cluster was begun from these directories before; all that it has acknowledged is lost
    #[arg(long = "force-recovered", alias = "although-recovered")]
    pub although_recovered: bool,
}

/// Recovers as `options` say. Blocks.
///
/// # Errors
/// What is wrong with an address.
pub fn run(options: &RecoverOptions) -> Result<Result<Recovery, RecoveryError>, ConfigError> {
    let checked = |option: &'static str, address: &str| match host_and_port(address) {
        Ok((_, port)) if port > 0 => Ok(address.to_owned()),
        Ok(_) => Err(ConfigError::Option { option, problem: "must name a port".to_owned() }),
        Err(problem) => Err(ConfigError::Option { option, problem }),
    };
    check_distinct(&options.from)?;
    let deps = system_deps();
    let plan = RecoveryPlan {
        from: options.from.clone(),
        into: options.data_dir.clone(),
        api_addr: checked("--api-addr", &options.api_addr)?,
        peer_addr: checked("--peer-addr", &options.peer_addr)?,
        although_quorum: options.although_quorum,
        although_incomplete: options.although_incomplete,
        although_recovered: options.although_recovered,
        begun_at: LogicalTime(deps.clock.wall_ms()),
    };
    let probe = |api_addr: &str| {
        if options.although_running { None } else { former_member::probe(api_addr) }
    };
    Ok(consensus::recover(&plan, &deps.random, &probe))
}

/// Refuses a directory that is named twice, which would count as two members.
fn check_distinct(directories: &[PathBuf]) -> Result<(), ConfigError> {
    let mut known = BTreeSet::new();
    for directory in directories {
        let whole = directory.canonicalize().unwrap_or_else(|_| directory.clone());
        if !known.insert(whole) {
            let problem = format!("names {} twice", directory.display());
            return Err(ConfigError::Option { option: "--from", problem });
        }
    }
    Ok(())
}
