//! A server's copy of the replicated store: the folder `store` in its data directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, UNIX_EPOCH};

use slotkeeper_base::files::{remove_tree, write_private};
use slotkeeper_base::sync::locked;
use slotkeeper_raft::store::{Content, OBJECT_BYTES_MAX, Object, Room, StoreDisk};
use slotkeeper_raft_log::STORE_FOLDER;
use uuid::Uuid;

use crate::generation::Generation;
use crate::marker::{self, MARKER};
use crate::{Reserve, objects};

/// Has the files that are being written.
const INCOMING: &str = "incoming";

/// A folder with objects. All methods block.
pub struct ObjectFolder {
    path: PathBuf,
    /// Keeps a write from using a subfolder that is not durable yet, or that is being removed.
    subfolders: Mutex<()>,
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn naming(path: &Path) -> impl Fn(io::Error) -> io::Error + '_ {
    move |error| io::Error::new(error.kind(), format!("`{}`: {error}", path.display()))
}

fn written_ms(metadata: &fs::Metadata) -> u64 {
    u64::try_from(metadata.mtime().saturating_mul(1_000) + metadata.mtime_nsec() / 1_000_000).unwrap_or(0)
}

impl ObjectFolder {
    /// `path` need not exist, but its parent must.
    pub fn new(path: &Path) -> io::Result<Self> {
        Ok(Self { path: std::path::absolute(path)?, subfolders: Mutex::default() })
    }

    fn path_of(&self, key: &str) -> io::Result<PathBuf> {
        if !objects::is_key(key) {
            return Err(io::Error::other(format!("`{}` is no key of the store", key.escape_debug())));
        }
        Ok(self.path.join(key))
    }

    /// Returns when the object is durable.
    pub fn write(&self, key: &str, content: &Content) -> io::Result<()> {
        let path = self.path_of(key)?;
        let partial = self.path.join(INCOMING).join(format!("{:016x}", rand::random::<u64>()));
        let write = || {
            let mut file = self.in_folder_of(&partial, || File::create_new(&partial))?;
            file.write_all(&content.bytes)?;
            file.set_modified(UNIX_EPOCH + Duration::from_millis(content.written_ms))?;
            file.sync_all()?;

            self.in_folder_of(&path, || fs::rename(&partial, &path))?;
            sync_parent(&path)
        };
        write().inspect_err(|_| drop(fs::remove_file(&partial))).map_err(naming(&path))
    }

    /// Runs `step`, and creates the folders above `path` if it needs them.
    fn in_folder_of<T>(&self, path: &Path, step: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let _guard = locked(&self.subfolders);
        if let Some(done) = unless_missing(step())? {
            return Ok(done);
        }

        let is_missing = |folder: &&Path| folder.starts_with(&self.path) && !folder.exists();
        let missing: Vec<&Path> = path.ancestors().skip(1).take_while(is_missing).collect();
        missing.iter().rev().try_for_each(|folder| fs::DirBuilder::new().mode(0o700).create(folder))?;
        missing.into_iter().try_for_each(sync_parent)?;
        step()
    }

