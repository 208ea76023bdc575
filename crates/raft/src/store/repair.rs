//! The leader brings every copy up to date.
//!
//! The leader polls each member and sends it the objects of its hints. It also compares the listings of all
//! copies, page by page: in a new term, for a new or returning member, and now and then.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::disk::Object;
use super::messages::{Answer, CopyError, Operation};
use super::quorum::View;
use super::tracker::{Comparison, TrackedCopy};
use super::{DAMAGED_KEYS_MAX, ReplicatedStore, Replication, StoreError};

const PAUSE: Duration = Duration::from_millis(500);
/// Half of the connections to a member, so that uploads go on beside a repair.
const COPIES_AT_ONCE: usize = 4;
const HINTS_AT_ONCE: usize = 1_024;
/// Routine comparisons take at most this share of the time.
const COMPARISON_SHARE: u32 = 200;
const COMPARISON_INTERVAL_MIN: Duration = Duration::from_secs(30);
const COMPARISON_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
const DAMAGE_RETRY_PAUSE: Duration = Duration::from_secs(10);

impl Replication {
    /// Runs until it is dropped. Call it once.
    pub fn run(self) -> BoxFuture<'static, ()> {
        async move {
            tokio::join!(
                self.follow_members(),
                self.compare_when_due(),
                self.scrub_when_due(),
                self.verify_when_needed()
            );
        }
        .boxed()
    }

    pub(super) async fn pause(&self) {
        let _ = timeout(PAUSE, self.shared.urgency.notified()).await;
    }

    pub(super) async fn led_store(&self) -> Option<(ReplicatedStore, View)> {
        let store = self.current()?;
        let view = store.leader_view().await.ok()?;
        store.tracker().follow(&view);
        Some((store, view))
    }

    /// Keeps one task for each member, so that a silent one holds up no other.
    async fn follow_members(&self) {
        let mut tasks: BTreeMap<u64, JoinSet<()>> = BTreeMap::new();
        loop {
            let members = self.led_store().await.map(|(_, view)| view.members()).unwrap_or_default();
            tasks.retain(|node_id, _| members.contains(node_id));
            for node_id in members {
                tasks
                    .entry(node_id)
                    .or_insert_with(|| JoinSet::from_iter([self.clone().follow(node_id).boxed()]));
            }
            self.pause().await;
        }
    }

    async fn follow(self, node_id: u64) {
        loop {
            if let Some((store, view)) = self.led_store().await {
                store.poll(&view, node_id).await;
                if store.send_hinted(&view, node_id).await == Some(HINTS_AT_ONCE) {
                    continue;
                }
            }
            self.pause().await;
        }
    }

    async fn compare_when_due(&self) {
        let mut routine_at = Instant::now();
        loop {
            if let Some((store, view)) = self.led_store().await {
                let waits = |copy: &TrackedCopy| copy.takes_repairs() && copy.comparison != Comparison::Done;
                let began = Instant::now();
                let is_routine = began >= routine_at;
                let is_due = is_routine || !store.tracker().nodes_where(waits).is_empty();
                if is_due && store.compare(&view, is_routine).await.is_ok() && is_routine {
                    let interval = began.elapsed() * COMPARISON_SHARE;
                    routine_at =
                        Instant::now() + interval.clamp(COMPARISON_INTERVAL_MIN, COMPARISON_INTERVAL_MAX);
                }
                store.retry_damaged(&view).await;
            }
            self.pause().await;
        }
    }
}

impl ReplicatedStore {
    pub(super) async fn poll(&self, view: &View, node_id: u64) {
        let status = self.ask(view, node_id, Operation::Status).await;
        self.tracker().note_status(view, node_id, status);
    }

    /// Returns how many hints it has settled.
    async fn send_hinted(&self, view: &View, node_id: u64) -> Option<usize> {
        let hints: Vec<(String, u64)> = {
            let mut tracker = self.tracker();
            let copy =
                tracker.copy(view, node_id).filter(|copy| copy.takes_repairs() && !copy.hints.is_empty())?;
            copy.hints.iter().take(HINTS_AT_ONCE).map(|(key, number)| (key.clone(), *number)).collect()
        };

        // Most of those writes have only finished later than the majority's.
        let keys: Vec<String> = hints.iter().map(|(key, _)| key.clone()).collect();
        let reply = self.ask(view, node_id, Operation::Sizes(keys.clone())).await;
        let Answer::Sizes(sizes) =
            reply.map_err(|error| self.note_failure(view, node_id, error)).ok()?.answer
        else {
            return None;
        };
        let missing = keys.into_iter().zip(sizes).filter(|(_, size)| size.is_none());
        self.copy_all(view, missing.map(|(key, _)| (key, vec![node_id])).collect()).await.ok()?;

        let mut tracker = self.tracker();
        let copy = tracker.copy(view, node_id)?;
        for (key, number) in &hints {
            if copy.hints.get(key) == Some(number) {
                copy.hints.remove(key);
            }
        }
        Some(hints.len())
    }

