//! Load generator: runs the clients in a closed or open loop on dedicated threads.
//!
//! In the open loop, latency counts from a request's scheduled time, even if all clients are busy. This
//! avoids coordinated omission. The report includes the requests that were never sent and the threads' CPU
//! time. No request is retried.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use slotkeeper_base::clock::{Clock as _, SystemClock};
use tokio::task::LocalSet;
use tokio_util::sync::CancellationToken;

use super::caller::{Caller, Connection, FAILURE_PAUSE, Miss};
use super::fleet::Registered;
use super::leader::LeaderView;
use super::metronome::Metronome;
use super::options::BenchOptions;
use super::tally::{Operation, Progress, Tally};
use super::workload::Script;
use crate::exit::Exit;
use crate::failure::Failure;

/// The schedule of a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    /// When the first request is sent.
    pub(super) starts: Instant,
    /// Answers count from here on.
    pub(super) counts: Instant,
    /// When the last request is sent.
    pub(super) ends: Instant,
}

/// What all clients share.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) run: String,
    pub(super) options: Arc<BenchOptions>,
    pub(super) leader: LeaderView,
    pub(super) fleet: Arc<Vec<Registered>>,
    pub(super) limit: Duration,
    pub(super) window: Window,
    pub(super) progress: Arc<Progress>,
    /// Ends the load before its time; what is under way then is not counted.
    pub(super) stop: CancellationToken,
    /// The number of the next request.
    pub(super) tickets: AtomicU64,
}

impl Load {
    /// Runs all clients until the end and gives what they counted.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub(super) async fn run(self: &Arc<Self>) -> Result<Tally, Failure> {
        let threads = self.options.threads;
        let mut running = Vec::new();
        for thread in 0..threads {
            let share = |count: u32| count * thread / threads..count * (thread + 1) / threads;
            let own = (share(self.options.clients), share(self.options.connections()).len());
            let (load, (told, ended)) = (Arc::clone(self), tokio::sync::oneshot::channel());
            std::thread::Builder::new()
                .name(format!("bench-{thread}"))
                // The receiver is gone if another thread has failed.
                .spawn(move || drop(told.send(run_thread(&load, own))))
                .map_err(|error| {
                    Failure::new(Exit::Unavailable, format!("no thread to send from: {error}"))
                })?;
            running.push(ended);
        }
        let mut sum = Tally::default();
        for ended in running {
            let tally = ended.await.map_err(|_| Failure::new(Exit::Bug, "a thread of the load has ended"))?;
            sum.merge(tally?);
        }
        Ok(sum)
    }

    /// Requests of the open loop that were due from the first one to `end`; `None` in the closed loop.
    pub(super) fn due(&self, end: Instant) -> Option<u64> {
        let rate = self.options.rate?;
        let lasts = self.window.ends.min(end).saturating_duration_since(self.window.starts);
        u64::try_from((lasts.as_nanos() * u128::from(rate)).div_ceil(1_000_000_000)).ok()
    }

    /// When request `ticket` is due; in the closed loop as soon as a client can send it.
    fn due_at(&self, ticket: u64) -> Option<Instant> {
        let rate = self.options.rate?;
        let since_ns = u128::from(ticket) * 1_000_000_000 / u128::from(rate);
        Some(self.window.starts + Duration::from_nanos(u64::try_from(since_ns).unwrap_or(u64::MAX)))
    }

    /// Records the outcome of a request that was sent at `sent`, and was due at `due` in the open loop.
    fn count(
        &self,
        tally: &mut Tally,
        (operation, due, sent): (Operation, Option<Instant>, Instant),
        called: &Result<&[u8], Miss>,
    ) {
        let now = SystemClock.now();
        tally.requests += 1;
        // Count by completion time, because an overloaded open loop falls ever further behind its schedule. A
        // warm-up refusal counts if its pause outlasts the warm-up, because it explains the idle client.
        let stays_away = called.as_ref().err().and_then(|miss| self.pause_after(miss)).unwrap_or_default();
        if now + stays_away < self.window.counts {
            return;
        }
        let service = now.saturating_duration_since(sent);
        match called {
            Ok(_) => {
                tally.done(operation, now.saturating_duration_since(due.unwrap_or(sent)));
                if due.is_some() {
                    tally.served(operation, service);
                }
                self.progress.done(now);
            }
            Err(miss) => {
                tally.missed(miss, service);
                self.progress.missed();
            }
        }
    }

    /// A refused client pauses as long as the server asks. In the open loop, other clients send its requests.
    fn pause_after(&self, miss: &Miss) -> Option<Duration> {
        let is_refusal = miss.pause > FAILURE_PAUSE;
        (!(self.options.impatient && is_refusal)).then_some(miss.pause)
    }

    fn has_ended(&self, now: Instant) -> bool {
        now >= self.window.ends
    }
}

fn run_thread(load: &Arc<Load>, (clients, connections): (Range<u32>, usize)) -> Result<Tally, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::new(Exit::Unavailable, format!("no runtime to send from: {error}")))?;
    let tally = Rc::new(RefCell::new(Tally::default()));
    let all = LocalSet::new();
    let connections: Vec<_> = (0..connections).map(|_| Connection::to(&load.leader)).collect();
    let metronome = Rc::new(Metronome::default());
    for (number, connection) in clients.zip(connections.iter().cycle()) {
        let caller = Caller::new(Arc::clone(connection), load.limit);
        all.spawn_local(run_client(
            Arc::clone(load),
            (number, caller),
            Rc::clone(&tally),
            Rc::clone(&metronome),
        ));
    }
    runtime.block_on(async {
        tokio::select! {
            () = all => Ok(()),
            () = load.stop.cancelled() => Ok(()),
            error = metronome.run() => Err(Failure::new(Exit::Unavailable, format!("no timer to send by: {error}"))),
        }
    })?;
    let mut tally = tally.take();
    tally.cpu = thread_cpu();
    Ok(tally)
}

async fn run_client(
    load: Arc<Load>,
    (number, mut caller): (u32, Caller),
    tally: Rc<RefCell<Tally>>,
    metronome: Rc<Metronome>,
) {
    let mut script = Script::new(&load.run, number, &load.options, &load.fleet);
    let mut target = String::new();
    // After a failure, the first request connects again and reports any error.
    let _ = caller.connect().await;
    tokio::time::sleep_until(load.window.starts.into()).await;
    while !load.has_ended(SystemClock.now()) {
        let ticket = load.tickets.fetch_add(1, Ordering::Relaxed);
        let due = load.due_at(ticket);
        if let Some(due) = due.filter(|due| *due > SystemClock.now()) {
            metronome.wait_until(due.min(load.window.ends)).await;
            if load.has_ended(SystemClock.now()) {
                return;
            }
        }
        let sent = SystemClock.now();
        script.prepare(ticket);
        let called = caller.call(script.request(ticket, &mut target)).await;
        load.count(&mut tally.borrow_mut(), (script.operation(), due, sent), &called);
        match called {
            Ok(body) => script.answered(body),
            Err(miss) => {
                if let Some(pause) = load.pause_after(&miss) {
                    tokio::time::sleep_until((SystemClock.now() + pause).min(load.window.ends).into()).await;
                }
            }
        }
    }
}

/// The processor time of this thread, where the system tells it.
fn thread_cpu() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    text.split_whitespace().next()?.parse().ok().map(Duration::from_nanos)
}
