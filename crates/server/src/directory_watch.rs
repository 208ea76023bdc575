//! Watchdog for a data directory that was removed, replaced or hidden by a mount.
//!
//! Open files would keep accepting writes and syncs that no restart could find, so the node exits within
//! seconds. The directory is identified by its lock file alone; removing that file has the same effect. A
//! transient file system error is tolerated.

use std::io;
use std::time::Duration;

use slotkeeper_base::logging;
use slotkeeper_raft_log::{DataDir, StorageError};

/// How often the directory is checked.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive checks that may fail with an error other than a missing directory. A brief file system outage
/// is not a loss.
const FAILED_LOOKS_MAX: u32 = 10;

/// Returns an error once the directory is gone.
pub(crate) async fn lost(data_dir: DataDir) -> StorageError {
    let mut failed_looks = 0;
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let looking = data_dir.clone();
        let looked = tokio::task::spawn_blocking(move || looking.check_place()).await;
        let Ok(Err(error)) = looked else {
            failed_looks = 0;
            continue;
        };
        failed_looks += 1;
        if is_gone(&error) || failed_looks > FAILED_LOOKS_MAX {
            return error;
        }
        logging::warn!(%error, failed_looks, "the data directory cannot be inspected");
    }
}

fn is_gone(error: &StorageError) -> bool {
    matches!(error, StorageError::Io { kind: io::ErrorKind::NotFound, .. })
}
