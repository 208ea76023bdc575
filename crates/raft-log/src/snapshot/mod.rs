//! Snapshot store: one plain file per snapshot, published atomically.
//!
//! - A snapshot is written under a temporary name, synced, read back and verified. Only then is it renamed
//!   and the directory synced. A failed read-back counts as a failed write.
//! - The newest two snapshots are kept.
//! - Reading verifies every byte. If the newest snapshot is corrupt, it is set aside (`quarantine`) and the
//!   previous one is used, provided that the log reaches back to it. Otherwise the node is quarantined.
//! - Metadata and body are opaque bytes; `file` defines the layout.

pub mod file;
pub(crate) mod quarantine;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use uuid::Uuid;

use self::file::{Found, SnapshotHead, SnapshotWriter};
use crate::disk::Disk;
use crate::disk::create_durably;
use crate::{Damage, DataDir, StorageError};

/// How many snapshots stay: the newest, and one to fall back to.
const KEPT_SNAPSHOTS: usize = 2;

/// Writes the body of a snapshot. An error of the writer ends it and is passed on.
pub type WriteBody<'a> = dyn Fn(&mut dyn Write) -> io::Result<()> + 'a;

/// A body that is to be stored.
pub struct NewBody<'a> {
    /// Writes it.
    pub write: &'a WriteBody<'a>,
    /// Called after each piece that is read back, so that background work can pause.
    pub rest: &'a dyn Fn(),
}

/// The last entry that a snapshot covers. Ordered by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// Index of the entry.
    pub index: u64,
    /// Term of the entry.
    pub term: u64,
}

/// A snapshot that was read and checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry that it covers.
    pub id: SnapshotId,
    /// The caller's description.
    pub meta: Bytes,
    /// The caller's state.
    pub body: Bytes,
    /// CRC32C of the body.
    pub body_checksum: u32,
}

/// A snapshot that is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedSnapshot {
    /// The last entry that it covers.
    pub id: SnapshotId,
    /// Its file.
    pub path: PathBuf,
    /// Length of the body.
    pub body_bytes: u64,
    /// CRC32C of the body.
    pub body_checksum: u32,
}

/// The snapshots of a data directory; clones share it.
#[derive(Clone)]
pub struct SnapshotStore {
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    cluster_id: Uuid,
    /// Held while files appear or go.
    changing: Mutex<()>,
    /// Keeps the lock for as long as the store is used.
    _directory: DataDir,
}

/// A file of the store, by its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listed {
    id: SnapshotId,
    number: u64,
    path: PathBuf,
}

impl SnapshotStore {
    /// Opens the snapshots of a directory that has an identity, and removes unfinished files.
    ///
    /// # Errors
    /// [`StorageError::Refused`] without an identity, [`StorageError::Io`].
    pub fn open(directory: &DataDir) -> Result<SnapshotStore, StorageError> {
        let identity = directory
            .identity()
            .ok_or_else(|| StorageError::refused("snapshots need a directory with an identity"))?;
        let path = directory.snapshot_directory();
        let disk = directory.disk();
        create_durably(disk.as_ref(), &path)?;
        for file in files_of(&path)? {
            if file.extension().is_some_and(|extension| extension == "tmp") {
                disk.remove_file(&file).map_err(|error| StorageError::io("remove", &file, &error))?;
            }
        }
        let cluster_id = identity.cluster_id;
        let shared =
            Shared { path, disk, cluster_id, changing: Mutex::new(()), _directory: directory.clone() };
        Ok(SnapshotStore { shared: Arc::new(shared) })
    }

    /// Stores a snapshot whose body `write_body` writes, in pieces of its choice; it is durable and has been
    /// read back when this returns.
    ///
    /// # Errors
    /// [`StorageError::Io`], also for an error of `write_body` and if what was read back differs; those
    /// before are as they were.
    pub fn save(
        &self,
        id: SnapshotId,
        meta: &[u8],
        write_body: &WriteBody<'_>,
    ) -> Result<SavedSnapshot, StorageError> {
        self.save_body(id, meta, &NewBody { write: write_body, rest: &|| () })
    }

    /// Like [`SnapshotStore::save`], but calls `new.rest` while reading back, so that background work can
    /// pause.
    ///
    /// # Errors
    /// As [`SnapshotStore::save`].
    pub fn save_body(
        &self,
        id: SnapshotId,
        meta: &[u8],
        new: &NewBody<'_>,
    ) -> Result<SavedSnapshot, StorageError> {
        let mut body = Body { incoming: self.receive(id, meta)?, failure: None };
        let written = (new.write)(&mut body);
        match (body.failure, written) {
            (Some(failure), _) => Err(failure),
            (None, Err(error)) => Err(StorageError::io("write a snapshot to", &self.shared.path, &error)),
            (None, Ok(())) => body.incoming.publish(new.rest),
        }
    }

