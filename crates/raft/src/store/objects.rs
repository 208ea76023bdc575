//! Writes, reads, lists and removes objects. Any server may read; the rest is for the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::disk::{Content, Object};
use super::messages::{Answer, CopyError, Operation, StoreReply};
use super::quorum::{Replies, View};
use super::{OBJECT_BYTES_MAX, ReplicatedStore, StoreError};

/// Few enough for a slow disk to remove within the time of one request.
const KEYS_PER_REMOVAL: usize = 256;
/// After this wait for its own copy, a server asks the others too.
const OWN_READ_WAIT: Duration = Duration::from_secs(1);

/// What a read has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup {
    Found(Content),
    Missing,
    /// Every copy is damaged.
    Damaged,
}

impl Lookup {
    pub fn into_bytes(self) -> Option<bytes::Bytes> {
        match self {
            Self::Found(content) => Some(content.bytes),
            Self::Missing | Self::Damaged => None,
        }
    }
}

/// A part of a listing.
#[derive(Debug)]
pub struct Page {
    pub objects: Vec<Object>,
    /// The key after which the next page starts.
    pub next: Option<String>,
}

/// The objects of one page, each with the servers that have it, and the key after which the next one starts.
pub(super) type MergedPage = (BTreeMap<String, BTreeMap<u64, Object>>, Option<String>);

impl Replies {
    pub(super) fn content(&self) -> Option<&Content> {
        self.answers.values().find_map(|reply| match &reply.answer {
            Answer::Content(content) => content.as_ref(),
            _ => None,
        })
    }

    pub(super) fn have_damage(&self) -> bool {
        self.answers.values().any(|reply| matches!(reply.answer, Answer::Damaged))
    }

    /// A server with a damaged copy may have been one of the majority, so then the others must answer too.
    fn decide_read(&self, view: &View) -> bool {
        self.content().is_some()
            || (self.cover_the_store(view) && (!self.have_damage() || self.have_all_voters(view)))
    }

    /// Merges listings up to the first key at which one of them was cut off.
    pub(super) fn merge(self, page_objects: u32) -> MergedPage {
        let mut merged: BTreeMap<String, BTreeMap<u64, Object>> = BTreeMap::new();
        let mut ends = Vec::new();
        for (node_id, reply) in self.answers {
            let Answer::Objects(objects) = reply.answer else { continue };
            ends.extend(objects.get(page_objects as usize - 1).map(|last| last.key.clone()));
            for object in objects {
                merged.entry(object.key.clone()).or_default().insert(node_id, object);
            }
        }

        let end = ends.into_iter().min();
        merged.retain(|key, _| end.as_ref().is_none_or(|end| key <= end));
        (merged, end)
    }
}

pub(super) fn size_in(reply: &StoreReply) -> Option<u64> {
    match &reply.answer {
        Answer::Sizes(sizes) => *sizes.first()?,
        _ => None,
    }
}

impl ReplicatedStore {
    /// Fails unless a majority can use its copies.
    pub async fn check(&self) -> Result<(), StoreError> {
        let view = self.leader_view().await?;
        self.ask_quorum(&view, &Operation::Sizes(Vec::new()), Replies::have_majority).await.map(drop)
    }

    /// Returns when a majority has synced the object.
    pub async fn put(&self, key: &str, content: Content) -> Result<(), StoreError> {
        if content.bytes.len() > OBJECT_BYTES_MAX {
            let mebibytes = OBJECT_BYTES_MAX >> 20;
            return Err(StoreError::Unavailable(format!("`{key}` is larger than {mebibytes} MiB")));
        }

        let _writing = self.shared.writes.read().await;
        let view = self.leader_view().await?;
        let write = Operation::Write(key.to_owned(), content);
        let replies = self.ask_quorum(&view, &write, Replies::have_majority).await?;

        self.tracker().note_holders(key, &|node_id| replies.answers.contains_key(&node_id));
        Ok(())
    }