    /// Gives each server what another one has. Unless it is routine, it stops when no copy waits for it.
    async fn compare(&self, view: &View, is_routine: bool) -> Result<(), StoreError> {
        for copy in self.tracker().copies.values_mut() {
            if copy.comparison == Comparison::Needed && copy.takes_repairs() {
                copy.comparison = Comparison::Running;
            }
        }

        let mut has_copied = false;
        let mut next = Some(String::new());
        while let Some(after) = next {
            let nodes = self.tracker().nodes_where(TrackedCopy::answers);
            let replies = self.ask_all(view, &nodes, &self.listing("", &after)).await;
            for (node_id, error) in &replies.errors {
                self.note_failure(view, *node_id, error.clone());
            }
            if !replies.cover_the_store(view) {
                return Err(replies.error(view));
            }

            let listed: Vec<u64> = replies.answers.keys().copied().collect();
            let objects;
            (objects, next) = replies.merge(self.shared.page_objects);
            let lacking = objects.into_iter().map(|(key, copies)| (key, nodes_to_repair(&listed, &copies)));
            has_copied |= self.copy_all(view, lacking.collect()).await?;
            if !is_routine
                && self.tracker().nodes_where(|copy| copy.comparison == Comparison::Running).is_empty()
            {
                break;
            }
        }

        self.tracker().repairs += u64::from(has_copied);
        let refilled =
            self.tracker().nodes_where(|copy| copy.is_lost && copy.comparison == Comparison::Running);
        for (node_id, error) in self.ask_all(view, &refilled, &Operation::Mark).await.errors {
            self.note_failure(view, node_id, error);
        }

        // A failure or a new term meanwhile has left a copy in another state.
        for copy in self.tracker().copies.values_mut().filter(|copy| copy.comparison == Comparison::Running) {
            copy.note_compared();
        }
        Ok(())
    }

    /// Returns whether it has copied anything.
    async fn copy_all(&self, view: &View, wanted: Vec<(String, Vec<u64>)>) -> Result<bool, StoreError> {
        let mut copies = futures::stream::iter(wanted)
            .map(|(key, nodes)| self.copy_object(view, key, nodes))
            .buffer_unordered(COPIES_AT_ONCE);

        let mut has_copied = false;
        while let Some(is_copied) = copies.try_next().await? {
            has_copied |= is_copied;
        }
        Ok(has_copied)
    }

    /// A server that does not take the object needs a new comparison. Fails if the object cannot be read.
    async fn copy_object(&self, view: &View, key: String, mut nodes: Vec<u64>) -> Result<bool, StoreError> {
        nodes.retain(|node_id| self.tracker().copy(view, *node_id).is_some_and(|copy| copy.takes_repairs()));
        if nodes.is_empty() {
            return Ok(false);
        }

        // A majority may lack the rest of a failed write, or a removed object. A sweep sees it only once they
        // all have it.
        let replies = match self.read_own(view, &key).await {
            Some(own) => own,
            None => {
                let sources = self.tracker().nodes_where(TrackedCopy::answers);
                let read = Operation::Read(key.clone());
                self.ask_until(view, &sources, &read, |replies, _| replies.content().is_some()).await
            }
        };
        if replies.content().is_none() && !replies.cover_the_store(view) {
            return Err(replies.error(view));
        }
        self.set_damaged(&key, replies.content().is_none() && replies.have_damage());
        let Some(content) = replies.content() else { return Ok(false) };

        let written = self.ask_all(view, &nodes, &Operation::Repair(key, content.clone())).await;
        for (node_id, error) in written.errors {
            self.note_failure(view, node_id, error);
        }
        for node_id in written.answers.keys() {
            if let Some(copy) = self.tracker().copy(view, *node_id) {
                copy.copied_bytes += content.bytes.len() as u64;
            }
        }
        Ok(!written.answers.is_empty())
    }

    fn note_failure(&self, view: &View, node_id: u64, error: CopyError) {
        if let Some(copy) = self.tracker().copy(view, node_id) {
            copy.note_failure(error);
        }
    }

    fn set_damaged(&self, key: &str, is_damaged: bool) {
        let damaged_keys = &mut self.tracker().damaged_keys;
        damaged_keys.remove(key);
        if is_damaged && damaged_keys.len() < DAMAGED_KEYS_MAX {
            damaged_keys.insert(key.to_owned(), Instant::now());
        }
    }

    /// An intact copy may have returned, or the object may have been removed.
    async fn retry_damaged(&self, view: &View) {
        let oldest = self.tracker().damaged_keys.iter().map(|(key, at)| (*at, key.clone())).min();
        if let Some((read_at, key)) = oldest
            && read_at.elapsed() >= DAMAGE_RETRY_PAUSE
        {
            // A failure leaves the object among the damaged ones.
            let _ = self.copy_object(view, key, view.members()).await;
        }
    }
}

/// Copies of different sizes are all written again, from one that is intact.
fn nodes_to_repair(listed: &[u64], copies: &BTreeMap<u64, Object>) -> Vec<u64> {
    let sizes = || copies.values().map(|copy| copy.bytes);
    let sizes_differ = sizes().min() != sizes().max();
    listed.iter().copied().filter(|node_id| sizes_differ || !copies.contains_key(node_id)).collect()
}
