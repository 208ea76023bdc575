//! Non-blocking, bounded writer of lines to standard error.
//!
//! - A caller never waits for the reader, and lines keep their order.
//! - If the reader stalls, the oldest lines are dropped and counted, and a line in their place gives the
//!   count.
//! - Pending lines are flushed before exit, unless the reader is still stalled.
//!
//! `tracing-appender` would drop the newest lines instead, and with them the reason for an exit.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use slotkeeper_base::sync::locked;

use crate::metrics::Counter;

/// Most queued lines. The writer thread may hold as many again.
const LINES_MAX: usize = 32 * 1024;
/// Bytes of the lines that wait, unless one alone is longer.
const BYTES_MAX: usize = 4 << 20;
/// How long a flush waits for a stalled reader. A panic flushes twice, and still exits within a second.
const LAST_LINES_DEADLINE: Duration = Duration::from_millis(400);

static STANDARD_ERROR: Lines = Lines::new();
static HAS_WRITER: AtomicBool = AtomicBool::new(false);
static LOST: LazyLock<Counter> = LazyLock::new(Counter::default);

thread_local! {
    static IS_WRITER: Cell<bool> = const { Cell::new(false) };
}

/// Starts the writer thread. It calls `tell_lost` with the number of dropped lines, to log a notice in their
/// place.
pub(crate) fn start(tell_lost: fn(u64)) {
    let write = move || {
        IS_WRITER.set(true);
        loop {
            STANDARD_ERROR.pass_on(&mut io::stderr(), tell_lost);
        }
    };
    // If the thread cannot start, callers write their lines directly.
    let started = thread::Builder::new().name("log".to_owned()).spawn(write);
    HAS_WRITER.store(started.is_ok(), Ordering::Relaxed);
}

/// Queues complete lines for standard error. Writes them directly if logging is not set up.
pub fn say(lines: &[u8]) {
    if IS_WRITER.get() || !HAS_WRITER.load(Ordering::Relaxed) {
        // What can not be written is lost, never a panic: a full disk under the log must not end the service.
        let _ = io::stderr().write_all(lines);
    } else {
        STANDARD_ERROR.add(lines.to_vec());
    }
}

/// Waits briefly for the queued lines to be written. Call it just before the process exits.
pub fn flush() {
    STANDARD_ERROR.is_written_within(LAST_LINES_DEADLINE);
}

/// Lines that were lost in this process.
pub(crate) fn lost() -> Counter {
    LOST.clone()
}

/// Takes each line of the log, whole, as one piece.
pub(crate) struct Said;

impl Write for Said {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        say(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The queue between the logging threads and the writer thread.
struct Lines {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

struct Waiting {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Dropped lines that are not reported yet.
    lost: u64,
    /// How many were ever added.
    added: u64,
    /// Lines written or dropped so far.
    done: u64,
}

impl Waiting {
    fn lose(&mut self, count: u64) {
        self.lost += count;
        LOST.inc_by(count);
    }
}

impl Lines {
    const fn new() -> Self {
        let waiting = Waiting { lines: VecDeque::new(), bytes: 0, lost: 0, added: 0, done: 0 };
        Self { waiting: Mutex::new(waiting), changed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        locked(&self.waiting)
    }

    fn add(&self, line: Vec<u8>) {
        let mut waiting = self.lock();
        while waiting.lines.len() >= LINES_MAX || waiting.bytes + line.len() > BYTES_MAX {
            let Some(oldest) = waiting.lines.pop_front() else { break };
            waiting.bytes -= oldest.len();
            waiting.lose(1);
        }
        waiting.bytes += line.len();
        waiting.lines.push_back(line);
        waiting.added += 1;
        self.changed.notify_all();
    }

    /// Waits for lines and writes them.
    fn pass_on(&self, out: &mut impl Write, tell_lost: impl FnOnce(u64)) {
        let has_none = |waiting: &mut Waiting| waiting.lines.is_empty();
        let mut waiting =
            self.changed.wait_while(self.lock(), has_none).unwrap_or_else(PoisonError::into_inner);
        let (lines, lost, added) =
            (mem::take(&mut waiting.lines), mem::take(&mut waiting.lost), waiting.added);
        waiting.bytes = 0;
        drop(waiting);
        if lost > 0 {
            tell_lost(lost);
        }
        // One by one, so that lines of several processes in one pipe stay whole.
        let unwritten = lines.iter().filter(|line| out.write_all(line).is_err()).count();
        let mut waiting = self.lock();
        waiting.lose(unwritten as u64);
        waiting.done = added;
        self.changed.notify_all();
    }

    /// Whether all that was added until now is dealt with before `deadline` is over.
    fn is_written_within(&self, deadline: Duration) -> bool {
        let waiting = self.lock();
        let added = waiting.added;
        let waited = self.changed.wait_timeout_while(waiting, deadline, |waiting| waiting.done < added);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    /// Passes on what waits and gives what the reader sees.
    fn read(lines: &Lines) -> String {
        let (mut out, mut told) = (Vec::new(), String::new());
        lines.pass_on(&mut out, |lost| told = format!("{lost} lost\n"));
        told + std::str::from_utf8(&out).unwrap()
    }

    #[test]
    fn lines_are_read_in_their_order() {
        let lines = Lines::new();
        for line in ["one\n", "two\n", "three\n"] {
            lines.add(line.into());
        }
        assert_eq!(read(&lines), "one\ntwo\nthree\n");
        lines.add("four\n".into());
        assert_eq!(read(&lines), "four\n");
    }

    #[test]
    fn the_oldest_make_room_and_are_counted_once() {
        let lines = Lines::new();
        for number in 0..LINES_MAX + 3 {
            lines.add(format!("{number}\n").into());
        }
        let seen = read(&lines);
        assert!(seen.starts_with("3 lost\n3\n4\n"), "{}", &seen[..40]);
        assert!(seen.ends_with(&format!("\n{}\n", LINES_MAX + 2)));
        lines.add("on\n".into());
        assert_eq!(read(&lines), "on\n");
    }

    #[test]
    fn long_lines_make_room_for_a_longer_one() {
        let lines = Lines::new();
        lines.add(vec![b'a'; BYTES_MAX / 2]);
        lines.add(vec![b'b'; BYTES_MAX / 2]);
        lines.add(vec![b'c'; BYTES_MAX + 1]);
        assert!(read(&lines).starts_with("2 lost\nccc"));
    }

    #[test]
    fn what_can_not_be_written_is_lost_and_told_once_something_can() {
        let lines = Lines::new();
        lines.add("one\n".into());
        let full: &mut [u8] = &mut [];
        lines.pass_on(&mut &mut *full, |_| panic!("nothing was lost before"));
        lines.add("two\n".into());
        assert_eq!(read(&lines), "1 lost\ntwo\n");
    }

    /// Takes a line only when it is told to.
    struct Stalled(Receiver<()>);

    impl Write for Stalled {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.recv().unwrap();
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn the_end_waits_for_a_reader_that_reads_and_not_for_one_that_stands_still() {
        let (lines, (go_on, told)) = (Lines::new(), channel());
        assert!(lines.is_written_within(Duration::ZERO), "nothing was said");
        lines.add("the reason of the end\n".into());
        thread::scope(|scope| {
            scope.spawn(|| lines.pass_on(&mut Stalled(told), |_| {}));
            assert!(!lines.is_written_within(Duration::from_millis(10)));
            go_on.send(()).unwrap();
            assert!(lines.is_written_within(Duration::from_secs(60)));
        });
    }
}
