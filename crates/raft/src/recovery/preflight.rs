//! Preflight checks for `slotkeeper recover`, and the flags that override them.
//!
//! The checks are read-only. They refuse if a safer remedy exists, or if the old cluster or a successor may
//! still be running.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::log_merge::Gap;
use super::plan::RecoveryPlan;
use super::source_dir::{Opened, RecoverySource};
use crate::errors::RecoveryError;

/// The server found at the API address of a former member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeResult {
    /// A server of this cluster.
    ServerOf(Uuid),
    /// A server that reports no cluster, because it is starting or paused.
    Unnamed,
}

/// Probes an API address; `None` if no possible server is there.
pub type Probe<'a> = &'a dyn Fn(&str) -> Option<ProbeResult>;

/// Refuses a second recovery unless overridden, and returns the last one's restore epoch. That cluster may
/// have served on another machine, and its writes are in none of the old logs.
pub(crate) fn check_succession(plan: &RecoveryPlan, opened: &[Opened]) -> Result<Option<u64>, RecoveryError> {
    let begun = opened.iter().filter_map(|opened| Some((opened.successor_epoch?, &opened.survivor.path)));
    match begun.max() {
        Some((restore_epoch, path)) if !plan.although_recovered => {
            Err(RecoveryError::Succeeded { path: path.clone(), restore_epoch })
        }
        last => Ok(last.map(|(restore_epoch, _)| restore_epoch)),
    }
}

/// Refuses while enough directories are left on which a server starts.
pub(crate) fn check_quorum(
    plan: &RecoveryPlan,
    survivors: &[RecoverySource],
    voters: &BTreeMap<u64, String>,
) -> Result<(), RecoveryError> {
    let starts =
        |survivor: &&RecoverySource| survivor.damage.is_none() && voters.contains_key(&survivor.node_id);
    // A copy of a directory is no other voter.
    let left: BTreeSet<u64> = survivors.iter().filter(starts).map(|survivor| survivor.node_id).collect();
    let left = left.len();
    if left > voters.len() / 2 && !plan.although_quorum {
        return Err(RecoveryError::QuorumIsLeft { left, voters: voters.len() });
    }
    Ok(())
}

/// Refuses a log that is or may be incomplete.
pub(crate) fn check_end(
    plan: &RecoveryPlan,
    survivors: &[RecoverySource],
    gap: Option<Gap>,
) -> Result<(), RecoveryError> {
    if plan.although_incomplete {
        return Ok(());
    }
    if let Some(Gap { missing_index, last_index }) = gap {
        return Err(RecoveryError::Gap { missing_index, last_index });
    }
    match survivors.first() {
        Some(longest) if longest.may_lack_its_end => Err(RecoveryError::Incomplete {
            path: longest.path.clone(),
            node_id: longest.node_id,
            last_index: longest.last_log.1,
            damage: longest.damage.clone().unwrap_or_default(),
        }),
        _ => Ok(()),
    }
}

/// Refuses while a server answers at a former member's address. A former member may have a majority behind a
/// partition. A server of another cluster may be a successor, and is reported first.
pub(crate) fn check_silence(
    voters: &BTreeMap<u64, String>,
    former: Uuid,
    probe: Probe<'_>,
) -> Result<(), RecoveryError> {
    let mut silence = Ok(());
    for (node_id, api_addr) in voters {
        let (node_id, api_addr) = (*node_id, api_addr.clone());
        match probe(&api_addr) {
            None => {}
            Some(ProbeResult::ServerOf(found)) if found != former => {
                return Err(RecoveryError::OtherAnswers { found, node_id, api_addr });
            }
            Some(_) => silence = silence.and(Err(RecoveryError::StillRuns { node_id, api_addr })),
        }
    }
    silence
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn a_directory_and_its_copy_are_no_quorum() {
        let plan = RecoveryPlan::strict(&[], PathBuf::new());
        let voters: BTreeMap<u64, String> = (1..=3).map(|id| (id, String::new())).collect();
        let is_refused =
            |left: [u64; 2]| check_quorum(&plan, &left.map(RecoverySource::whole), &voters).is_err();
        assert!(!is_refused([1, 1]) && is_refused([1, 2]));
    }

    #[test]
    fn a_server_at_the_address_of_a_former_member_is_a_reason_to_refuse_whatever_its_cluster() {
        let (ours, other) = (Uuid::from_u128(1), Uuid::from_u128(2));
        let voters: BTreeMap<u64, String> = (1..=3).map(|id| (id, id.to_string())).collect();
        let refused = |answering: [Option<ProbeResult>; 3]| {
            let who = |api_addr: &str| answering[api_addr.parse::<usize>().unwrap() - 1];
            check_silence(&voters, ours, &who)
        };
        assert!(refused([None; 3]).is_ok());
        let member = Some(ProbeResult::ServerOf(ours));
        let still_runs = refused([None, member, Some(ProbeResult::Unnamed)]);
        assert!(matches!(still_runs, Err(RecoveryError::StillRuns { node_id: 2, .. })));
        let answers = refused([member, None, Some(ProbeResult::ServerOf(other))]);
        assert!(
            matches!(answers, Err(RecoveryError::OtherAnswers { found, node_id: 3, .. }) if found == other)
        );
    }
}
