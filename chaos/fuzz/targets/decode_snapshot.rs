//! Fuzzes snapshots that have a valid checksum.
//!
//! A snapshot is rejected and leaves the replica unchanged. Only one that also has a matching state hash may
//! instead be installed, unaltered.
#![no_main]

use slotkeeper_raft::replica::{Replica, state_format};
use slotkeeper_state::codec::{self, FeatureLevel, Format};
use slotkeeper_state::{FormerTimeout, SettingChanges, State};

/// What a snapshot holds; `crates/raft/src/replica/format.rs`.
type Content = ([u8; 32], State, SettingChanges, Option<FormerTimeout>);

libfuzzer_sys::fuzz_target!(|content: &[u8]| {
    for level in (1..=FeatureLevel::NEWEST.0).map(FeatureLevel) {
        codec::at_level(level, || install(state_format(level), content));
    }
});

fn install(format: Format, content: &[u8]) {
    let replica = Replica::new();
    let empty = replica.state_hash();
    let is_installed = replica.install(&codec::seal_bytes(format, content)).is_ok();
    assert!(is_installed || replica.state_hash() == empty, "a refused snapshot has changed the state");
    let Ok((_, state, changes, former)) = codec::decode::<Content>(content, content.len()) else { return };
    let whole = state.with(changes, former);
    let written = (whole.hash().0, &whole, whole.setting_changes(), whole.former_timeout());
    let Ok(sealed) = codec::seal(format, &written) else { return };
    if replica.install(&sealed).is_ok() {
        assert_eq!(replica.state_hash().1, whole.hash(), "a snapshot was installed as another state");
    }
}