    /// Begins a snapshot whose body comes in pieces.
    pub fn receive(&self, id: SnapshotId, meta: &[u8]) -> Result<IncomingSnapshot, StorageError> {
        let _changing = self.changing();
        let mut number = self.listed()?.iter().map(|file| file.number + 1).max().unwrap_or(1);
        let path_of = |number| self.shared.path.join(format!("snap-{}-{}-{number}", id.term, id.index));
        while file::unfinished_path(&path_of(number)).exists() {
            number += 1;
        }
        let head = SnapshotHead {
            cluster_id: self.shared.cluster_id,
            index: id.index,
            term: id.term,
            meta: meta.to_vec(),
        };
        let writer = SnapshotWriter::create(Arc::clone(&self.shared.disk), path_of(number), head)?;
        Ok(IncomingSnapshot { store: self.clone(), id, writer })
    }

    /// The snapshots by their names, newest first; their content is not looked at.
    pub fn list(&self) -> Result<Vec<(SnapshotId, PathBuf)>, StorageError> {
        Ok(self.listed()?.into_iter().rev().map(|file| (file.id, file.path)).collect())
    }

    /// The ids of all snapshots, including damaged ones, except intact snapshots of another cluster.
    pub fn own(&self) -> Result<Vec<SnapshotId>, StorageError> {
        let is_foreign = |file: &Listed| {
            file::verify(&file.path, &|| ())
                .is_ok_and(|found| found.head.cluster_id != self.shared.cluster_id)
        };
        Ok(self.listed()?.into_iter().filter(|file| !is_foreign(file)).map(|file| file.id).collect())
    }

    /// Reads the snapshot of this entry; nothing if there is no whole one.
    pub fn read(&self, id: SnapshotId) -> Result<Option<Snapshot>, StorageError> {
        for file in self.listed()?.into_iter().rev().filter(|file| file.id == id) {
            match self.load(&file) {
                Err(error) if error.damage() == Some(&Damage::SnapshotLost) => {}
                loaded => return loaded.map(Some),
            }
        }
        Ok(None)
    }

    /// Reads and checks the newest snapshot. `log_purged_through` is the purge mark of the log: without it
    /// the log goes back to its start and no snapshot is needed, with it the snapshot must reach at least
    /// that far.
    ///
    /// # Errors
    /// [`StorageError::Quarantine`] if no whole snapshot of this cluster reaches the log.
    pub fn newest(&self, log_purged_through: Option<u64>) -> Result<Option<Snapshot>, StorageError> {
        let _changing = self.changing();
        let mut problems = Vec::new();
        for file in self.listed()?.into_iter().rev() {
            match self.load(&file) {
                Ok(snapshot) if log_purged_through.is_some_and(|purged| file.id.index < purged) => {
                    problems.push(format!("{} ends at {}", file.path.display(), snapshot.id.index));
                    break;
                }
                Ok(snapshot) => {
                    if !problems.is_empty() {
                        logging::warn!(
                            index = file.id.index,
                            "the snapshot before it takes its place; nothing has to be done"
                        );
                    }
                    return Ok(Some(snapshot));
                }
                Err(StorageError::Quarantine(quarantine)) if quarantine.damage == Damage::SnapshotLost => {
                    logging::warn!(damage = quarantine.detail, "a snapshot is damaged and is set aside");
                    problems.push(quarantine.detail);
                    quarantine::set_aside(self.shared.disk.as_ref(), &file.path)?;
                }
                Err(error) => return Err(error),
            }
        }
        match log_purged_through {
            None => Ok(None),
            Some(purged) => Err(self.lost(purged, problems)?),
        }
    }

    fn lost(&self, purged: u64, mut problems: Vec<String>) -> Result<StorageError, StorageError> {
        let kept = quarantine::list(&self.shared.path)?;
        problems
            .extend(kept.iter().map(|path| format!("{} is damaged and kept for a report", path.display())));
        if problems.is_empty() {
            problems.push(format!("{} has no snapshot", self.shared.path.display()));
        }
        let detail = format!("the log is purged through {purged}; {}", problems.join("; "));
        Ok(StorageError::quarantine(Damage::SnapshotLost, detail))
    }

