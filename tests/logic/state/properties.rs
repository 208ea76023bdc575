//! Properties of every log, tried on random runs.
//!
//! `SLOTKEEPER_SEQUENCES` sets how many runs the tests try together (default below). A failure prints the
//! shrunk steps, the seed, and the command that repeats it.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use slotkeeper_state::codec;
use slotkeeper_state::{FormerTimeout, Record, SettingChanges, State};
use slotkeeper_testkit::counts::count_from;

use super::generator::{Played, play, run};
use crate::repeat::Repeat;
use crate::support::difference;

/// How many tests share the random runs.
const TESTS: u32 = 2;
/// The maximum number of records in an ordinary run.
const STEPS_MAX: usize = 20;
/// The maximum number of records in a long run (one in five): up to 200 commands.
const STEPS_OF_LONG_RUNS_MAX: usize = 49;

/// Checks a property on random runs, each with a random position in its log. Failures are shrunk and printed,
/// not stored.
fn holds(property: impl Fn(&Played, usize) -> Result<(), TestCaseError>) {
    let cases = count_from::<u32>("SLOTKEEPER_SEQUENCES", 60, 600).div_ceil(TESTS);
    let repeat = Repeat::new();
    let rng_seed = RngSeed::Fixed(repeat.seed);
    let mut runner =
        TestRunner::new(Config { cases, rng_seed, failure_persistence: None, ..Config::default() });
    let runs = prop_oneof![4 => run(STEPS_MAX), 1 => run(STEPS_OF_LONG_RUNS_MAX)];
    let inputs = (runs, any::<prop::sample::Index>());
    let result = runner.run(&inputs, |(steps, place)| {
        let played = play(&steps)?;
        property(&played, place.index(played.log.len()))
    });
    if let Err(failure) = result {
        panic!("{failure}");
    }
}

/// Encodes and decodes a record, as replication does.
fn through_bytes(record: &Record) -> Record {
    slotkeeper_raft::replica::open(&slotkeeper_raft::replica::seal_at(codec::FeatureLevel::SEVEN, record))
        .unwrap()
}

/// Encodes and decodes a state and rebuilds its indexes, as installing a snapshot does.
pub fn through_snapshot(state: &State) -> State {
    let parts = (state.without_indexes(), state.setting_changes(), state.former_timeout());
    let bytes = codec::at_level(state.feature_level(), || codec::encode(&parts)).unwrap();
    let (restored, changes, former): (State, SettingChanges, Option<FormerTimeout>) =
        codec::at_level(state.feature_level(), || codec::decode(&bytes, bytes.len())).unwrap();
    let mut restored = restored.with(changes, former);
    restored.rebuild_indexes();
    restored
}

/// Applies the records from `from` on and compares what each gives.
fn follow(state: &mut State, played: &Played, from: usize) -> Result<(), TestCaseError> {
    for (record, expected) in played.log.iter().zip(&played.applied).skip(from) {
        let applied = state.apply(&through_bytes(record));
        prop_assert_eq!(&applied, expected);
    }
    prop_assert_eq!(state.chain(), played.state.chain());
    prop_assert_eq!(state.hash(), played.state.hash());
    prop_assert_eq!(difference(state, &played.state), None);
    Ok(())
}

/// The state of a replica that has the first `count` records.
fn replica_of(played: &Played, count: usize) -> State {
    let mut replica = State::new();
    for record in played.log.iter().take(count) {
        replica.apply(&through_bytes(record));
    }
    replica
}

/// The leader plays command by command on its copy; every invariant is checked after every command, and that
/// a refused command changes nothing. The replica applies record by record, and goes on from a clone that
/// shares its parts.
#[test]
fn a_replica_follows_the_leader_to_the_same_state() {
    holds(|played, cut| {
        let kept = replica_of(played, cut);
        let hash_at_cut = kept.hash();
        let mut replica = kept.clone();
        follow(&mut replica, played, cut)?;
        prop_assert_eq!(kept.hash(), hash_at_cut, "a clone changed with its original");
        Ok(())
    });
}

#[test]
fn a_replica_restored_from_a_snapshot_follows_to_the_same_state() {
    holds(|played, cut| {
        let replica = replica_of(played, cut);
        let mut restored = through_snapshot(&replica);
        prop_assert_eq!(restored.hash(), replica.hash());
        prop_assert_eq!(difference(&restored, &replica), None, "restored at {}", cut);
        prop_assert_eq!(restored.violations(), []);
        follow(&mut restored, played, cut)
    });
}
