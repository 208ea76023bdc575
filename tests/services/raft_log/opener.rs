//! Opens a data directory in a child process and compares its content with the script that wrote it.

use std::path::Path;

use slotkeeper_raft_log::{DataDir, LogStore, RealDisk, SnapshotStore, StorageError};
use slotkeeper_server::exit::ServerError;

use super::script::Script;
use super::store::{directory_options, log_options};

/// Requests in a complete directory.
pub const REQUESTS: u64 = 1000;

pub fn snapshot_body(index: u64) -> Vec<u8> {
    (0..20_000_u64).map(|place| ((place * 13 + index) % 251) as u8).collect()
}

/// Opens directory, log and snapshots and says how that ended. The seed is the script's.
pub fn open_and_describe(home: &Path, seed: u64) -> String {
    match open_all(home, seed) {
        Ok(outcome) => outcome,
        Err(error) => {
            let words = error.damage().map_or_else(|| error.to_string(), ToString::to_string);
            let words = words.replace(|letter: char| letter.is_ascii_digit(), "").replace("  ", " ");
            format!("status {}: {words}", ServerError::from(error).exit_status())
        }
    }
}

fn open_all(home: &Path, seed: u64) -> Result<String, StorageError> {
    let directory = DataDir::open(home, directory_options(std::sync::Arc::new(RealDisk)))?;
    let store = LogStore::open(&directory, log_options())?;
    let purged = store.bounds().purged.map(|purged| purged.0);
    let snapshot = SnapshotStore::open(&directory)?.newest(purged)?;
    let mut script = Script::new(seed);
    for _ in 0..REQUESTS {
        script.next_request();
    }
    let is_whole = script.matches(&store)
        && directory.identity().is_some_and(|identity| identity.details == b"later details");
    let body_is_right = snapshot.as_ref().is_some_and(|found| found.body == snapshot_body(found.id.index));
    let is_newest = snapshot.is_some_and(|found| Some(found.id.index) > purged);
    Ok(match (is_whole && body_is_right, is_newest) {
        (true, true) => "intact".to_owned(),
        (true, false) => "intact with the snapshot before".to_owned(),
        (false, _) => "SILENT LOSS".to_owned(),
    })
}
