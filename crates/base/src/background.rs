//! Offloading of CPU-heavy work from the async runtime, with optional throttling.
//!
//! On a multi-threaded runtime the work runs on a separate thread. On a single-threaded runtime it runs
//! inline, which keeps execution deterministic. `run` starts the work at the call, even if its result is
//! never awaited.

use std::cell::Cell;
use std::future::{Ready, ready};
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use crate::clock::{Clock as _, SystemClock, thread_time};
use futures::future::Either;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle, JoinSet, spawn_blocking};
use tokio::time::sleep;

/// Resolves to the result of the work, or to an error if it panicked.
pub type Working<T> = Either<JoinHandle<T>, Ready<Result<T, JoinError>>>;

/// Begins `work`. Called from within a runtime.
pub fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Working<T> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => Either::Right(ready(Ok(work()))),
        _ => Either::Left(spawn_blocking(work)),
    }
}

/// Nice increment of background work. Under contention it still gets a tenth of a serving thread's CPU time.
#[cfg(target_os = "linux")]
const ASIDE_NICE: i32 = 10;
/// Shortest run between two pauses. A thread that wakes meanwhile may wait this long, and a request wakes
/// about ten threads.
const TURN_MIN: Duration = Duration::from_micros(100);
/// After waiting for a CPU, the work runs for a tenth of that wait. Its low priority already throttles it
/// then, and short runs would starve it.
const WAIT_PER_TURN: u32 = 10;
/// Length of a pause, as a multiple of the CPU time used before it.
const REST_PER_WORK: u32 = 3;
/// Pause factor for work that may take minutes: 4% of a CPU, while its runs are short.
const LONG_REST_PER_WORK: u32 = 24;
/// Upper limit of a run and of a pause.
const STRETCH_MAX: Duration = Duration::from_millis(5);

/// Runs non-urgent `work` on its own thread. A pass over the whole state takes seconds of CPU time and would
/// delay requests, so `work` should call [`Pace::step_aside`] once it holds no contended lock.
///
/// # Errors
/// If no thread can be started, or the work panicked.
pub async fn aside<T: Send + 'static>(work: impl FnOnce(&Pace) -> T + Send + 'static) -> io::Result<T> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work(&Pace { turn: None }));
    }
    let (told, done) = oneshot::channel();
    let begun = move || {
        let _ = told.send(work(&Pace { turn: Some(Cell::new(Turn::after(Duration::ZERO))) }));
    };
    thread::Builder::new().name("aside".to_owned()).spawn(begun)?;
    done.await.map_err(io::Error::other)
}

/// Keeps a thread for `run` until the result is dropped. If the system refuses a thread, Tokio queues the
/// work for another one, but panics without one.
pub fn reserve_thread() -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
        tasks.spawn(keep_a_blocking_thread());
    }
    tasks
}

async fn keep_a_blocking_thread() {
    // Tokio stops a thread that has been idle for 10 seconds.
    const INTERVAL: Duration = Duration::from_secs(3);

    while spawn_blocking(|| ()).await.is_ok() {
        sleep(INTERVAL).await;
    }
}

/// Throttles background work with pauses. Low priority is not enough: the kernel lets a thread finish its
/// time slice of a few milliseconds, and a request passes through many threads.
pub struct Pace {
    /// The current run; `None` on a single-threaded runtime.
    turn: Option<Cell<Turn>>,
}

/// One run of work between two pauses.
#[derive(Clone, Copy)]
struct Turn {
    /// The earliest end of the run.
    lasts_until: Instant,
    /// The thread's CPU time at the start of the run.
    worked_before: Duration,
    length: Duration,
}

impl Turn {
    /// Starts a run, after the thread `waited` for a CPU.
    fn after(waited: Duration) -> Self {
        let length = turn_after(waited);
        Self { lasts_until: SystemClock.now() + length, worked_before: thread_time(), length }
    }

    /// The CPU time of this run, if it is over. Time spent descheduled extends the run.
    fn worked(&mut self) -> Option<Duration> {
        // The monotonic clock is cheap and never slower than the CPU clock, which needs a system call.
        let now = SystemClock.now();
        if now < self.lasts_until {
            return None;
        }
        let worked = thread_time().saturating_sub(self.worked_before);
        self.lasts_until = now + self.length.saturating_sub(worked);
        (worked >= self.length).then_some(worked)
    }
}

impl Pace {
    /// Lowers this thread's priority. Release contended locks first: at low priority, a 5 ms copy under a
    /// lock would block every request for 50 ms.
    pub fn step_aside(&self) {
        #[cfg(target_os = "linux")]
        if self.turn.is_some() {
            lower_priority();
        }
    }

