//! Checks a whole history: global invariants first, then the linearizability search per partition.
//!
//! A history passes only if there is no violation and every search completed.

use std::fmt;
use std::time::{Duration, Instant};

use super::election::{self, Election, Told};
use super::invariants;
use super::model::Part;
use super::operation::{Action, Operation, Outcome, Setting};
use super::search::{Finding, Limit, search};

/// Pairs of placed operations and state that the search of one part may remember.
const CONFIGURATIONS_MAX: usize = 20_000_000;
/// The default time limit for the search of one part.
pub const SEARCH_TIME_MAX: Duration = Duration::from_secs(300);

/// What a check found.
#[derive(Debug, Default)]
pub struct Report {
    pub violations: Vec<String>,
    /// Parts whose search reached a limit, which is neither a pass nor a violation, and how far each came.
    pub undecided: Vec<(u16, String)>,
    /// What was checked.
    pub counts: Counts,
}

/// The figures of a history.
#[derive(Debug, Default)]
pub struct Counts {
    /// Acknowledged requests that got slots.
    pub granted: usize,
    /// Acknowledged releases.
    pub released: usize,
    /// Other acknowledged writes: maxima, masters, records and resignations.
    pub changed: usize,
    /// Operations that were refused, and requests that got nothing.
    pub refused: usize,
    /// Answered reads and heartbeats.
    pub read: usize,
    /// Operations with an unknown outcome.
    pub unknown: usize,
    /// Completed operations that began or ended during a fault.
    pub in_fault: usize,
    /// Operations on elections and their records.
    pub of_elections: usize,
    /// Slots granted.
    pub slots_granted: usize,
    pub parts: usize,
    /// The most operations of one part that were under way at once.
    pub overlap_max: usize,
    /// How long the check took.
    pub time: Duration,
}

impl Counts {
    /// Acknowledged writes. A request that got nothing is none.
    pub fn written(&self) -> usize {
        self.granted + self.released + self.changed
    }

    /// Operations that were answered, including refusals.
    pub fn completed(&self) -> usize {
        self.written() + self.refused + self.read
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} completed: {} writes acknowledged ({} granted, {} released, {} others), {} refused, {} reads and heartbeats; \
             {} of all during faults; {} unknown, {} slots granted, {} on elections, {} parts, overlap at most {}, checked in {:.1?}",
            self.completed(),
            self.written(),
            self.granted,
            self.released,
            self.changed,
            self.refused,
            self.read,
            self.in_fault,
            self.unknown,
            self.slots_granted,
            self.of_elections,
            self.parts,
            self.overlap_max,
            self.time
        )
    }
}

/// Checks a history. `search_time` limits the search of each part.
pub fn check(setting: &Setting, operations: Vec<Operation>, search_time: Duration) -> Report {
    let began = Instant::now();
    let mut report = Report { counts: count(&operations), ..Report::default() };
    report.violations = invariants::broken(&operations);
    let mut parts: Vec<Vec<Operation>> = vec![Vec::new(); usize::from(setting.parts)];
    for operation in operations.into_iter().filter(is_of_consequence) {
        parts[usize::from(operation.part)].push(operation);
    }
    report.counts.parts = parts.len();
    for (number, operations) in (0..).zip(parts) {
        report.counts.overlap_max = report.counts.overlap_max.max(longest_overlap(&operations));
        // The election shares nothing with the slots, so each is searched alone.
        let (of_election, of_slots): (Vec<_>, Vec<_>) =
            operations.into_iter().partition(|operation| matches!(operation.action, Action::Election { .. }));
        report.counts.of_elections += of_election.len();
        report
            .violations
            .extend(election::ended_early(&of_election).map(|what| format!("part {number}: {what}")));
        let limit = Limit { configurations: CONFIGURATIONS_MAX, deadline: Instant::now() + search_time };
        let slots = search(&Part::new(setting, &of_slots), &of_slots, limit);
        for finding in [slots, search(&Election, &of_election, limit)] {
            match finding {
                Finding::Linearizable => {}
                Finding::Violation(account) => {
                    report.violations.push(format!("part {number} is not linearizable: {account}"));
                }
                Finding::Undecided(account) => report.undecided.push((number, account)),
            }
        }
    }
    report.counts.time = began.elapsed();
    report
}

/// A read or a heartbeat without an answer says nothing.
fn is_of_consequence(operation: &Operation) -> bool {
    operation.is_write() || operation.is_known()
}

fn count(operations: &[Operation]) -> Counts {
    let mut counts = Counts::default();
    for operation in operations {
        let those_like_it = match (&operation.action, &operation.outcome) {
            (_, Outcome::Unknown) => &mut counts.unknown,
            (_, Outcome::Refused | Outcome::Election { told: Told::StaleTerm | Told::VersionMismatch }) => {
                &mut counts.refused
            }
            (_, Outcome::Granted { slots }) if slots.is_empty() => &mut counts.refused,
            (_, Outcome::Granted { slots }) => {
                counts.slots_granted += slots.len();
                &mut counts.granted
            }
            (Action::Release { .. }, _) => &mut counts.released,
            _ if operation.is_write() => &mut counts.changed,
            _ => &mut counts.read,
        };
        *those_like_it += 1;
        if operation.in_fault && operation.is_known() {
            counts.in_fault += 1;
        }
    }
    counts
}

/// The most operations under way at once; one without an end is under way from its beginning on.
fn longest_overlap(operations: &[Operation]) -> usize {
    let mut events: Vec<(u64, bool)> = Vec::with_capacity(operations.len() * 2);
    for operation in operations {
        events.push((operation.began_ns, false));
        events.extend(operation.ended_ns.map(|ended_ns| (ended_ns, true)));
    }
    events.sort_unstable();
    let (mut now, mut most) = (0usize, 0);
    for (_, ends) in events {
        if ends {
            now -= 1
        } else {
            now += 1
        }
        most = most.max(now);
    }
    most
}
