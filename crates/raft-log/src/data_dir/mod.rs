//! The data directory of a node.
//!
//! ```text
//! lock          held for the life of the process, never replaced
//! incarnation   present until the node has an identity
//! identity      the node and cluster that own the directory
//! tip           the checkpoint of the log
//! journal       the write-ahead log
//! journal-end   the end marker of the write-ahead log
//! log/          sled's files
//! snapshots/    one plain file per snapshot
//! succeeded     present only if a recovery superseded this cluster
//! unfinished/   present only until a restore or a recovery has filled the directory
//! ```
//!
//! - One process at a time uses a directory (`lock`). Clones of a `DataDir` share the lock, which is released
//!   when the last clone and the last store opened from it are dropped.
//! - Directories created here are durable.
//! - Data without an identity (`identity`), or with that of another directory (`owner`), is refused.
//!
//! `space` measures free disk space, and `superseded_marker` reads and writes the file `succeeded`.

pub(crate) mod identity;
pub mod lock;
pub(crate) mod owner;
mod owner_vote;
pub(crate) mod space;
pub(crate) mod superseded_marker;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use slotkeeper_base::sync::locked;
use uuid::Uuid;

use self::identity::{Identity, StoredIdentity};
use self::lock::{Lock, lock, lock_path};
use self::owner::Owner;
use self::space::{Space, SpaceState};
use crate::disk::{Disk, RealDisk, create_durably, sync_directory};
use crate::log::wal::Wal;
use crate::log::wal::checkpoint::{self, CheckpointFile};
use crate::{Damage, StorageError};

/// This server's copy of the store. It does not count as the server's data.
pub const STORE_FOLDER: &str = "store";
/// See `NewDataDir`.
pub const UNFINISHED_FOLDER: &str = "unfinished";

/// How a data directory is opened.
#[derive(Clone)]
pub struct DataDirOptions {
    /// Bytes that must stay free; if not given, the larger of 512 MiB and four times the data.
    pub free_space_floor_bytes: Option<u64>,
    /// Where the incarnation of a new directory comes from: a fresh random id at each call.
    pub mint_incarnation: Arc<dyn Fn() -> Uuid + Send + Sync>,
    /// The disk; another one than [`RealDisk`] is for tests.
    pub disk: Arc<dyn Disk>,
}

impl DataDirOptions {
    /// The default floor and the real disk.
    pub fn new(mint_incarnation: impl Fn() -> Uuid + Send + Sync + 'static) -> DataDirOptions {
        DataDirOptions {
            free_space_floor_bytes: None,
            mint_incarnation: Arc::new(mint_incarnation),
            disk: Arc::new(RealDisk),
        }
    }
}

/// A locked data directory.
#[derive(Clone)]
pub struct DataDir {
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    free_space_floor_bytes: Option<u64>,
    incarnation: Uuid,
    identity: Mutex<Option<Identity>>,
    /// The revision of the durable identity, 0 if there is none.
    identity_revision: Arc<AtomicU64>,
    /// Declared last, so that the lock is released after the other fields are dropped.
    lock: Lock,
}

