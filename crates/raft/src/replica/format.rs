//! Serialization formats of log records and state snapshots.
//!
//! Each has its own magic and version, so one is never mistaken for the other. A snapshot carries the state's
//! hash and is refused if the decoded state does not match it. Any change of layout needs a new version.

use std::io;

use bytes::Bytes;
use slotkeeper_state::codec::{self, CodecError, FeatureLevel, Format, Pieces};
use slotkeeper_state::{Command, FormerTimeout, Record, SettingChanges, State, StateHash, Step};

use super::ReplicaError;

/// One entry of the log. Its version is the feature level of the cluster; this is the newest.
pub const RECORD_FORMAT: Format = record_format(FeatureLevel::NEWEST);

/// The body of a snapshot. Its version follows the state's feature level; this is the newest.
pub const STATE_FORMAT: Format = state_format(FeatureLevel::NEWEST);

/// Snapshot versions up to this one predate the first release.
const UNRELEASED_STATE_VERSIONS: u16 = 3;

/// The format of a record of this level.
pub const fn record_format(level: FeatureLevel) -> Format {
    Format { magic: *b"SKrc", version: level.0 }
}

/// The format of a snapshot of a state at this level.
pub const fn state_format(level: FeatureLevel) -> Format {
    Format { magic: *b"SKst", version: UNRELEASED_STATE_VERSIONS + level.0 }
}

/// The bytes under which a record is proposed, stored and sent in a cluster at `level`.
///
/// # Panics
/// If that level cannot hold the record. The leader refuses such commands earlier.
pub fn seal_at(level: FeatureLevel, record: &Record) -> Bytes {
    let level = level.max(level_set_by(record));
    codec::at_level(level, || codec::seal(record_format(level), record)).expect("the level holds the record")
}

/// [`seal_at`] the newest level.
pub fn seal(record: &Record) -> Bytes {
    seal_at(FeatureLevel::NEWEST, record)
}

/// An older release must refuse the record that sets a level. If it could read it, it would ignore it.
fn level_set_by(record: &Record) -> FeatureLevel {
    let raised = |step: &Step| match step.command {
        Command::RaiseFeatureLevel { level, .. } => Some(level),
        _ => None,
    };
    let level = match record {
        Record::Found(level, _) => Some(*level),
        _ => record.round().and_then(|round| round.steps.iter().filter_map(raised).max()),
    };
    level.unwrap_or_default().min(FeatureLevel::NEWEST)
}

/// The most bytes by which the wrapper of level 7 lengthens a step, apart from the names of changed queues.
const WRAPPER_BYTES: usize = 2;

/// How many bytes `step` adds to a record, and the feature level that it needs if that is above 7.
///
/// # Panics
/// Never: every field of a command has an encoded form.
pub fn measure_step(step: &Step) -> (usize, FeatureLevel) {
    let measure = || codec::encoded_bytes(step).expect("every command has an encoded form") + WRAPPER_BYTES;
    codec::needed_by(|| codec::at_level(FeatureLevel::NEWEST, measure))
}

/// Whether this release knows the version of the state that `body` holds. Nothing else of it is looked at.
pub fn check_release(body: &[u8]) -> Result<(), ReplicaError> {
    codec::check_version(STATE_FORMAT, body).map_err(ReplicaError::State)
}

/// The record that `payload` holds.
///
/// # Errors
/// [`ReplicaError::Record`] names what is wrong with the bytes.
pub fn open(payload: &[u8]) -> Result<Record, ReplicaError> {
    let (version, body) = codec::open_known(RECORD_FORMAT, payload).map_err(ReplicaError::Record)?;
    codec::at_level(FeatureLevel(version), || codec::decode(body, body.len())).map_err(ReplicaError::Record)
}

/// What was written: the hash, the state, and what was encoded beside it.
type Opened = ([u8; 32], State, SettingChanges, Option<FormerTimeout>);

/// Streams the state in the layout of [`Opened`], because its bytes may not fit in memory. Calls `yield_now`
/// between pieces and while hashing.
///
/// # Errors
/// Those of `writer`; also if a part of the state has no encoded form.
pub(super) fn seal_state(state: &State, writer: &mut dyn io::Write, yield_now: &dyn Fn()) -> io::Result<()> {
    let hash = state.hash_yielding(yield_now).0;
    let (before, answers, after) = state.parts();
    let write_body = |body: &mut Pieces<'_>| {
        body.encode(&(hash, &before, answers.plain_len()))?;
        answers.encoded().try_for_each(|page| body.copy(page.bytes()))?;
        body.encode(&(after, state.setting_changes(), state.former_timeout()))
    };
    let level = state.feature_level();
    codec::at_level(level, || codec::seal_into(state_format(level), &write_body, writer, yield_now))
}

