//! Offline work on backups and data directories: `slotkeeper inspect` and `slotkeeper restore`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Serialize;
use slotkeeper_api::units::Timestamp;
use slotkeeper_raft::replica::Replica;
use slotkeeper_raft::{NewDataDir, RecoveryError, RecoveryPlan};
use slotkeeper_state::{LogicalTime, StorePlace};
use slotkeeper_store::ObjectFolder;

use crate::run::system_deps;
use crate::store_backup::{self, ReadError};
use crate::values::{host_and_port, is_wildcard};

/// Why a backup or a directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{0}")]
    Usage(String),
    #[error("{}: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("{} is damaged, or is no backup of this release or an earlier one: {problem}", path.display())]
    Damaged { path: PathBuf, problem: String },
    #[error("the new data directory cannot be written: {0}")]
    Unwritable(std::io::Error),
    #[error(transparent)]
    Directory(#[from] RecoveryError),
}

/// Make the first server of a new cluster from a backup
///
/// The new cluster has a new id, and its fencing tokens and election terms are above all that the old one
/// gave. Stop the old cluster first. The other servers join with --join. Unfinished batches and schedules
/// wait for `slotkeeper resume-restored`.
#[derive(Debug, Clone, clap::Args)]
pub struct RestoreOptions {
    /// Backup file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Data directory to fill: an empty one, which keeps its owner, or a new one
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Advertised API address of the new server
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub api_addr: String,
    /// Advertised peer address of the new server
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub peer_addr: String,
    /// The old cluster's last restore epoch, if it was restored or recovered after this backup
    #[arg(long, value_name = "EPOCH", default_value_t = 0)]
    above_epoch: u16,
}

fn address(text: &str) -> Result<String, String> {
    match host_and_port(text)? {
        (host, port) if port > 0 && !is_wildcard(host) => Ok(text.to_owned()),
        _ => Err("other machines must be able to connect to this host and port".to_owned()),
    }
}

/// What a backup or a data directory holds.
#[derive(Debug, Serialize)]
pub struct Contents {
    pub cluster_id: Option<String>,
    pub revision: u64,
    pub written_at: Timestamp,
    pub feature_level: u16,
    pub restore_epoch: u64,
    pub last_fencing_token: u64,
    pub counts: BTreeMap<&'static str, usize>,
    /// Only a backup with the store has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_objects: Option<usize>,
    /// The store that the cluster has recorded.
    #[serde(skip)]
    pub store: Option<StorePlace>,
    #[serde(flatten)]
    pub server: Option<ServerContents>,
    /// The numbers of the batches and of the schedules that wait after a restore.
    #[serde(skip)]
    pub waiting: (usize, usize),
    /// Damage, and broken invariants.
    pub problems: Vec<String>,
}

impl Contents {
    /// Whether the cluster has a replicated store, and this backup is without it.
    pub fn lacks_replicated_store(&self) -> bool {
        self.store == Some(StorePlace::Replicated) && self.store_objects.is_none()
    }
}

/// What only a data directory has.
#[derive(Debug, Serialize)]
pub struct ServerContents {
    pub node_id: u64,
    pub last_log_index: u64,
    pub voters: BTreeMap<u64, String>,
}

fn contents(replica: &Replica) -> Contents {
    let state = replica.read();
    Contents {
        cluster_id: state.cluster().map(|id| id.to_string()),
        revision: state.revision().0,
        written_at: Timestamp { unix_ms: state.dates().of(state.now()) },
        feature_level: state.feature_level().0,
        restore_epoch: state.restore_epoch(),
        last_fencing_token: state.counters().fencing_token.0,
        counts: BTreeMap::from([
            ("task_managers", state.task_managers().len()),
            ("jobs", state.jobs().len() + state.history().jobs.len()),
            ("allocations", state.allocations().len()),
            ("queues", state.queues().len()),
            ("pools", state.pools().all().len()),
            ("elections", state.elections().all().len()),
            ("tokens", state.tokens().all().len()),
        ]),
        store_objects: None,
        store: state.store().record().map(|record| record.place.clone()),
        server: None,
        waiting: state.waiting_since_restore(),
        problems: Vec::new(),
    }
}

/// Checks the checksum and the state's hash. Also returns the number of stored objects, which go to `target`.
fn read_backup(path: &Path, target: Option<&ObjectFolder>) -> Result<(Replica, Option<usize>), BackupError> {
    let damaged = |problem| BackupError::Damaged { path: path.to_owned(), problem };
    let (state, store_objects) = store_backup::read(path, target).map_err(|error| match error {
        ReadError::Unreadable(error) => BackupError::Unreadable { path: path.to_owned(), error },
        ReadError::Damaged(problem) => damaged(problem),
        ReadError::Unwritable(error) => BackupError::Unwritable(error),
    })?;

    let replica = Replica::new();
    replica.install(&state).map_err(|error| damaged(error.to_string()))?;
    Ok((replica, store_objects))
}

/// What a whole backup holds. Blocks.
pub fn verify(path: &Path) -> Result<Contents, BackupError> {
    let (replica, store_objects) = read_backup(path, None)?;
    Ok(Contents { store_objects, ..contents(&replica) })
}

/// Reads a backup, or the data directory of a stopped server, and checks the invariants. Blocks.
pub fn inspect(path: &Path) -> Result<Contents, BackupError> {
    let ((replica, store_objects), server, damage) = if path.is_dir() {
        // Opening any other directory would put files into it.
        if !path.join("lock").exists() && !path.join("log").exists() {
            return Err(RecoveryError::NoMember(path.to_owned()).into());
        }
        let (source, voters, replica) = slotkeeper_raft::read_directory(path, &system_deps().random)?;
        (
            (replica, None),
            Some(ServerContents { node_id: source.node_id, last_log_index: source.last_log.1, voters }),
            source.damage,
        )
    } else {
        (read_backup(path, None)?, None, None)
    };
    let violations = replica.read().violations();
    let problems = damage.into_iter().chain(violations.iter().map(ToString::to_string)).collect();
    Ok(Contents { store_objects, server, problems, ..contents(&replica) })
}

/// Fills the new data directory, and gives what it holds. Blocks.
pub fn restore(options: &RestoreOptions) -> Result<Contents, BackupError> {
    if options.api_addr == options.peer_addr {
        return Err(BackupError::Usage("--peer-addr must differ from --api-addr".to_owned()));
    }

    let target = NewDataDir::claim(&options.data_dir)?;
    let workspace = target.workspace();
    let store = ObjectFolder::new(&target.store_folder()).map_err(BackupError::Unwritable)?;
    let (backup, store_objects) = read_backup(&options.file, Some(&store))?;

    let deps = system_deps();
    let plan = RecoveryPlan {
        from: Vec::new(),
        into: workspace.clone(),
        api_addr: options.api_addr.clone(),
        peer_addr: options.peer_addr.clone(),
        although_quorum: false,
        although_incomplete: false,
        although_recovered: false,
        begun_at: LogicalTime(deps.clock.wall_ms()),
    };
    let restored = slotkeeper_raft::restore(&plan, &backup, options.above_epoch.into(), &deps.random)?;

    // Otherwise the server of a secured cluster would start as an open one.
    if !restored.read().tokens().all().is_empty() {
        crate::exposure::mark_secured(&workspace).map_err(BackupError::Unwritable)?;
    }
    if !restored.read().invitations().is_empty() {
        crate::own_ca::OwnCa::in_data_dir(&workspace).mark_needed().map_err(BackupError::Unwritable)?;
    }

    target.commit()?;
    Ok(Contents { store_objects, ..contents(&restored) })
}
