//! Offline work on one state: a new cluster from a backup, and the state that a data directory holds.

use std::collections::BTreeMap;
use std::path::Path;

use super::plan::{RandomSource, RecoveryPlan};
use super::source_dir::{RecoverySource, in_directory, open, replay};
use super::target_dir::{beside, write};
use super::{one_log, voters_of};
use crate::consensus::errors::RecoveryError;
use crate::replica::Replica;

/// Makes the directory of a new cluster from `backup`, in a restore epoch above `used_epoch`, and gives its
/// state. Blocks.
pub fn restore(
    plan: &RecoveryPlan,
    backup: &Replica,
    used_epoch: u64,
    fresh: &RandomSource,
) -> Result<Replica, RecoveryError> {
    // This removes only an empty directory.
    let _ = std::fs::remove_dir(&plan.into);
    if let Some(taken) = [&plan.into, &beside(&plan.into)].into_iter().find(|path| path.exists()) {
        return Err(RecoveryError::Taken(taken.clone()));
    }
    let restored = backup.recovered(fresh(), used_epoch, plan.begun_at)?.with_paused_pools();
    let cluster_id = restored.read().cluster().expect("a recovered state has a cluster").0;
    let directory = write(plan, &restored, (cluster_id, (1, 1), 1), fresh)?;
    directory.rename_to(&plan.into).map_err(in_directory(&plan.into))?;
    Ok(restored)
}

/// The directory of a stopped server, its voters' API addresses, and its state at the end of its log. Blocks.
pub fn read_directory(
    path: &Path,
    fresh: &RandomSource,
) -> Result<(RecoverySource, BTreeMap<u64, String>, Replica), RecoveryError> {
    let opened = [open(path, fresh)?];
    let outcome = replay(one_log(&opened)?)?;
    let [opened] = opened;
    Ok((opened.survivor, voters_of(&outcome.membership), outcome.replica))
}