impl DataDir {
    /// Creates the directory if it is not there, locks it and checks whose it is.
    ///
    /// # Errors
    /// [`StorageError::Locked`], [`StorageError::NoSpace`], [`StorageError::Quarantine`] for data without an
    /// identity, a damaged identity or one that is not the checkpoint's, [`StorageError::Io`].
    pub fn open(path: impl AsRef<Path>, options: DataDirOptions) -> Result<DataDir, StorageError> {
        let path = std::path::absolute(path.as_ref())
            .map_err(|error| StorageError::io("resolve", path.as_ref(), &error))?;
        create_durably(options.disk.as_ref(), &path)?;
        let lock = lock(&path)?;
        if path.join(UNFINISHED_FOLDER).exists() {
            let problem = "a `restore` or `recover` was interrupted here; empty the directory, and repeat it";
            return Err(StorageError::refused(format!("{}: {problem}", path.display())));
        }
        sync_directory(options.disk.as_ref(), &path)?;
        refuse_without_space(&options, &path)?;
        let stored = identity::read_identity(&path)?;
        let incarnation = match &stored {
            Some(stored) => {
                refuse_foreign(&stored.identity, &path)?;
                stored.identity.incarnation
            }
            None => incarnation_without_identity(&options, &path)?,
        };
        let shared = Shared {
            path,
            disk: options.disk,
            free_space_floor_bytes: options.free_space_floor_bytes,
            incarnation,
            identity_revision: Arc::new(AtomicU64::new(stored.as_ref().map_or(0, |stored| stored.revision))),
            identity: Mutex::new(stored.map(|stored| stored.identity)),
            lock,
        };
        Ok(DataDir { shared: Arc::new(shared) })
    }

    /// Opens a damaged directory for salvage. The owner is the one that most of its files name.
    ///
    /// # Errors
    /// As [`DataDir::open`], if no file names an owner.
    pub fn open_damaged(path: impl AsRef<Path>, options: DataDirOptions) -> Result<DataDir, StorageError> {
        let path = std::path::absolute(path.as_ref())
            .map_err(|error| StorageError::io("resolve", path.as_ref(), &error))?;
        let Some(identity) = owner_vote::identity_said_by_most(&path) else {
            return DataDir::open(path, options);
        };
        let lock = lock(&path)?;
        let shared = Shared {
            path,
            disk: options.disk,
            free_space_floor_bytes: options.free_space_floor_bytes,
            incarnation: identity.incarnation,
            identity_revision: Arc::default(),
            identity: Mutex::new(Some(identity)),
            lock,
        };
        Ok(DataDir { shared: Arc::new(shared) })
    }

    /// The absolute path of the directory.
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// The directory's random id, generated when it was first opened. It never changes.
    pub fn incarnation(&self) -> Uuid {
        self.shared.incarnation
    }

    /// The directory's identity, once saved.
    pub fn identity(&self) -> Option<Identity> {
        locked(&self.shared.identity).clone()
    }

    /// Saves the directory's identity; durable when this returns.
    ///
    /// The first identity also creates the empty WAL and checkpoint, so that a directory with an identity and
    /// without one of them is known to be damaged. Later calls may only change `details`.
    ///
    /// # Errors
    /// [`StorageError::Refused`] for another incarnation, cluster or node than before, [`StorageError::Io`].
    pub fn save_identity(&self, identity: &Identity) -> Result<(), StorageError> {
        let mut known = locked(&self.shared.identity);
        if identity.incarnation != self.shared.incarnation {
            return Err(StorageError::refused("the identity is of another incarnation of the directory"));
        }
        match known.as_ref() {
            None => {
                let owner = Owner::of(identity);
                // Create the WAL first, so that a checkpoint never exists without it.
                Wal::create(self.path(), self.shared.disk.as_ref(), owner)?;
                CheckpointFile::create(self.path(), self.disk(), owner)?;
            }
            Some(known) if known.cluster_id != identity.cluster_id || known.node_id != identity.node_id => {
                return Err(StorageError::refused("a directory never changes its cluster or its node"));
            }
            Some(_) => {}
        }
        let revision = self.shared.identity_revision.load(Ordering::Acquire) + 1;
        let stored = StoredIdentity { identity: identity.clone(), revision };
        identity::write_identity(self.shared.disk.as_ref(), self.path(), &stored)?;
        self.shared.identity_revision.store(revision, Ordering::Release);
        *known = Some(identity.clone());
        Ok(())
    }

