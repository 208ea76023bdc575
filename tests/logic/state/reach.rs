//! Coverage test of the generator: it must reach every command and nearly every refusal.

use std::collections::BTreeMap;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use slotkeeper_state::{Command, Event, Record, Rejection, StaleDecision};
use slotkeeper_testkit::counts::{by_tier, is_thorough};

use super::examples::{variant_of, variants_of};
use super::generator::{play, run};

/// Rejections that random runs need not reach. The first two need longer runs, the third comes mostly from
/// the API layer, the fourth needs a second cluster, and only the leader gives the last two.
const OUT_OF_REACH: [&str; 6] = [
    "IdempotencyTableFull",
    "LimitReached",
    "UnknownAllocation",
    "WrongCluster",
    "UpgradeNotFinalized",
    "KeyShareUsed",
];

/// How often each command was done, each refusal given, each event told.
#[derive(Default)]
struct Counts {
    done: BTreeMap<String, u32>,
    refused: BTreeMap<String, u32>,
    stale: BTreeMap<String, u32>,
    told: BTreeMap<String, u32>,
}

fn counts(runs: usize, steps: usize) -> Counts {
    let mut runner =
        TestRunner::new_with_rng(Config::default(), TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let mut counts = Counts::default();
    for _ in 0..runs {
        let played = play(&run(steps).new_tree(&mut runner).unwrap().current()).unwrap();
        for (record, applied) in played.log.iter().zip(&played.applied) {
            for event in &applied.events {
                *counts.told.entry(variant_of(event)).or_default() += 1;
            }
            let Record::RoundAfter(_, batch) = record else { continue };
            for (keyed, outcome) in batch.steps.iter().zip(&applied.outcomes) {
                match &*outcome.result {
                    Ok(_) => *counts.done.entry(variant_of(&keyed.command)).or_default() += 1,
                    Err(rejection) => *counts.refused.entry(variant_of(rejection)).or_default() += 1,
                }
                if let Err(Rejection::StaleDecision(decision)) = &*outcome.result {
                    *counts.stale.entry(variant_of(decision)).or_default() += 1;
                }
            }
        }
    }
    counts
}

#[test]
fn random_runs_reach_every_command_event_and_refusal() {
    let counts = counts(by_tier(60, 1_000), 24);
    let missing = |all: &[&'static str], seen: &BTreeMap<String, u32>| -> Vec<&'static str> {
        all.iter()
            .copied()
            .filter(|name| seen.get(*name).is_none_or(|count| *count < by_tier(1, 3)))
            .collect()
    };
    println!(
        "done {:?}\nrefused {:?}\nstale {:?}\ntold {:?}",
        counts.done, counts.refused, counts.stale, counts.told
    );
    // The simulation sends the commands that follow `Batch`.
    let all = variants_of::<Command>();
    let commands = &all[..=all.iter().position(|name| *name == "Batch").unwrap()];
    if !is_thorough() {
        // A few runs cannot reach the rare cases, but they show a generator whose commands are mostly refused.
        let undone = missing(commands, &counts.done);
        assert!(undone.len() <= commands.len() / 4, "commands that were never done: {undone:?}");
        return;
    }

    assert_eq!(missing(commands, &counts.done), [""; 0], "commands that were hardly ever done");
    // The simulation and the scheduler's worlds have the services.
    let events: Vec<_> =
        variants_of::<Event>().iter().copied().filter(|name| *name != "ReplicasChanged").collect();
    assert_eq!(missing(&events, &counts.told), [""; 0], "events that were hardly ever told");
    assert_eq!(
        missing(variants_of::<StaleDecision>(), &counts.stale),
        [""; 0],
        "hardly ever refused for these"
    );
    let mut unseen = missing(variants_of::<Rejection>(), &counts.refused);
    unseen.retain(|name| !OUT_OF_REACH.contains(name));
    assert_eq!(unseen, [""; 0], "refusals that were hardly ever given");
}
