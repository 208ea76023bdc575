//! Write queue shared by the log's callers, its writer and its watchdog.
//!
//! - A request updates the cache and enters the queue under one lock, so both see the same order.
//! - The first fatal error is latched. Queued, in-flight and later requests all fail with it, and it is
//!   visible before any of their callbacks runs.
//! - Callbacks stay here until they run, so the watchdog can answer them while the writer hangs.
//! - Callbacks run outside the lock.

use std::collections::VecDeque;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::watch;

use super::cache::LogCache;
use crate::sync::{Condvar, Mutex, MutexGuard};
use crate::{Done, LogEntry, LogStatistics, StorageError};

/// A request for the writer.
pub enum Request {
    Append(Vec<LogEntry>),
    Vote(Bytes),
    Truncate(Option<u64>),
    Purge {
        index: u64,
        term: u64,
        opaque: Bytes,
    },
    /// Changes nothing; answered when everything before it is durable.
    Barrier,
}

/// What the writer takes at once.
pub(crate) struct Work {
    pub(crate) requests: VecDeque<Request>,
    pub(crate) committed: Option<Bytes>,
}

#[derive(Default)]
struct State {
    cache: LogCache,
    /// The requests that the writer has not taken.
    queued: VecDeque<Request>,
    /// A committed hint that the writer has not taken.
    committed: Option<Bytes>,
    /// The callbacks of all unanswered requests, oldest first.
    callbacks: VecDeque<Done>,
    /// When the writer began its current step.
    began: Option<Instant>,
    statistics: LogStatistics,
    closing: bool,
    fatal: Option<StorageError>,
}

impl State {
    /// Whether nothing will be written any more.
    fn is_finished(&self) -> bool {
        self.fatal.is_some() || (self.closing && self.callbacks.is_empty() && self.began.is_none())
    }
}

/// The shared part of a log store.
pub struct Queue {
    state: Mutex<State>,
    /// Signalled when there is work for the writer, or the store closes or fails.
    work: Condvar,
    /// Signalled when the store closes.
    closed: Condvar,
    fatal: watch::Sender<Option<StorageError>>,
}

impl Queue {
    pub(crate) fn new(cache: LogCache) -> Queue {
        let state = State { cache, ..State::default() };
        Queue {
            state: Mutex::new(state),
            work: Condvar::new(),
            closed: Condvar::new(),
            fatal: watch::channel(None).0,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn fatal(&self) -> watch::Receiver<Option<StorageError>> {
        self.fatal.subscribe()
    }

    /// Reads the log cache.
    pub fn read<T>(&self, read: impl FnOnce(&LogCache) -> T) -> T {
        read(&self.lock().cache)
    }

    /// Reads the log cache unless the store has failed.
    pub(crate) fn read_checked<T>(
        &self,
        read: impl FnOnce(&LogCache) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let state = self.lock();
        match &state.fatal {
            Some(error) => Err(error.clone()),
            None => read(&state.cache),
        }
    }

    pub(crate) fn statistics(&self) -> LogStatistics {
        let state = self.lock();
        LogStatistics {
            mirror_bytes: state.cache.bytes(),
            mirror_entries: state.cache.entry_count(),
            queue_length: state.callbacks.len(),
            ..state.statistics.clone()
        }
    }

    /// Changes the log cache and queues the request that `change` makes; a refusal is answered at once.
    pub fn submit(&self, done: Done, change: impl FnOnce(&mut LogCache) -> Result<Request, StorageError>) {
        let mut state = self.lock();
        let request = match &state.fatal {
            Some(error) => Err(error.clone()),
            None if state.closing => Err(StorageError::Closed),
            None => change(&mut state.cache),
        };

        match request {
            Ok(request) => {
                state.queued.push_back(request);
                state.callbacks.push_back(done);
                drop(state);
                self.work.notify_one();
            }
            Err(error) => {
                drop(state);
                done(Err(error));
            }
        }
    }

    pub(crate) fn set_committed(&self, committed: Bytes) {
        let mut state = self.lock();
        state.cache.set_committed(committed.clone());
        state.committed = Some(committed);
    }

    /// Takes all queued requests, and waits for one unless the writer `has_idle_work`. Returns `None` once
    /// the store has failed, or is closing with an empty queue.
    pub fn take(&self, has_idle_work: bool) -> Option<Work> {
        let mut state = self.lock();
        while state.queued.is_empty() && !state.closing && state.fatal.is_none() && !has_idle_work {
            state = self.work.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        if state.fatal.is_some() || (state.closing && state.queued.is_empty()) {
            return None;
        }

        state.began = Some(Instant::now());
        Some(Work { requests: std::mem::take(&mut state.queued), committed: state.committed.take() })
    }

    /// Notes that a step or background maintenance begins, so that the watchdog times it.
    pub fn begin(&self) {
        self.lock().began = Some(Instant::now());
    }

    /// Notes that the oldest `requests` are durable, and answers their callers unless the store has failed
    /// meanwhile.
    pub fn complete(&self, requests: usize, written_bytes: u64) -> Result<(), StorageError> {
        let mut state = self.lock();
        if let Some(error) = &state.fatal {
            return Err(error.clone());
        }

        let took = state.began.take().map_or(Duration::ZERO, |began| began.elapsed());
        state.statistics.note_sync(took, written_bytes);
        let callbacks: Vec<Done> = state.callbacks.drain(..requests).collect();
        if state.is_finished() {
            self.closed.notify_all();
        }
        drop(state);

        for done in callbacks {
            done(Ok(()));
        }
        Ok(())
    }

    /// Notes that the writer is idle, so that the watchdog stops timing it.
    pub(crate) fn note_idle(&self) {
        let mut state = self.lock();
        state.began = None;
        if state.is_finished() {
            self.closed.notify_all();
        }
    }

    /// Latches the first fatal error and fails all current and later requests with it.
    pub fn fail(&self, error: StorageError) {
        let mut state = self.lock();
        let error = state.fatal.get_or_insert(error).clone();
        state.began = None;
        state.queued.clear();
        let waiting = std::mem::take(&mut state.callbacks);

        // Publish first, so that a caller whose request fails can find the cause.
        self.fatal.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert(error.clone());
            is_first
        });
        drop(state);

        self.work.notify_all();
        self.closed.notify_all();
        for done in waiting {
            done(Err(error.clone()));
        }
    }

    /// Refuses further requests. The writer ends after the queued ones.
    pub fn close(&self) {
        self.lock().closing = true;
        self.work.notify_all();
        self.closed.notify_all();
    }

    /// Returns `false` once the store has failed, or is closed and idle; otherwise `true` after `at_most`.
    pub(crate) fn wait_while_open(&self, at_most: Duration) -> bool {
        let (state, _) = self
            .closed
            .wait_timeout_while(self.lock(), at_most, |state| !state.is_finished())
            .unwrap_or_else(PoisonError::into_inner);
        !state.is_finished()
    }

    /// When the current step began.
    pub(crate) fn step_began(&self) -> Option<Instant> {
        self.lock().began
    }
}
