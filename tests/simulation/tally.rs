//! Fault coverage: counts the faults whose effect was observed.
//!
//! Counts are deterministic per seed and do not influence the run. `runner.rs` sums them, and fails a run in
//! which some effect was too rare to prove anything.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

/// What can be seen of a fault.
#[derive(Debug, Clone, Copy)]
pub enum Effect {
    /// The process of a server was gone.
    Crash,
    /// Some of what a disk had not synced did not survive a crash.
    LostTail,
    /// Bytes did not get through a cut.
    Cut,
    /// A write did not fit on a disk.
    FailedWrite,
    /// A client was refused because the disk of the leader was full.
    FullDisk,
    /// A server stood still and went on.
    Pause,
    /// The wall clock of a running server was set.
    ClockJump,
    /// The end of a log was cut off.
    Truncation,
    /// A server took a snapshot of what its log did not reach.
    InstalledSnapshot,
    /// A member came, got its vote or went.
    MembershipChange,
    /// A session began after another one.
    LeaderChange,
    /// A TaskManager was cordoned or drained.
    ClosedTaskManager,
    /// The queue got another maximum while jobs held slots.
    LimitedQueue,
    /// A slot was given back because its work could not be started.
    FailedStart,
    /// A TaskManager came back with another offer.
    OtherOffer,
}

/// How often each effect was seen, by its name.
#[derive(Debug, Clone, Default)]
pub struct Tally(BTreeMap<String, u64>);

thread_local! {
    static SEEN: RefCell<Tally> = RefCell::default();
}

/// Counts an effect of this run.
pub fn saw(effect: Effect) {
    SEEN.with_borrow_mut(|seen| seen.add(&format!("{effect:?}"), 1));
}

/// What this run has seen.
pub fn summary() -> Tally {
    SEEN.with_borrow(Tally::clone)
}

impl Tally {
    fn add(&mut self, effect: &str, count: u64) {
        *self.0.entry(effect.to_owned()).or_default() += count;
    }

    /// Adds what the line of a seed reports at its end.
    pub fn take(&mut self, line: &str) {
        let (_, counts) = line.rsplit_once("saw").expect("every seed says what it saw");
        for (effect, count) in counts.split(',').filter_map(|count| count.trim().split_once(' ')) {
            self.add(effect, count.parse().expect("a count is a number"));
        }
    }

    /// Fails unless each of these was seen so often.
    pub fn check(&self, least: &[(Effect, u64)]) {
        let count = |effect: &Effect| self.0.get(&format!("{effect:?}")).copied().unwrap_or_default();
        let rare: Vec<_> = least.iter().filter(|(effect, least)| count(effect) < *least).collect();
        assert!(rare.is_empty(), "these faults had less effect than they should: {rare:?}; seen were {self}");
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> = self.0.iter().map(|(effect, count)| format!("{effect} {count}")).collect();
        formatter.write_str(&counts.join(", "))
    }
}
