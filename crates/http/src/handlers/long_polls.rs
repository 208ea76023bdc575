//! Long-poll registry, keyed by TaskManager, election, batch or allocation.
//!
//! An applied entry wakes only the polls of the topics that it touches, so idle polls cost nothing. A
//! poll that registers before reading the state misses no change. Each woken poll checks the state
//! itself.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use slotkeeper_base::sync::locked;
use slotkeeper_raft::replica::Replica;
use slotkeeper_state::election::ElectionName;
use slotkeeper_state::{AllocationId, Applied, Event, JobId, Revision, TaskManagerId};
use tokio::sync::Notify;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::futures::Notified;

/// How often to check for revisions that arrived by snapshot, and so without a record.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The object that a poll watches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    TaskManager(TaskManagerId),
    Election(ElectionName),
    Batch(JobId),
    Allocation(AllocationId),
}

/// The registry of waiting polls. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct LongPolls {
    waiting: Arc<Mutex<BTreeMap<Topic, Waiting>>>,
    /// Notified when the first poll registers.
    first: Arc<Notify>,
    /// The last revision that may have deleted a job.
    jobs_version: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct Waiting {
    notify: Arc<Notify>,
    polls: usize,
}

/// One poll's registration. Dropping it unregisters the poll.
#[derive(Debug)]
pub(crate) struct LongPoll {
    polls: LongPolls,
    topic: Topic,
    notify: Arc<Notify>,
}

impl LongPoll {
    /// Resolves when the topic is touched after this future was enabled.
    pub(crate) fn touched(&self) -> Notified<'_> {
        self.notify.notified()
    }
}

impl Drop for LongPoll {
    fn drop(&mut self) {
        let mut waiting = self.polls.waiting();
        if let Some(entry) = waiting.get_mut(&self.topic) {
            entry.polls -= 1;
            if entry.polls == 0 {
                waiting.remove(&self.topic);
            }
        }
    }
}

impl LongPolls {
    /// Waits for changes of `id` from now on.
    pub(crate) fn register(&self, id: &TaskManagerId) -> LongPoll {
        self.register_for(Topic::TaskManager(id.clone()))
    }

    /// Waits for changes of `topic` from now on.
    pub(crate) fn register_for(&self, topic: Topic) -> LongPoll {
        let mut waiting = self.waiting();
        if waiting.is_empty() {
            self.first.notify_one();
        }
        let entry = waiting.entry(topic.clone()).or_default();
        entry.polls += 1;
        LongPoll { polls: self.clone(), topic, notify: Arc::clone(&entry.notify) }
    }

    /// Changes when a job may have been deleted, provided that some poll waits, as every agent's does.
    pub(crate) fn jobs_version(&self) -> u64 {
        self.jobs_version.load(Ordering::Relaxed)
    }

    /// Wakes the polls that `replica`'s changes affect, until dropped. It subscribes only while polls wait:
    /// waking for every change would cost a follower without polls a tenth of its CPU time.
    pub(crate) async fn follow(self, replica: Replica) {
        loop {
            self.first.notified().await;
            let applied = replica.subscribe();
            let seen = replica.revision();
            // Polls that read the state before this subscription must read it again.
            self.wake_all(seen);
            if self.follow_while_somebody_waits(&replica, applied, seen).await.is_err() {
                return;
            }
        }
    }

    async fn follow_while_somebody_waits(
        &self,
        replica: &Replica,
        mut applied: Receiver<Arc<Applied>>,
        mut seen: Revision,
    ) -> Result<(), RecvError> {
        let mut looks = tokio::time::interval(LOOK_INTERVAL);
        while !self.waiting().is_empty() {
            tokio::select! {
                received = applied.recv() => match received {
                    Ok(record) => {
                        self.wake(&record, seen);
                        seen = record.revision;
                    }
                    Err(RecvError::Lagged(_)) => self.wake_all(replica.revision()),
                    Err(closed) => return Err(closed),
                },
                _ = looks.tick() => {
                    if applied.is_empty() && replica.revision() > seen {
                        seen = replica.revision();
                        self.wake_all(seen);
                    }
                }
            }
        }
        Ok(())
    }

    fn wake(&self, record: &Applied, before: Revision) {
        if record.revision != before.next() {
            return self.wake_all(record.revision);
        }
        let ends_job =
            |event: &Event| matches!(event, Event::JobFinished { .. } | Event::JobForgotten { .. });
        if record.events.iter().any(ends_job) {
            self.jobs_version.store(record.revision.0, Ordering::Relaxed);
        }

        let waiting = self.waiting();
        if waiting.is_empty() {
            return;
        }
        for topic in record.events.iter().flat_map(|event| [touched(event), touched_work(event)]).flatten() {
            if let Some(entry) = waiting.get(&topic) {
                entry.notify.notify_waiters();
            }
        }
    }

