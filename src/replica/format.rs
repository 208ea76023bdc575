//! Serialization formats of log records and state snapshots.
//!
//! Each has its own magic and version, so one is never mistaken for the other. A snapshot carries the state's
//! hash and is refused if the decoded state does not match it. Any change of layout needs a new version.

use std::io;

use bytes::Bytes;

use crate::codec::{self, CodecError, Format, Pieces};
use crate::domain::{FormerTimeout, KeyedCommand, Record, SettingChanges, State, StateHash};

use super::ReplicaError;

/// One entry of the log, as the leader proposes it. Every version up to this one is read; a record is written under the lowest that
/// knows all that it holds (ADR 20), and version 1 knows all that there is.
pub const RECORD_FORMAT: Format = Format { magic: *b"SKrc", version: 1 };
/// The body of a snapshot. Version 1 had no changes of single settings, version 2 no former timeout, version 3 a hash over
/// remembered answers as values.
pub const STATE_FORMAT: Format = Format { magic: *b"SKst", version: 4 };

/// The bytes under which a record is proposed, stored and sent.
///
/// # Panics
/// Never: every field of a record has an encoded form.
pub fn seal(record: &Record) -> Bytes {
    codec::seal(RECORD_FORMAT, record).expect("every record has an encoded form")
}

/// How many bytes `keyed` adds to a record with many commands.
///
/// # Panics
/// Never: every field of a command has an encoded form.
pub fn command_bytes(keyed: &KeyedCommand) -> usize {
    codec::encoded_bytes(keyed).expect("every command has an encoded form")
}

/// Whether this release knows the version of the state that `body` holds. Nothing else of it is looked at.
///
/// # Errors
/// [`ReplicaError::State`].
pub fn check_release(body: &[u8]) -> Result<(), ReplicaError> {
    codec::check_version(STATE_FORMAT, body).map_err(ReplicaError::State)
}

/// The record that `payload` holds.
///
/// # Errors
/// [`ReplicaError::Record`] names what is wrong with the bytes.
pub fn open(payload: &[u8]) -> Result<Record, ReplicaError> {
    let opened = codec::open_known(RECORD_FORMAT, payload);
    opened.and_then(|(_, body)| codec::decode(body, body.len())).map_err(ReplicaError::Record)
}

/// What was written: the hash, the state, and what was encoded beside it.
type Opened = ([u8; 32], State, SettingChanges, Option<FormerTimeout>);
/// Version 2.
type OpenedTwo = ([u8; 32], State, SettingChanges);
/// Version 1.
type OpenedOne = ([u8; 32], State);

/// Writes a whole state, as [`Opened`] is read, in pieces: its bytes may be more than there is room for. `rest` is called after each, and
/// again and again while the hash is taken.
///
/// # Errors
/// Those of `writer`; also if a part of the state has no encoded form.
pub(super) fn seal_state(state: &State, writer: &mut dyn io::Write, yield_now: &dyn Fn()) -> io::Result<()> {
    let hash = state.hash_yielding(yield_now).0;
    let (before, answers, after) = state.parts();
    let write_body = |body: &mut Pieces<'_>| {
        body.encode(&(hash, &before, answers.len()))?;
        answers.encoded().try_for_each(|page| body.copy(page.bytes()))?;
        body.encode(&(after, state.setting_changes(), state.former_timeout()))
    };
    codec::seal_into(STATE_FORMAT, &write_body, writer, yield_now)
}

/// The state that `body` holds, with its indexes rebuilt; `rest` is called after each of many small steps.
///
/// # Errors
/// [`ReplicaError::State`] names what is wrong with the bytes; [`ReplicaError::StateHash`] says that they are whole but
/// decode to another state than the one that was written.
pub(super) fn open_state(body: &[u8], yield_now: &dyn Fn()) -> Result<State, ReplicaError> {
    let (version, body) = codec::open_known(STATE_FORMAT, body).map_err(ReplicaError::State)?;
    let (hash, mut state) = decoded(version, body, yield_now).map_err(ReplicaError::State)?;
    state.rebuild_indexes_yielding(yield_now);
    let found = if version < 4 { state.hash_over_values() } else { state.hash_yielding(yield_now) };
    if found.0 != hash {
        return Err(ReplicaError::StateHash { written: StateHash(hash), found });
    }
    Ok(state)
}

/// The written hash and the state, of any version that was ever written.
fn decoded(version: u16, body: &[u8], yield_now: &dyn Fn()) -> Result<([u8; 32], State), CodecError> {
    let (hash, state, setting_changes, former_timeout): Opened = match version {
        1 => {
            let (hash, state): OpenedOne = codec::decode_yielding(body, body.len(), yield_now)?;
            (hash, state, SettingChanges::default(), None)
        }
        2 => {
            let (hash, state, setting_changes): OpenedTwo =
                codec::decode_yielding(body, body.len(), yield_now)?;
            (hash, state, setting_changes, None)
        }
        _ => codec::decode_yielding(body, body.len(), yield_now)?,
    };
    Ok((hash, state.with(setting_changes, former_timeout)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{
        Batch, ClusterId, Command, IdempotencyKey, LogicalTime, RequestKey, Revision, SessionNumber,
        SessionStart, SettingsPatch,
    };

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
        let commands = vec![KeyedCommand { key, command: Command::ChangeSettings(patch) }];
        state.apply(&Record::Round(Batch { session: SessionNumber(1), at: LogicalTime(2_000), commands }));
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
            KeyedCommand { key, command: Command::ChangeSettings(SettingsPatch::default()) }
        });
        let (session, at) = (SessionNumber(1), LogicalTime(3_000));
        state.apply(&Record::Round(Batch { session, at, commands: commands.collect() }));
        assert_eq!(state.idempotency().len(), 201);
        let whole = (state.hash().0, &state, state.setting_changes(), state.former_timeout());
        assert_eq!(sealed(&state), codec::seal(STATE_FORMAT, &whole).unwrap());
    }

    #[test]
    fn a_command_adds_to_a_record_what_it_is_measured_to_add() {
        let key = Some(RequestKey { key: IdempotencyKey::new("key").unwrap(), fingerprint: [1; 16] });
        let keyed = KeyedCommand { key, command: Command::ChangeSettings(SettingsPatch::default()) };
        let sealed_with = |count| {
            let commands = vec![keyed.clone(); count];
            seal(&Record::Round(Batch { session: SessionNumber(1), at: LogicalTime(1), commands })).len()
        };
        assert_eq!(sealed_with(3) - sealed_with(0), 3 * command_bytes(&keyed));
    }

    #[test]
    fn states_of_earlier_versions_are_read() {
        let format = |version| Format { version, ..STATE_FORMAT };
        let state = begun();
        let one = codec::seal(format(1), &(state.hash_over_values().0, &state)).unwrap();
        assert_eq!(opened(&one).unwrap().hash(), state.hash());

        let state = changed(SettingsPatch { heartbeat_timeout_ms: Some(4_000), ..SettingsPatch::default() });
        let (changes, timeout) = (state.setting_changes(), state.former_timeout());
        let without_timeout = state.clone().with(changes.clone(), None);
        let hash = without_timeout.hash_over_values().0;
        let two = codec::seal(format(2), &(hash, &state, changes)).unwrap();
        assert_eq!(opened(&two).unwrap().hash(), without_timeout.hash());

        let hash = state.hash_over_values().0;
        assert_ne!(hash, state.hash().0, "the state remembers an answer");
        let three = codec::seal(format(3), &(hash, &state, changes, timeout)).unwrap();
        assert_eq!(opened(&three).unwrap().hash(), state.hash());
    }
}
