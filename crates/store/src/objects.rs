//! Tells the keys of objects from other names, checks an object against its hash, and finds the chunks
//! that it names.

use serde::{Deserialize, Serialize};
use slotkeeper_api::cluster::store::{ContentId, Pack};

/// The folders of the store that hold objects.
pub(crate) const FOLDERS: [&str; 3] = ["history", "jobs", "queues"];
pub const KEY_BYTES_MAX: usize = 512;

/// The stored form of a folder. Its id need not be its hash, so from feature level 6 on it carries one.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum ChunkList {
    Plain(Vec<ContentId>),
    Hashed { chunk_ids: Vec<ContentId>, sha256: ContentId },
}

impl ChunkList {
    pub(crate) fn hash_of(chunk_ids: &[ContentId]) -> ContentId {
        ContentId::of(&serde_json::to_vec(chunk_ids).expect("ids are plain data"))
    }

    /// `None` if it is damaged.
    pub(crate) fn read(bytes: &[u8]) -> Option<Vec<ContentId>> {
        match serde_json::from_slice(bytes).ok()? {
            Self::Plain(chunk_ids) => Some(chunk_ids),
            Self::Hashed { chunk_ids, sha256 } => (Self::hash_of(&chunk_ids) == sha256).then_some(chunk_ids),
        }
    }
}

/// Whether `name` can be a part of a key.
pub(crate) fn is_part(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-:@".contains(&byte);
    !matches!(name, "" | "." | "..") && name.bytes().all(is_allowed)
}

/// The kind of an object, and the id in its key.
fn parse(key: &str) -> Option<(&str, ContentId)> {
    if key.len() > KEY_BYTES_MAX || !key.split('/').all(is_part) {
        return None;
    }
    let (kind, id) = match key.split('/').collect::<Vec<_>>()[..] {
        ["queues", _, kind @ ("chunks" | "dirs"), id] | ["jobs", _, kind @ ("chunks" | "packs"), id] => {
            (kind, id)
        }
        [kind @ "history", name] => (kind, name.strip_suffix(".jsonl.gz")?.rsplit('_').next()?),
        _ => return None,
    };
    Some((kind, id.parse().ok()?))
}

pub fn is_key(key: &str) -> bool {
    parse(key).is_some()
}

/// The folder of the queue or job that `key` belongs to.
pub fn owner_of(key: &str) -> &str {
    key.rsplitn(3, '/').nth(2).unwrap_or_default()
}

/// Stands in a pack for a chunk that is lost for good. No stored chunk is empty.
pub(crate) fn given_up_id() -> ContentId {
    ContentId::of(&[])
}

/// The keys of the chunks that a pack or a folder needs; none for another object.
pub fn chunks_named_by(key: &str, bytes: &[u8]) -> Vec<String> {
    let ids = match parse(key) {
        Some(("dirs", _)) => ChunkList::read(bytes).unwrap_or_default(),
        Some(("packs", _)) => {
            let chunks = serde_json::from_slice::<Pack>(bytes).map(|pack| pack.chunks).unwrap_or_default();
            let given_up = given_up_id();
            chunks.into_iter().map(|(id, _)| id).filter(|id| *id != given_up).collect()
        }
        _ => Vec::new(),
    };
    ids.into_iter().map(|id| format!("{}/chunks/{id}", owner_of(key))).collect()
}

/// Takes milliseconds for a chunk.
pub fn is_intact(key: &str, bytes: &[u8]) -> bool {
    match parse(key) {
        Some(("dirs", _)) => ChunkList::read(bytes).is_some(),
        Some((_, id)) => ContentId::of(bytes) == id,
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_leaves_the_store() {
        let id = ContentId::of(b"");
        assert!(is_key(&format!("jobs/a.b@1-0/packs/{id}")));
        for start in ["jobs/../chunks/", "/jobs/a/chunks/", "jobs//chunks/", "history/", "log/a/chunks/"] {
            assert!(!is_key(&format!("{start}{id}")), "{start}");
        }
    }

    #[test]
    fn a_changed_id_in_a_folder_is_damage() {
        let chunk_ids = vec![ContentId::of(b"a")];
        let key = format!("queues/q/dirs/{}", ContentId::of(b"salted"));
        let list = ChunkList::Hashed { sha256: ChunkList::hash_of(&chunk_ids), chunk_ids: chunk_ids.clone() };
        let text = serde_json::to_string(&list).unwrap();
        assert!(
            is_intact(&key, text.as_bytes()) && is_intact(&key, &serde_json::to_vec(&chunk_ids).unwrap())
        );

        let changed = text.replace(&chunk_ids[0].to_string(), &ContentId::of(b"b").to_string());
        assert!(!is_intact(&key, changed.as_bytes()));
    }
}