    /// For unknown changes up to `revision`.
    fn wake_all(&self, revision: Revision) {
        self.jobs_version.store(revision.0, Ordering::Relaxed);
        self.waiting().values().for_each(|entry| entry.notify.notify_waiters());
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<Topic, Waiting>> {
        locked(&self.waiting)
    }
}

/// The TaskManager whose allocations an event may have changed, or its election.
fn touched(event: &Event) -> Option<Topic> {
    match event {
        Event::TaskManagerRegistered { id, .. }
        | Event::TaskManagerChanged { id, .. }
        | Event::TaskManagerRemoved { id }
        | Event::AllocationRevoking { task_manager: id, .. }
        | Event::AllocationGranted { task_manager: id, .. }
        | Event::AllocationEnded { task_manager: id, .. } => Some(Topic::TaskManager(id.clone())),
        Event::Election(event) => Some(Topic::Election(event.name.clone())),
        _ => None,
    }
}

/// The batch or the allocation that an event may have ended, or the service that it has changed.
fn touched_work(event: &Event) -> Option<Topic> {
    match event {
        Event::BatchChanged { job, .. }
        | Event::ReplicasChanged { job }
        | Event::JobFinished { id: job, .. } => Some(Topic::Batch(job.clone())),
        Event::AllocationEnded { id, .. } => Some(Topic::Allocation(*id)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;
    use slotkeeper_raft::replica::seal;
    use slotkeeper_state::{ClusterId, LogicalTime, Record, SessionStart};

    use super::*;

    fn id(name: &str) -> TaskManagerId {
        TaskManagerId::new(name).unwrap()
    }

    fn removal(name: &str, revision: u64) -> Applied {
        let events = vec![Event::TaskManagerRemoved { id: id(name) }];
        Applied { revision: Revision(revision), events, ..Applied::default() }
    }

    fn begin() -> Bytes {
        let cluster = ClusterId(uuid::Uuid::from_u128(1 << 64));
        seal(&Record::Begin(SessionStart { cluster, node_id: 1, at: LogicalTime(1) }))
    }

    #[test]
    fn only_those_whom_it_concerns_are_woken() {
        let polls = LongPolls::default();
        let (one, other) = (polls.register(&id("one")), polls.register(&id("other")));
        let (mut woken, mut asleep) = (Box::pin(one.touched()), Box::pin(other.touched()));
        woken.as_mut().enable();
        asleep.as_mut().enable();
        polls.wake(&removal("one", 2), Revision(1));
        assert!(woken.now_or_never().is_some());
        assert!(asleep.as_mut().now_or_never().is_none());
        polls.wake(&removal("one", 5), Revision(2));
        assert!(asleep.now_or_never().is_some(), "a gap may have touched anybody");
    }

    #[test]
    fn a_change_of_a_batch_wakes_its_polls() {
        let polls = LongPolls::default();
        let job = JobId::new("job").unwrap();
        let poll = polls.register_for(Topic::Batch(job.clone()));
        let mut woken = Box::pin(poll.touched());
        woken.as_mut().enable();

        let events = vec![Event::BatchChanged { job, phase: slotkeeper_state::BatchPhase::Succeeded }];
        polls.wake(&Applied { revision: Revision(2), events, ..Applied::default() }, Revision(1));
        assert!(woken.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn changes_are_heard_again_when_somebody_waits_again() {
        let (polls, replica, leader) = (LongPolls::default(), Replica::new(), Replica::new());
        let following = tokio::spawn(polls.clone().follow(replica.clone()));
        let within = 10 * LOOK_INTERVAL;
        for _ in 0..3 {
            let poll = polls.register(&id("one"));
            tokio::time::timeout(within, poll.touched())
                .await
                .expect("who may have missed something looks again");
            let mut touched = Box::pin(poll.touched());
            touched.as_mut().enable();
            leader.apply(&begin()).unwrap();
            replica.install(&leader.snapshot().encode().unwrap()).unwrap();
            tokio::time::timeout(within, touched).await.expect("a change is heard");
            drop(poll);
            tokio::time::sleep(2 * LOOK_INTERVAL).await;
        }
        following.abort();
    }

    #[test]
    fn who_no_longer_waits_leaves_nothing_behind() {
        let polls = LongPolls::default();
        let (first, second) = (polls.register(&id("one")), polls.register(&id("one")));
        drop(first);
        assert_eq!(polls.waiting().len(), 1);
        drop(second);
        assert!(polls.waiting().is_empty());
    }
}
