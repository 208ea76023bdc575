//! Offline work on backups and data directories: `slotkeeper inspect` and `slotkeeper restore`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Serialize;
use slotkeeper_api::units::Timestamp;
use slotkeeper_base::files::remove_tree;
use slotkeeper_model::domain::{LogicalTime, StorePlace};
use slotkeeper_raft::consensus::{self, RecoveryError, RecoveryPlan};
use slotkeeper_raft::replica::Replica;
use slotkeeper_raft::storage::STORE_FOLDER;
use slotkeeper_store::store::ObjectFolder;

use super::run::system_deps;
use super::store_backup::{self, ReadError};
use super::values::{host_and_port, is_wildcard};

/// Why a backup or a directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{0}")]
    Usage(String),
    #[error("{}: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("{} is damaged, or is no backup of this release or an earlier one: {problem}", path.display())]
    Damaged { path: PathBuf, problem: String },
    #[error("{} exists and is not an empty directory that can be replaced; name a new one", .0.display())]
    Taken(PathBuf),
    #[error("the store cannot be restored: {0}")]
    Store(std::io::Error),
    #[error(transparent)]
    Directory(#[from] RecoveryError),
}

/// Make the first server of a new cluster from a backup
///
/// The new cluster has a new id, and its fencing tokens and election terms are above all that the old one
/// gave. Stop the old cluster first. The other servers join with --join.
#[derive(Debug, Clone, clap::Args)]
pub struct RestoreOptions {
    /// Backup file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Data directory to create; it must not exist, or be empty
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
    /// The jobs whose batches have not ended.
    #[serde(skip)]
    pub open_batches: Vec<String>,
    /// Damage, and broken invariants.
    pub problems: Vec<String>,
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
    let open = state.jobs().iter().filter(|(_, job)| job.batch.iter().any(|batch| batch.ended_at.is_none()));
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
        open_batches: open.map(|(id, _)| id.to_string()).collect(),
        problems: Vec::new(),
    }
}

/// Checks the checksum and the state's hash. Also returns the number of stored objects, which go to `target`.
fn read_backup(path: &Path, target: Option<&ObjectFolder>) -> Result<(Replica, Option<usize>), BackupError> {
    let damaged = |problem| BackupError::Damaged { path: path.to_owned(), problem };
    let (state, store_objects) = store_backup::read(path, target).map_err(|error| match error {
        ReadError::Unreadable(error) => BackupError::Unreadable { path: path.to_owned(), error },
        ReadError::Damaged(problem) => damaged(problem),
        ReadError::Unwritable(error) => BackupError::Store(error),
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
        let (source, voters, replica) = consensus::read_directory(path, &system_deps().random)?;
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

/// Makes the new data directory, and gives what it holds. Blocks.
pub fn restore(options: &RestoreOptions) -> Result<Contents, BackupError> {
    if options.api_addr == options.peer_addr {
        return Err(BackupError::Usage("--peer-addr must differ from --api-addr".to_owned()));
    }
    // Before a large store is unpacked.
    if options.data_dir.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(BackupError::Taken(options.data_dir.clone()));
    }

    // The data directory appears only after the whole backup has been checked.
    let data_dir = std::path::absolute(&options.data_dir).map_err(BackupError::Store)?;
    let unpacked = data_dir.with_added_extension(format!("{:08x}.store", rand::random::<u32>()));
    let restored = restore_with_store(options, &unpacked);
    let _ = remove_tree(&unpacked);
    restored
}

fn restore_with_store(options: &RestoreOptions, unpacked: &Path) -> Result<Contents, BackupError> {
    let folder =
        unpacked.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| ObjectFolder::new(unpacked));
    let (backup, store_objects) = read_backup(&options.file, Some(&folder.map_err(BackupError::Store)?))?;
    let contents = restore_state(options, &backup)?;

    if store_objects > Some(0) {
        std::fs::rename(unpacked, options.data_dir.join(STORE_FOLDER))
            .and_then(|()| std::fs::File::open(&options.data_dir)?.sync_all())
            .map_err(BackupError::Store)?;
    }
    Ok(Contents { store_objects, ..contents })
}

fn restore_state(options: &RestoreOptions, backup: &Replica) -> Result<Contents, BackupError> {
    let deps = system_deps();
    let plan = RecoveryPlan {
        from: Vec::new(),
        into: options.data_dir.clone(),
        api_addr: options.api_addr.clone(),
        peer_addr: options.peer_addr.clone(),
        although_quorum: false,
        although_incomplete: false,
        although_recovered: false,
        begun_at: LogicalTime(deps.clock.wall_ms()),
    };
    match consensus::restore(&plan, backup, options.above_epoch.into(), &deps.random) {
        Err(RecoveryError::Taken(path)) => Err(BackupError::Taken(path)),
        restored => {
            let restored = restored?;
            // Otherwise the server of a secured cluster would start as an open one.
            let unwritable = |error| BackupError::Unreadable { path: options.data_dir.clone(), error };
            if !restored.read().tokens().all().is_empty() {
                super::exposure::mark_secured(&options.data_dir).map_err(unwritable)?;
            }
            if !restored.read().invitations().is_empty() {
                super::own_ca::OwnCa::in_data_dir(&options.data_dir).mark_needed().map_err(unwritable)?;
            }
            Ok(contents(&restored))
        }
    }
}