    /// CPU time used so far. Zero on a single-threaded runtime, where virtual time does not advance during
    /// work.
    pub fn worked(&self) -> Duration {
        self.turn.as_ref().map_or(Duration::ZERO, |_| thread_time())
    }

    /// Pauses in proportion to the current run, if that run is over. Cheap enough to call at every step.
    pub fn rest(&self) {
        self.rest_for(REST_PER_WORK);
    }

    /// Like `rest`, with much longer pauses, for work that no caller waits for.
    pub fn rest_long(&self) {
        self.rest_for(LONG_REST_PER_WORK);
    }

    fn rest_for(&self, times: u32) {
        let Some(turn) = &self.turn else { return };
        let mut current = turn.get();
        let worked = current.worked();
        turn.set(current);
        let Some(worked) = worked else { return };
        let (asleep_at, rest) = (SystemClock.now(), rest_after(worked, times));
        thread::sleep(rest);
        let waited = SystemClock.now().saturating_duration_since(asleep_at).saturating_sub(rest);
        turn.set(Turn::after(waited));
    }
}

fn turn_after(waited: Duration) -> Duration {
    (waited / WAIT_PER_TURN).clamp(TURN_MIN, STRETCH_MAX)
}

fn rest_after(worked: Duration, times: u32) -> Duration {
    worked.saturating_mul(times).min(STRETCH_MAX)
}

/// Lowers the priority of this thread; where that is not allowed, its work is done all the same.
#[cfg(target_os = "linux")]
fn lower_priority() {
    let nice = rustix::process::getpriority_process(None).unwrap_or_default();
    let _ = rustix::process::setpriority_process(None, nice.saturating_add(ASIDE_NICE));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn on_one_thread_the_work_is_done_before_the_call_returns() {
        let own = std::thread::current().id();
        let Either::Right(done) = run(|| std::thread::current().id()) else { panic!("it went elsewhere") };
        assert_eq!(done.await.unwrap(), own);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn on_several_threads_the_work_leaves_the_caller() {
        let own = std::thread::current().id();
        assert_ne!(run(|| std::thread::current().id()).await.unwrap(), own);
        assert_ne!(aside(|_| std::thread::current().id()).await.unwrap(), own);
    }

    #[tokio::test]
    async fn work_aside_is_done_on_the_one_thread_that_there_is() {
        let own = std::thread::current().id();
        assert_eq!(aside(|_| std::thread::current().id()).await.unwrap(), own);
    }

    #[test]
    fn a_rest_is_some_times_the_work_and_never_long() {
        assert_eq!(rest_after(Duration::from_millis(1), REST_PER_WORK), Duration::from_millis(3));
        assert_eq!(rest_after(Duration::from_secs(60), REST_PER_WORK), STRETCH_MAX);
        assert_eq!(rest_after(Duration::MAX, LONG_REST_PER_WORK), STRETCH_MAX);
    }

    #[test]
    fn a_turn_is_short_unless_the_work_has_to_wait_long_for_it() {
        assert_eq!(turn_after(Duration::ZERO), TURN_MIN);
        assert_eq!(turn_after(Duration::from_micros(900)), TURN_MIN);
        assert_eq!(turn_after(Duration::from_millis(30)), Duration::from_millis(3));
        assert_eq!(turn_after(Duration::MAX), STRETCH_MAX);
    }

    #[test]
    fn a_turn_in_which_others_had_the_processor_is_not_looked_at_again_before_it_can_be_over() {
        let length = Duration::from_secs(3_600);
        let mut turn = Turn { lasts_until: SystemClock.now(), worked_before: thread_time(), length };
        assert_eq!(turn.worked(), None);
        assert!(turn.lasts_until > SystemClock.now());
    }

    #[tokio::test]
    async fn work_rests_only_where_something_runs_beside_it() {
        assert!(
            aside(|pace| pace.turn.is_none()).await.unwrap(),
            "virtual clocks must not wait for real ones"
        );
        let rests_at_last = |pace: &Pace| {
            let worked_before = || pace.turn.as_ref().map(|turn| turn.get().worked_before);
            let first = worked_before();
            (0..10_000_000).any(|_| {
                pace.rest();
                worked_before() != first
            })
        };
        let several = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        assert!(several.spawn(aside(rests_at_last)).await.unwrap().unwrap());
        several.shutdown_background();
    }

    #[cfg(target_os = "linux")]
    #[tokio::test(flavor = "multi_thread")]
    async fn work_aside_leaves_the_processors_to_others_and_nobody_else_does() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let before = nice();
        let aside = aside(move |pace| {
            let while_it_copies = nice();
            pace.step_aside();
            (while_it_copies, nice())
        });
        assert_eq!(aside.await.unwrap(), (before, (before + ASIDE_NICE).min(19)));
        assert_eq!(run(nice).await.unwrap(), before);
        assert_eq!(nice(), before);
    }
}
