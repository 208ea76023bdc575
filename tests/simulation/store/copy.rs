//! One server's copy of the store, in memory. It outlives the server's crashes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Mutex, MutexGuard};

use slotkeeper_raft::store::{Content, Object, Room, StoreDisk};
use uuid::Uuid;

#[derive(Default)]
pub struct Files {
    pub objects: BTreeMap<String, Content>,
    pub damaged: BTreeSet<String>,
    pub is_lost: bool,
    /// What is left of a full disk.
    pub shortage: Option<Room>,
}

impl Files {
    pub fn has(&self, key: &str) -> bool {
        self.objects.contains_key(key) && !self.damaged.contains(key)
    }
}

#[derive(Default)]
pub struct MemoryCopy(Mutex<Files>);

impl MemoryCopy {
    pub fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap()
    }
}

impl StoreDisk for MemoryCopy {
    fn is_marked(&self, _store_id: Uuid) -> io::Result<bool> {
        Ok(!self.files().is_lost)
    }

    fn mark(&self, _store_id: Uuid) -> io::Result<()> {
        self.files().is_lost = false;
        Ok(())
    }

    fn checkpoint(&self) -> io::Result<()> {
        Ok(())
    }

    fn room(&self) -> io::Result<Room> {
        Ok(self.files().shortage.unwrap_or(Room::Bytes(u64::MAX)))
    }

    fn write(&self, key: &str, content: &Content) -> io::Result<()> {
        let mut files = self.files();
        if files.shortage.is_some() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        files.damaged.remove(key);
        files.objects.insert(key.to_owned(), content.clone());
        Ok(())
    }

    fn read(&self, key: &str) -> io::Result<Option<Content>> {
        let files = self.files();
        if files.damaged.contains(key) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(files.objects.get(key).cloned())
    }

    fn size_of(&self, key: &str) -> io::Result<Option<u64>> {
        Ok(self.files().objects.get(key).map(|content| content.bytes.len() as u64))
    }

    fn list(&self, prefix: &str, after: &str, count: usize) -> io::Result<Vec<Object>> {
        let files = self.files();
        let later = files.objects.iter().filter(|(key, _)| key.starts_with(prefix) && key.as_str() > after);
        let objects = later.map(|(key, content)| Object {
            key: key.clone(),
            bytes: content.bytes.len() as u64,
            written_ms: content.written_ms,
        });
        Ok(objects.take(count).collect())
    }

    fn remove(&self, key: &str) -> io::Result<()> {
        let mut files = self.files();
        files.damaged.remove(key);
        files.objects.remove(key);
        Ok(())
    }
}