/// Decodes the state and rebuilds its indexes. Calls `yield_now` between small steps.
///
/// # Errors
/// [`ReplicaError::State`] names what is wrong with the bytes; [`ReplicaError::StateHash`] says that they are
/// whole but decode to another state than the one that was written.
pub(super) fn open_state(body: &[u8], yield_now: &dyn Fn()) -> Result<State, ReplicaError> {
    let (version, body) = codec::open_known(STATE_FORMAT, body).map_err(ReplicaError::State)?;
    let (hash, mut state) = decoded(version, body, yield_now).map_err(ReplicaError::State)?;
    state.rebuild_indexes_yielding(yield_now);
    let found = state.hash_yielding(yield_now);
    if found.0 != hash {
        return Err(ReplicaError::StateHash { written: StateHash(hash), found });
    }
    Ok(state)
}

/// The written hash and the state, of any released version.
fn decoded(version: u16, body: &[u8], yield_now: &dyn Fn()) -> Result<([u8; 32], State), CodecError> {
    if version <= UNRELEASED_STATE_VERSIONS {
        return Err(CodecError::OlderVersion {
            found: version,
            supported: state_format(FeatureLevel::ONE).version,
        });
    }
    let level = FeatureLevel(version - UNRELEASED_STATE_VERSIONS);
    let (hash, state, setting_changes, former_timeout): Opened =
        codec::at_level(level, || codec::decode_yielding(body, body.len(), yield_now))?;
    if state.feature_level() != level {
        let reason =
            format!("a snapshot of feature level {level} holds a state of level {}", state.feature_level());
        return Err(CodecError::Malformed { reason });
    }
    Ok((hash, state.with(setting_changes, former_timeout)))
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::{
        ClusterId, Command, IdempotencyKey, LogicalTime, RequestKey, Revision, Round, SessionNumber,
        SessionStart, SettingsPatch,
    };

    use super::*;

    fn begun() -> State {
        let cluster = ClusterId(uuid::Uuid::from_u128(1 << 64));
        let mut state = State::new();
        state.apply(&Record::Begin(SessionStart { cluster, node_id: 1, at: LogicalTime(1_000) }));
        state
    }

    fn sealed(state: &State) -> Vec<u8> {
        let mut sealed = Vec::new();
        seal_state(state, &mut sealed, &|| ()).unwrap();
        sealed
    }

    fn opened(body: &[u8]) -> Result<State, ReplicaError> {
        open_state(body, &|| ())
    }

    fn changed(patch: SettingsPatch) -> State {
        let mut state = begun();
        let key = Some(RequestKey { key: IdempotencyKey::new("key").unwrap(), fingerprint: [1; 16] });
        let commands = vec![Step::new(key, Command::ChangeSettings(patch))];
        state.apply(&Record::Round(Round {
            session: SessionNumber(1),
            at: LogicalTime(2_000),
            steps: commands,
        }));
        state
    }

    #[test]
    fn a_state_reads_back_with_the_changes_of_its_settings() {
        let state = changed(SettingsPatch { lease_grace_ms: Some(1), ..SettingsPatch::default() });
        let read = opened(&sealed(&state)).unwrap();
        assert_eq!(read.setting_changes().revision_of("lease_grace"), Revision(2));
        assert_eq!(read.hash(), state.hash());
        assert_ne!(read.hash(), state.with(SettingChanges::default(), None).hash());
    }

    #[test]
    fn a_state_reads_back_with_the_timeout_that_was_lowered() {
        let state = changed(SettingsPatch { heartbeat_timeout_ms: Some(4_000), ..SettingsPatch::default() });
        assert_eq!(state.promised_timeout_ms(), 5_000);
        let read = opened(&sealed(&state)).unwrap();
        assert_eq!(read.former_timeout(), state.former_timeout());
        assert_eq!(read.hash(), state.hash());
        assert_ne!(read.hash(), state.clone().with(state.setting_changes().clone(), None).hash());
    }

    #[test]
    fn a_state_is_sealed_as_the_one_value_that_it_is_read_as() {
        let mut state =
            changed(SettingsPatch { heartbeat_timeout_ms: Some(4_000), ..SettingsPatch::default() });
        let commands = (0..200).map(|number| {
            let key = IdempotencyKey::new(&format!("key-{number}")).unwrap();
            let key = Some(RequestKey { key, fingerprint: [1; 16] });
            Step::new(key, Command::ChangeSettings(SettingsPatch::default()))
        });
        let (session, at) = (SessionNumber(1), LogicalTime(3_000));
        state.apply(&Record::Round(Round { session, at, steps: commands.collect() }));
        assert_eq!(state.idempotency().len(), 201);
        let whole = (state.hash().0, &state, state.setting_changes(), state.former_timeout());
        assert_eq!(sealed(&state), codec::seal(state_format(FeatureLevel::ONE), &whole).unwrap());
    }

    #[test]
    fn a_command_adds_to_a_record_what_it_is_measured_to_add() {
        let key = Some(RequestKey { key: IdempotencyKey::new("key").unwrap(), fingerprint: [1; 16] });
        let keyed = Step::new(key, Command::ChangeSettings(SettingsPatch::default()));
        let sealed_with = |count| {
            let commands = vec![keyed.clone(); count];
            seal(&Record::Round(Round { session: SessionNumber(1), at: LogicalTime(1), steps: commands }))
                .len()
        };
        assert!((1..=3 * measure_step(&keyed).0).contains(&(sealed_with(3) - sealed_with(0))));
        let at_newest = codec::at_level(FeatureLevel::NEWEST, || codec::encode(&keyed)).unwrap();
        assert_eq!(measure_step(&keyed), (at_newest.len() + WRAPPER_BYTES, FeatureLevel::ONE));
    }

    fn version_of(sealed: &[u8]) -> u16 {
        u16::from_le_bytes([sealed[4], sealed[5]])
    }

    fn round(key: &str, command: Command) -> Record {
        let key = Some(RequestKey { key: IdempotencyKey::new(key).unwrap(), fingerprint: [1; 16] });
        let commands = vec![Step::new(key, command)];
        Record::Round(Round { session: SessionNumber(1), at: LogicalTime(2_000), steps: commands })
    }

    fn raise() -> Command {
        Command::RaiseFeatureLevel { level: FeatureLevel::TWO, confirmed_in: SessionNumber(1) }
    }

    #[test]
    fn a_record_has_the_version_of_the_cluster_or_of_the_level_that_it_sets() {
        let to_8 = Command::RaiseFeatureLevel { level: FeatureLevel::EIGHT, confirmed_in: SessionNumber(1) };
        for (command, version) in [(Command::ExpireDue, 7), (Command::NextJobNumber, 7), (to_8, 8)] {
            let record = round("key", command);
            let sealed = seal_at(FeatureLevel::SEVEN, &record);
            assert_eq!((version_of(&sealed), open(&sealed)), (version, Ok(record)));
        }
    }

    #[test]
    fn a_snapshot_has_the_version_of_its_level_and_keeps_the_answers_of_both_levels() {
        let mut state = changed(SettingsPatch { lease_grace_ms: Some(1), ..SettingsPatch::default() });
        assert_eq!(version_of(&sealed(&state)), 4);
        state.apply(&round("raise", raise()));
        state.apply(&round("after", Command::ChangeSettings(SettingsPatch::default())));
        assert_eq!(version_of(&sealed(&state)), 5);
        let read = opened(&sealed(&state)).unwrap();
        assert_eq!((read.feature_level(), read.hash()), (FeatureLevel::TWO, state.hash()));
        for key in ["key", "raise", "after"] {
            let key = RequestKey { key: IdempotencyKey::new(key).unwrap(), fingerprint: [1; 16] };
            assert!(read.replay(&key).is_some_and(|outcome| outcome.result.is_ok()));
            assert_eq!(read.replay(&key), state.replay(&key));
        }
    }

    #[test]
    fn a_snapshot_from_before_the_first_release_is_refused_by_its_version() {
        let old = codec::seal_bytes(Format { version: 3, ..STATE_FORMAT }, b"state");
        let refused = ReplicaError::State(CodecError::OlderVersion { found: 3, supported: 4 });
        assert_eq!(opened(&old).unwrap_err(), refused);
    }
}
