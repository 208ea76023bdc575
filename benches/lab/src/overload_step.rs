//! Result of one overload step: offered, served and refused requests, evaluated against the targets.
//!
//! A request that was never sent counts as neither served nor refused.

use serde_json::{Value, json};

use crate::bars::Verdict;
use crate::figures::median;
use crate::prober::Refusals;

/// Answers that say that nothing was done.
const REFUSALS: [&str; 5] =
    ["overloaded", "idempotency_table_full", "no_leader", "leadership_lost", "shutting_down"];
/// The overload that the bars ask for.
const FACTOR_WANTED: u32 = 10;
/// What has to be sent of it at least.
const OFFERED_SHARE_MIN: f64 = 0.95;
/// What is served of the capacity at least on a machine that does other work as well: up to twice the capacity, and beyond.
const SERVED_BESIDE_WORK_MIN: [f64; 2] = [0.5, 0.35];

/// What one step gave.
pub struct Step {
    pub offered: f64,
    pub goodput: f64,
    /// That in what the cluster could do just before.
    pub of_capacity: f64,
    /// What was offered, in the same.
    pub offered_of_capacity: f64,
    pub accepted_p99_ms: f64,
    pub refused: u64,
    pub refused_p99_ms: f64,
    pub broken: u64,
    /// All that was not done, by code.
    pub errors: String,
    pub longest_gap_ms: f64,
    /// Whether the leader changed meanwhile, so that outcomes may be unknown.
    pub had_election: bool,
    /// What clients beside the load saw of refusals.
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
            offered_of_capacity: 0.0,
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

    /// The turns of one step: medians of what was served and offered, the worst of what took time, and all that went wrong.
    pub fn of_turns(turns: Vec<Self>) -> Self {
        let middle = |value: fn(&Self) -> f64| median(turns.iter().map(value));
        let worst = |value: fn(&Self) -> f64| turns.iter().map(value).fold(0.0, f64::max);
        let errors: Vec<&str> = turns.iter().map(|turn| turn.errors.as_str()).collect();
        Self {
            offered: middle(|turn| turn.offered),
            offered_of_capacity: middle(|turn| turn.offered_of_capacity),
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

    /// Whether less of the capacity was served than other work on the machine explains. Its speed does not matter: the capacity was
    /// measured right before.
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

    /// The step for the record.
    pub fn json(&self, name: &str) -> Value {
        json!({
            "step": name,
            "offered_per_second": self.offered,
            "offered_of_capacity": self.offered_of_capacity,
            "goodput_per_second": self.goodput,
            "of_capacity": self.of_capacity,
            "accepted_p99_ms": self.accepted_p99_ms,
            "refused": self.refused,
            "refused_p99_ms": self.refused_p99_ms,
            "probed_refusals": self.probed.seen(),
            "probed_refusal_p99_ms": self.probed.p99_ms(),
            "probed_without_retry_after": self.probed.without_retry_after,
            "broken": self.broken,
            "longest_gap_ms": self.longest_gap_ms,
            "had_election": self.had_election,
        })
    }
}

fn counted<'report>((code, count): (&'report String, &Value)) -> (&'report String, u64) {
    (code, count.as_u64().unwrap_or_default())
}

/// How the bars stand by the steps of the open loop.
pub fn verdicts(steps: &[(u32, Step)]) -> Vec<Verdict> {
    let calm = steps.iter().filter(|(_, step)| !step.had_election);
    let broken: u64 = calm.map(|(_, step)| step.broken).sum();
    let seen: usize = steps.iter().map(|(_, step)| step.probed.seen()).sum();
    let without_retry_after: u64 = steps.iter().map(|(_, step)| step.probed.without_retry_after).sum();
    let header = match seen {
        0 => Verdict::aside("overload-header", None, "the clients beside the load were never refused"),
        _ => Verdict::of("overload-header", without_retry_after as f64),
    };
    let mut verdicts = vec![header, Verdict::of("overload-broken", broken as f64)];
    let ids = ["overload-goodput", "overload-refusal"];
    let Some((_, step)) = steps.iter().find(|(factor, _)| *factor >= FACTOR_WANTED) else {
        let why = format!("no step at {FACTOR_WANTED} times the capacity");
        verdicts.extend(ids.map(|id| Verdict::aside(id, None, why.clone())));
        return verdicts;
    };
    let offered = step.offered_of_capacity;
    let is_offered = offered >= f64::from(FACTOR_WANTED) * OFFERED_SHARE_MIN;
    let why = format!("the machine could offer {offered:.1} times the capacity beside the servers");
    verdicts.push(Verdict::if_so(is_offered, ids[0], step.of_capacity, &why));
    verdicts.push(match step.probed.seen() {
        0 => Verdict::aside(ids[1], None, "the clients beside the load were never refused"),
        _ => Verdict::if_so(is_offered, ids[1], step.probed.p99_ms(), &why),
    });
    verdicts
}

#[cfg(test)]
mod tests {
    use super::{Refusals, Step, verdicts};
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
    fn bars_of_what_did_not_happen_are_not_judged() {
        let of = |steps: &[(u32, Step)], id: &str| {
            let all = verdicts(steps);
            all.into_iter().find(|verdict| verdict.id == id).unwrap().is_met()
        };
        let offered_less = [(10, Step { of_capacity: 0.9, offered_of_capacity: 1.4, ..step(5_000) })];
        assert_eq!(of(&offered_less, "overload-goodput"), None, "that was 1.4 times the capacity");
        let ten = [(10, Step { of_capacity: 0.9, offered_of_capacity: 10.0, ..step(91_000) })];
        assert_eq!(of(&ten, "overload-goodput"), Some(true));
        assert_eq!(of(&ten, "overload-refusal"), None, "nobody looked at a refusal");
        assert_eq!(of(&ten, "overload-header"), None, "nobody looked at a refusal");
        for (took_ms, is_soon) in [(12.0, true), (80.0, false)] {
            let probed = Refusals { times_ms: vec![took_ms], ..Refusals::default() };
            let ten = [(10, Step { probed, of_capacity: 0.9, offered_of_capacity: 10.0, ..step(91_000) })];
            assert_eq!(of(&ten, "overload-refusal"), Some(is_soon));
            assert_eq!(of(&ten, "overload-header"), Some(true));
        }
        assert_eq!(of(&[(10, step(0))], "overload-refusal"), None);
        assert_eq!(of(&[(2, step(0))], "overload-goodput"), None);
    }
}