    /// Whether the path still leads to the directory that was opened: its lock must be the file that is held.
    ///
    /// # Errors
    /// [`StorageError::Io`] if it was removed, replaced or hidden, or the file system does not answer.
    pub fn check_place(&self) -> Result<(), StorageError> {
        let place = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let lost =
            |error: &io::Error| StorageError::io("finding the data directory again", self.path(), error);
        let there = fs::metadata(lock_path(self.path())).map(place).map_err(|error| lost(&error))?;
        let held = self.shared.lock.file.metadata().map(place).map_err(|error| lost(&error))?;
        if there != held {
            return Err(lost(&io::Error::new(io::ErrorKind::NotFound, "another directory is in its place")));
        }
        Ok(())
    }

    /// The figures of free space, measured now.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the file system does not answer.
    pub fn space(&self) -> Result<Space, StorageError> {
        Space::measure(self.shared.disk.as_ref(), self.path(), self.shared.free_space_floor_bytes)
    }

    /// Whether it is the inodes that the disk is short of.
    pub fn lacks_inodes(&self) -> bool {
        crate::disk::lacks_inodes(self.path())
    }

    /// What the free space allows, measured now.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the file system does not answer.
    pub fn space_state(&self) -> Result<SpaceState, StorageError> {
        Ok(self.space()?.state())
    }

    /// The revision of the durable identity, for the checkpoint to repeat.
    pub(crate) fn identity_revision(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.shared.identity_revision)
    }

    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.shared.disk)
    }

    pub(crate) fn log_directory(&self) -> PathBuf {
        self.path().join("log")
    }

    pub(crate) fn snapshot_directory(&self) -> PathBuf {
        self.path().join("snapshots")
    }
}

fn refuse_without_space(options: &DataDirOptions, path: &Path) -> Result<(), StorageError> {
    let space = Space::measure(options.disk.as_ref(), path, options.free_space_floor_bytes)?;
    match space.state() {
        SpaceState::Full if crate::disk::lacks_inodes(path) => Err(space::out_of_inodes(path)),
        SpaceState::Full => Err(StorageError::NoSpace {
            path: path.to_owned(),
            free_bytes: space.free_bytes,
            floor_bytes: space.floor_bytes,
        }),
        SpaceState::Ok | SpaceState::Low => Ok(()),
    }
}

/// Refuses an identity or checkpoint from another directory, naming the file that disagrees with the
/// majority. A damaged checkpoint is detected when the log opens.
fn refuse_foreign(identity: &Identity, path: &Path) -> Result<(), StorageError> {
    let said = Owner::of(identity);
    let found = checkpoint::remaining(path).map_or(said, |(owner, _, _)| owner);
    if found == said {
        return Ok(());
    }
    let owner = owner_vote::identity_said_by_most(path).map_or(said, |identity| Owner::of(&identity));
    owner.check(&identity::identity_path(path), said)?;
    owner.check(&CheckpointFile::path_in(path), found)
}

fn incarnation_without_identity(options: &DataDirOptions, path: &Path) -> Result<Uuid, StorageError> {
    if let Some(found) = first_data_file(path)? {
        return Err(StorageError::quarantine(Damage::IdentityMissing, format!("{} exists", found.display())));
    }
    if let Some(incarnation) = identity::read_incarnation(path)? {
        return Ok(incarnation);
    }
    let incarnation = (options.mint_incarnation)();
    identity::write_incarnation(options.disk.as_ref(), path, incarnation)?;
    Ok(incarnation)
}

/// A file that only a node with an identity writes. The checkpoint of a node that has acknowledged nothing
/// does not count: it is written just before the identity, and a crash may fall between the two.
fn first_data_file(directory: &Path) -> Result<Option<PathBuf>, StorageError> {
    let engine_file = directory.join("log").join("db");
    if engine_file.exists() {
        return Ok(Some(engine_file));
    }
    if let Ok(mut files) = fs::read_dir(directory.join("snapshots"))
        && let Some(Ok(file)) = files.next()
    {
        return Ok(Some(file.path()));
    }
    let tip = CheckpointFile::path_in(directory);
    if tip.exists() && !CheckpointFile::is_unused(directory)? {
        return Ok(Some(tip));
    }
    Ok(None)
}