    fn changing(&self) -> std::sync::MutexGuard<'_, ()> {
        locked(&self.shared.changing)
    }

    /// Oldest first.
    fn listed(&self) -> Result<Vec<Listed>, StorageError> {
        let mut listed: Vec<Listed> =
            files_of(&self.shared.path)?.into_iter().filter_map(parse_name).collect();
        listed.sort();
        Ok(listed)
    }

    fn load(&self, file: &Listed) -> Result<Snapshot, StorageError> {
        let (Found { head, body_checksum, .. }, body) = file::read(&file.path)?;
        if head.cluster_id != self.shared.cluster_id {
            let detail = format!("{} is of cluster {}", file.path.display(), head.cluster_id);
            return Err(StorageError::quarantine(Damage::SnapshotLost, detail));
        }
        let id = SnapshotId { index: head.index, term: head.term };
        if id != file.id {
            let detail = format!("{} holds the snapshot of {id:?}", file.path.display());
            return Err(StorageError::quarantine(Damage::SnapshotLost, detail));
        }
        Ok(Snapshot { id, meta: head.meta.into(), body, body_checksum })
    }

    fn remove_older(&self) -> Result<(), StorageError> {
        for file in self.listed()?.into_iter().rev().skip(KEPT_SNAPSHOTS) {
            self.shared
                .disk
                .remove_file(&file.path)
                .map_err(|error| StorageError::io("remove", &file.path, &error))?;
        }
        Ok(())
    }
}

/// A snapshot being written. Dropping it unfinished removes its file.
pub struct IncomingSnapshot {
    store: SnapshotStore,
    id: SnapshotId,
    writer: SnapshotWriter,
}

impl IncomingSnapshot {
    /// Adds the next piece of the body.
    pub fn append(&mut self, piece: &[u8]) -> Result<(), StorageError> {
        self.writer.append(piece)
    }

    /// Bytes of the body so far.
    pub fn body_bytes(&self) -> u64 {
        self.writer.body_bytes()
    }

    /// Makes the snapshot durable if its body has the length and the CRC32C that the sender announced.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if not, and nothing is kept; otherwise as [`SnapshotStore::save`].
    pub fn finish(self, body_bytes: u64, body_checksum: u32) -> Result<SavedSnapshot, StorageError> {
        let received = (self.writer.body_bytes(), self.writer.body_checksum());
        if received != (body_bytes, body_checksum) {
            let reason = format!(
                "the snapshot arrived with (length, checksum) {received:?} instead of {:?}",
                (body_bytes, body_checksum)
            );
            return Err(StorageError::Refused { reason });
        }
        self.publish(&|| ())
    }

    fn publish(self, rest: &dyn Fn()) -> Result<SavedSnapshot, StorageError> {
        let IncomingSnapshot { store, id, writer } = self;
        let (body_bytes, body_checksum) = (writer.body_bytes(), writer.body_checksum());
        // Read back before taking the lock: it is slow, and this thread may have low priority.
        let file = writer.finish(rest)?;
        let _changing = store.changing();
        let path = file.publish()?;
        store.remove_older()?;
        Ok(SavedSnapshot { id, path, body_bytes, body_checksum })
    }
}

/// A `Write` adapter for a snapshot's body that keeps the original storage error.
struct Body {
    incoming: IncomingSnapshot,
    failure: Option<StorageError>,
}

impl Write for Body {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        self.incoming.append(piece).map_err(|failure| {
            let told = io::Error::other(failure.to_string());
            self.failure = Some(failure);
            told
        })?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn files_of(directory: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let listing = |error: std::io::Error| StorageError::io("list", directory, &error);
    let files = fs::read_dir(directory).map_err(listing)?;
    files.map(|file| file.map(|file| file.path()).map_err(listing)).collect()
}

/// `snap-<term>-<index>-<number>` and nothing else.
pub(crate) fn parse_name(path: PathBuf) -> Option<Listed> {
    let mut parts = path.file_name()?.to_str()?.strip_prefix("snap-")?.split('-').map(str::parse::<u64>);
    let (term, index, number) = (parts.next()?.ok()?, parts.next()?.ok()?, parts.next()?.ok()?);
    match parts.next() {
        None => Some(Listed { id: SnapshotId { index, term }, number, path }),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_are_listed() {
        let listed = parse_name("/x/snap-3-10-2".into()).unwrap();
        assert_eq!((listed.id, listed.number), (SnapshotId { index: 10, term: 3 }, 2));
        for name in
            ["snap-3-10-2.tmp", "snap-3-10-2.damaged", "snap-3-10", "snap-3-10-2-1", "snap-a-1-2", "other"]
        {
            assert_eq!(parse_name(name.into()), None, "{name}");
        }
    }

    #[test]
    fn snapshots_are_ordered_by_index_first() {
        let earlier = SnapshotId { index: 9, term: 7 };
        assert!(earlier < SnapshotId { index: 10, term: 3 });
    }
}
