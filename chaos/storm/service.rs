//! Availability in a nemesis run: the longest time without an acknowledged write during and after each fault.
//!
//! A fault that leaves no fully connected majority is measured only from its end. If no write follows, that
//! is reported instead of a duration. Reads and refusals do not count.

use std::fmt::Write;

use super::fault_kind::FaultKind;
use crate::linear::operation::{Operation, Outcome};

/// One fault on the clock of the history.
#[derive(Debug, Clone, Copy)]
pub struct Dealt {
    pub kind: FaultKind,
    /// Just before the injection.
    pub began_ns: u64,
    /// Just after the removal.
    pub ended_ns: u64,
}

/// A time without an acknowledged write.
#[derive(Debug, Clone, Copy)]
struct Silence {
    kind: FaultKind,
    when: &'static str,
    milliseconds: Option<u64>,
}

const DURING: &str = "during";
const AFTER: &str = "after the end of";

/// All silences of a storm.
#[derive(Debug, Default)]
pub struct Service {
    silences: Vec<Silence>,
}

impl Service {
    /// Measures the gaps during and after each fault, up to `calm_ended_ns`.
    pub fn of(faults: &[Dealt], calm_ended_ns: u64, operations: &[Operation]) -> Self {
        let mut acknowledged_ns: Vec<u64> = operations.iter().filter_map(acknowledged).collect();
        acknowledged_ns.sort_unstable();
        Self::of_times(faults, calm_ended_ns, &acknowledged_ns)
    }

    fn of_times(faults: &[Dealt], calm_ended_ns: u64, acknowledged_ns: &[u64]) -> Self {
        let mut silences = Vec::new();
        for (number, fault) in faults.iter().enumerate() {
            let mut note = |when, nanoseconds: Option<u64>| {
                let milliseconds = nanoseconds.map(|time| time / 1_000_000);
                silences.push(Silence { kind: fault.kind, when, milliseconds });
            };
            let next = faults.get(number + 1);
            let until_ns = next.map_or(calm_ended_ns, |next| next.began_ns);

            if fault.kind.leaves_a_majority() {
                // The next fault may take the majority away before another write is acknowledged.
                let during = if next.is_some_and(|next| !next.kind.leaves_a_majority()) {
                    Some(longest_silence_within(acknowledged_ns, fault.began_ns, until_ns))
                } else {
                    longest_silence(acknowledged_ns, fault.began_ns, fault.ended_ns)
                };
                note(DURING, during);
            }
            note(AFTER, Some(longest_silence_within(acknowledged_ns, fault.ended_ns, until_ns)));
        }
        Self { silences }
    }

    /// Describes the gaps that exceeded `bar_ms` or never ended.
    pub fn longer_than(&self, bar_ms: u64) -> Vec<String> {
        let long =
            self.silences.iter().filter(|silence| silence.milliseconds.is_none_or(|time| time > bar_ms));
        long.map(|silence| {
            let time = silence.milliseconds.map_or("for ever".to_owned(), |time| format!("for {time} ms"));
            format!("no write was acknowledged {time} {} {:?}", silence.when, silence.kind)
        })
        .collect()
    }

    /// The longest silence during and after faults, and the median of all.
    pub fn summary(&self) -> String {
        let mut times: Vec<u64> = self.silences.iter().filter_map(|silence| silence.milliseconds).collect();
        times.sort_unstable();
        let Some(median) = times.get(times.len() / 2) else { return "no silences".to_owned() };
        let mut text = format!("silence: median {median} ms");
        for when in [DURING, AFTER] {
            let those = self.silences.iter().filter(|silence| silence.when == when);
            if let Some(Silence { kind, milliseconds: Some(time), .. }) =
                those.max_by_key(|silence| silence.milliseconds)
            {
                write!(text, ", at most {time} ms {when} {kind:?}").expect("a string takes all");
            }
        }
        text
    }
}

/// The longest gap from `from_ns` to the first acknowledgement at or after `until_ns`. `None` if there is no
/// such acknowledgement.
fn longest_silence(acknowledged_ns: &[u64], from_ns: u64, until_ns: u64) -> Option<u64> {
    let mut last_ns = from_ns;
    let mut longest = 0;
    let begin = acknowledged_ns.partition_point(|time_ns| *time_ns < from_ns);
    for time_ns in &acknowledged_ns[begin..] {
        longest = longest.max(time_ns - last_ns);
        if *time_ns >= until_ns {
            return Some(longest);
        }
        last_ns = *time_ns;
    }
    None
}

/// The longest time without an acknowledgement between two moments.
fn longest_silence_within(acknowledged_ns: &[u64], from_ns: u64, until_ns: u64) -> u64 {
    let place_of = |moment_ns| acknowledged_ns.partition_point(|time_ns| *time_ns < moment_ns);
    let within = &acknowledged_ns[place_of(from_ns)..place_of(until_ns.max(from_ns))];
    let (mut last_ns, mut longest) = (from_ns, 0);
    for time_ns in within.iter().copied().chain([until_ns]) {
        longest = longest.max(time_ns.saturating_sub(last_ns));
        last_ns = time_ns;
    }
    longest
}

/// When a write was acknowledged.
fn acknowledged(operation: &Operation) -> Option<u64> {
    let is_done = !matches!(operation.outcome, Outcome::Refused | Outcome::Unknown);
    operation.ended_ns.filter(|_| operation.is_write() && is_done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_of_all_servers_does_not_count_against_the_fault_before_it() {
        let ns = |seconds: u64| seconds * 1_000_000_000;
        let faults = [(FaultKind::LateLeader, 10, 20), (FaultKind::KillAll, 20, 24)]
            .map(|(kind, began, ended)| Dealt { kind, began_ns: ns(began), ended_ns: ns(ended) });
        let too_long =
            |seconds: [u64; 4]| Service::of_times(&faults, ns(27), &seconds.map(ns)).longer_than(5_000);

        assert_eq!(too_long([11, 15, 19, 26]), [""; 0]);
        assert_eq!(too_long([11, 12, 13, 26]), ["no write was acknowledged for 7000 ms during LateLeader"]);
    }

    #[test]
    fn an_outage_that_begins_a_moment_after_a_fault_counts() {
        assert_eq!(longest_silence_within(&[5, 11, 12, 70, 80], 10, 75), 58);
        assert_eq!(longest_silence_within(&[5, 11, 12], 10, 75), 63, "up to the next fault");
        assert_eq!(longest_silence_within(&[], 10, 75), 65);
        assert_eq!(longest_silence_within(&[5, 80], 10, 10), 0);
    }
}
