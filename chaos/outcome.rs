//! How a scenario or a storm ends: as PASS, VIOLATION or INVALID, with the exit status 0, 1 or 2.
//!
//! An error of the harness, a panic and an interrupt make a run invalid. They are never a pass, and never a
//! finding about Slotkeeper.

use std::panic::AssertUnwindSafe;
use std::pin::pin;

use futures::FutureExt;
use tokio::signal::unix::{SignalKind, signal};

/// Why a run did not pass.
#[derive(Debug)]
pub enum Failure {
    /// Slotkeeper broke a guarantee.
    Violation(String),
    /// The run proves nothing.
    Invalid(String),
}

pub type Checked<T = ()> = Result<T, Failure>;

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::Invalid(why)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// Turns a false condition or a missing value into a failure.
pub trait OrFail<T>: Sized {
    fn or_fail(self, failure: Failure) -> Checked<T>;

    fn or_violation(self, why: impl Into<String>) -> Checked<T> {
        self.or_fail(Failure::Violation(why.into()))
    }

    fn or_invalid(self, why: impl Into<String>) -> Checked<T> {
        self.or_fail(Failure::Invalid(why.into()))
    }
}

impl OrFail<()> for bool {
    fn or_fail(self, failure: Failure) -> Checked {
        if self { Ok(()) } else { Err(failure) }
    }
}

impl<T> OrFail<T> for Option<T> {
    fn or_fail(self, failure: Failure) -> Checked<T> {
        self.ok_or(failure)
    }
}

/// Prints the last line of a run, and exits with its status. The result of a pass names the run.
pub fn exit(result: Checked<String>) -> ! {
    let (status, line) = match result {
        Ok(title) => (0, format!("PASS {title}")),
        Err(Failure::Violation(why)) => (1, format!("VIOLATION {why}")),
        Err(Failure::Invalid(why)) => (2, format!("INVALID {why}")),
    };
    crate::tell(&line);
    std::process::exit(status)
}

/// Runs `work` until it ends, panics or is interrupted. Dropping it ends the processes that it started.
pub async fn guarded<T>(work: impl Future<Output = Checked<T>>) -> Checked<T> {
    let mut interrupt = pin!(interrupt()?);
    let result = tokio::select! {
        biased;
        () = &mut interrupt => return Err(Failure::Invalid("interrupted".to_owned())),
        result = AssertUnwindSafe(work).catch_unwind() => result,
    };

    // Ctrl-C also ends the servers, which `work` may have taken for a violation.
    interrupt.now_or_never().is_none().or_invalid("interrupted")?;
    result.ok().or_invalid("the harness itself failed")?
}

/// Completes on SIGINT, SIGTERM or SIGHUP. From this call on, those signals no longer end the process.
pub fn interrupt() -> std::io::Result<impl Future<Output = ()>> {
    let mut signals = vec![signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?];
    if !runs_under_nohup() {
        signals.push(signal(SignalKind::hangup())?);
    }
    Ok(async move {
        futures::future::select_all(signals.iter_mut().map(|signal| signal.recv().boxed())).await;
    })
}

/// SIGHUP is the lowest bit in the mask of ignored signals.
fn runs_under_nohup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}
