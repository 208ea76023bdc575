//! Result of one overload step: offered, served and refused requests.
//!
//! A request that was never sent counts as neither served nor refused.

use serde_json::Value;

use crate::figures::median;
use crate::prober::Refusals;

/// Error codes that guarantee that the request had no effect.
const REFUSALS: [&str; 5] =
    ["overloaded", "idempotency_table_full", "no_leader", "leadership_lost", "shutting_down"];
/// The least goodput as a share of the capacity: at up to twice the capacity, and beyond. Both allow for
/// other work on the machine.
const SERVED_BESIDE_WORK_MIN: [f64; 2] = [0.5, 0.35];

/// The result of one step.
pub struct Step {
    pub offered: f64,
    pub goodput: f64,
    /// The goodput, divided by the capacity measured just before.
    pub of_capacity: f64,
    pub accepted_p99_ms: f64,
    pub refused: u64,
    pub refused_p99_ms: f64,
    pub broken: u64,
    /// Counts of refusals and failures, by code.
    pub errors: String,
    pub longest_gap_ms: f64,
    /// Whether the leader changed meanwhile, so that outcomes may be unknown.
    pub had_election: bool,
    /// The refusals that the probes received.
    pub probed: Refusals,
}

impl Step {
    /// Reads the report of `slotkeeper bench`.
    pub fn of(report: &Value) -> Self {
        let number = |value: &Value| value.as_f64().unwrap_or_default();
        let operations = report["operations"].as_array().map(Vec::as_slice).unwrap_or_default();
        let errors: Vec<(&String, u64)> =
            report["errors"].as_object().into_iter().flatten().map(counted).collect();
        let of = |is_refusal: bool| -> u64 {
            let those = errors.iter().filter(|(code, _)| REFUSALS.contains(&code.as_str()) == is_refusal);
            those.map(|(_, count)| count).sum()
        };
        let goodput: f64 = operations.iter().map(|operation| number(&operation["per_second"])).sum();
        let accepted = operations.iter().map(|operation| number(&operation["service_ms"]["p99"]));
        let missed = (of(true) + of(false)) as f64 / number(&report["seconds"]).max(1e-3);
        Self {
            offered: goodput + missed,
            goodput,
            of_capacity: 0.0,
            accepted_p99_ms: accepted.fold(0.0, f64::max),
            refused: of(true),
            refused_p99_ms: number(&report["error_latency_ms"]["p99"]),
            broken: of(false),
            errors: report["errors"].to_string(),
            longest_gap_ms: number(&report["longest_gap_ms"]),
            had_election: false,
            probed: Refusals::default(),
        }
    }

    /// Combines turns into their median rates, worst latencies and total errors.
    pub fn of_turns(turns: Vec<Self>) -> Self {
        let middle = |value: fn(&Self) -> f64| median(turns.iter().map(value));
        let worst = |value: fn(&Self) -> f64| turns.iter().map(value).fold(0.0, f64::max);
        let errors: Vec<&str> = turns.iter().map(|turn| turn.errors.as_str()).collect();
        Self {
            offered: middle(|turn| turn.offered),
            goodput: middle(|turn| turn.goodput),
            of_capacity: middle(|turn| turn.of_capacity),
            accepted_p99_ms: worst(|turn| turn.accepted_p99_ms),
            refused: turns.iter().map(|turn| turn.refused).sum(),
            refused_p99_ms: worst(|turn| turn.refused_p99_ms),
            broken: turns.iter().map(|turn| turn.broken).sum(),
            errors: errors.join(" "),
            longest_gap_ms: worst(|turn| turn.longest_gap_ms),
            had_election: turns.iter().any(|turn| turn.had_election),
            probed: Refusals {
                without_retry_after: turns.iter().map(|turn| turn.probed.without_retry_after).sum(),
                times_ms: turns.iter().flat_map(|turn| turn.probed.times_ms.iter().copied()).collect(),
            },
        }
    }

    /// Whether the goodput has collapsed. It is relative to the capacity, so a slow machine passes too.
    pub fn serves_too_little(&self, factor: u32) -> bool {
        let [up_to_twice, beyond] = SERVED_BESIDE_WORK_MIN;
        let least = if factor <= 2 { up_to_twice } else { beyond };
        self.of_capacity < least
    }

    /// One row of the table.
    pub fn print(&self, factor: &str, capacity: f64) {
        println!(
            "{factor:>6} {:>9.0} {:>9.0} {:>8.2} {:>13.1} {:>9} {:>12.1} {:>7} {:>8.0}",
            self.offered,
            self.goodput,
            self.goodput / capacity,
            self.accepted_p99_ms,
            self.refused,
            self.refused_p99_ms,
            self.broken,
            self.longest_gap_ms,
        );
        if self.refused + self.broken > 0 {
            let (seen, p99_ms) = (self.probed.seen(), self.probed.p99_ms());
            println!(
                "       not done: {}; {seen} refusals beside the load with a p99 of {p99_ms:.1} ms",
                self.errors
            );
        }
    }

    /// Describes each check that failed; `at` names the step.
    pub fn failures(&self, at: &str) -> Vec<String> {
        let checks = [
            (self.broken > 0 && !self.had_election, "connections broke or outcomes were unknown"),
            (self.goodput == 0.0, "nothing was served"),
            (self.probed.without_retry_after > 0, "a refusal had no `Retry-After`"),
        ];
        let failed = checks.into_iter().filter(|(has_failed, _)| *has_failed);
        failed.map(|(_, text)| format!("at {at} {text}")).collect()
    }
}

fn counted<'report>((code, count): (&'report String, &Value)) -> (&'report String, u64) {
    (code, count.as_u64().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::{Refusals, Step};
    use serde_json::json;

    fn step(refused: u64) -> Step {
        Step::of(&json!({
            "seconds": 10.0,
            "operations": [{"per_second": 900.0, "service_ms": {"p99": 20.0}}],
            "errors": {"overloaded": refused, "broken": 0},
            "error_latency_ms": {"p99": 12.0},
            "longest_gap_ms": 30.0,
        }))
    }

    #[test]
    fn what_was_refused_counts_as_offered_and_not_as_served() {
        let step = step(5_000);
        assert_eq!((step.goodput, step.offered, step.refused), (900.0, 1400.0, 5_000));
    }

    #[test]
    fn a_busy_machine_serves_half_of_its_capacity_at_twice_and_a_third_at_ten_times() {
        let too_little = |of_capacity, factor| Step { of_capacity, ..step(0) }.serves_too_little(factor);
        assert!(too_little(0.4, 1) && too_little(0.4, 2) && !too_little(0.4, 10));
        assert!(!too_little(0.6, 2) && too_little(0.3, 10));
    }

    #[test]
    fn a_step_fails_on_a_refusal_without_a_delay_and_on_errors_outside_an_election() {
        let failures = |step: Step| step.failures("twice the capacity").len();
        assert_eq!(failures(step(5_000)), 0);
        assert_eq!(failures(Step { broken: 1, ..step(0) }), 1);
        assert_eq!(failures(Step { broken: 1, had_election: true, ..step(0) }), 0);
        let probed = Refusals { without_retry_after: 1, times_ms: vec![1.0] };
        assert_eq!(failures(Step { probed, ..step(1) }), 1);
    }
}