    /// Fails with `InvalidData` if the object is damaged.
    pub fn read(&self, key: &str) -> io::Result<Option<Content>> {
        let path = self.path_of(key)?;
        let Some(file) = unless_missing(File::open(&path)).map_err(naming(&path))? else { return Ok(None) };
        let metadata = file.metadata()?;

        // A bad sector is damage too, and a new file mends it.
        let limit = metadata.len().min(OBJECT_BYTES_MAX as u64);
        let mut bytes = Vec::with_capacity(limit as usize);
        let cause = match file.take(limit).read_to_end(&mut bytes) {
            Ok(_) if objects::is_intact(key, &bytes) => {
                return Ok(Some(Content { bytes: bytes.into(), written_ms: written_ms(&metadata) }));
            }
            Ok(_) => "it does not match its hash".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(naming(&path)(io::Error::new(io::ErrorKind::InvalidData, cause)))
    }

    /// See [`StoreDisk::list`]. Its memory does not grow with the folder.
    pub fn list(&self, prefix: &str, after: &str, count: usize) -> io::Result<Vec<Object>> {
        let mut found = Vec::new();
        if prefix.split_terminator('/').all(objects::is_part) {
            self.list_into(&mut found, prefix, after, count)?;
        }
        Ok(found)
    }

    fn list_into(&self, found: &mut Vec<Object>, prefix: &str, after: &str, count: usize) -> io::Result<()> {
        let mut visited = String::new();
        while found.len() < count {
            let is_ahead = |key: &str| {
                key > visited.as_str() && (key > after || (key.ends_with('/') && after.starts_with(key)))
            };
            let entries =
                self.first_entries(prefix, &is_ahead, count).map_err(naming(&self.path.join(prefix)))?;
            let is_last_batch = entries.len() < count;

            for key in entries {
                if found.len() == count {
                    break;
                } else if key.ends_with('/') {
                    self.list_into(found, &key, after, count)?;
                } else if let Some(metadata) = unless_missing(self.path.join(&key).metadata())? {
                    found.push(Object {
                        key: key.clone(),
                        bytes: metadata.len(),
                        written_ms: written_ms(&metadata),
                    });
                }
                visited = key;
            }
            if is_last_batch {
                break;
            }
        }
        Ok(())
    }

    /// The first keys directly below `prefix`. A subfolder ends with a slash, so that it sorts like its keys.
    fn first_entries(
        &self,
        prefix: &str,
        is_wanted: &dyn Fn(&str) -> bool,
        count: usize,
    ) -> io::Result<BTreeSet<String>> {
        let mut first = BTreeSet::new();
        for entry in unless_missing(fs::read_dir(self.path.join(prefix)))?.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name();
            let Some(name) = name.to_str().filter(|name| objects::is_part(name)) else { continue };
            if prefix.is_empty() && !objects::FOLDERS.contains(&name) {
                continue;
            }

            let is_folder = unless_missing(entry.file_type())?.is_some_and(|kind| kind.is_dir());
            let key = format!("{prefix}{name}{}", if is_folder { "/" } else { "" });
            if is_wanted(&key) && (is_folder || objects::is_key(&key)) {
                first.insert(key);
            }
            if first.len() > count {
                first.pop_last();
            }
        }
        Ok(first)
    }

    fn remove(&self, key: &str) -> io::Result<()> {
        let path = self.path_of(key)?;
        unless_missing(fs::remove_file(&path)).map_err(naming(&path))?;

        let _guard = locked(&self.subfolders);
        // This stops at the first folder that is not empty.
        let _ =
            path.ancestors().skip(1).take_while(|folder| *folder != self.path).try_for_each(fs::remove_dir);
        Ok(())
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

/// The copy of a running server. Its folder is created at its first use.
pub struct FolderCopy {
    objects: ObjectFolder,
    generation: Generation,
    reserve: Reserve,
    is_prepared: Mutex<bool>,
}

impl FolderCopy {
    pub fn new(reserve: Reserve) -> io::Result<Self> {
        let path = crate::shared::without_parents(&reserve.data_dir.join(STORE_FOLDER))?;
        let generation = Generation::new(&path, &reserve.data_dir)?;
        Ok(Self { objects: ObjectFolder::new(&path)?, generation, reserve, is_prepared: Mutex::default() })
    }

    fn prepare(&self) -> io::Result<()> {
        let mut is_prepared = locked(&self.is_prepared);
        if !*is_prepared {
            marker::create_once(&self.objects.path, &self.reserve.data_dir)?;
            remove_tree(&self.objects.path.join(INCOMING))?;
            *is_prepared = true;
        }
        Ok(())
    }
}

impl StoreDisk for FolderCopy {
    fn is_marked(&self, store_id: Uuid) -> io::Result<bool> {
        let folder = &self.objects.path;
        self.prepare().map_err(naming(folder))?;

        let Some(marker) = marker::read(folder)? else {
            return self.generation.check_mount().map(|()| false);
        };
        match marker::id_in(&marker) {
            None => self.mark(store_id).map(|()| true),
            Some(id) if id == store_id && self.generation.is_current()? => Ok(true),
            Some(id) if id == store_id => self.generation.check_mount().map(|()| false),
            Some(id) => Err(io::Error::other(format!(
                "`{}` is the store {id}, and this cluster's is {store_id}; move that folder away",
                folder.display()
            ))),
        }
    }

    fn mark(&self, store_id: Uuid) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.objects.path)?;
        self.generation.advance()?;
        write_private(&self.objects.path.join(MARKER), format!("{store_id}\n"))
    }

    fn checkpoint(&self) -> io::Result<()> {
        self.generation.advance_if_changed().map_err(naming(&self.objects.path))
    }

