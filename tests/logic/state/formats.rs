//! Logs that release 0.7.0 has applied give the same hashes here, and its formats hold today's values.
//!
//! `tests/golden/logs.txt.gz` has short logs in which each level applies each of its commands. A log begins
//! with `log`, and has a line for each sealed `record`. `hashes` are the chain hash and the state hash after
//! them, and `raised` those after a raise to level 7. The code of release 0.7.0 has computed them.

use std::collections::BTreeSet;

use proptest::prelude::*;
use slotkeeper_raft::replica;
use slotkeeper_state::codec::{self, at_level};
use slotkeeper_state::*;

use super::examples::{self, variant_of};
use super::follower::put;
use super::golden::{from_hex, path};
use super::properties::through_snapshot;
use crate::support::{hashes, raise_record};

struct PinnedLog {
    name: String,
    records: Vec<Record>,
    hashes: String,
    raised: String,
}

fn pinned_logs() -> Vec<PinnedLog> {
    let file = std::fs::File::open(path("logs.txt.gz")).unwrap();
    let text = std::io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap();

    let mut logs: Vec<PinnedLog> = Vec::new();
    for (label, value) in text.lines().map(|line| line.split_once(' ').unwrap()) {
        if label == "log" {
            let (records, hashes, raised) = Default::default();
            logs.push(PinnedLog { name: value.to_owned(), records, hashes, raised });
            continue;
        }
        let log = logs.last_mut().unwrap();
        match label {
            "record" => log.records.push(replica::open(&from_hex(value)).unwrap()),
            "hashes" => log.hashes = value.to_owned(),
            "raised" => log.raised = value.to_owned(),
            other => panic!("a line begins with `{other}`"),
        }
    }
    logs
}

fn replayed(log: &PinnedLog) -> State {
    let mut state = State::new();
    log.records.iter().for_each(|record| drop(state.apply(record)));
    state
}

fn assert_survives_a_snapshot(state: &State, name: &str) {
    let read = through_snapshot(state);
    assert_eq!(read.hash(), state.hash(), "{name}");
    // Below level 8, a hash would miss a field that the conversion drops in both directions.
    assert_eq!((read.jobs(), read.task_managers()), (state.jobs(), state.task_managers()), "{name}");
    assert_eq!((read.queues(), read.pools()), (state.queues(), state.pools()), "{name}");
    assert_eq!(read.violations(), [], "{name}");
}

#[test]
fn each_pinned_log_gives_the_released_hashes_and_can_be_finalized() {
    for log in pinned_logs() {
        let mut state = replayed(&log);
        assert_eq!(hashes(&state), log.hashes, "{}: replicas of two releases would diverge", log.name);
        assert_survives_a_snapshot(&state, &log.name);

        state.apply(&raise_record(&state, FeatureLevel::SEVEN));
        assert_eq!(hashes(&state), log.raised, "{}: the raise to level 7 has changed", log.name);

        let before = state.clone();
        state.apply(&raise_record(&state, FeatureLevel::NEWEST));
        // A log without a session has no cluster to raise.
        assert_eq!(state.feature_level() == FeatureLevel::NEWEST, state.cluster().is_some(), "{}", log.name);
        assert_eq!((state.jobs(), state.task_managers()), (before.jobs(), before.task_managers()));
        assert_survives_a_snapshot(&state, &log.name);
    }
}

#[test]
fn the_pinned_logs_have_every_command_at_each_level_that_holds_it() {
    let mut accepted = BTreeSet::new();
    for log in pinned_logs() {
        let mut state = State::new();
        for record in &log.records {
            let level = state.feature_level();
            let outcomes = state.apply(record).outcomes;
            let steps = record.round().into_iter().flat_map(|round| &round.steps).zip(outcomes);
            let steps = steps.filter(|(_, outcome)| outcome.result.is_ok());
            accepted.extend(steps.map(|(step, _)| (level, variant_of(&step.command))));
        }
    }

    for command in examples::commands_up_to_level_7() {
        let step = Step::from(command);
        let (_, first) = codec::needed_by(|| at_level(FeatureLevel::SEVEN, || codec::encode(&step)));
        for level in (first.0..=FeatureLevel::SEVEN.0).map(FeatureLevel) {
            let name = variant_of(&step.command);
            assert!(accepted.contains(&(level, name.clone())), "no log of level {level} has `{name}`");
        }
    }
}

fn assert_reads_back(command: &Command) {
    let step = Step::from(command.clone());
    for level in [FeatureLevel::SEVEN, FeatureLevel::NEWEST] {
        let bytes = at_level(level, || codec::encode(&step)).unwrap();
        assert_eq!(at_level(level, || codec::decode(&bytes, bytes.len())).as_ref(), Ok(&step), "{level}");
    }
}

#[test]
fn every_known_command_reads_back_from_the_forms_of_both_releases() {
    examples::commands_up_to_level_7().iter().for_each(assert_reads_back);
    for log in pinned_logs() {
        let rounds = log.records.iter().filter_map(Record::round);
        rounds.flat_map(|round| &round.steps).for_each(|step| assert_reads_back(&step.command));
    }
}

/// A command in which any of the fields that level 7 keeps in a wrapper are set.
fn command_with_moved_fields() -> impl Strategy<Value = Command> {
    let job = any::<(bool, bool, bool, Option<Option<bool>>, Option<u64>)>().prop_map(
        |(has_owner, hides_env, must_be_new, name, term)| {
            let mut command = put("job");
            let Command::PutJob { details, takeover, .. } = &mut command else { unreachable!() };
            details.owner = has_owner.then(|| Name::new("ada").unwrap());
            (details.hides_env, details.must_be_new) = (hides_env, must_be_new);
            details.name = name.map(|name| name.map(|_| "nightly".into()));
            *takeover = term.map(|term| (super::elections::name(), election::Term(term)));
            command
        },
    );
    let settings = any::<[Option<u64>; 4]>().prop_map(
        |[lease_grace_ms, usage_half_life_ms, job_retention_ms, history_memory_bytes]| {
            let patch = SettingsPatch { lease_grace_ms, usage_half_life_ms, ..SettingsPatch::default() };
            Command::ChangeSettings(SettingsPatch { job_retention_ms, history_memory_bytes, ..patch })
        },
    );
    let queues = prop::collection::vec(any::<(Option<u64>, bool)>(), 0..4).prop_map(|all| {
        let put = all.into_iter().enumerate().map(|(index, (time_max_ms, tasks_only))| {
            let limits = QueueLimits { time_max_ms, tasks_only, ..QueueLimits::default() };
            (format!("q{index}").parse().unwrap(), QueueConfig { limits, ..QueueConfig::default() })
        });
        Command::ChangeQueues(QueueChange { put: put.collect(), ..QueueChange::default() })
    });
    prop_oneof![job, settings, queues]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(8), ..ProptestConfig::default() })]

    #[test]
    fn lifting_a_lowered_command_returns_it(command in command_with_moved_fields()) {
        assert_reads_back(&command);
    }
}

#[test]
fn a_level_refuses_the_form_of_another() {
    let step = Step::from(Command::NextJobNumber);
    let bytes_at = |level| at_level(level, || codec::encode(&step));
    assert!(bytes_at(FeatureLevel::THREE).is_err());

    for (written, read) in [(4, 3), (7, 8), (8, 7)] {
        let bytes = bytes_at(FeatureLevel(written)).unwrap();
        let step = at_level(FeatureLevel(read), || codec::decode::<Step>(&bytes, bytes.len()));
        assert!(step.is_err(), "level {read} has read {step:?} of level {written}");
    }
}
