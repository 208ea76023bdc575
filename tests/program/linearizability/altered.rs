//! Generated histories: legal ones pass, and one altered answer is found.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedMutRandom;
use rand::{RngExt, SeedableRng};
use slotkeeper_testkit::counts::by_tier;
use uuid::Uuid;

use super::generator;
use crate::linear::check::{Report, SEARCH_TIME_MAX, check};
use crate::linear::invariants::broken;
use crate::linear::model::Part;
use crate::linear::operation::{Action, Held, Operation, Outcome};
use crate::linear::search::{Finding, Limit, search};

fn find(history: &[Operation], configurations: usize) -> Finding {
    let limit = Limit { configurations, deadline: Instant::now() + Duration::from_secs(60) };
    search(&Part::new(&generator::setting(), history), history, limit)
}

/// Gives one answer another text, of the same shape; `false` if this operation has nothing to alter.
fn alter(operation: &mut Operation, random: &mut StdRng) -> bool {
    match (&operation.action, &mut operation.outcome) {
        (Action::Allocate { all: true, .. } | Action::PutMaximum { .. } | Action::Renew { .. }, outcome)
            if *outcome == Outcome::Refused =>
        {
            *outcome = match operation.action {
                Action::PutMaximum { maximum } => {
                    Outcome::Queue { maximum, used: random.random_range(0..=maximum) }
                }
                Action::Renew { .. } => Outcome::Done,
                _ => Outcome::Granted { slots: Vec::new() },
            };
        }
        (_, Outcome::Granted { slots } | Outcome::Shown { slots }) if !slots.is_empty() => {
            let at = random.random_range(0..slots.len());
            match random.random_range(0..2) {
                0 => slots[at].id = Uuid::from_u128(random.random()),
                _ => drop(slots.remove(at)),
            }
        }
        (_, Outcome::Queue { used, .. } | Outcome::Job { slots: used }) => {
            *used = (*used + random.random_range(1..=8)) % 9;
        }
        (Action::Renew { .. }, outcome) => *outcome = Outcome::Refused,
        _ => return false,
    }
    true
}

#[test]
fn legal_histories_pass() {
    for seed in 0..by_tier(40, 200) {
        let lost = [0, 40, 15, 8][usize::try_from(seed % 4).unwrap()];
        let clients = 2 + u16::try_from(seed % 5).unwrap();
        let history = generator::legal(seed, clients, 80, lost);
        assert_eq!(find(&history, 1_000_000), Finding::Linearizable, "seed {seed}");
    }
}

#[test]
fn one_altered_answer_in_a_history_is_found_and_nothing_else() {
    let (mut altered, mut found) = (0, 0);
    for seed in 1_000..by_tier(1_200, 2_000) {
        let mut history = generator::legal(seed, 3, 50, if seed % 2 == 0 { 0 } else { 60 });
        assert_eq!(find(&history, 1_000_000), Finding::Linearizable, "a false alarm at seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        while !alter(history.choose_mut(&mut random).unwrap(), &mut random) {}
        altered += 1;
        found += usize::from(matches!(find(&history, 1_000_000), Finding::Violation(_)));
    }
    // An altered answer may be legal too, where operations overlap.
    assert!(found * 100 >= altered * 95, "only {found} of {altered} altered histories were found");
}

/// Whether `altered` is found in the place of one operation of a history that is sound.
fn is_found(history: &[Operation], index: usize, altered: Operation) -> bool {
    let mut history = history.to_vec();
    history[index] = altered;
    !broken(&history).is_empty()
}

#[test]
fn every_other_token_in_a_read_is_found_if_any_other_answer_names_the_allocation() {
    let mut found = 0;
    for seed in 0..by_tier(40, 200) {
        let history = generator::legal(seed, 3, 50, if seed % 2 == 0 { 0 } else { 15 });
        let alarms = broken(&history);
        assert!(alarms.is_empty(), "false alarms at seed {seed}: {alarms:?}");
        let named: Vec<Uuid> = history.iter().flat_map(slots_in).map(|held| held.id).collect();
        for (index, read) in history.iter().enumerate() {
            let Outcome::Shown { slots } = &read.outcome else { continue };
            let is_known = |id: Uuid| named.iter().filter(|named| **named == id).count() > 1;
            for (at, held) in slots.iter().enumerate().filter(|(_, held)| is_known(held.id)) {
                for fencing_token in [0, held.fencing_token + 1, 1_000_000_000_000] {
                    let mut slots = slots.clone();
                    slots[at].fencing_token = fencing_token;
                    let altered = Operation { outcome: Outcome::Shown { slots }, ..read.clone() };
                    assert!(is_found(&history, index, altered), "seed {seed}: {fencing_token} in {read:?}");
                    found += 1;
                }
            }
        }
    }
    assert!(found > by_tier(200, 1_000), "{found}");
}

#[test]
fn every_revision_that_goes_back_is_found() {
    let mut found = 0;
    for seed in 0..by_tier(40, 200) {
        let history = generator::legal(seed, 3, 50, if seed % 2 == 0 { 0 } else { 15 });
        for (index, operation) in history.iter().enumerate().filter(|(_, operation)| operation.has_ended()) {
            let is_before = |other: &&Operation| other.ended_ns.is_some_and(|at| at < operation.began_ns);
            let known = history.iter().filter(is_before).filter_map(|other| other.revision).max();
            let Some(revision) = known.map(|known| known - 1) else { continue };
            let altered = Operation { revision: Some(revision), ..operation.clone() };
            assert!(is_found(&history, index, altered), "seed {seed}: revision {revision} in {operation:?}");
            found += 1;
        }
    }
    assert!(found > by_tier(1_000, 5_000), "{found}");
}

fn slots_in(operation: &Operation) -> &[Held] {
    match &operation.outcome {
        Outcome::Granted { slots } | Outcome::Shown { slots } => slots,
        _ => &[],
    }
}

#[test]
fn a_limit_is_no_answer() {
    assert!(matches!(find(&generator::legal(7, 4, 80, 0), 10), Finding::Undecided(_)));
}

#[test]
fn a_long_history_takes_memory_and_time_in_proportion() {
    let history = generator::legal(5, 6, 4_000, 300);
    assert_eq!(find(&history, history.len() * 10), Finding::Linearizable);
}

#[test]
fn the_whole_check_passes_legal_histories_and_counts_them() {
    for seed in 0..20 {
        let history = generator::legal(seed, 4, 200, 40);
        let length = history.len();
        let Report { violations, undecided, counts } = check(&generator::setting(), history, SEARCH_TIME_MAX);
        assert!(violations.is_empty() && undecided.is_empty(), "seed {seed}: {violations:?} {undecided:?}");
        assert_eq!(counts.completed() + counts.unknown, length);
    }
}
