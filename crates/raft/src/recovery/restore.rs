//! Offline work on one state: a new cluster from a backup, and the state that a data directory holds.

use std::collections::BTreeMap;
use std::path::Path;

use super::plan::{RandomSource, RecoveryPlan};
use super::source_dir::{RecoverySource, open, replay};
use super::target_dir::write;
use super::{one_log, voters_of};
use crate::errors::RecoveryError;
use crate::replica::Replica;

/// Makes the directory of a new cluster from `backup`, in a restore epoch above `used_epoch`, and gives its
/// state. Blocks.
pub fn restore(
    plan: &RecoveryPlan,
    backup: &Replica,
    used_epoch: u64,
    fresh: &RandomSource,
) -> Result<Replica, RecoveryError> {
    let restored = backup.recovered(fresh(), used_epoch, plan.begun_at)?.with_work_on_hold();
    let cluster_id = restored.read().cluster().expect("a recovered state has a cluster").0;
    write(plan, &restored, (cluster_id, (1, 1), 1), fresh)?;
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