    /// With `Some`, the object is as safe as after a write.
    pub async fn size_of(&self, key: &str) -> Result<Option<u64>, StoreError> {
        {
            let _writing = self.shared.writes.read().await;
            let view = self.leader_view().await?;
            let question = Operation::Sizes(vec![key.to_owned()]);
            let replies = self.ask_quorum(&view, &question, Replies::have_majority).await?;
            let Some(size) = replies.answers.values().find_map(size_in) else { return Ok(None) };

            let has_it = |node_id| replies.answers.get(&node_id).and_then(size_in) == Some(size);
            if view.is_majority(&has_it) {
                self.tracker().note_holders(key, &has_it);
                return Ok(Some(size));
            }
        }

        // It may be the rest of a write that has failed.
        let Some(content) = self.read(&self.view(), key).await.content().cloned() else { return Ok(None) };
        let size = content.bytes.len() as u64;
        self.put(key, content).await.map(|()| Some(size))
    }

    pub async fn get(&self, key: &str) -> Result<Lookup, StoreError> {
        let view = self.view();
        let replies = self.read(&view, key).await;
        match replies.content() {
            Some(content) => Ok(Lookup::Found(content.clone())),
            None if !replies.decide_read(&view) => Err(replies.error(&view)),
            None if replies.have_damage() => Ok(Lookup::Damaged),
            None => Ok(Lookup::Missing),
        }
    }

    /// Asks the other servers only if this one has no intact copy, or is slow to read it.
    pub(super) async fn read(&self, view: &View, key: &str) -> Replies {
        match self.read_own(view, key).await {
            Some(own) => own,
            None => {
                self.ask_until(view, &view.members(), &Operation::Read(key.to_owned()), Replies::decide_read)
                    .await
            }
        }
    }

    /// `None` unless this server's copy gives the content soon.
    pub(super) async fn read_own(&self, view: &View, key: &str) -> Option<Replies> {
        let own = self.shared.peers.node_id();
        if self.tracker().is_failing(own) {
            return None;
        }

        let (nodes, read) = ([own], Operation::Read(key.to_owned()));
        let replies = tokio::time::timeout(OWN_READ_WAIT, self.ask_all(view, &nodes, &read)).await.ok()?;
        replies.content().is_some().then_some(replies)
    }

    /// The next objects whose keys start with `prefix`, which is empty or ends with a slash.
    pub async fn list(&self, prefix: &str, after: &str) -> Result<Page, StoreError> {
        let view = self.leader_view().await?;
        let replies = self.ask_quorum(&view, &self.listing(prefix, after), Replies::cover_the_store).await?;

        let (merged, next) = replies.merge(self.shared.page_objects);
        let objects =
            merged.into_values().filter_map(|copies| copies.into_values().max_by_key(|copy| copy.bytes));
        Ok(Page { objects: objects.collect(), next })
    }

    pub(super) fn listing(&self, prefix: &str, after: &str) -> Operation {
        Operation::List {
            prefix: prefix.to_owned(),
            after: after.to_owned(),
            count: self.shared.page_objects,
        }
    }

    /// Removes objects from the servers that answer. Another server brings them back when it returns, and
    /// the caller then removes them again. The caller must not write these keys until this returns.
    pub async fn remove(&self, keys: &[String]) -> Result<(), StoreError> {
        let view = self.leader_view().await?;
        let mut last_ticket = self.shared.last_ticket.lock().await;

        let mut outcome = Ok(());
        for keys in keys.chunks(KEYS_PER_REMOVAL) {
            *last_ticket += 1;
            let ticket = *last_ticket;

            // With two steps, a deposed leader removes nothing, and a delayed message spares later writes.
            let mut nodes = view.members();
            nodes.retain(|node_id| !self.tracker().is_failing(*node_id));
            if !view.is_majority(&|node_id| nodes.contains(&node_id)) {
                nodes = view.members();
            }
            let prepare = Operation::PrepareRemoval { ticket, keys: keys.to_vec() };
            let prepared = self.ask_all(&view, &nodes, &prepare).await;
            if !prepared.have_majority(&view) {
                return Err(prepared.error(&view));
            }

            let nodes: Vec<u64> = prepared.answers.into_keys().collect();
            let removed = self.ask_all(&view, &nodes, &Operation::CommitRemoval { ticket }).await;
            let is_refused = removed.errors.values().any(|error| matches!(error, CopyError::Failed(_)));
            if is_refused || !removed.have_majority(&view) {
                outcome = outcome.and(Err(removed.error(&view)));
            }
        }
        outcome
    }
}