    fn room(&self) -> io::Result<Room> {
        let room = unless_missing(self.reserve.room_in(&self.objects.path))?;
        room.map_or_else(|| self.reserve.room_in(&self.reserve.data_dir), Ok)
    }

    fn write(&self, key: &str, content: &Content) -> io::Result<()> {
        if self.room()?.bytes() <= content.bytes.len() as u64 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.objects.write(key, content).inspect(|()| self.generation.note_change())
    }

    fn read(&self, key: &str) -> io::Result<Option<Content>> {
        self.objects.read(key)
    }

    fn size_of(&self, key: &str) -> io::Result<Option<u64>> {
        let path = self.objects.path_of(key)?;
        Ok(unless_missing(path.metadata()).map_err(naming(&path))?.map(|metadata| metadata.len()))
    }

    fn list(&self, prefix: &str, after: &str, count: usize) -> io::Result<Vec<Object>> {
        self.objects.list(prefix, after, count)
    }

    fn remove(&self, key: &str) -> io::Result<()> {
        self.objects.remove(key)
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_api::cluster::store::ContentId;

    use super::*;

    fn object(job: &str, text: &'static str) -> (String, Content) {
        let key = format!("jobs/{job}/chunks/{}", ContentId::of(text.as_bytes()));
        (key, Content { bytes: text.into(), written_ms: 1_234 })
    }

    #[test]
    fn pages_of_any_size_give_all_keys_in_order() {
        let base = tempfile::tempdir().unwrap();
        let folder = ObjectFolder::new(base.path()).unwrap();
        let mut keys = Vec::new();
        // A hyphen sorts before the slash, and a digit after it.
        for job in ["a", "a-b", "a0"] {
            for (key, content) in ["x", "y", "z"].map(|text| object(job, text)) {
                folder.write(&key, &content).unwrap();
                keys.push(key);
            }
        }
        keys.sort();
        for empty in ["jobs/0", "jobs/1/packs", "jobs/2", "lost+found"] {
            fs::create_dir_all(base.path().join(empty)).unwrap();
        }
        fs::write(base.path().join(format!("{}#1", keys[0])), "").unwrap();

        for count in 1..=10 {
            for start in 0..=keys.len() {
                let after = keys[..start].last().map_or("", String::as_str);
                let page = folder.list("", after, count).unwrap();
                assert!(page.iter().map(|object| &object.key).eq(keys[start..].iter().take(count)));
            }
        }
        assert_eq!(folder.list("jobs/a/", "", 10).unwrap().len(), 3);
    }

    #[test]
    fn an_older_copy_of_the_folder_counts_as_lost_until_it_is_marked_again() {
        let base = tempfile::tempdir().unwrap();
        let open = || FolderCopy::new(Reserve::new(base.path(), 0)).unwrap();
        let id = Uuid::from_u128(1);
        let copy = open();
        assert!(copy.is_marked(id).unwrap());
        let stamp = base.path().join("store/generation");
        let older = fs::read(&stamp).unwrap();

        let (key, content) = object("a", "text");
        copy.write(&key, &content).unwrap();
        copy.checkpoint().unwrap();
        assert!(copy.is_marked(id).unwrap() && open().is_marked(id).unwrap());

        fs::write(&stamp, older).unwrap();
        assert!(!copy.is_marked(id).unwrap() && !open().is_marked(id).unwrap());
        fs::write(base.path().join("store").join(MARKER), "").unwrap();
        assert!(copy.is_marked(id).unwrap() && open().is_marked(id).unwrap());
    }

    #[test]
    fn a_copy_tells_damage_loss_and_another_store() {
        let base = tempfile::tempdir().unwrap();
        let open = |kept_bytes| FolderCopy::new(Reserve::new(base.path(), kept_bytes)).unwrap();
        let id = Uuid::from_u128(1);
        let (key, content) = object("a", "text");
        assert!(open(0).is_marked(id).unwrap() && open(0).is_marked(Uuid::max()).is_err());
        assert_eq!(open(1 << 60).write(&key, &content).unwrap_err().kind(), io::ErrorKind::StorageFull);

        open(0).write(&key, &content).unwrap();
        assert_eq!(open(0).read(&key).unwrap(), Some(content));
        fs::write(base.path().join("store").join(&key), "test").unwrap();
        assert_eq!(open(0).read(&key).unwrap_err().kind(), io::ErrorKind::InvalidData);

        fs::remove_dir_all(base.path().join("store")).unwrap();
        assert!(!open(0).is_marked(id).unwrap());
    }
}
