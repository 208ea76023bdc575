//! Records, states and identities whose bytes are wrong although their checksums are right, as a faulty
//! writer would leave them.

use std::sync::Arc;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use slotkeeper_raft::replica::{self, RECORD_FORMAT, Replica, STATE_FORMAT, seal};
use slotkeeper_raft::{Bootstrap, Consensus, ConsensusOptions, StartError};
use slotkeeper_raft_log::{DataDir, DataDirOptions, Identity, RealDisk};
use slotkeeper_state::codec::{self, Format};
use slotkeeper_state::{FeatureLevel, Record, State};
use uuid::Uuid;

use super::consensus_cluster::{Cluster, Place, Settings, record, session};
use super::generator::{Played, play, run};
use super::mutation::{Dice, cases, mutated};
use crate::repeat::Repeat;

/// A deterministic run of up to `steps` records.
pub fn played(seed: u8, steps: usize) -> Played {
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    play(&run(steps).new_tree(&mut runner).unwrap().current()).unwrap()
}

/// The state that the records before the last one lead to.
fn state_before_last(log: &[Record]) -> State {
    let mut state = State::new();
    for record in &log[..log.len() - 1] {
        state.apply(record);
    }
    state
}

#[test]
fn a_record_of_wrong_content_is_refused_or_applied_without_breaking_a_rule() {
    let repeat = Repeat::new();
    let (mut refused, mut applied) = (0, 0);
    for number in 0..20 {
        let log = played(number, 40).log;
        let state = state_before_last(&log);
        let body = codec::at_level(FeatureLevel::NEWEST, || codec::encode(log.last().unwrap())).unwrap();
        let mut dice = Dice::new(repeat.seed + u64::from(number));
        for case in 0..cases(100) {
            let sealed = codec::seal_bytes(RECORD_FORMAT, &mutated(&body, &mut dice));
            let Ok(record) = replica::open(&sealed) else {
                refused += 1;
                continue;
            };
            let mut after = state.clone();
            after.apply(&record);
            assert_eq!(after.violations(), [], "log {number}, case {case}: {record:?}");
            assert_eq!(after.violations_since(&state), [], "log {number}, case {case}: {record:?}");
            applied += 1;
        }
    }
    assert!(
        refused > 100 && applied > 100,
        "{refused} refused and {applied} applied: one kind is hardly tried"
    );
}

#[test]
fn a_damaged_record_is_never_taken_for_another_one() {
    let log = played(1, 40).log;
    let repeat = Repeat::new();
    let mut dice = Dice::new(repeat.seed);
    for record in &log {
        let sealed = seal(record);
        for _ in 0..cases(20) {
            let damaged = mutated(&sealed, &mut dice);
            assert!(damaged == sealed || replica::open(&damaged).is_err(), "{record:?}");
        }
    }
}

#[test]
fn a_state_of_wrong_content_is_refused_whole() {
    let log = played(2, 40).log;
    let replica = Replica::new();
    for record in &log {
        replica.apply(&seal(record)).unwrap();
    }
    let sealed = replica.snapshot().encode().unwrap();
    let (version, body) = codec::open_known(STATE_FORMAT, &sealed).unwrap();
    let repeat = Repeat::new();
    let mut dice = Dice::new(repeat.seed);
    for case in 0..cases(1_000) {
        let wrong = mutated(body, &mut dice);
        if wrong == body {
            continue;
        }
        let installed =
            Replica::new().install(&codec::seal_bytes(codec::Format { version, ..STATE_FORMAT }, &wrong));
        assert!(installed.is_err(), "case {case}: a state was taken that nobody wrote");
    }
}

/// The envelope of the identity file.
const IDENTITY_FORMAT: Format = Format { magic: *b"SKid", version: 1 };

/// Starts the node whose directory this is, as a server does.
async fn start(place: &Place) -> Result<(), StartError> {
    let mut options = DataDirOptions::new(Uuid::new_v4);
    options.free_space_floor_bytes = Some(0);
    let directory = DataDir::open(place.path(), options)?;
    let (api_addr, listener, mint) = (place.api_addr.clone(), place.listen().await, Arc::new(Uuid::new_v4));
    let options = ConsensusOptions::new(directory, api_addr, listener, Bootstrap::Existing, mint).unwrap();
    Consensus::start(options, Replica::new()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_starts_under_an_identity_of_wrong_content_and_none_is_harmed_by_it() {
    let repeat = Repeat::new();
    let mut cluster = Cluster::found(1, Settings::default()).await;
    cluster.apply(session(1)).await;
    cluster.kill(0);
    let place = &cluster.places[0];
    let identity = place.free_directory(Arc::new(RealDisk)).await.identity().unwrap();
    let path = place.path().join("identity");
    let written = std::fs::read(&path).unwrap();
    let body = codec::open_bytes(IDENTITY_FORMAT, &written).unwrap();
    let mut dice = Dice::new(repeat.seed);
    for case in 0..cases(200) {
        let wrong = mutated(body, &mut dice);
        // Skips mutations of the save counter, which leave the identity unchanged.
        if codec::decode::<(Identity, u64)>(&wrong, wrong.len()).is_ok_and(|(found, _)| found == identity) {
            continue;
        }
        std::fs::write(&path, codec::seal_bytes(IDENTITY_FORMAT, &wrong)).unwrap();
        let refused = start(place).await.expect_err("it started under an identity that nobody wrote");
        assert!(refused.to_string().contains("identity"), "case {case}: {refused}");
    }
    std::fs::write(&path, &written).unwrap();
    cluster.restart(0).await;
    cluster.apply(record(2_000)).await;
}

#[test]
fn a_name_of_dots_that_an_earlier_build_took_is_still_read_from_the_disk() {
    for text in [".", ".."] {
        let stored = slotkeeper_state::codec::encode(text).unwrap();
        let name: slotkeeper_state::JobId = slotkeeper_state::codec::decode(&stored, 100).unwrap();
        assert_eq!(name.as_str(), text);
    }
}
