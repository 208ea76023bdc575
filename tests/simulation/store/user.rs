//! Calls the store on any server that takes itself for the leader, and notes what the store has promised.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use slotkeeper_raft::Consensus;
use slotkeeper_raft::store::{Content, Lookup, ReplicatedStore};

use crate::tally::{self, Effect};
use crate::trace;

/// The one object that a slow link delays.
pub const LARGE_KEY: &str = "k39";
pub const LARGE_BYTES: usize = 100_000;

#[derive(Default)]
pub struct Ledger {
    keys: BTreeMap<String, Promise>,
    pub acknowledged: u64,
    /// A panic in a server's task would go unnoticed.
    pub violations: Vec<String>,
}

#[derive(Default)]
struct Promise {
    /// The latest term that has acknowledged the object, unless a leader has given it up since.
    acknowledged_in: Option<u64>,
    /// The term of each removal, and whether its call still runs.
    removals: Vec<(u64, Weak<()>)>,
}

impl Ledger {
    /// The objects that must exist, each with its number of removals so far.
    pub fn promised(&self) -> BTreeSet<(String, usize)> {
        let promised = self.keys.iter().filter(|(_, promise)| promise.acknowledged_in.is_some());
        promised.map(|(key, promise)| (key.clone(), promise.removals.len())).collect()
    }
}

pub struct User {
    pub store: ReplicatedStore,
    pub consensus: Consensus,
    pub ledger: Arc<Mutex<Ledger>>,
}

fn content_of(key: &str) -> Content {
    let bytes = if key == LARGE_KEY { LARGE_BYTES } else { 9 };
    Content { bytes: key.repeat(bytes / key.len() + 1).into(), written_ms: 7 }
}

impl User {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    /// As the service does, it may skip an object that the store has.
    pub async fn put(&self, key: &str, asks_first: bool) {
        let term = self.consensus.status().term;
        let earlier = self.ledger().keys.entry(key.to_owned()).or_default().removals.clone();
        if earlier.iter().any(|(removed_in, call)| *removed_in == term && call.strong_count() > 0) {
            return;
        }

        let began = tokio::time::Instant::now();
        let is_stored = (asks_first && matches!(self.store.size_of(key).await, Ok(Some(_))))
            || self.store.put(key, content_of(key)).await.is_ok();
        if is_stored && key == LARGE_KEY && began.elapsed() > Duration::from_secs(8) {
            tally::saw(Effect::SlowTransfer);
        }

        let mut ledger = self.ledger();
        let promise = ledger.keys.get_mut(key).unwrap();
        let is_given_up = promise.removals.iter().enumerate().any(|(index, (removed_in, _))| {
            *removed_in > term || (*removed_in == term && index >= earlier.len())
        });
        if is_stored && !is_given_up {
            trace::note(&format!("{key} is stored in term {term}"));
            promise.acknowledged_in = promise.acknowledged_in.max(Some(term));
            ledger.acknowledged += 1;
        }
    }

    /// A caller that stops waiting leaves its messages on their way.
    pub async fn remove(&self, keys: &[String], patience_ms: u64) {
        let term = self.consensus.status().term;
        let call = Arc::new(());
        for key in keys {
            let mut ledger = self.ledger();
            let promise = ledger.keys.entry(key.clone()).or_default();
            promise.removals.push((term, Arc::downgrade(&call)));
            // A deposed leader cannot give up what a later one has acknowledged.
            promise.acknowledged_in.take_if(|acknowledged_in| *acknowledged_in <= term);
        }

        trace::note(&format!("term {term} removes {keys:?}"));
        let _ = tokio::time::timeout(Duration::from_millis(patience_ms), self.store.remove(keys)).await;
    }

    pub async fn get(&self, key: &str) {
        let before = self.ledger().promised();
        if self.consensus.read_barrier().await.is_ok()
            && let Ok(found) = self.store.get(key).await
        {
            self.judge("a read", &before, |other| other != key || found == Lookup::Found(content_of(key)));
        }
    }

    pub async fn list(&self) {
        let before = self.ledger().promised();
        let mut listed = Vec::new();
        let mut next = Some(String::new());
        while let Some(after) = next {
            let Ok(page) = self.store.list("", &after).await else { return };
            listed.extend(page.objects.into_iter().map(|object| object.key));
            next = page.next;
        }
        self.judge("a listing", &before, |key| listed.iter().filter(|other| *other == key).count() == 1);
    }

    /// The call must have found what was promised during all of it.
    fn judge(&self, call: &str, before: &BTreeSet<(String, usize)>, has_found: impl Fn(&str) -> bool) {
        let mut ledger = self.ledger();
        for (key, _) in ledger.promised().intersection(before).filter(|(key, _)| !has_found(key)) {
            ledger
                .violations
                .push(format!("{call} on node {} misses {key}", self.consensus.status().node_id));
        }
    }
}
