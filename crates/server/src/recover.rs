//! `slotkeeper recover`: builds a new data directory from the surviving directories of a cluster.
//!
//! No node of the cluster may be running. Every address is checked before any directory is opened. The only
//! network traffic is the probe for former members, and the new server is not started.

use std::collections::BTreeSet;
use std::path::PathBuf;

use slotkeeper_raft::{NewDataDir, RecoveryPlan};
pub use slotkeeper_raft::{Recovery, RecoveryError, RecoverySource};
use slotkeeper_state::LogicalTime;

use crate::config::ConfigError;
use crate::former_member;
use crate::own_ca::OwnCa;
use crate::run::system_deps;
use crate::values::host_and_port;

/// Build a new cluster from the surviving data directories after the permanent loss of a majority
///
/// Takes the longest log, fills its damaged entries from the other directories, and writes a new data
/// directory with a new cluster id, one voter and a higher restore epoch for fencing tokens. Stop all servers
/// of the old cluster first.
#[derive(Debug, Clone, clap::Args)]
pub struct RecoverOptions {
    /// Surviving data directory; repeatable
    #[arg(long, value_name = "DIR", required = true)]
    pub from: Vec<PathBuf>,
    /// Data directory to fill: an empty one, which keeps its owner, or a new one
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// API address of the new server
    #[arg(long, value_name = "HOST:PORT")]
    pub api_addr: String,
    /// Peer address of the new server
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_addr: String,
    /// Proceed even if the directories form a quorum, which could be started without loss
    #[arg(long = "force-quorum")]
    pub although_quorum: bool,
    /// Proceed even if the log is outdated or damaged and may lack acknowledged writes
    #[arg(long = "force-incomplete")]
    pub although_incomplete: bool,
    /// Proceed even if a former member's address accepts connections
    #[arg(long = "force-running")]
    pub although_running: bool,
    /// Proceed even if these directories were recovered before; that cluster's writes are lost
    #[arg(long = "force-recovered")]
    pub although_recovered: bool,
}

/// What a recovery has found in the logs and in the store.
pub struct Recovered {
    pub log: Recovery,
    /// The keys of the stored objects of which no survivor has an intact copy.
    pub damaged_objects: BTreeSet<String>,
}

/// Recovers as `options` say. Blocks.
///
/// # Errors
/// What is wrong with an address.
pub fn run_with_damage(options: &RecoverOptions) -> Result<Result<Recovered, RecoveryError>, ConfigError> {
    let checked = |option: &'static str, address: &str| match host_and_port(address) {
        Ok((_, port)) if port > 0 => Ok(address.to_owned()),
        Ok(_) => Err(ConfigError::Option { option, problem: "must name a port".to_owned() }),
        Err(problem) => Err(ConfigError::Option { option, problem }),
    };
    check_distinct(&options.from)?;
    let api_addr = checked("--api-addr", &options.api_addr)?;
    let peer_addr = checked("--peer-addr", &options.peer_addr)?;
    let target = match NewDataDir::claim(&options.data_dir) {
        Ok(target) => target,
        Err(error) => return Ok(Err(error)),
    };

    let deps = system_deps();
    let plan = RecoveryPlan {
        from: options.from.clone(),
        into: target.workspace(),
        api_addr,
        peer_addr,
        although_quorum: options.although_quorum,
        although_incomplete: options.although_incomplete,
        although_recovered: options.although_recovered,
        begun_at: LogicalTime(deps.clock.wall_ms()),
    };
    let probe = |api_addr: &str| {
        if options.although_running { None } else { former_member::probe(api_addr) }
    };
    let log = match slotkeeper_raft::recover(&plan, &deps.random, &probe) {
        Ok(log) => log,
        Err(error) => return Ok(Err(error)),
    };

    // The survivors are marked as superseded now, so the new directory is kept even if it lacks a file.
    let damaged_objects = add_other_files(options, &log, &target);
    if let Err(error) = target.commit() {
        return Ok(Err(error));
    }
    Ok(Ok(Recovered { log, damaged_objects: damaged_objects? }))
}

/// Adds all that is not in the log. Returns the keys of the stored objects without an intact copy.
fn add_other_files(
    options: &RecoverOptions,
    log: &Recovery,
    target: &NewDataDir,
) -> Result<BTreeSet<String>, ConfigError> {
    if log.has_tokens {
        crate::exposure::mark_secured(&target.workspace()).map_err(|error| ConfigError::Option {
            option: "--data-dir",
            problem: format!("it is recovered, but cannot be written: {error}"),
        })?;
    }

    let ca = options.from.iter().map(|from| OwnCa::in_data_dir(from)).find(OwnCa::exists);
    if let Some(ca) = ca {
        ca.copy_to(&OwnCa::in_data_dir(&target.workspace())).map_err(|error| ConfigError::Option {
            option: "--data-dir",
            problem: format!(
                "it is recovered, but lacks ca.pem and ca-key.pem of {}: {error}",
                ca.folder().display()
            ),
        })?;
    }

    crate::store_backup::merge_copies(&options.from, &target.store_folder()).map_err(|error| {
        ConfigError::Option {
            option: "--data-dir",
            problem: format!(
                "it is recovered, but lacks files of the survivors' folders `store`; copy them: {error}"
            ),
        }
    })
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
